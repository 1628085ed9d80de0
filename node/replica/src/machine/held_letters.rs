//! What held dead letters mean for a stream's publishers and, below format level 5, for its checkpoints (ADR 77).

use headwater_core::budget::Budget;
use headwater_core::format_level::FormatLevel;
use headwater_core::memory::{Growth, Pressure, Reading};
use headwater_core::stream::Command;
use headwater_protocol::copy::Batch;

use super::{Effect, Effects, Machine};

pub(crate) const NO_MEMORY_FOR_LETTERS: &str =
    "no memory to copy held dead letters into a checkpoint: it waits for their target or format level 5";
const CONSUMERS_PAUSED: &str =
    "consumers with a dead-letter stream get no new messages: memory is short, and many dead letters are held";
/// A stream may copy this much at any memory pressure.
const NEGLIGIBLE_BYTES: u64 = 64 << 10;
/// The least memory that a subject takes in its stream's index.
const SUBJECT_BYTES: u64 = 64;
const BATCH_BYTES: usize = 1 << 20;
/// All of a node's streams may send a batch at the same moment.
const BATCH_BYTES_UNDER_PRESSURE: usize = 32 << 10;

impl Machine {
    /// The size at which the next batch of letters ends. A target that `has_failed` is retried with a single letter.
    pub(crate) fn letter_batch_bytes(&self, has_failed: bool) -> usize {
        match self.budget.pressure() {
            _ if has_failed => 0,
            Pressure::Normal | Pressure::Elevated => BATCH_BYTES,
            Pressure::High | Pressure::Critical => BATCH_BYTES_UNDER_PRESSURE,
        }
    }

    /// Whether this stream has the memory to store these letters. Only an in-memory stream can lack it.
    ///
    /// What an in-memory source has sent is free, but the allocator keeps much of it, so it is still measured as used. A
    /// target that stopped at `critical` would never reuse it, so it may take the reserve of its nodes.
    /// `claim_at_peers` claims bytes on the other ones.
    pub(crate) fn claim_memory_for_letters(
        &self,
        batch: &Batch,
        is_source_in_memory: bool,
        claim_at_peers: impl FnOnce(u64) -> bool,
    ) -> bool {
        if !self.is_in_memory || self.budget.pressure() < Pressure::Critical {
            return true;
        }
        // A source that keeps the messages anyway has nothing pending.
        let (node, frees_memory) = (self.budget.node(), is_source_in_memory && batch.pending > 0);
        let bytes: u64 = batch.messages.iter().map(|letter| letter.encoded_len() as u64).sum();
        // They exist twice until they are in a block.
        let fits = frees_memory && Reading::of(node).has_reserve(2 * bytes) && claim_at_peers(2 * bytes);
        if fits {
            node.count_allocation(bytes);
        }
        fits
    }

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

    /// Why this leader rejects publishes, if held letters are the cause. The text has no sizes and no errors, so that it
    /// stays the same from one retry to the next.
    pub(crate) fn why_letters_block(&self) -> Option<String> {
        let targets = self.leader.as_ref()?.admission.blocking_targets(&self.state);
        let named = match targets.split_first()? {
            (only, []) => (*only).to_owned(),
            (first, others) => format!("{first} and {} more", others.len()),
        };
        Some(format!("publishes are rejected: held dead letters are at their limit and cannot be stored in {named}"))
    }

    /// Why this replica gives some consumers no new messages, if it leads and the memory for letters is the cause.
    pub(crate) fn why_letters_pause(&self) -> Option<String> {
        let (pumps, consumers) = (&self.leader.as_ref()?.pumps.set, self.state.consumers());
        if consumers.is_paused_by_letters(&self.budget) {
            return Some(CONSUMERS_PAUSED.to_owned());
        }
        if let Some(name) = pumps.short_of_letter_permits(consumers, &self.budget) {
            return Some(format!(
                "consumer {name} is limited below its max_ack_pending: \
                 more pending messages on its leader's node would not fit in memory as dead letters"
            ));
        }
        let (name, max) = consumers.limited_by_letters(&self.budget)?;
        Some(format!(
            "consumer {name} is limited to {max} pending messages, below its max_ack_pending: \
             more would not fit in memory as dead letters"
        ))
    }

