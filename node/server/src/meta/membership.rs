//! Which members a group should have, and the one change that brings it closer. Pure.

use std::collections::BTreeSet;

use super::bootstrap::META_VOTERS_MAX;
use headwater_core::ids::{LogIndex, RaftNodeId};
use headwater_raft::GroupState;

/// One membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    AddLearner(RaftNodeId),
    SetVoters(BTreeSet<RaftNodeId>),
    RemoveLearners(BTreeSet<RaftNodeId>),
    /// This leader is to go: one of those that stay takes over first.
    HandOver,
}

/// A learner is promoted when it is at most this many entries behind.
const CAUGHT_UP_ENTRIES: u64 = 16;

/// Who is to be a member of the catalogue's group, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MetaMembers {
    pub(crate) voters: BTreeSet<RaftNodeId>,
    /// They get the catalogue, and have no say in it.
    pub(crate) learners: BTreeSet<RaftNodeId>,
}

/// A node of the catalogue, as its leader sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MetaNode {
    pub(crate) id: RaftNodeId,
    /// It has not been told to leave.
    pub(crate) stays: bool,
    pub(crate) is_up: bool,
}

/// Every node is a member, and up to [`META_VOTERS_MAX`] of those that stay vote. A voter keeps its vote until it leaves or
/// is one of `past`, which are no node's any more; founders vote before they are among the `nodes`. Who leaves does so once
/// most of the others are up.
pub(crate) fn meta_members(
    voters: &BTreeSet<RaftNodeId>,
    past: &BTreeSet<RaftNodeId>,
    nodes: &[MetaNode],
) -> MetaMembers {
    let known = |id: &RaftNodeId| nodes.iter().find(|node| node.id == *id);
    let valid: BTreeSet<RaftNodeId> = voters.difference(past).copied().collect();
    let mut wanted: BTreeSet<RaftNodeId> =
        valid.iter().copied().filter(|id| known(id).is_none_or(|node| node.stays)).collect();
    for node in nodes.iter().filter(|node| node.stays && node.is_up) {
        if wanted.len() < META_VOTERS_MAX {
            wanted.insert(node.id);
        }
    }
    let up = wanted.iter().filter(|id| known(id).is_some_and(|node| node.is_up)).count();
    let keeps_all = valid.is_subset(&wanted);
    let voters = if keeps_all || up > wanted.len() / 2 { wanted } else { valid.union(&wanted).copied().collect() };
    let learners = nodes.iter().map(|node| node.id).filter(|id| !voters.contains(id)).collect();
    MetaMembers { voters, learners }
}

/// The next change of a group that this member leads, towards exactly `wanted` voters, and `learners` beside them. `None`:
/// nothing to do, or a change is under way, or somebody has still to catch up.
pub(crate) fn next_change(
    state: &GroupState,
    wanted: &BTreeSet<RaftNodeId>,
    learners: &BTreeSet<RaftNodeId>,
) -> Option<Change> {
    let members = &state.members;
    if wanted.is_empty() {
        return None;
    }
    if members.is_joint() {
        // An interrupted change: finish it towards what is wanted now. One that is not committed is still under way.
        return is_committed(state).then(|| Change::SetVoters(wanted.clone()));
    }
    let voters = members.voters();
    if let Some(new) = wanted.union(learners).find(|id| !members.nodes.contains(id)) {
        return Some(Change::AddLearner(*new));
    }
    if voters != *wanted {
        // Where there are to be fewer, those that stay must have everything: they are all there is then.
        let are_fewer = wanted.len() < voters.len();
        let caught_up = |id: &RaftNodeId| {
            (voters.contains(id) && !are_fewer)
                || state.leader == Some(*id)
                // One that was never heard has nothing, however short the log.
                || state.matched.iter().any(|(m, at)| m == id && *at > LogIndex::new(0) && at.lag_behind(state.accepted) <= CAUGHT_UP_ENTRIES)
        };
        if !wanted.iter().all(caught_up) {
            return None;
        }
        return Some(match state.leader.filter(|own| !wanted.contains(own)) {
            None => Change::SetVoters(wanted.clone()),
            // Nobody can take over without a vote.
            Some(own) if voters.is_disjoint(wanted) => Change::SetVoters(wanted.iter().copied().chain([own]).collect()),
            Some(_) => Change::HandOver,
        });
    }
    let is_stale = |id: &RaftNodeId| !wanted.contains(id) && !learners.contains(id);
    let stale: BTreeSet<RaftNodeId> = members.nodes.difference(&voters).copied().filter(is_stale).collect();
    (!stale.is_empty()).then_some(Change::RemoveLearners(stale))
}

