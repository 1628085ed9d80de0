//! Moves a Raft group towards the members that it should have, one change at a time. Streams and the catalog both use
//! it.
//!
//! A new member joins as a learner and is promoted only when it answers and has nearly caught up, so commits do not
//! stall while it copies the data. A leader that must leave first transfers leadership. Each step is derived from the
//! group's current state, so a new leader continues an interrupted change.

use std::collections::BTreeSet;
use std::time::Duration;

use headwater_core::ids::{LogIndex, RaftNodeId};
use headwater_raft::{GroupState, QUORUM_SILENT_MS, RaftGroup};
use tokio::time::Instant;

/// One membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    AddLearner(RaftNodeId),
    SetVoters(BTreeSet<RaftNodeId>),
    RemoveLearners(BTreeSet<RaftNodeId>),
    /// This leader must leave, so it first transfers leadership to a voter that stays.
    HandOver,
}

/// A learner is promoted when it is at most this many entries behind.
const CAUGHT_UP_ENTRIES: u64 = 16;
/// A node changes its groups one after the other, so one without a quorum must not hold up the rest.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// An older end of the log says nothing about how far a learner is behind now. A node checks its groups every second.
const LOG_END_AGE_MAX: Duration = Duration::from_secs(2);

/// Where a leader's log ended at the last check of its members.
///
/// A busy stream has more than [`CAUGHT_UP_ENTRIES`] in flight, so a learner that keeps up may never be that close. It
/// is promoted once it has what the leader had a moment ago.
#[derive(Default)]
pub(crate) struct RecentLogEnd(Option<(Instant, LogIndex)>);

impl RecentLogEnd {
    /// Records the end `accepted`, and returns the one that a learner is compared with.
    pub(crate) fn replace(&mut self, accepted: LogIndex, now: Instant) -> LogIndex {
        let recent = self.0.replace((now, accepted)).filter(|(at, _)| now - *at <= LOG_END_AGE_MAX);
        recent.map_or(accepted, |(_, end)| end)
    }
}

/// The next change that takes a group led by this member towards exactly the `wanted` voters and the given `learners`.
/// `None` if there is nothing to do, a member has yet to catch up, or a joint membership or the leader's first entry is
/// not committed yet.
pub fn next_change(
    state: &GroupState,
    wanted: &BTreeSet<RaftNodeId>,
    learners: &BTreeSet<RaftNodeId>,
) -> Option<Change> {
    let members = &state.members;
    // Until a leader has committed in its term, a change of its predecessor may still win, with a disjoint quorum.
    if wanted.is_empty() || !state.commit_known {
        return None;
    }
    if members.is_joint() {
        // Finishes or reverts an interrupted change, once it is committed. Any other goal needs the checks below, so it
        // is a change of its own.
        let goal = if members.configs.contains(wanted) { wanted } else { members.configs.last()? };
        return is_committed(state).then(|| Change::SetVoters(goal.clone()));
    }
    let voters = members.voters();
    if let Some(new) = wanted.union(learners).find(|id| !members.nodes.contains(id)) {
        return Some(Change::AddLearner(*new));
    }
    if voters != *wanted {
        // When the group shrinks, every voter that stays must have caught up, because no other copies will remain.
        let are_fewer = wanted.len() < voters.len();
        // They need what is committed. Under load, the rest of the log is always in flight, and the joint membership
        // follows it, so the new quorum has it before any voter is removed.
        let end = if are_fewer { state.committed.min(state.accepted) } else { state.accepted };
        let is_heard =
            |id: &RaftNodeId| state.heard_ms.iter().any(|(member, ms)| member == id && *ms < QUORUM_SILENT_MS);
        let caught_up = |id: &RaftNodeId| {
            let is_close =
                |(member, at): &(RaftNodeId, LogIndex)| member == id && at.lag_behind(end) <= CAUGHT_UP_ENTRIES;
            (voters.contains(id) && !are_fewer)
                || state.leader == Some(*id)
                // A member that matches only earlier terms may hold entries that the voters have lost.
                || (state.in_term.contains(id) && state.matched.iter().any(is_close) && is_heard(id))
        };
        if wanted.iter().all(caught_up) {
            if state.leader.is_none_or(|own| wanted.contains(&own)) {
                return Some(Change::SetVoters(wanted.clone()));
            }
            if wanted.intersection(&voters).any(is_heard) {
                return Some(Change::HandOver);
            }
        }
        // The change waits for a voter to catch up or to take over. That voter may be quarantined, and can rejoin only
        // once the learners have their votes. Or no voter stays, and only a voter can take over.
        let are_learners_ready = !wanted.is_subset(&voters) && wanted.difference(&voters).all(caught_up);
        return are_learners_ready.then(|| Change::SetVoters(&voters | wanted));
    }
    let is_stale = |id: &RaftNodeId| !wanted.contains(id) && !learners.contains(id);
    let stale: BTreeSet<RaftNodeId> = members.nodes.difference(&voters).copied().filter(is_stale).collect();
    (!stale.is_empty()).then_some(Change::RemoveLearners(stale))
}

