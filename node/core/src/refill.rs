//! Decides whether the corrupt voter of a pair may discard its data, to be *refilled* by the other one (ADR 79).
//!
//! It cannot [rejoin](crate::rejoin), because the group needs its vote to replace it. It keeps its Raft id instead, and
//! resumes as a replica that has lost all of its entries. That is safe if its peer is in every quorum:
//!
//! - Every committed entry is in the peer's log.
//! - Every leader needs the peer's vote. So no term has two leaders and no shorter log wins, whatever the corrupt
//!   voter forgets.
//! - The group still needs both voters, so it commits nothing until there are two copies again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{LogPosition, RaftNodeId};
use crate::rejoin::Standing;

/// Whether no majority of any of these sets of voters lacks `member`.
pub fn is_in_every_quorum(member: RaftNodeId, configs: &[BTreeSet<RaftNodeId>]) -> bool {
    !configs.is_empty() && configs.iter().all(|voters| voters.len() <= 2 && voters.contains(&member))
}

/// The answer of a replica that has read all of its blocks, and found them intact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Its condition, and the end of its log.
    pub state: Standing,
    /// The sets of voters in the newest membership of its log.
    pub configs: Vec<BTreeSet<RaftNodeId>>,
}

/// What a corrupt voter still knows of its own log.
#[derive(Clone, Copy, Debug)]
pub struct Corrupt {
    /// Its Raft id.
    pub id: RaftNodeId,
    /// The last entry that it knows to be committed.
    pub committed: LogPosition,
    /// The end of its log.
    pub last: LogPosition,
}

impl Corrupt {
    /// Whether it loses no acknowledged entry if it discards its data on this `offer` from `peer`.
    pub fn may_discard(&self, peer: RaftNodeId, offer: &Offer) -> bool {
        let has_all = match offer.state {
            // Entries that the peer lacks were never committed, unless its store is an older copy.
            Standing::Sound { last, repairing, .. } => !repairing && last >= self.committed,
            // Any entry that the peer lacks may have been acknowledged.
            Standing::MayHaveLost { last } => last >= self.last.max(self.committed),
            Standing::Damaged | Standing::Rejoining => false,
        };
        let is_needed = offer.configs.iter().any(|voters| voters.contains(&self.id));
        has_all && is_needed && is_in_every_quorum(peer, &offer.configs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{LogIndex, Term};

    fn at(index: u64) -> LogPosition {
        LogPosition { term: Term::new(3), index: LogIndex::new(index) }
    }

    fn healthy(last: u64) -> Standing {
        Standing::Sound { last: at(last), repairing: false, leads: false }
    }

    /// Member 1 is corrupt, and has committed 90 of its 95 entries. Member 2 makes the offer.
    fn may_discard(state: Standing, configs: &[&[u64]]) -> bool {
        let configs = configs.iter().map(|voters| voters.iter().copied().map(RaftNodeId::new).collect()).collect();
        let corrupt = Corrupt { id: RaftNodeId::new(1), committed: at(90), last: at(95) };
        corrupt.may_discard(RaftNodeId::new(2), &Offer { state, configs })
    }

    #[test]
    fn the_peer_must_have_every_entry_that_may_have_been_acknowledged() {
        let beside = |state| may_discard(state, &[&[1, 2]]);
        assert!(beside(healthy(90)));
        assert!(!beside(healthy(89)), "its store is stale");
        assert!(beside(Standing::MayHaveLost { last: at(95) }));
        assert!(!beside(Standing::MayHaveLost { last: at(94) }), "it may have acknowledged entry 95");
        assert!(!beside(Standing::Sound { last: at(95), repairing: true, leads: false }));
        assert!(!beside(Standing::Damaged) && !beside(Standing::Rejoining));
    }

    #[test]
    fn the_peer_must_be_in_every_quorum_and_need_the_corrupt_voter() {
        let among = |configs: &[&[u64]]| may_discard(healthy(95), configs);
        assert!(among(&[&[1, 2], &[2, 3]]), "3 is about to replace 1");
        assert!(!among(&[&[1, 2, 3]]) && !among(&[&[1, 2], &[1, 2, 3]]), "1 and 3 may have committed more");
        assert!(!among(&[&[1, 2], &[1]]), "1 may have continued alone");
        assert!(!among(&[&[2, 3]]) && !among(&[]));
    }

    /// Release 0.1.0 answers every request of this kind with its standing.
    #[test]
    fn a_standing_does_not_pass_for_an_offer() {
        assert!(serde_json::from_value::<Offer>(serde_json::json!(healthy(95))).is_err());
    }
}
