//! Bounds the memory of the messages that wait for their order keys.

use crate::memory::{GroupBudget, Permit, Pressure, Purpose};

/// The memory of one waiting message.
const WAITING_BYTES: usize = 72;
/// Memory is reserved for this many messages at a time. The first step needs no permit, so stuck consumers cannot take
/// all look-ahead from the others.
const STEP: usize = 256;
/// The most messages that begin to wait from `high` pressure on.
const WAITING_HIGH: usize = 16;

/// One consumer's permit. Only the leader has these messages in memory, so its peers' pressure does not matter.
#[derive(Debug, Default)]
pub(super) struct LookAhead(Option<Permit>);

impl LookAhead {
    /// Whether there is memory for one more message beside those that are `waiting`.
    pub(super) fn reserve_next(&mut self, waiting: usize, budget: Option<&GroupBudget>) -> bool {
        let Some(budget) = budget.filter(|_| waiting >= WAITING_HIGH) else { return true };
        budget.node().pressure() < Pressure::High
            && self.0.get_or_insert_with(|| budget.permit(Purpose::LookAhead)).try_grow_to(bytes_for(waiting))
    }

    /// Returns the memory of the messages that no longer wait.
    pub(super) fn shrink_to(&mut self, waiting: usize) {
        if let Some(permit) = &mut self.0 {
            permit.shrink_to(bytes_for(waiting));
        }
    }
}

fn bytes_for(waiting: usize) -> usize {
    waiting / STEP * STEP * WAITING_BYTES
}