/// Those of `ids` that have permanently left the group: the membership without them is committed.
pub fn have_left(state: &GroupState, ids: &BTreeSet<RaftNodeId>) -> BTreeSet<RaftNodeId> {
    if state.members.is_joint() || !is_committed(state) {
        return BTreeSet::new();
    }
    ids.difference(&state.members.nodes).copied().collect()
}

/// Whether a voter is neither `wanted` nor `leaving`, because it was replaced. Until it is removed, the catalog must
/// keep its successor listed: quarantined replicas derive the size of a quorum from that list.
pub(crate) fn has_replaced_voter(
    state: &GroupState,
    wanted: &BTreeSet<RaftNodeId>,
    leaving: &BTreeSet<RaftNodeId>,
) -> bool {
    state.members.voters().iter().any(|id| !wanted.contains(id) && !leaving.contains(id))
}

/// Whether this member's newest membership is committed.
fn is_committed(state: &GroupState) -> bool {
    state.members.at.is_none_or(|at| at.index.get() <= state.committed.get())
}

/// Makes one membership change in a group that this member leads. `of` names the group in the log. The caller must
/// perform [`Change::HandOver`] itself.
pub async fn carry_out(raft: &RaftGroup, change: Change, of: &str) {
    tracing::info!(group = of, ?change, "membership");
    let committed = async {
        match change {
            Change::AddLearner(id) => raft.add_learner(id).await,
            Change::SetVoters(voters) => raft.set_voters(voters).await,
            Change::RemoveLearners(ids) => raft.remove_learners(ids).await,
            Change::HandOver => Ok(()),
        }
    };
    match tokio::time::timeout(CHANGE_TIMEOUT, committed).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(group = of, %error, "membership change failed; retrying"),
        Err(_) => tracing::warn!(group = of, "membership change not committed yet; it is finished later"),
    }
}

#[cfg(test)]
mod tests {
    use headwater_core::ids::Term;

    use super::*;
    use headwater_raft::{LogPos, Members, Role};

    fn ids(raw: &[u64]) -> BTreeSet<RaftNodeId> {
        raw.iter().copied().map(RaftNodeId::new).collect()
    }

    fn next(state: &GroupState, wanted: &BTreeSet<RaftNodeId>) -> Option<Change> {
        next_change(state, wanted, &BTreeSet::new())
    }

    fn state(voters: &[u64], nodes: &[u64], matched: &[(u64, u64)]) -> GroupState {
        GroupState {
            role: Role::Leader,
            leader: Some(RaftNodeId::new(1)),
            term: Term::new(3),
            accepted: LogIndex::new(1000),
            committed: LogIndex::new(1000),
            commit_known: true,
            applied: LogIndex::new(1000),
            members: Members { at: None, configs: vec![ids(voters)], nodes: ids(nodes) },
            matched: matched.iter().map(|&(id, at)| (RaftNodeId::new(id), LogIndex::new(at))).collect(),
            in_term: matched.iter().filter(|(_, at)| *at > 0).map(|&(id, _)| RaftNodeId::new(id)).collect(),
            heard_ms: matched.iter().map(|&(id, _)| (RaftNodeId::new(id), 1)).collect(),
            quorum_ack_ms: Some(1),
        }
    }

