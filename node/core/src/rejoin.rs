//! Decides how a quarantined replica returns to its Raft group, from what the other replicas report.
//!
//! A replica is quarantined if it may have lost acknowledged entries or its files are damaged. It must not vote under
//! its old Raft id, because it could help elect a leader that lacks committed entries (I-9). There are three cases:
//!
//! - The healthy replicas are a majority of the group. The replica discards its data and *rejoins* under a new Raft id,
//!   as a learner until it has caught up. That majority overlaps every quorum, so one of its logs has each committed
//!   entry.
//! - They are not, for example after `kill -9` of all nodes in `noWait`, so there is no quorum to catch up from. Once
//!   every replica has answered and none is damaged, they all *resume* with the logs and Raft ids that they have, and
//!   the voter with the most up-to-date log becomes the leader. This is the one exception to I-9. What is lost is a
//!   suffix of the committed log, and the same on every replica. It can include an entry that survives on another
//!   voter, if the crash lost the entries of a later term that committed it.
//! - The replica is a learner, so no commit depended on it. If the group has a leader, the replica rejoins however few
//!   its peers are. Without a healthy majority, the leader first removes it from the group, so that it cannot be
//!   promoted meanwhile.
//!
//! Otherwise the replica waits: a silent or damaged replica may hold the most up-to-date log. If that one never
//! returns, an administrator can force a [recovery](crate::regroup). The damaged voter of a pair can instead be
//! [refilled](crate::refill). `node/replica/src/set/rejoin.rs` polls the peers and carries out the steps.
//!
//! Two more conditions apply. No replica resumes while a peer still leads a quorum (`confirm_resume`). During a
//! membership change, a voter rejoins only once a leader has kept a quorum without it ([`decide_by_leader`]).

#[doc(hidden)]
pub mod poll;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{LogPosition, RaftNodeId, StreamSeq, Term, Timestamp};
use crate::loss::{LossKind, Losses};

/// A leader that has not heard from a majority for this many milliseconds counts as having lost its quorum. This is
/// longer than an election takes.
pub const QUORUM_SILENT_MS: u64 = 3_000;
/// After this long, a leader that still has a quorum has it without the quarantined replica.
const QUORUM_PROVEN_AFTER: Duration = Duration::from_millis(QUORUM_SILENT_MS + 1_000);
/// After this long without a leader, an election in progress no longer explains it.
const LEADERLESS_AFTER: Duration = QUORUM_PROVEN_AFTER.saturating_mul(2);

/// The condition that a replica reports to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "standing", rename_all = "snake_case")]
pub enum Standing {
    /// A healthy voter: it is running and has every entry that it acknowledged.
    Sound {
        /// The end of its log.
        last: LogPosition,
        /// Part of its store is unreadable. It will leave the group for repair once the other replicas are healthy.
        #[serde(default)]
        repairing: bool,
        /// It is the leader, and has heard from a majority within [`QUORUM_SILENT_MS`].
        #[serde(default)]
        leads: bool,
    },
    /// It may have lost acknowledged entries, or its promotion to voter is unfinished. Its log is compared with the
    /// others, but it does not count toward a healthy majority.
    MayHaveLost {
        /// The end of its log.
        last: LogPosition,
    },
    /// It is quarantined because its store or its Raft log is unusable.
    Damaged,
    /// It has no vote: it is a new member that has not been promoted yet, or a former voter that is leaving.
    Rejoining,
}

impl Standing {
    /// Advances the log position of [`Self::MayHaveLost`] to `last`. Such a log grows once its replica has resumed.
    #[must_use]
    pub fn with_log(self, last: Option<LogPosition>) -> Self {
        match (self, last) {
            (Self::MayHaveLost { last: before }, Some(last)) => Self::MayHaveLost { last: last.max(before) },
            (standing, _) => standing,
        }
    }
}

