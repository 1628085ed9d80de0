//! Whether a durability change is complete.

use headwater_core::durability::{Durability, DurabilityState};
use headwater_core::ids::RaftNodeId;
use headwater_core::stream::StorageKind;

/// Whether every voter uses the `wanted` durability and none is still switching. Settings that have no effect on this
/// kind of stream are ignored.
pub(crate) fn is_in_sync(
    state: &DurabilityState,
    wanted: Durability,
    voters: &[RaftNodeId],
    is_replicated: bool,
    storage: StorageKind,
) -> bool {
    let acting = |d: Durability| d.effective(is_replicated, storage).durability;
    acting(state.desired()) == acting(wanted)
        && voters.iter().all(|voter| {
            acting(state.effective(*voter)) == acting(wanted)
                && state.replicas().get(voter).is_none_or(|known| known.granted.is_none())
        })
}

#[cfg(test)]
mod tests {
    use headwater_core::durability::{DurabilityCommand, FlushMode, SyncMode};
    use headwater_core::ids::{Generation, LogIndex};

    use super::*;

    const FAST: Durability = Durability { sync: SyncMode::Always, interval_ms: 0, flush: FlushMode::Async };
    const STRICT: Durability = Durability { flush: FlushMode::Sync, ..FAST };

    #[test]
    fn in_sync_only_when_every_voter_has_completed_the_change() {
        let voters = [1, 2, 3].map(RaftNodeId::new);
        let (generation, file) = (Generation::new(2), StorageKind::File);
        let mut state = DurabilityState::new(FAST, Generation::new(1));
        assert!(is_in_sync(&state, FAST, &voters, true, file));
        assert!(!is_in_sync(&state, STRICT, &voters, true, file), "the change is not in the Raft log yet");
        assert!(is_in_sync(&state, STRICT, &voters[..1], false, file), "the flush mode has no effect on an R1 stream");

        let change = DurabilityCommand::Change { desired: STRICT, generation, voters: voters.to_vec() };
        state.apply(LogIndex::new(7), &change);
        for voter in voters {
            assert!(!is_in_sync(&state, STRICT, &voters, true, file));
            state.apply(LogIndex::new(8), &DurabilityCommand::Grant { generation, replica: voter });
            assert!(!is_in_sync(&state, STRICT, &voters, true, file));
            state.apply(LogIndex::new(9), &DurabilityCommand::Complete { generation, replica: voter });
        }
        assert!(is_in_sync(&state, STRICT, &voters, true, file));
    }
}
