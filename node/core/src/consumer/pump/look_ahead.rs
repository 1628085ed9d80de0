//! Bounds the memory of the messages that wait for their order keys.

use crate::memory::{GroupBudget, Permit, Pressure, Purpose};

/// The memory of one waiting message.
const WAITING_BYTES: usize = 72;
/// Memory is reserved for this many messages at a time. First steps have a share of their own, so a few stuck
/// consumers cannot take all look-ahead from the others.
const STEP: usize = 256;
/// This many messages may wait without a permit, and at any pressure.
const WAITING_RESERVED: usize = 16;

/// One consumer's permits. Only the leader has these messages in memory, so its peers' pressure does not matter.
#[derive(Debug, Default)]
pub(super) struct LookAhead {
    first_step: Option<Permit>,
    later_steps: Option<Permit>,
}

impl LookAhead {
    /// Whether there is memory for one more message beside those that are `waiting`.
    pub(super) fn reserve_next(&mut self, waiting: usize, budget: Option<&GroupBudget>) -> bool {
        let Some(budget) = budget.filter(|_| waiting >= WAITING_RESERVED) else { return true };
        let grow = |permit: &mut Option<Permit>, purpose, bytes| {
            permit.get_or_insert_with(|| budget.permit(purpose)).try_grow_to(bytes)
        };
        budget.node().pressure() < Pressure::High
            && grow(&mut self.first_step, Purpose::FirstLookAhead, STEP * WAITING_BYTES)
            && grow(&mut self.later_steps, Purpose::LookAhead, later_bytes(waiting))
    }

    /// Returns the memory of the messages that no longer wait.
    pub(super) fn shrink_to(&mut self, waiting: usize) {
        if waiting <= WAITING_RESERVED {
            self.first_step = None;
        }
        if let Some(permit) = &mut self.later_steps {
            permit.shrink_to(later_bytes(waiting));
        }
    }
}

fn later_bytes(waiting: usize) -> usize {
    waiting / STEP * STEP * WAITING_BYTES
}