/// The next step of a quarantined replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Ask the catalog for a new Raft id, and discard the local data once it is granted.
    Rejoin,
    /// Ask this leader to remove the replica from the group, then continue as for `Rejoin`.
    RejoinWithout(RaftNodeId),
    /// Resume with the existing log and Raft id, as all other replicas do.
    Resume {
        /// The replica with the most up-to-date log. Until there is a leader, only this one may start an election.
        leader: RaftNodeId,
        /// Where that log ends.
        last: LogPosition,
    },
    /// Poll the other replicas again.
    Wait {
        /// The replicas that have not answered, or that still act as leader. Empty while it is too early to tell
        /// whether a leader keeps its quorum without this replica.
        silent: Vec<RaftNodeId>,
    },
    /// An administrator must act: there is no healthy majority, and either a replica that may hold the newest entries
    /// is damaged, or all replicas are learners.
    Stuck,
}

/// Decides for the quarantined replica `own`. `standing` is its condition, and `votes` is whether it is a voter.
/// `others` has the report of every other replica in the group, or `None` for one that has not answered.
///
/// This takes no account of a membership change. During one, a voter must check [`Next::Rejoin`] with
/// [`decide_by_leader`].
pub fn decide(
    own: RaftNodeId,
    standing: Standing,
    votes: bool,
    others: &BTreeMap<RaftNodeId, Option<Standing>>,
) -> Next {
    // A majority of the whole group, which is the others and this replica. So a voter in a group of two never rejoins.
    let majority = others.len().div_ceil(2) + 1;
    let healthy = others.values().filter(|o| matches!(o, Some(Standing::Sound { .. }))).count();
    if healthy >= majority {
        return Next::Rejoin;
    }
    let leads = |other: &Option<Standing>| matches!(other, Some(Standing::Sound { leads: true, .. }));
    if let Some((leader, _)) = others.iter().find(|(_, other)| !votes && leads(other)) {
        return Next::RejoinWithout(*leader);
    }
    // Wait until a leader notices that it has lost its quorum. It still assumes that its followers have the entries
    // that they acknowledged, and would replicate from there.
    let is_awaited = |other: &Option<Standing>| other.is_none() || leads(other);
    let silent: Vec<RaftNodeId> = others.iter().filter(|(_, o)| is_awaited(o)).map(|(id, _)| *id).collect();
    if !silent.is_empty() {
        return Next::Wait { silent };
    }
    let all = others.iter().map(|(id, other)| (*id, *other)).chain([(own, Some(standing))]);
    let mut furthest: Option<(LogPosition, RaftNodeId)> = None;
    for (id, other) in all {
        match other {
            Some(Standing::Damaged) => return Next::Stuck,
            Some(Standing::Sound { last, .. } | Standing::MayHaveLost { last }) => {
                // The id breaks a tie, so every replica picks the same leader from the same reports.
                furthest = furthest.max(Some((last, id)));
            }
            Some(Standing::Rejoining) | None => {}
        }
    }
    furthest.map_or(Next::Stuck, |(last, leader)| Next::Resume { leader, last })
}

/// Replaces [`Next::Rejoin`] for a voter during a membership change. `absent` is how long the replica had been
/// quarantined when it polled the `others`.
///
/// During a membership change, the catalog does not show whose votes a quorum needs. A replica that only counted its
/// healthy peers and gave up its Raft id could leave the group permanently without a quorum. So it waits until a leader
/// has kept a quorum without it. If no leader emerges, it decides as if there were no healthy majority.
pub fn decide_by_leader(
    own: RaftNodeId,
    standing: Standing,
    others: &BTreeMap<RaftNodeId, Option<Standing>>,
    absent: Duration,
) -> Next {
    if absent >= QUORUM_PROVEN_AFTER
        && others.values().any(|other| matches!(other, Some(Standing::Sound { leads: true, .. })))
    {
        return Next::Rejoin;
    }
    if absent < LEADERLESS_AFTER {
        return Next::Wait { silent: Vec::new() };
    }
    // No leader has emerged, so the healthy replicas are not a quorum. Compare their logs, but do not count them as a
    // majority.
    let without_votes = others.iter().map(|(id, other)| match *other {
        Some(Standing::Sound { last, .. }) => (*id, Some(Standing::MayHaveLost { last })),
        other => (*id, other),
    });
    decide(own, standing, true, &without_votes.collect())
}

