//! Turns one poll of a quarantined replica into its next step. This adds to [`decide`] what the peers' reports do not
//! show: whether the replica votes, a membership change, an outdated catalog, and where the stream is stored.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{LEADERLESS_AFTER, Next, Standing, decide, decide_by_leader};
use crate::format_level::FormatLevel;
use crate::ids::RaftNodeId;

/// What a quarantined replica knows of itself. It counts as a voter if either its log or the catalog says so.
#[derive(Clone, Copy, Debug)]
pub struct Quarantined {
    pub id: RaftNodeId,
    /// Why the quarantine began.
    pub standing: Standing,
    pub votes_by_log: bool,
    pub votes_by_catalog: bool,
}

impl Quarantined {
    fn votes(self) -> bool {
        self.votes_by_log || self.votes_by_catalog
    }

    /// What it tells its peers. No commit depended on a learner, and it cannot be elected, so they need not consider
    /// its log.
    pub fn reported(self) -> Standing {
        if self.votes() { self.standing } else { Standing::Rejoining }
    }

    /// The condition that it decides by. A corrupt learner is still corrupt.
    pub fn why(self) -> Standing {
        if self.standing == Standing::Damaged { Standing::Damaged } else { self.reported() }
    }
}

/// The facts of one poll.
#[derive(Clone, Debug)]
pub struct Poll {
    pub own: Quarantined,
    /// The report of every other member, or `None` for one that has not answered.
    pub others: BTreeMap<RaftNodeId, Option<Standing>>,
    /// How long the replica had been quarantined when it asked them.
    pub absent: Duration,
    /// The catalog showed a membership change before or after they were asked.
    pub members_change: bool,
    pub is_catalog_current: bool,
    pub is_in_memory: bool,
    pub format_level: FormatLevel,
}

/// What the replica does before it polls again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Wait,
    AskForNewId,
    /// Ask this leader to remove the replica, and then ask for a new id.
    LeaveGroup(RaftNodeId),
    /// Move the in-memory stream to a new group that starts from this member's copy.
    Regroup(RaftNodeId),
    /// Restart all replicas, with this one as the only candidate.
    Resume(RaftNodeId),
    /// Ask whether a peer can [refill](crate::refill) the corrupt replica.
    AskForRefill,
}

impl Poll {
    /// How the replica can return to its group.
    pub fn next(&self) -> Next {
        let (own, why, votes) = (self.own.id, self.own.why(), self.own.votes());
        match decide(own, why, votes, &self.others) {
            Next::Rejoin if votes && self.members_change => decide_by_leader(own, why, &self.others, self.absent),
            // The log may lack the entry that took this replica's vote away, and then the leader never loses its
            // quorum. So the replica asks to be removed as a learner, which a leader refuses to a voter.
            // Before level 4, a leader may agree without a commit.
            Next::Wait { .. } if !self.own.votes_by_catalog && self.format_level >= FormatLevel::COMMITTED_REMOVALS => {
                decide(own, why, false, &self.others)
            }
            next => next,
        }
    }

