//! Plans the membership of the catalog's Raft group, and the replicas of a node whose store was replaced.
//!
//! An *incarnation* is the random Raft id of one store. A node keeps its name with a new store, but gets a new
//! incarnation.

use std::collections::BTreeSet;

use crate::catalog::{Catalog, NodeEntry, NodeName, NodeState, Replica, StreamEntry};
use crate::ids::{LogIndex, RaftNodeId};

/// The most voters in the catalog's Raft group. Further nodes join it as learners.
pub const META_VOTERS_MAX: usize = 5;

/// The membership that the catalog's Raft group should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaMembers {
    pub voters: BTreeSet<RaftNodeId>,
    pub learners: BTreeSet<RaftNodeId>,
}

/// The next step of the catalog's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaStep {
    /// Record in the catalog that an administrator declared these incarnations lost, so that every node knows.
    RecordLost(BTreeSet<RaftNodeId>),
    /// Move the group towards this membership.
    Converge(MetaMembers),
}

/// Plans from the current `voters` and the incarnations that an administrator has declared `lost`. A forced recovery
/// records those in this node's hard state (its identity file) first, because the catalog has no quorum at that time.
pub fn next_meta_step(
    catalog: &Catalog,
    voters: &BTreeSet<RaftNodeId>,
    lost: &BTreeSet<RaftNodeId>,
    is_up: impl Fn(RaftNodeId) -> bool,
) -> MetaStep {
    let is_unrecorded = |id: &RaftNodeId| catalog.node_by_incarnation(*id).is_some_and(|node| !node.is_lost());
    let unrecorded: BTreeSet<RaftNodeId> = lost.iter().copied().filter(is_unrecorded).collect();
    if !unrecorded.is_empty() {
        return MetaStep::RecordLost(unrecorded);
    }
    let removed = |node: &NodeEntry| (node.state == NodeState::Removed).then_some(node.incarnation);
    let mut past = lost.clone();
    past.extend(catalog.nodes().flat_map(|node| node.past.iter().copied().chain(removed(node))));
    let nodes: Vec<MetaNode> = catalog
        .nodes()
        .filter(|node| !past.contains(&node.incarnation))
        .map(|node| MetaNode {
            id: node.incarnation,
            stays: node.state == NodeState::Active,
            is_up: is_up(node.incarnation),
        })
        .collect();
    MetaStep::Converge(meta_members(voters, &past, &nodes))
}

/// Whether a learner will not be promoted: the catalog's Raft group has enough voters, or the learner's node is
/// leaving.
pub fn stays_learner(catalog: &Catalog, voters: &BTreeSet<RaftNodeId>, own: RaftNodeId) -> bool {
    let stays = |id| catalog.node_by_incarnation(id).is_some_and(|node| node.state == NodeState::Active);
    let others = voters.iter().filter(|id| **id != own && stays(**id)).count();
    others >= META_VOTERS_MAX || (catalog.node_by_incarnation(own).is_some() && !stays(own))
}

/// The stream's replicas under their nodes' current incarnations, if a node has returned with a new store. An R1 stream
/// (one replica) has no other to copy from, and stays as it is.
pub fn replicas_on_new_stores(catalog: &Catalog, stream: &StreamEntry) -> Option<Vec<Replica>> {
    let replacement = |replica: &Replica| {
        let node = catalog.node(&replica.node).filter(|node| node.state != NodeState::Removed)?;
        (node.id() != stream.node_of(replica))
            .then(|| Replica { node: replica.node.clone(), raft_id: node.id().member_id() })
    };
    let has_changed =
        stream.members().count() > 1 && stream.replicas.iter().any(|replica| replacement(replica).is_some());
    has_changed.then(|| {
        stream.replicas.iter().map(|replica| replacement(replica).unwrap_or_else(|| replica.clone())).collect()
    })
}

/// Whether the node is draining or removed and holds no replica, so that its store may be wiped.
pub fn has_left(catalog: &Catalog, name: &NodeName) -> bool {
    catalog.node(name).is_some_and(|node| node.state != NodeState::Active)
        && catalog.streams().all(|stream| stream.replica_on(name.as_str()).is_none())
}