/// Checks a [`Next::Resume`] that chose `chosen` against what the `others` report after they were told to restart their
/// Raft tasks. Returns where the chosen log ends, or `None` if the replica must stay in quarantine.
///
/// A leader that has regained its quorum does not restart, and a silent peer may not have. Either could still count on
/// entries that this replica has lost.
#[doc(hidden)]
pub fn confirm_resume(
    own: RaftNodeId,
    standing: Standing,
    others: &BTreeMap<RaftNodeId, Option<Standing>>,
    chosen: RaftNodeId,
) -> Option<LogPosition> {
    match decide_by_leader(own, standing, others, LEADERLESS_AFTER) {
        Next::Resume { leader, last } if leader == chosen => Some(last),
        _ => None,
    }
}

/// What a replica knew of its peers when it resumed. This decides whether it reports a possible loss.
///
/// Resuming does not imply one: during a membership change, a replica resumes whenever the group has no leader, even if
/// the healthy voters are a quorum (see [`decide_by_leader`]). Only the new leader's log shows who the voters are.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resumption {
    longest: LogPosition,
    healthy: BTreeSet<RaftNodeId>,
    since: Timestamp,
}

impl Resumption {
    /// `longest` is what [`confirm_resume`] returned for the reports of the `others`.
    pub fn new(longest: LogPosition, others: &BTreeMap<RaftNodeId, Option<Standing>>, now: Timestamp) -> Self {
        let healthy = others.iter().filter(|(_, other)| matches!(other, Some(Standing::Sound { .. })));
        Self { longest, healthy: healthy.map(|(id, _)| *id).collect(), since: now }
    }

    /// The last term in the most up-to-date log. The new leader's first entry has a later one.
    pub const fn last_term(&self) -> Term {
        self.longest.term
    }

    /// Whether the new leader may lack committed entries. Its log ended at `last` when it was elected, and `configs`
    /// are the sets of voters at that position.
    ///
    /// It lacks none if the healthy replicas alone could have elected it: they are a majority of each set, and none had
    /// a more up-to-date log. In a set of two, one healthy voter is enough, because it is in every quorum.
    pub fn may_have_lost(&self, last: LogPosition, configs: &[BTreeSet<RaftNodeId>]) -> bool {
        let lacks_majority = |voters: &BTreeSet<RaftNodeId>| {
            let needed = if voters.len() == 2 { 1 } else { voters.len() / 2 + 1 };
            voters.intersection(&self.healthy).count() < needed
        };
        last < self.longest || configs.is_empty() || configs.iter().any(lacks_majority)
    }

    /// As [`may_have_lost`](Self::may_have_lost), if a snapshot hides the election. The sets of voters `before` and
    /// `after` the snapshot stand in for those in between. The leader is taken to have had the most up-to-date log,
    /// because the others were told not to campaign.
    pub fn may_have_lost_between(&self, before: &[BTreeSet<RaftNodeId>], after: &[BTreeSet<RaftNodeId>]) -> bool {
        self.may_have_lost(self.longest, &[before, after].concat())
    }