    /// What to do about `next` now. `leaderless` is for how long every poll has ended in [`Next::Resume`].
    pub fn step(&self, next: &Next, leaderless: Duration) -> Step {
        // During a membership change, the other voters may be a quorum that the catalog does not show.
        let may_elect = self.members_change && leaderless < LEADERLESS_AFTER;
        match *next {
            // An outdated catalog may list members that were replaced or have left.
            _ if !self.is_catalog_current => Step::Wait,
            Next::Rejoin => Step::AskForNewId,
            Next::RejoinWithout(leader) => Step::LeaveGroup(leader),
            Next::Resume { .. } if self.is_in_memory && may_elect => Step::Wait,
            Next::Resume { leader, .. } if self.is_in_memory => Step::Regroup(leader),
            Next::Resume { leader, .. } => Step::Resume(leader),
            Next::Wait { .. } | Next::Stuck if self.own.why() == Standing::Damaged => Step::AskForRefill,
            Next::Wait { .. } | Next::Stuck => Step::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{LogIndex, LogPosition, Term};
    use crate::rejoin::QUORUM_PROVEN_AFTER;

    const LAST: LogPosition = LogPosition { term: Term::new(3), index: LogIndex::new(90) };
    const LOST: Standing = Standing::MayHaveLost { last: LAST };
    const FOLLOWS: Standing = Standing::Sound { last: LAST, repairing: false, leads: false };
    const LEADS: Standing = Standing::Sound { last: LAST, repairing: false, leads: true };
    const SECOND: RaftNodeId = RaftNodeId::new(2);
    const THIRD: RaftNodeId = RaftNodeId::new(3);
    const RESUME: Next = Next::Resume { leader: THIRD, last: LAST };
    const TOO_EARLY: Next = Next::Wait { silent: Vec::new() };

    const VOTER: Quarantined =
        Quarantined { id: RaftNodeId::new(1), standing: LOST, votes_by_log: true, votes_by_catalog: true };
    const VOTER_BY_LOG: Quarantined = Quarantined { votes_by_catalog: false, ..VOTER };
    const VOTER_BY_CATALOG: Quarantined = Quarantined { votes_by_log: false, ..VOTER };
    const LEARNER: Quarantined = Quarantined { votes_by_log: false, ..VOTER_BY_LOG };

    fn corrupt(own: Quarantined) -> Quarantined {
        Quarantined { standing: Standing::Damaged, ..own }
    }

    fn poll(own: Quarantined, second: Standing, third: Standing) -> Poll {
        Poll {
            own,
            others: [(SECOND, Some(second)), (THIRD, Some(third))].into(),
            absent: Duration::ZERO,
            members_change: false,
            is_catalog_current: true,
            is_in_memory: false,
            format_level: FormatLevel::COMMITTED_REMOVALS,
        }
    }

    #[test]
    fn a_replica_is_a_learner_only_if_its_log_and_the_catalog_agree() {
        for (own, reported, why) in [
            (VOTER, LOST, LOST),
            (VOTER_BY_LOG, LOST, LOST),
            (VOTER_BY_CATALOG, LOST, LOST),
            (LEARNER, Standing::Rejoining, Standing::Rejoining),
            (corrupt(VOTER), Standing::Damaged, Standing::Damaged),
            (corrupt(LEARNER), Standing::Rejoining, Standing::Damaged),
        ] {
            assert_eq!((own.reported(), own.why()), (reported, why), "{own:?}");
        }
    }

    #[test]
    fn a_membership_change_delays_only_the_rejoin_of_a_voter() {
        for (own, second, members_change, absent, next) in [
            (VOTER, LEADS, false, Duration::ZERO, Next::Rejoin),
            (VOTER, LEADS, true, Duration::ZERO, TOO_EARLY),
            (VOTER_BY_LOG, LEADS, true, Duration::ZERO, TOO_EARLY),
            (VOTER_BY_CATALOG, LEADS, true, Duration::ZERO, TOO_EARLY),
            (LEARNER, LEADS, true, Duration::ZERO, Next::Rejoin),
            (VOTER, LEADS, true, QUORUM_PROVEN_AFTER, Next::Rejoin),
            (VOTER, FOLLOWS, true, LEADERLESS_AFTER, RESUME),
            (VOTER, LOST, true, Duration::ZERO, RESUME),
        ] {
            let poll = Poll { absent, members_change, ..poll(own, second, FOLLOWS) };
            assert_eq!(poll.next(), next, "{poll:?}");
        }
    }

    #[test]
    fn a_voter_by_log_alone_asks_to_leave_once_removals_are_committed() {
        let (old, new) = (FormatLevel::ONE, FormatLevel::COMMITTED_REMOVALS);
        let waits = || Next::Wait { silent: vec![SECOND] };
        for (own, format_level, next) in [
            (VOTER, new, waits()),
            (VOTER_BY_CATALOG, new, waits()),
            (VOTER_BY_LOG, new, Next::RejoinWithout(SECOND)),
            (VOTER_BY_LOG, old, waits()),
            (LEARNER, old, Next::RejoinWithout(SECOND)),
        ] {
            let poll = Poll { format_level, ..poll(own, LEADS, Standing::Rejoining) };
            assert_eq!(poll.next(), next, "{poll:?}");
        }
    }

    #[test]
    fn no_step_is_taken_on_an_outdated_catalog() {
        for (own, next, step) in [
            (VOTER, Next::Rejoin, Step::AskForNewId),
            (corrupt(VOTER), Next::Rejoin, Step::AskForNewId),
            (LEARNER, Next::RejoinWithout(SECOND), Step::LeaveGroup(SECOND)),
            (VOTER, RESUME, Step::Resume(THIRD)),
            (VOTER, TOO_EARLY, Step::Wait),
            (VOTER, Next::Stuck, Step::Wait),
            (corrupt(VOTER), TOO_EARLY, Step::AskForRefill),
            (corrupt(LEARNER), Next::Stuck, Step::AskForRefill),
        ] {
            let current = poll(own, LOST, LOST);
            assert_eq!(current.step(&next, Duration::ZERO), step, "{own:?}, {next:?}");
            let outdated = Poll { is_catalog_current: false, ..current };
            assert_eq!(outdated.step(&next, Duration::ZERO), Step::Wait, "{own:?}, {next:?}");
        }
    }

    #[test]
    fn an_in_memory_stream_allows_for_an_election_while_members_change() {
        for (is_in_memory, members_change, leaderless, step) in [
            (true, false, Duration::ZERO, Step::Regroup(THIRD)),
            (true, true, QUORUM_PROVEN_AFTER, Step::Wait),
            (true, true, LEADERLESS_AFTER, Step::Regroup(THIRD)),
            (false, true, Duration::ZERO, Step::Resume(THIRD)),
        ] {
            let poll = Poll { members_change, is_in_memory, ..poll(VOTER, LOST, LOST) };
            assert_eq!(poll.step(&RESUME, leaderless), step, "{poll:?}, {leaderless:?}");
        }
    }
}
