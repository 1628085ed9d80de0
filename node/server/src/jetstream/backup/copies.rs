//! Whether a leader has memory for a backup, which holds its own copy of the stream's state until it ends.

use headwater_core::memory::{Growth, MemoryBudget, Reading};
use headwater_core::stream::StreamState;

/// While the copies of clients are within this share of the memory limit, one more may stop writes.
const SMALL_COPIES_DIVISOR: u64 = 32;
/// A checkpoint has only the ids of removed messages, and a bounded number of those.
const ID_BYTES_MAX: usize = 8 << 20;

/// The memory of the checkpoint that a backup reads, and of the state that it decodes from it.
/// Consumers are decoded even if the backup leaves them out.
pub(super) fn bytes_of(state: &StreamState) -> u64 {
    let used = state.memory_use(false);
    let decoded = (used.consumers + used.dead_letters + used.message_ids.min(ID_BYTES_MAX)) as u64;
    decoded + decoded / 4
}

/// The copies of the backups in progress, in bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Copies {
    /// Those that the node's measured use does not include yet.
    pub(super) unallocated: u64,
    pub(super) of_clients: u64,
}

impl Copies {
    /// Whether one more of `bytes` fits. A node that its streams have filled must still be backed up, so a copy may use
    /// the reserve. But clients choose how long they keep theirs, so only one large copy of theirs may stop writes.
    pub(super) fn admit(self, budget: &MemoryBudget, bytes: u64, is_admin: bool) -> bool {
        let added = self.unallocated + bytes;
        if is_admin || self.of_clients <= budget.limit() / SMALL_COPIES_DIVISOR {
            Reading::of(budget).has_reserve(added)
        } else {
            budget.has_headroom(Growth::Message, added + budget.first_use_bytes())
        }
    }
}

#[cfg(test)]
mod tests {
    use headwater_core::memory::Limits;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// How many backups of `mib` start together on a node that uses `used` of 256 MiB.
    fn admitted(used: u64, mib: u64, is_admin: bool) -> usize {
        let budget = MemoryBudget::new(256 * MIB, Limits::default());
        budget.observe(used * MIB);
        let copies = |count: u64| Copies {
            unallocated: count * mib * MIB,
            of_clients: if is_admin { 0 } else { count * mib * MIB },
        };
        (0..32).take_while(|count| copies(*count).admit(&budget, mib * MIB, is_admin)).count()
    }

    #[test]
    fn backups_start_only_as_far_as_their_copies_fit() {
        assert_eq!([50, 150, 200].map(|used| admitted(used, 40, true)), [4, 2, 0]);
    }

    #[test]
    fn only_one_large_backup_of_clients_may_stop_writes() {
        assert_eq!([50, 150, 200].map(|used| admitted(used, 40, false)), [3, 1, 0]);
    }

    #[test]
    fn a_full_node_still_takes_small_backups() {
        assert_eq!([false, true].map(|is_admin| admitted(200, 1, is_admin)), [9, 32]);
    }
}