/// The voter to transfer leadership to: the one with the highest matched index among those that `fits` accepts.
pub fn successor(
    voters: &BTreeSet<RaftNodeId>,
    matched: &[(RaftNodeId, LogIndex)],
    fits: impl Fn(RaftNodeId) -> bool,
) -> Option<RaftNodeId> {
    let matched = |id| matched.iter().find(|(member, _)| *member == id).map(|(_, at)| *at).unwrap_or_default();
    voters.iter().copied().filter(|id| fits(*id)).max_by_key(|id| (matched(*id), std::cmp::Reverse(*id)))
}

#[derive(Clone, Copy, Debug)]
struct MetaNode {
    id: RaftNodeId,
    /// The node is active, and not being decommissioned.
    stays: bool,
    is_up: bool,
}

/// Every node is a member, and up to [`META_VOTERS_MAX`] of those that stay vote. A voter keeps its vote until it is in
/// `past` (replaced, removed or lost), or until it is leaving and a majority of the remaining voters is up, so that the
/// change cannot cost the quorum. A voter that is not among `nodes` keeps it too: the nodes that bootstrap a cluster
/// vote before they have registered.
fn meta_members(voters: &BTreeSet<RaftNodeId>, past: &BTreeSet<RaftNodeId>, nodes: &[MetaNode]) -> MetaMembers {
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cluster::tests::ids;

    fn node(id: u64, stays: bool, is_up: bool) -> MetaNode {
        MetaNode { id: RaftNodeId::new(id), stays, is_up }
    }

    #[test]
    fn a_learner_replaces_a_voter_that_is_leaving() {
        let voters = ids([1, 2, 3, 4, 5]);
        let mut nodes: Vec<MetaNode> = (1..=7).map(|id| node(id, true, true)).collect();
        let members = |nodes: &[MetaNode]| meta_members(&voters, &BTreeSet::new(), nodes);
        assert_eq!(members(&nodes), MetaMembers { voters: voters.clone(), learners: ids([6, 7]) });
        nodes[1].stays = false;
        nodes[5].is_up = false;
        let moved = MetaMembers { voters: ids([1, 3, 4, 5, 7]), learners: ids([2, 6]) };
        assert_eq!(members(&nodes), moved, "6 is down");
    }

    #[test]
    fn no_voter_is_removed_while_the_rest_has_no_majority() {
        let voters = ids([1, 2, 3]);
        let members = |two_is_up| {
            let nodes = [node(1, true, true), node(2, true, two_is_up), node(3, false, true)];
            meta_members(&voters, &BTreeSet::new(), &nodes).voters
        };
        assert_eq!(members(false), ids([1, 2, 3]));
        assert_eq!(members(true), ids([1, 2]));
        // A replaced store loses its vote, and seeds vote before they have registered.
        let nodes = [node(1, true, true), node(9, true, true)];
        assert_eq!(meta_members(&voters, &ids([3]), &nodes).voters, ids([1, 2, 9]));
    }

    proptest! {
        /// Whichever nodes join, leave or fail, the group has voters, at most five unless some cannot leave yet. No
        /// past incarnation votes, and every node is a member.
        #[test]
        fn the_catalog_always_has_valid_voters(
            voters in proptest::collection::btree_set(1_u64..9, 1..6),
            nodes in proptest::collection::btree_map(1_u64..9, (any::<bool>(), any::<bool>()), 1..9),
            past in proptest::collection::btree_set(20_u64..22, 0..2),
        ) {
            let nodes: Vec<MetaNode> = nodes.into_iter().map(|(id, (stays, is_up))| node(id, stays, is_up)).collect();
            let (voters, past) = (ids(voters), ids(past));
            let before: BTreeSet<RaftNodeId> = voters.union(&past).copied().collect();
            let members = meta_members(&before, &past, &nodes);
            prop_assert!(!members.voters.is_empty() && members.voters.is_disjoint(&past));
            prop_assert!(members.voters.is_disjoint(&members.learners));
            prop_assert!(nodes.iter().all(|n| members.voters.contains(&n.id) || members.learners.contains(&n.id)));
            let promoted: Vec<_> = members.voters.difference(&voters).collect();
            prop_assert!(promoted.iter().all(|id| nodes.iter().any(|n| n.id == **id && n.stays && n.is_up)));
            if members.voters.is_superset(&voters) {
                prop_assert!(members.voters.len() <= META_VOTERS_MAX.max(voters.len() + promoted.len()));
            } else {
                let up = nodes.iter().filter(|n| n.is_up && members.voters.contains(&n.id)).count();
                prop_assert!(up > members.voters.len() / 2 && members.voters.len() <= META_VOTERS_MAX);
            }
        }
    }
}
