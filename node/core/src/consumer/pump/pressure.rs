//! Near the memory limit a consumer keeps delivering, with fewer pending acks and waiting pulls.
//!
//! A termination is never rejected, so the leader bounds the memory of held dead letters by what it delivers (ADR 77).

use super::super::op::ConsumerId;
use super::super::set::ConsumerSet;
use super::super::state::ConsumerState;
use super::super::view::MessageView;
use super::{Ack, AckVerb, ConsumerPump, GroupRequest, PullRequest, PumpSet};
use crate::memory::{FirstUse, GroupBudget, Growth, PENDING_RESERVED, Permit, Pressure, Purpose, Standing};
use crate::stream::StreamState;

/// The default of `max_ack_pending`, so most consumers notice nothing.
const ACK_PENDING_HIGH: u64 = 1_000;
/// Pulls that may always wait. SDKs send the next pull before the previous one is complete.
const PULLS_RESERVED: usize = 4;
/// Their inboxes and group names are at most this long.
const RESERVED_TEXT_BYTES_MAX: usize = 256;
/// The memory of a waiting pull, besides that text.
const PULL_BYTES: usize = 256;
/// The acks that may always wait. That is enough for the default of `max_ack_pending`.
const ACKS_RESERVED_BYTES: usize = 256 << 10;
/// The memory of a held letter.
const LETTER_BYTES: usize = 300;
/// The letters of a stream's pending messages stay below a tenth of the memory limit.
const LIMIT_BYTES_PER_PENDING_LETTER: u64 = 4096;
/// How often a consumer that waits for memory checks again. No event reports that there is more.
pub(super) const MEMORY_PAUSE_NS: u64 = 250_000_000;
/// The same for one that waits for acks too, of which there can be tens of thousands.
pub(super) const PENDING_PAUSE_NS: u64 = 4 * MEMORY_PAUSE_NS;

impl ConsumerSet {
    /// The most pending messages of a consumer that has a dead-letter stream. All of them can become letters at once.
    fn pending_letters_max(&self, budget: &GroupBudget) -> u64 {
        let consumers = self.letters_per_message().max(1) as u64;
        (budget.node().limit() / LIMIT_BYTES_PER_PENDING_LETTER / consumers).max(ACK_PENDING_HIGH)
    }

    /// The name of a consumer whose pending messages this limits more than its `max_ack_pending` does, and the limit.
    /// It counts from half of the limit on, so that the answer does not change with every ack. From `high` on, the
    /// pressure sets a lower limit for all consumers.
    #[doc(hidden)]
    pub fn limited_by_letters(&self, budget: &GroupBudget) -> Option<(&str, u64)> {
        if budget.pressure() >= Pressure::High {
            return None;
        }
        let max = self.pending_letters_max(budget);
        let limited = self.with_letters().find(|state| {
            let is_lower = state.config().max_ack_pending.is_none_or(|configured| max < u64::from(configured));
            is_lower && state.pending_count() as u64 >= max / 2
        })?;
        Some((limited.config().name.as_str(), max))
    }

    /// Whether any consumer gets no new messages because of the held letters. Letters can outlive all consumers.
    #[doc(hidden)]
    pub fn is_paused_by_letters(&self, budget: &GroupBudget) -> bool {
        self.letters_per_message() > 0 && self.letters().pause_delivery(budget)
    }
}

impl PumpSet {
    /// The name of a consumer that is asked for messages and has some, but gets no permit for them to be pending. Those
    /// that acknowledge come first, because the others are more likely the cause.
    #[doc(hidden)]
    pub fn short_of_pending_permits<'a>(&self, consumers: &'a ConsumerSet, budget: &GroupBudget) -> Option<&'a str> {
        if !budget.is_crowded() {
            return None;
        }
        let named = self.iter().filter(|pump| pump.lacks_pending_permit).min_by_key(|pump| !pump.has_acked)?;
        Some(consumers.get(named.id)?.config().name.as_str())
    }

    /// The name of a consumer that has messages to deliver and may not, because the pending messages of all the node's
    /// consumers fill the share for their letters.
    #[doc(hidden)]
    pub fn short_of_letter_permits<'a>(&self, consumers: &'a ConsumerSet, budget: &GroupBudget) -> Option<&'a str> {
        if budget.grants(Purpose::PendingLetters) {
            return None;
        }
        let is_refused = |id: &&ConsumerId| self.get(**id).is_some_and(|pump| pump.lacks_letters_permit);
        let mut refused = consumers.lookup.with_letters.iter().filter(is_refused).filter_map(|id| consumers.get(*id));
        let limited = refused.find(|state| {
            let configured = state.config().max_ack_pending.map_or(u64::MAX, u64::from);
            (PENDING_RESERVED..configured).contains(&(state.pending_count() as u64))
        })?;
        Some(limited.config().name.as_str())
    }
}

impl ConsumerPump {
    pub(super) fn set_budget(&mut self, budget: Option<GroupBudget>) {
        self.first_use = budget.as_ref().map(|budget| FirstUse::new(budget.node(), self.order.is_some()));
        self.budget = budget;
    }

