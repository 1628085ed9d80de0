//! Takes waiting pulls out of a leader's pumps in a planned transfer, and puts them into its successor's.
//!
//! The successor first only keeps the pulls that it is *offered*. It serves them once the former leader has *released*
//! them, because that leader ends them if the answer to its offer is lost.

use std::collections::BTreeSet;

use headwater_core::consumer::{CarriedPull, ConsumerId, Listeners};
use headwater_core::ids::{Term, Timestamp};

use super::{Effect, Effects, Machine};

/// The pulls of one transfer end with the one that takes them past this size (I-14). The others stay in their pumps.
const CARRIED_BYTES: usize = 4 << 20;

impl Machine {
    /// Takes out the pulls that the next leader can continue. Each consumer's are in the order of their turns.
    pub(crate) fn take_pulls(&mut self, now: Timestamp) -> Vec<CarriedPull> {
        let Some(leader) = &mut self.leader else { return Vec::new() };
        // A delivery that waits for the lease may never be sent, which would leave a gap.
        let held: BTreeSet<ConsumerId> = leader.held_actions.iter().map(|(id, _)| *id).collect();
        let (mut pulls, mut bytes) = (Vec::new(), 0);
        for (id, consumer) in self.state.consumers().iter().filter(|(id, _)| !held.contains(id)) {
            while bytes < CARRIED_BYTES
                && let Some(pull) = leader.pumps.set.get_mut(id).and_then(|pump| pump.take_pull(consumer, now))
            {
                bytes += pull.bytes_max();
                pulls.push(pull);
            }
        }
        pulls
    }

    /// Serves these pulls ahead of those that wait already. Ends those whose consumer is not led here.
    pub(crate) fn put_pulls(&mut self, pulls: Vec<CarriedPull>, fx: &mut Effects) {
        for pull in pulls.into_iter().rev() {
            match self.wake_pump(pull.consumer()) {
                Some(pump) => pump.put_pull(pull),
                None => end_pulls([pull], fx),
            }
        }
        fx.push(Effect::WakeConsumers);
    }

    /// Keeps a former leader's pulls. Returns this leader's term and the pulls that it declines, because it knows no
    /// subscriber of their inbox and could not even end them. `None` if it does not lead, or has had an offer in this
    /// term: a release does not say which offer it means.
    pub(crate) fn keep_offered_pulls(
        &mut self,
        pulls: Vec<CarriedPull>,
        listeners: &dyn Listeners,
    ) -> Option<(Term, Vec<CarriedPull>)> {
        let leader = self.leader.as_mut().filter(|leader| leader.pumps.offered.is_none())?;
        let (kept, declined): (Vec<_>, Vec<_>) =
            pulls.into_iter().partition(|pull| listeners.has_subscriber(pull.inbox()));
        leader.pumps.offered = Some(kept);
        Some((leader.term, declined))
    }

    pub(crate) fn serve_offered_pulls(&mut self, fx: &mut Effects) {
        let pulls = self.take_offered_pulls();
        self.put_pulls(pulls, fx);
    }

    /// Ends the pulls that were offered in `term`, unless they have been released.
    pub(crate) fn end_offered_pulls(&mut self, term: Term, fx: &mut Effects) {
        if self.leader.as_ref().is_some_and(|leader| leader.term == term) {
            end_pulls(self.take_offered_pulls(), fx);
        }
    }

    fn take_offered_pulls(&mut self) -> Vec<CarriedPull> {
        self.leader.as_mut().and_then(|leader| leader.pumps.offered.as_mut()).map(std::mem::take).unwrap_or_default()
    }
}

/// Ends pulls with status 409.
pub(crate) fn end_pulls(pulls: impl IntoIterator<Item = CarriedPull>, fx: &mut Effects) {
    for (to, status) in pulls.into_iter().map(CarriedPull::end) {
        fx.push(Effect::Status { to, headers: status.header_block() });
    }
}