    #[test]
    fn a_replacement_catches_up_as_a_learner_before_it_takes_the_old_members_vote() {
        let wanted = ids(&[1, 2, 9]);
        assert_eq!(next(&state(&[1, 2, 3], &[1, 2, 3], &[]), &wanted), Some(Change::AddLearner(RaftNodeId::new(9))));
        assert_eq!(next(&state(&[1, 2, 3], &[1, 2, 3, 9], &[(9, 10)]), &wanted), None, "it is behind");
        let mut begins = state(&[1, 2, 3], &[1, 2, 3, 9], &[(9, 0)]);
        begins.accepted = LogIndex::new(5);
        assert_eq!(next(&begins, &wanted), None, "it was not heard yet");
        let promoted = next(&state(&[1, 2, 3], &[1, 2, 3, 9], &[(9, 990)]), &wanted);
        assert_eq!(promoted, Some(Change::SetVoters(wanted.clone())));
        let cleanup = next(&state(&[1, 2, 9], &[1, 2, 3, 9], &[]), &wanted);
        assert_eq!(cleanup, Some(Change::RemoveLearners(ids(&[3]))));
        assert_eq!(next(&state(&[1, 2, 9], &[1, 2, 9], &[]), &wanted), None);
    }

    #[test]
    fn a_learner_is_compared_with_an_earlier_end_of_the_log_only_if_that_is_recent() {
        let (mut end, start) = (RecentLogEnd::default(), Instant::now());
        let checks = [(0, 100), (1, 200), (9, 300)];
        let compared = checks.map(|(s, at)| end.replace(LogIndex::new(at), start + Duration::from_secs(s)).get());
        assert_eq!(compared, [100, 100, 300]);
    }

    #[test]
    fn a_learner_is_not_promoted_before_it_holds_an_entry_of_the_leaders_term() {
        let mut state = state(&[1], &[1, 9], &[(9, 995)]);
        assert_eq!(next(&state, &ids(&[1, 9])), Some(Change::SetVoters(ids(&[1, 9]))));
        state.in_term.clear();
        assert_eq!(next(&state, &ids(&[1, 9])), None);
    }

    #[test]
    fn voters_are_removed_once_the_remaining_ones_have_caught_up() {
        let wanted = ids(&[1, 2]);
        assert_eq!(next(&state(&[1, 2, 3], &[1, 2, 3], &[(2, 10), (3, 1000)]), &wanted), None, "2 is behind");
        let fewer = next(&state(&[1, 2, 3], &[1, 2, 3], &[(2, 990), (3, 10)]), &wanted);
        assert_eq!(fewer, Some(Change::SetVoters(wanted)));
        let alone = next(&state(&[1, 2, 3], &[1, 2, 3], &[]), &ids(&[1]));
        assert_eq!(alone, Some(Change::SetVoters(ids(&[1]))), "the leader has everything");
    }

    #[test]
    fn a_voter_that_delays_a_shrink_does_not_delay_a_promotion() {
        let (wanted, nodes) = (ids(&[2, 9]), [1, 2, 3, 9]);
        assert_eq!(next(&state(&[1, 2, 3], &nodes, &[(2, 10), (9, 10)]), &wanted), None);
        let promoted = next(&state(&[1, 2, 3], &nodes, &[(2, 10), (9, 1000)]), &wanted);
        assert_eq!(promoted, Some(Change::SetVoters(ids(&nodes))));
        assert_eq!(next(&state(&nodes, &nodes, &[(2, 10), (9, 1000)]), &wanted), None);
    }

    #[test]
    fn a_busy_group_shrinks_once_the_remaining_voters_have_what_is_committed() {
        let busy = |voters: &[u64], matched: &[(u64, u64)]| GroupState {
            accepted: LogIndex::new(1500),
            ..state(voters, voters, matched)
        };
        let wanted = ids(&[1, 2]);
        assert_eq!(next(&busy(&[1, 2, 3], &[(2, 1000), (3, 1000)]), &wanted), Some(Change::SetVoters(wanted.clone())));
        assert_eq!(next(&busy(&[1, 2, 3], &[(2, 900), (3, 1000)]), &wanted), None, "2 lacks committed entries");
        assert_eq!(next(&busy(&[1, 9], &[(9, 1000)]), &ids(&[9])), Some(Change::HandOver), "an R1 stream moves");
    }

    #[test]
    fn the_group_does_not_come_to_depend_on_a_silent_member() {
        let mut idle = state(&[1, 2, 3], &[1, 2, 3], &[(2, 1000), (3, 1000)]);
        idle.heard_ms[0].1 = QUORUM_SILENT_MS;
        assert_eq!(next(&idle, &ids(&[1, 2])), None);
        assert_eq!(next(&idle, &ids(&[1, 3])), Some(Change::SetVoters(ids(&[1, 3]))));
    }