    /// Whether there is memory for the queues of pulls. Counts a rejection if not.
    pub(super) fn admit_first_pull(&mut self, state: &ConsumerState, view: &dyn MessageView) -> bool {
        let first_use = self.first_use.as_mut().filter(|first_use| !first_use.is_over());
        let (Some(first_use), Some(budget)) = (first_use, &self.budget) else { return true };
        let has_message = state.pending_count() > 0 || (!self.is_counting && self.cursor.pending(state, view) > 0);
        let is_admitted = first_use.admit_pull(standing(has_message, view));
        if !is_admitted {
            budget.node().count_rejection(Growth::Pull);
            // This queue is a part of what was refused.
            if self.arrivals.is_empty() {
                self.arrivals.shrink_to_fit();
            }
        }
        is_admitted
    }

    /// Whether there is memory for the tables of deliveries.
    pub(super) fn admit_first_delivery(&mut self, view: &dyn MessageView) -> bool {
        self.first_use
            .as_mut()
            .is_none_or(|first_use| first_use.is_over() || first_use.admit_delivery(standing(true, view)))
    }

    /// Whether there is memory for one more message beside those that are `pending`.
    pub(super) fn reserve_for_pending(&mut self, pending: u64, state: &ConsumerState, view: &dyn MessageView) -> bool {
        let max = match self.budget.as_ref().map(GroupBudget::pressure) {
            None | Some(Pressure::Normal | Pressure::Elevated) => u64::MAX,
            Some(Pressure::High) => ACK_PENDING_HIGH,
            Some(Pressure::Critical) => PENDING_RESERVED,
        };
        let is_covered = pending < max && self.cover_pending(pending + 1);
        self.lacks_pending_permit = !is_covered && self.cursor.pending(state, view) + self.waiting_count() > 0;
        is_covered
    }

    /// Makes the permit follow the number of pending messages. Inherited ones count too, or each new leader would grant
    /// the whole share again.
    pub(super) fn cover_pending(&mut self, pending: u64) -> bool {
        self.budget.as_ref().is_none_or(|budget| self.pending_permit.cover(pending, self.has_acked, budget))
    }

    pub(super) fn pending_letters_max(&self, stream: &StreamState) -> u64 {
        self.budget.as_ref().map_or(u64::MAX, |budget| stream.consumers().pending_letters_max(budget))
    }

    pub(super) fn is_paused_by_letters(&self, stream: &StreamState) -> bool {
        self.budget.as_ref().is_some_and(|budget| stream.consumers().is_paused_by_letters(budget))
    }

    /// Reserves memory for the letters that `pending` messages can become, across all streams of the node.
    pub(super) fn reserve_for_letters(&mut self, pending: u64) -> bool {
        let Some(budget) = &self.budget else { return true };
        let permit = self.letters_permit.get_or_insert_with(|| budget.permit(Purpose::PendingLetters));
        permit.try_grow_to(reserved_letter_bytes(pending))
    }

    /// Keeps only what `pending` messages need.
    pub(super) fn release_for_letters(&mut self, pending: usize) {
        if let Some(permit) = &mut self.letters_permit {
            permit.shrink_to(reserved_letter_bytes(pending as u64));
        }
    }

    /// Whether an ack may wait for the log. One that may not is lost, and its message is delivered again.
    pub(super) fn reserve_for_ack(&mut self, ack: &Ack) -> bool {
        let (held, permit) = &mut self.ack_memory;
        let reason = if let AckVerb::Term { reason: Some(reason) } = &ack.verb { reason.len() } else { 0 };
        let bytes = *held + size_of::<Ack>() + ack.reply.as_ref().map_or(0, |reply| reply.len()) + reason;
        if bytes > ACKS_RESERVED_BYTES
            && let Some(budget) = &self.budget
        {
            let permit = permit.get_or_insert_with(|| budget.permit(Purpose::Acks));
            if !permit.try_grow_to(bytes.next_multiple_of(ACKS_RESERVED_BYTES)) {
                budget.node().count_rejection(Growth::Request);
                return false;
            }
        }
        *held = bytes;
        true
    }

    /// Whether a pull may wait. Pulls wait on the leader only, so its peers' pressure does not matter.
    pub(super) fn reserve_for_pull(
        &self,
        request: &PullRequest,
        group: Option<&GroupRequest>,
        permit: &mut Option<Permit>,
    ) -> bool {
        let text_bytes = request.reply.len() + group.map_or(0, |it| it.group.len() + it.pin.len());
        let is_reserved = self.requests.len() < PULLS_RESERVED && text_bytes <= RESERVED_TEXT_BYTES_MAX;
        let Some(budget) = self.budget.as_ref().filter(|_| !is_reserved) else { return true };
        if !budget.node().admit(Growth::Pull) {
            return false;
        }
        let is_granted = permit.insert(budget.permit(Purpose::Pulls)).try_grow_to(PULL_BYTES + text_bytes);
        if !is_granted {
            budget.node().count_rejection(Growth::Pull);
        }
        is_granted
    }
}

fn standing(has_message: bool, view: &dyn MessageView) -> Standing {
    Standing { has_message, consumers_of_stream: view.stream().map_or(1, |stream| stream.consumers().len()) }
}

/// Every consumer may have a few pending messages without a permit, so that no other can stop it.
fn reserved_letter_bytes(pending: u64) -> usize {
    (pending.saturating_sub(PENDING_RESERVED) as usize).saturating_mul(LETTER_BYTES)
}