    /// Whether `known` already has the loss, which begins at `earliest` or later. A report that was accepted before the
    /// replica resumed is about another loss.
    pub fn is_reported(&self, known: &Losses, earliest: StreamSeq) -> bool {
        known.iter().any(|loss| {
            loss.kind == LossKind::Unsynced && loss.first >= earliest && (!loss.accepted || loss.since >= self.since)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::LogIndex;
    use crate::loss::Loss;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition { term: Term::new(term), index: LogIndex::new(index) }
    }

    fn id(n: u64) -> RaftNodeId {
        RaftNodeId::new(n)
    }

    fn others(reports: &[(u64, Option<Standing>)]) -> BTreeMap<RaftNodeId, Option<Standing>> {
        reports.iter().map(|(n, standing)| (id(*n), *standing)).collect()
    }

    const fn lost(last: LogPosition) -> Option<Standing> {
        Some(Standing::MayHaveLost { last })
    }

    const fn healthy(last: LogPosition) -> Option<Standing> {
        Some(Standing::Sound { last, repairing: false, leads: false })
    }

    #[test]
    fn a_replica_rejoins_if_a_majority_is_healthy() {
        let own = Standing::MayHaveLost { last: at(3, 90) };
        let two = others(&[(2, healthy(at(3, 95))), (3, healthy(at(3, 95)))]);
        assert_eq!(decide(id(1), own, true, &two), Next::Rejoin);
        assert_eq!(decide(id(1), Standing::Damaged, true, &two), Next::Rejoin);
        // In a group of five, three others must be healthy. The fifth need not answer.
        let three = [(2, healthy(at(1, 1))), (3, healthy(at(1, 1))), (4, healthy(at(1, 1))), (5, None)];
        assert_eq!(decide(id(1), own, true, &others(&three)), Next::Rejoin);
        assert!(matches!(
            decide(id(1), own, true, &others(&[three[0], three[1], (4, None), (5, None)])),
            Next::Wait { .. }
        ));
    }

    #[test]
    fn without_a_healthy_majority_all_must_answer_and_the_newest_log_wins() {
        let own = Standing::MayHaveLost { last: at(3, 90) };
        let missing = others(&[(2, lost(at(3, 80))), (3, None)]);
        assert_eq!(decide(id(1), own, true, &missing), Next::Wait { silent: vec![id(3)] });
        let resume = |reports: &[(u64, Option<Standing>)]| match decide(id(1), own, true, &others(reports)) {
            Next::Resume { leader, .. } => leader.get(),
            other => panic!("{other:?}"),
        };
        assert_eq!(resume(&[(2, lost(at(3, 80))), (3, lost(at(2, 900)))]), 1, "a later term beats a longer log");
        assert_eq!(resume(&[(2, lost(at(3, 80))), (3, lost(at(3, 91)))]), 3);
        assert_eq!(resume(&[(2, healthy(at(3, 95))), (3, lost(at(3, 91)))]), 2);
        let leads = Some(Standing::Sound { last: at(3, 95), repairing: false, leads: true });
        let waits = decide(id(1), own, true, &others(&[(2, leads), (3, lost(at(3, 91)))]));
        assert_eq!(waits, Next::Wait { silent: vec![id(2)] }, "until it loses its quorum");
        assert_eq!(resume(&[(2, lost(at(3, 80))), (3, Some(Standing::Rejoining))]), 1, "a learner is ignored");
        // With equal logs, every replica chooses the same leader.
        assert_eq!(resume(&[(2, lost(at(3, 90))), (3, lost(at(3, 90)))]), 3);
        let damaged = others(&[(2, lost(at(3, 80))), (3, Some(Standing::Damaged))]);
        assert_eq!(decide(id(1), own, true, &damaged), Next::Stuck);
    }

    #[test]
    fn while_members_change_only_a_lasting_leader_permits_a_rejoin() {
        let own = Standing::MayHaveLost { last: at(3, 90) };
        let leads = Some(Standing::Sound { last: at(3, 95), repairing: false, leads: true });
        let led = others(&[(2, leads), (3, healthy(at(3, 95)))]);
        let too_early = Duration::from_millis(QUORUM_SILENT_MS);
        assert_eq!(decide_by_leader(id(1), own, &led, too_early), Next::Wait { silent: vec![] });
        assert_eq!(decide_by_leader(id(1), own, &led, QUORUM_PROVEN_AFTER), Next::Rejoin);
        let leaderless = others(&[(2, healthy(at(3, 95))), (3, healthy(at(3, 80)))]);
        let resume = Next::Resume { leader: id(2), last: at(3, 95) };
        assert_eq!(
            decide_by_leader(id(1), own, &leaderless, QUORUM_PROVEN_AFTER),
            Next::Wait { silent: vec![] },
            "an election"
        );
        assert_eq!(decide_by_leader(id(1), own, &leaderless, LEADERLESS_AFTER), resume);
        assert_eq!(decide_by_leader(id(1), Standing::Damaged, &leaderless, LEADERLESS_AFTER), Next::Stuck);
    }

    #[test]
    fn a_replica_does_not_resume_beside_a_leader_that_has_regained_its_quorum() {
        let own = Standing::MayHaveLost { last: at(3, 90) };
        let confirm = |second| confirm_resume(id(1), own, &others(&[(2, second), (3, healthy(at(3, 92)))]), id(2));
        assert_eq!(confirm(healthy(at(3, 95))), Some(at(3, 95)));
        assert_eq!(confirm(Some(Standing::Sound { last: at(3, 95), repairing: false, leads: true })), None);
        assert_eq!(confirm(None), None, "it may have missed the request to restart");
        assert_eq!(confirm(healthy(at(3, 91))), None, "the wrong replica was told to campaign");
    }

    #[test]
    fn resuming_loses_nothing_if_the_healthy_voters_could_have_elected_the_leader() {
        let (end, behind) = (at(5, 69), at(5, 60));
        // This replica is 1, and 6 is to replace 5.
        let reports = [(2, healthy(end)), (3, healthy(end)), (4, healthy(behind)), (6, Some(Standing::Rejoining))];
        let may_have_lost = |reports: &[(u64, Option<Standing>)], last, configs: &[&[u64]]| {
            let configs: Vec<BTreeSet<RaftNodeId>> =
                configs.iter().map(|voters| voters.iter().copied().map(id).collect()).collect();
            Resumption::new(end, &others(reports), Timestamp::ZERO).may_have_lost(last, &configs)
        };
        let five: &[u64] = &[1, 2, 3, 4, 5];
        assert!(!may_have_lost(&reports, end, &[five]));
        assert!(!may_have_lost(&reports, end, &[five, &[1, 2, 3, 4, 6]]));
        assert!(may_have_lost(&reports, behind, &[five]), "a shorter log was elected");
        assert!(may_have_lost(&reports, end, &[five, &[1, 2, 6]]), "each set needs a healthy majority");
        assert!(may_have_lost(&reports, end, &[&[1, 2, 3, 5]]), "half is no majority");
        assert!(!may_have_lost(&reports, end, &[&[1, 2]]), "2 has every commit of the pair");
        assert!(may_have_lost(&reports, end, &[&[1, 5]]));
        assert!(may_have_lost(&reports, end, &[]), "the voters are unknown");
        assert!(may_have_lost(&[reports[0], reports[1], (4, lost(end)), reports[3]], end, &[five]));
    }

    #[test]
    fn a_snapshot_rules_out_a_loss_only_with_a_healthy_majority_on_both_sides() {
        let end = at(5, 69);
        let resumption = Resumption::new(end, &others(&[(2, healthy(end)), (3, healthy(end))]), Timestamp::ZERO);
        let [three, five] = [3, 5].map(|count| [(1..=count).map(id).collect::<BTreeSet<_>>()]);
        assert!(!resumption.may_have_lost_between(&three, &three));
        assert!(resumption.may_have_lost_between(&five, &three));
        assert!(resumption.may_have_lost_between(&three, &five));
    }

    #[test]
    fn the_report_of_an_earlier_loss_does_not_stand_for_a_new_one() {
        let resumption = Resumption::new(at(5, 69), &others(&[]), Timestamp::new(20));
        let is_reported = |seq, since, accepted| {
            let (first, since, mut known) = (StreamSeq::new(seq), Timestamp::new(since), Losses::default());
            let (kind, why) = (LossKind::Unsynced, String::new());
            known.add(Loss { kind, first, last: first, messages: 0, since, why, accepted });
            resumption.is_reported(&known, StreamSeq::new(7))
        };
        assert!(is_reported(7, 19, false), "a peer's clock may be behind");
        assert!(is_reported(9, 30, true));
        assert!(!is_reported(9, 10, true), "it was accepted before the replica resumed");
        assert!(!is_reported(6, 10, false), "the replica has the message at that sequence");
    }

    #[test]
    fn a_learner_rejoins_if_the_group_has_a_leader() {
        let leads = Some(Standing::Sound { last: at(3, 95), repairing: false, leads: true });
        // An R1 stream was scaled up, and both new replicas stopped before they were promoted.
        let alone = others(&[(2, leads), (3, Some(Standing::Rejoining))]);
        for standing in [Standing::Rejoining, Standing::Damaged] {
            assert_eq!(decide(id(1), standing, false, &alone), Next::RejoinWithout(id(2)));
        }
        assert_eq!(decide(id(1), Standing::Damaged, true, &alone), Next::Wait { silent: vec![id(2)] });
        let follows = others(&[(2, healthy(at(3, 95))), (3, Some(Standing::Rejoining))]);
        assert!(matches!(decide(id(1), Standing::Rejoining, false, &follows), Next::Resume { .. }), "nobody leads");
    }
}
