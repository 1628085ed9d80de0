//! Notices a follower that hears of commits but gets no entries, as when its snapshot waits behind those of other
//! streams. Heartbeats still reach it, and they carry the leader's commit index.

use headwater_core::ids::{LogIndex, Term};
use headwater_raft::LogState;

/// At least 20 s, twice the time after which a leader replaces a silent replication stream. It is counted in ticks, so
/// that a paused or starved process does not mistake its own delay for a stall.
const STALLED_TICKS: u32 = 200;

/// What the last ticks have seen of a member's log.
#[derive(Default)]
pub(super) struct Stall {
    accepted: LogIndex,
    committed: LogIndex,
    /// The term in which `committed` last grew. In a weak sync mode, the group may have lost an earlier term's commits.
    committed_in: Term,
    ticks: u32,
}

impl Stall {
    /// Call it on each tick. True once the member has lacked committed entries for long, without receiving any.
    pub(super) fn observe(&mut self, group: &LogState) -> bool {
        if group.committed > self.committed {
            (self.committed, self.committed_in) = (group.committed, group.term);
        }
        let has_moved = std::mem::replace(&mut self.accepted, group.accepted) != group.accepted;
        let is_behind = group.leader.is_some() && self.committed_in == group.term && self.committed > group.accepted;
        self.ticks = if is_behind && !has_moved { self.ticks.saturating_add(1) } else { 0 };
        self.ticks >= STALLED_TICKS
    }
}

#[cfg(test)]
mod tests {
    use headwater_core::ids::RaftNodeId;

    use super::*;

    fn follower(term: u64, accepted: u32, committed: u32) -> LogState {
        LogState {
            leader: Some(RaftNodeId::new(1)),
            term: Term::new(term),
            accepted: LogIndex::new(accepted.into()),
            committed: LogIndex::new(committed.into()),
            commit_known: true,
            members: std::sync::Arc::default(),
        }
    }

    fn stalls_at(state_at: impl Fn(u32) -> LogState) -> Option<u32> {
        let mut stall = Stall::default();
        (0..10 * STALLED_TICKS).find(|tick| stall.observe(&state_at(*tick)))
    }

    #[test]
    fn a_follower_that_hears_of_commits_but_gets_no_entries_is_stalled() {
        assert_eq!(stalls_at(|_| follower(3, 10, 900)), Some(STALLED_TICKS));
        assert_eq!(stalls_at(|tick| follower(3, 10, 900 + tick)), Some(STALLED_TICKS));
    }

    #[test]
    fn a_slow_idle_or_leaderless_follower_is_not_stalled() {
        assert_eq!(stalls_at(|tick| follower(3, tick / (STALLED_TICKS / 2), 900 + tick)), None);
        assert_eq!(stalls_at(|_| follower(3, 900, 900)), None);
        assert_eq!(stalls_at(|_| LogState { leader: None, ..follower(3, 10, 900) }), None);
    }

    #[test]
    fn commits_that_the_group_may_have_lost_stall_no_follower() {
        assert_eq!(stalls_at(|tick| follower(if tick < 5 { 3 } else { 4 }, 10, 900)), None);
    }
}