    #[test]
    fn a_leaving_leader_transfers_leadership_to_a_voter_that_stays() {
        let stays = next(&state(&[1, 2, 3], &[1, 2, 3], &[(2, 1000)]), &ids(&[2]));
        assert_eq!(stays, Some(Change::HandOver));
        // The member that was to stay has lost its disk, and rejoins as 9.
        let wanted = ids(&[9]);
        assert_eq!(next(&state(&[1, 2, 3], &[1, 2, 3], &[]), &wanted), Some(Change::AddLearner(RaftNodeId::new(9))));
        assert_eq!(next(&state(&[1, 2, 3], &[1, 2, 3, 9], &[(9, 10)]), &wanted), None);
        let votes = next(&state(&[1, 2, 3], &[1, 2, 3, 9], &[(9, 1000)]), &wanted);
        assert_eq!(votes, Some(Change::SetVoters(ids(&[1, 2, 3, 9]))));
        assert_eq!(next(&state(&[1, 2, 3, 9], &[1, 2, 3, 9], &[(9, 1000)]), &wanted), Some(Change::HandOver));
    }

    #[test]
    fn a_leaving_leader_promotes_the_learners_if_no_voter_that_stays_answers() {
        let (wanted, nodes) = (ids(&[2, 8, 9]), [1, 2, 3, 8, 9]);
        let change = |matched: &[(u64, u64)]| next(&state(&[1, 2, 3], &nodes, matched), &wanted);
        assert_eq!(change(&[(2, 1000), (8, 1000), (9, 1000)]), Some(Change::HandOver));
        assert_eq!(change(&[(3, 1000), (8, 1000), (9, 1000)]), Some(Change::SetVoters(ids(&nodes))));
        assert_eq!(change(&[(3, 1000), (8, 1000), (9, 10)]), None);
    }

    #[test]
    fn a_member_has_left_only_once_its_removal_is_committed() {
        let asked = ids(&[2, 3]);
        let mut now = state(&[1, 2], &[1, 2], &[]);
        assert_eq!(have_left(&now, &asked), ids(&[3]));
        now.members.at = Some(LogPos { term: Term::new(3), index: LogIndex::new(1001) });
        assert_eq!(have_left(&now, &asked), ids(&[]), "3 keeps its vote if the leader dies now");
        now.committed = LogIndex::new(1001);
        assert_eq!(have_left(&now, &asked), ids(&[3]));
        now.members.configs.push(ids(&[1]));
        assert_eq!(have_left(&now, &asked), ids(&[]), "joint");
    }

    #[test]
    fn an_interrupted_change_is_finished() {
        let mut joint = state(&[1, 2, 3], &[1, 2, 3], &[]);
        joint.members.configs.push(ids(&[1, 2]));
        assert_eq!(next(&joint, &ids(&[1, 2, 3])), Some(Change::SetVoters(ids(&[1, 2, 3]))));
        assert_eq!(next(&joint, &ids(&[1, 2, 4])), Some(Change::SetVoters(ids(&[1, 2]))), "4 is no member yet");
        assert_eq!(next(&joint, &ids(&[2])), Some(Change::SetVoters(ids(&[1, 2]))), "2 may be behind");
    }

    #[test]
    fn a_new_leader_changes_nothing_before_it_has_committed_in_its_term() {
        let mut joint = state(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5], &[]);
        joint.members.configs.push(ids(&[1, 2, 3]));
        for wanted in [ids(&[1, 2, 3]), ids(&[1, 2, 3, 4, 5])] {
            assert_eq!(next(&GroupState { commit_known: false, ..joint.clone() }, &wanted), None);
            assert_eq!(next(&joint, &wanted), Some(Change::SetVoters(wanted)));
        }
    }

    #[test]
    fn learners_stay_without_a_vote() {
        let (wanted, learners) = (ids(&[1, 2]), ids(&[3, 4]));
        let change = |nodes: &[u64]| next_change(&state(&[1, 2], nodes, &[]), &wanted, &learners);
        assert_eq!(change(&[1, 2, 3]), Some(Change::AddLearner(RaftNodeId::new(4))));
        assert_eq!(change(&[1, 2, 3, 4]), None);
        assert_eq!(change(&[1, 2, 3, 4, 5]), Some(Change::RemoveLearners(ids(&[5]))));
    }
}
