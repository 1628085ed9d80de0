//! A replica that may have lost what it confirmed, or whose files are damaged: what it may do, given what the other
//! replicas of its group say. One pure decision.
//!
//! While most replicas are sound, it takes part again only as somebody new: under another Raft id, without a vote until
//! it has caught up. Where most are not, for instance after `kill -9` of all nodes in `noWait`, there is nobody to
//! catch up from. Then every replica must be heard, and the log that reaches furthest is the one that goes on: what is
//! lost is a suffix, the same on every replica.
//!
//! A member without a vote has confirmed nothing. Where somebody leads without it, it comes back as somebody new too,
//! however few the others are; but first the leader takes it out of the group, so that it does not get a vote meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{LogPosition, RaftNodeId};

/// A leader that no majority has answered for this long can change nothing, in milliseconds. Longer than an election
/// takes.
pub const QUORUM_SILENT_MS: u64 = 3_000;
/// After this long, a leader that still has a quorum has it without the quarantined replica.
const MISSED: Duration = Duration::from_millis(QUORUM_SILENT_MS + 1_000);
/// After this long without a leader, the others are not just holding an election.
const LEADERLESS: Duration = MISSED.saturating_mul(2);

/// What one replica says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "standing", rename_all = "snake_case")]
pub enum Standing {
    /// It runs and has everything that it confirmed.
    Sound {
        /// The end of its log.
        last: LogPosition,
        /// Something of its files cannot be read, and it would step aside for that if the others were sound.
        #[serde(default)]
        repairing: bool,
        /// It leads, and has heard from a majority within a second.
        #[serde(default)]
        leads: bool,
    },
    /// Its log counts, but not its vote: it may have lost what it acknowledged, or its promotion is unfinished.
    MayHaveLost {
        /// The end of its log.
        last: LogPosition,
    },
    /// It is kept out of its group: its files, or its log, cannot be used.
    Damaged,
    /// It has a new Raft id, and no vote yet.
    Rejoining,
}

impl Standing {
    /// As it is once the log has come to `last`, if it has gone on.
    #[must_use]
    pub fn with_log(self, last: Option<LogPosition>) -> Self {
        match (self, last) {
            (Self::MayHaveLost { last: before }, Some(last)) => Self::MayHaveLost { last: last.max(before) },
            (standing, _) => standing,
        }
    }
}

/// What a replica that is kept out does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Ask for a new Raft id, and give up what is on disk once it is granted.
    Rejoin,
    /// Have this leader take it out of the group, and do as for `Rejoin` then.
    RejoinWithout(RaftNodeId),
    /// Take part with the log as it is, like all others.
    Resume {
        /// The replica whose log reaches furthest: only that one may stand for election, until there is a leader.
        leader: RaftNodeId,
        /// Where that log ends.
        last: LogPosition,
    },
    /// Ask again.
    Wait {
        /// For whom: these have not answered, or still lead with what their followers had. Empty while it is too early
        /// to tell whether a leader keeps its quorum without this replica.
        silent: Vec<RaftNodeId>,
    },
    /// Only a person can help: most replicas are unsound, and one that may reach further than all others is damaged.
    Stuck,
}

/// Decides for replica `own`, kept out for what `standing` says, and whether it `votes` in its group. `others` are all
/// other replicas of the group; `None` has not answered.
pub fn decide(
    own: RaftNodeId,
    standing: Standing,
    votes: bool,
    others: &BTreeMap<RaftNodeId, Option<Standing>>,
) -> Next {
    let majority = others.len().div_ceil(2) + 1;
    let sound = others.values().filter(|o| matches!(o, Some(Standing::Sound { .. }))).count();
    if sound >= majority {
        return Next::Rejoin;
    }
    let leads = |other: &Option<Standing>| matches!(other, Some(Standing::Sound { leads: true, .. }));
    if let Some((leader, _)) = others.iter().find(|(_, other)| !votes && leads(other)) {
        return Next::RejoinWithout(*leader);
    }
    // A leader that has not missed its majority yet would go on from where these were, which they have forgotten.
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
                furthest = furthest.max(Some((last, id)));
            }
            Some(Standing::Rejoining) | None => {}
        }
    }
    furthest.map_or(Next::Stuck, |(last, leader)| Next::Resume { leader, last })
}

