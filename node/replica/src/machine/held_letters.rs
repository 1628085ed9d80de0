//! What held dead letters mean for a stream's publishers and, below format level 5, for its checkpoints (ADR 77).

use headwater_core::budget::Budget;
use headwater_core::format_level::FormatLevel;
use headwater_core::memory::Growth;

use super::{Effect, Effects, Machine};

impl Machine {
    /// Records how many bytes of letters `target` has stored, or `None` if it has failed.
    pub(crate) fn letters_forwarded(&mut self, target: &str, stored_bytes: Option<u64>, fx: &mut Effects) {
        let Some(leader) = &mut self.leader else { return };
        match stored_bytes {
            Some(bytes) => leader.admission.target_stored(&self.state, target, bytes),
            None => leader.admission.target_failed(target),
        }
        self.retry_deferred(fx);
        fx.push(Effect::WakeWaiters);
    }

    /// Whether publishers must wait for a target to store letters.
    pub(super) fn waits_for_letters(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.admission.waits_for_letters(&self.state))
    }

    pub(crate) fn is_checkpoint_held(&self) -> bool {
        self.is_checkpoint_held
    }

    /// Gives the letters the form that a checkpoint needs at the cluster's format level. False if the checkpoint must
    /// wait.
    pub(super) fn prepare_letters(&mut self, fx: &mut Effects) -> bool {
        let bytes = self.state.consumers().letters().retained_letter_bytes();
        let was_held = std::mem::take(&mut self.is_checkpoint_held);
        if bytes == 0 || self.format_level >= FormatLevel::FIVE {
            return true;
        }
        // The margin is for the work of forwarding, and for the next start, which loads the checkpoint.
        if bytes > self.state.max_copied_bytes() && !self.budget.node().has_headroom(Growth::Message, 2 * bytes) {
            if !was_held {
                tracing::warn!(
                    stream = self.spec.name,
                    bytes,
                    "no memory to copy held dead letters into a checkpoint: it waits for their target or format level 5"
                );
            }
            self.is_checkpoint_held = true;
            return false;
        }
        // No peer can repair a sole voter, which could otherwise never checkpoint and leave its group.
        let (mut budget, has_peers) = (Budget::slice(), !self.is_sole_voter());
        let is_done = self.state.copy_retained(&self.store, has_peers, &mut budget);
        if !is_done && budget.is_spent() {
            self.resume_after(None, fx);
        }
        self.await_missed_read(fx);
        is_done
    }
}