    /// Whether `command` would make the replicas copy too many letters below format level 5.
    pub(crate) fn would_copy_too_much(&self, command: &Command) -> bool {
        let Self { state, budget, leader: Some(leader), .. } = self else { return false };
        let freed = if self.is_in_memory { state.bytes() } else { SUBJECT_BYTES * state.subjects().subject_count() };
        let is_too_much = |bytes: u64| {
            let fits = budget.pressure().admits(Growth::Message) && budget.node().has_headroom(Growth::Message, bytes);
            bytes > state.max_copied_bytes() || (!fits && bytes > freed + NEGLIGIBLE_BYTES)
        };
        // The command may remove the messages of any letters in flight.
        let (held, in_flight) = (state.consumers().letters().bytes(), leader.admission.letter_bytes_in_flight());
        is_too_much(in_flight) || (is_too_much(held + in_flight) && state.removes_held_message(command))
    }

    /// The size of the letters that need a copy of their message before the next checkpoint.
    fn uncopied_bytes(&self) -> u64 {
        let held = self.state.consumers().letters();
        if self.format_level < FormatLevel::RETAINED_LETTERS { held.retained_letter_bytes() } else { 0 }
    }

    /// Whether more is uncopied than a leader of this release admits, plus a message that passes the limit.
    /// That takes a removal that release 0.2.0 admitted, or one message that a limit has taken from many consumers.
    fn has_excess_letters(&self) -> bool {
        self.uncopied_bytes() > 2 * self.state.max_copied_bytes()
    }

    /// Whether the checkpoint of an in-memory stream would free more than `bytes` of letters add to it, and those fit
    /// under the limit both as copies and in the file. To wait would be to wait for the memory that only it frees.
    fn checkpoint_frees_memory(&self, bytes: u64) -> bool {
        let (node, copies) = (self.budget.node(), self.state.consumers().letters().retained_bytes());
        self.is_in_memory
            && self.flush.removed_bytes() >= bytes
            && node.used().saturating_add(copies + bytes) < node.limit()
    }

    /// Whether no checkpoint can be written, because it or the next start, which loads it, would endanger the node.
    pub(crate) fn lacks_memory_for_letters(&self) -> bool {
        match self.uncopied_bytes() {
            0..=NEGLIGIBLE_BYTES => false,
            bytes if self.checkpoint_frees_memory(bytes) => false,
            bytes if self.has_excess_letters() => !self.budget.node().has_headroom(Growth::Message, 2 * bytes),
            bytes => !Reading::of(self.budget.node()).has_reserve(bytes),
        }
    }

    /// Whether a checkpoint is due and cannot be written for that reason.
    pub(crate) fn awaits_memory_for_letters(&self) -> bool {
        self.has_warned_of_letters && self.lacks_memory_for_letters()
    }

    /// Gives the letters the form that a checkpoint needs at the cluster's format level, and returns whether they have
    /// it. This starts before a checkpoint `is_due`, so that the copies raise the memory pressure while it can still stop
    /// the publishers.
    pub(super) fn prepare_letters(&mut self, is_due: bool, fx: &mut Effects) -> bool {
        if self.uncopied_bytes() == 0 {
            self.has_warned_of_letters = false;
            return true;
        }
        if self.state.is_applying() || (!is_due && self.has_excess_letters()) {
            return false;
        }
        if self.lacks_memory_for_letters() {
            if is_due && !std::mem::replace(&mut self.has_warned_of_letters, true) {
                tracing::warn!(stream = self.spec.name, bytes = self.uncopied_bytes(), "{NO_MEMORY_FOR_LETTERS}");
            }
            return false;
        }
        // No peer can repair a sole voter, which could otherwise never checkpoint and leave its group.
        let (mut budget, has_peers, before) = (Budget::slice(), !self.is_sole_voter(), self.state.kept_bytes());
        let is_done = self.state.copy_retained(&self.store, has_peers, &mut budget);
        let copied = before - self.state.kept_bytes();
        self.budget.node().count_allocation(copied);
        self.flush.removed(copied);
        if !is_done && budget.is_spent() {
            self.resume_after(None, fx);
        }
        self.await_missed_read(fx);
        is_done
    }
}