/// Replaces [`Next::Rejoin`] for a voter while the members of its group change. It had been out of its group for
/// `absent` when it asked the `others`.
///
/// The catalog then does not tell whose votes a quorum needs. A replica that counted its peers and gave up its Raft id
/// could leave the group without a quorum for good, so it waits for a leader to prove that it can be spared.
pub fn decide_by_leader(
    own: RaftNodeId,
    standing: Standing,
    others: &BTreeMap<RaftNodeId, Option<Standing>>,
    absent: Duration,
) -> Next {
    if absent >= MISSED && others.values().any(|other| matches!(other, Some(Standing::Sound { leads: true, .. }))) {
        return Next::Rejoin;
    }
    if absent < LEADERLESS {
        return Next::Wait { silent: Vec::new() };
    }
    // Their logs still count, but not their votes.
    let without_votes = others.iter().map(|(id, other)| match *other {
        Some(Standing::Sound { last, .. }) => (*id, Some(Standing::MayHaveLost { last })),
        other => (*id, other),
    });
    decide(own, standing, true, &without_votes.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{LogIndex, Term};

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition { term: Term::new(term), index: LogIndex::new(index) }
    }

    fn id(n: u64) -> RaftNodeId {
        RaftNodeId::new(n)
    }

    fn others(said: &[(u64, Option<Standing>)]) -> BTreeMap<RaftNodeId, Option<Standing>> {
        said.iter().map(|(n, standing)| (id(*n), *standing)).collect()
    }

    const fn lost(last: LogPosition) -> Option<Standing> {
        Some(Standing::MayHaveLost { last })
    }

    const fn sound(last: LogPosition) -> Option<Standing> {
        Some(Standing::Sound { last, repairing: false, leads: false })
    }

    #[test]
    fn with_a_sound_majority_one_rejoins() {
        let own = Standing::MayHaveLost { last: at(3, 90) };
        let two = others(&[(2, sound(at(3, 95))), (3, sound(at(3, 95)))]);
        assert_eq!(decide(id(1), own, true, &two), Next::Rejoin);
        assert_eq!(decide(id(1), Standing::Damaged, true, &two), Next::Rejoin);
        // Of five, three others must be sound; the fifth need not be heard.
        let three = [(2, sound(at(1, 1))), (3, sound(at(1, 1))), (4, sound(at(1, 1))), (5, None)];
        assert_eq!(decide(id(1), own, true, &others(&three)), Next::Rejoin);
        assert!(matches!(
            decide(id(1), own, true, &others(&[three[0], three[1], (4, None), (5, None)])),
            Next::Wait { .. }
        ));
    }

    #[test]
    fn without_one_everybody_is_heard_and_the_longest_log_goes_on() {
        let own = Standing::MayHaveLost { last: at(3, 90) };
        let missing = others(&[(2, lost(at(3, 80))), (3, None)]);
        assert_eq!(decide(id(1), own, true, &missing), Next::Wait { silent: vec![id(3)] });
        let resume = |said: &[(u64, Option<Standing>)]| match decide(id(1), own, true, &others(said)) {
            Next::Resume { leader, .. } => leader.get(),
            other => panic!("{other:?}"),
        };
        assert_eq!(resume(&[(2, lost(at(3, 80))), (3, lost(at(2, 900)))]), 1, "a later term beats a longer log");
        assert_eq!(resume(&[(2, lost(at(3, 80))), (3, lost(at(3, 91)))]), 3);
        assert_eq!(resume(&[(2, sound(at(3, 95))), (3, lost(at(3, 91)))]), 2);
        let leads = Some(Standing::Sound { last: at(3, 95), repairing: false, leads: true });
        let waits = decide(id(1), own, true, &others(&[(2, leads), (3, lost(at(3, 91)))]));
        assert_eq!(waits, Next::Wait { silent: vec![id(2)] }, "until it misses its majority");
        assert_eq!(resume(&[(2, lost(at(3, 80))), (3, Some(Standing::Rejoining))]), 1, "that one has nothing to lose");
        // Equal logs: all come to the same answer.
        assert_eq!(resume(&[(2, lost(at(3, 90))), (3, lost(at(3, 90)))]), 3);
        let damaged = others(&[(2, lost(at(3, 80))), (3, Some(Standing::Damaged))]);
        assert_eq!(decide(id(1), own, true, &damaged), Next::Stuck);
    }

    #[test]
    fn while_members_change_only_a_lasting_leader_permits_a_rejoin() {
        let own = Standing::MayHaveLost { last: at(3, 90) };
        let leads = Some(Standing::Sound { last: at(3, 95), repairing: false, leads: true });
        let led = others(&[(2, leads), (3, sound(at(3, 95)))]);
        let too_early = Duration::from_millis(QUORUM_SILENT_MS);
        assert_eq!(decide_by_leader(id(1), own, &led, too_early), Next::Wait { silent: vec![] });
        assert_eq!(decide_by_leader(id(1), own, &led, MISSED), Next::Rejoin);
        let leaderless = others(&[(2, sound(at(3, 95))), (3, sound(at(3, 80)))]);
        let resume = Next::Resume { leader: id(2), last: at(3, 95) };
        assert_eq!(decide_by_leader(id(1), own, &leaderless, MISSED), Next::Wait { silent: vec![] }, "an election");
        assert_eq!(decide_by_leader(id(1), own, &leaderless, LEADERLESS), resume);
        assert_eq!(decide_by_leader(id(1), Standing::Damaged, &leaderless, LEADERLESS), Next::Stuck);
    }

    #[test]
    fn without_a_vote_one_comes_back_beside_any_leader() {
        let leads = Some(Standing::Sound { last: at(3, 95), repairing: false, leads: true });
        // A stream that had one replica until now: both new ones were stopped before they could vote.
        let alone = others(&[(2, leads), (3, Some(Standing::Rejoining))]);
        for standing in [Standing::Rejoining, Standing::Damaged] {
            assert_eq!(decide(id(1), standing, false, &alone), Next::RejoinWithout(id(2)));
        }
        assert_eq!(decide(id(1), Standing::Damaged, true, &alone), Next::Wait { silent: vec![id(2)] });
        let follows = others(&[(2, sound(at(3, 95))), (3, Some(Standing::Rejoining))]);
        assert!(matches!(decide(id(1), Standing::Rejoining, false, &follows), Next::Resume { .. }), "nobody leads");
    }
}