/// Those of `ids` that are no members, and never again: the membership without them is committed.
pub(crate) fn have_left(state: &GroupState, ids: &BTreeSet<RaftNodeId>) -> BTreeSet<RaftNodeId> {
    if state.members.is_joint() || !is_committed(state) {
        return BTreeSet::new();
    }
    ids.difference(&state.members.nodes).copied().collect()
}

/// Whether the membership that this member goes by is the group's for good.
fn is_committed(state: &GroupState) -> bool {
    state.members.at.is_none_or(|at| at.index.get() <= state.committed.get())
}

#[cfg(test)]
mod tests {
    use headwater_core::ids::{LogIndex, Term};
    use proptest::prelude::*;

    use super::*;
    use headwater_raft::{LogPos, Members, Role};

    fn next(state: &GroupState, wanted: &BTreeSet<RaftNodeId>) -> Option<Change> {
        next_change(state, wanted, &BTreeSet::new())
    }

    fn state(voters: &[u64], nodes: &[u64], matched: &[(u64, u64)]) -> GroupState {
        GroupState {
            role: Role::Leader,
            leader: Some(1),
            term: 3,
            accepted: 1000,
            committed: 1000,
            commit_known: true,
            applied: 1000,
            members: Members {
                at: None,
                configs: vec![voters.iter().copied().collect()],
                nodes: nodes.iter().copied().collect(),
            },
            matched: matched.to_vec(),
            heard_ms: Vec::new(),
            quorum_ack_ms: Some(1),
        }
    }

    #[test]
    fn a_new_incarnation_learns_before_it_votes_and_the_old_one_leaves_with_that() {
        let wanted = BTreeSet::from([1, 2, 9]);
        assert_eq!(next(&state(&[1, 2, 3], &[1, 2, 3], &[]), &wanted), Some(Change::AddLearner(9)));
        assert_eq!(next(&state(&[1, 2, 3], &[1, 2, 3, 9], &[(9, 10)]), &wanted), None, "it is behind");
        let mut begins = state(&[1, 2, 3], &[1, 2, 3, 9], &[(9, 0)]);
        begins.accepted = 5;
        assert_eq!(next(&begins, &wanted), None, "it was not heard yet");
        let promoted = next(&state(&[1, 2, 3], &[1, 2, 3, 9], &[(9, 990)]), &wanted);
        assert_eq!(promoted, Some(Change::SetVoters(wanted.clone())));
        let cleanup = next(&state(&[1, 2, 9], &[1, 2, 3, 9], &[]), &wanted);
        assert_eq!(cleanup, Some(Change::RemoveLearners([3].into())));
        assert_eq!(next(&state(&[1, 2, 9], &[1, 2, 9], &[]), &wanted), None);
    }

    #[test]
    fn members_go_once_those_that_stay_have_everything() {
        let wanted = BTreeSet::from([1, 2]);
        assert_eq!(next(&state(&[1, 2, 3], &[1, 2, 3], &[(2, 10), (3, 1000)]), &wanted), None, "2 is behind");
        let fewer = next(&state(&[1, 2, 3], &[1, 2, 3], &[(2, 990), (3, 10)]), &wanted);
        assert_eq!(fewer, Some(Change::SetVoters(wanted)));
        let alone = next(&state(&[1, 2, 3], &[1, 2, 3], &[]), &[1].into());
        assert_eq!(alone, Some(Change::SetVoters([1].into())), "the leader has everything");
    }

    #[test]
    fn a_leader_that_is_to_go_hands_over_to_one_that_stays() {
        let stays = next(&state(&[1, 2, 3], &[1, 2, 3], &[(2, 1000)]), &[2].into());
        assert_eq!(stays, Some(Change::HandOver));
        // The one that was to stay has lost its disk, and comes back as 9.
        let wanted = BTreeSet::from([9]);
        assert_eq!(next(&state(&[1, 2, 3], &[1, 2, 3], &[]), &wanted), Some(Change::AddLearner(9)));
        assert_eq!(next(&state(&[1, 2, 3], &[1, 2, 3, 9], &[(9, 10)]), &wanted), None);
        let votes = next(&state(&[1, 2, 3], &[1, 2, 3, 9], &[(9, 1000)]), &wanted);
        assert_eq!(votes, Some(Change::SetVoters([1, 9].into())));
        assert_eq!(next(&state(&[1, 9], &[1, 9], &[(9, 1000)]), &wanted), Some(Change::HandOver));
    }

    #[test]
    fn who_has_left_is_known_once_that_is_committed() {
        let ids = BTreeSet::from([2, 3]);
        let mut now = state(&[1, 2], &[1, 2], &[]);
        assert_eq!(have_left(&now, &ids), [3].into());
        now.members.at = Some(LogPos { term: Term::new(3), index: LogIndex::new(1001) });
        assert_eq!(have_left(&now, &ids), [].into(), "a leader that dies now leaves 3 its vote");
        now.committed = 1001;
        assert_eq!(have_left(&now, &ids), [3].into());
        now.members.configs.push([1].into());
        assert_eq!(have_left(&now, &ids), [].into(), "joint");
    }

    #[test]
    fn an_interrupted_change_is_finished() {
        let mut joint = state(&[1, 2, 3], &[1, 2, 3], &[]);
        joint.members.configs.push([1, 2].into());
        assert_eq!(next(&joint, &[1, 2, 3].into()), Some(Change::SetVoters([1, 2, 3].into())));
    }

    #[test]
    fn learners_stay_without_a_vote() {
        let (wanted, learners) = (BTreeSet::from([1, 2]), BTreeSet::from([3, 4]));
        let change = |nodes: &[u64]| next_change(&state(&[1, 2], nodes, &[]), &wanted, &learners);
        assert_eq!(change(&[1, 2, 3]), Some(Change::AddLearner(4)));
        assert_eq!(change(&[1, 2, 3, 4]), None);
        assert_eq!(change(&[1, 2, 3, 4, 5]), Some(Change::RemoveLearners([5].into())));
    }

    fn node(id: u64, stays: bool, is_up: bool) -> MetaNode {
        MetaNode { id, stays, is_up }
    }

    #[test]
    fn the_vote_of_a_leaving_node_goes_to_one_that_learns() {
        let voters = [1, 2, 3, 4, 5].into();
        let mut nodes: Vec<MetaNode> = (1..=7).map(|id| node(id, true, true)).collect();
        let members = |nodes: &[MetaNode]| meta_members(&voters, &BTreeSet::new(), nodes);
        assert_eq!(members(&nodes), MetaMembers { voters: voters.clone(), learners: [6, 7].into() });
        nodes[1].stays = false;
        nodes[5].is_up = false;
        let moved = MetaMembers { voters: [1, 3, 4, 5, 7].into(), learners: [2, 6].into() };
        assert_eq!(members(&nodes), moved, "6 is down");
    }

    #[test]
    fn nobody_leaves_while_the_rest_has_no_majority() {
        let voters = [1, 2, 3].into();
        let members = |two_is_up| {
            let nodes = [node(1, true, true), node(2, true, two_is_up), node(3, false, true)];
            meta_members(&voters, &BTreeSet::new(), &nodes).voters
        };
        assert_eq!(members(false), [1, 2, 3].into());
        assert_eq!(members(true), [1, 2].into());
        // A replaced disk never counts, and founders vote before they have registered.
        let nodes = [node(1, true, true), node(9, true, true)];
        assert_eq!(meta_members(&voters, &[3].into(), &nodes).voters, [1, 2, 9].into());
    }

    proptest! {
        /// Whoever comes, goes or dies: there are voters, at most five unless some cannot leave yet, no past ones, and every
        /// node is a member. Done once, it is done.
        #[test]
        fn the_catalogue_has_its_voters(
            voters in proptest::collection::btree_set(1_u64..9, 1..6),
            nodes in proptest::collection::btree_map(1_u64..9, (any::<bool>(), any::<bool>()), 1..9),
            past in proptest::collection::btree_set(20_u64..22, 0..2),
        ) {
            let nodes: Vec<MetaNode> = nodes.into_iter().map(|(id, (stays, is_up))| node(id, stays, is_up)).collect();
            let before: BTreeSet<RaftNodeId> = voters.union(&past).copied().collect();
            let members = meta_members(&before, &past, &nodes);
            prop_assert!(!members.voters.is_empty() && members.voters.is_disjoint(&past));
            prop_assert!(members.voters.is_disjoint(&members.learners));
            prop_assert!(nodes.iter().all(|n| members.voters.contains(&n.id) || members.learners.contains(&n.id)));
            let came: Vec<_> = members.voters.difference(&voters).collect();
            prop_assert!(came.iter().all(|id| nodes.iter().any(|n| n.id == **id && n.stays && n.is_up)));
            if members.voters.is_superset(&voters) {
                prop_assert!(members.voters.len() <= META_VOTERS_MAX.max(voters.len() + came.len()));
            } else {
                let up = nodes.iter().filter(|n| n.is_up && members.voters.contains(&n.id)).count();
                prop_assert!(up > members.voters.len() / 2 && members.voters.len() <= META_VOTERS_MAX);
            }
        }
    }
}
