//! The members of a Raft group, as API responses and advisories show them.

use std::collections::BTreeSet;

use headwater_core::ids::RaftNodeId;
use headwater_protocol::api::stream::{ClusterInfo, PeerInfo};
use headwater_raft::{GroupState, Role};
use headwater_replica::{Replica, ReplicaSpec};

use super::Nodes;

/// Clients see a follower as `current` if it is at most this many entries behind the leader's last one.
const SHOWN_CURRENT_LAG_ENTRIES_MAX: u64 = 256;
/// It must also have answered within this time; heartbeats go out every 400 ms.
const SHOWN_CURRENT_SILENT_MS_MAX: u64 = 3_000;

impl Nodes {
    /// Leader and followers, including those that are placed but have not joined the group yet.
    pub(crate) fn cluster_info(&self, leader: &ReplicaSpec, raft: Option<&GroupState>) -> ClusterInfo {
        let replicas = raft.map(|state| {
            let mut ids = state.members.nodes.clone();
            self.meta.read(|c| {
                if let Some(entry) = c.stream(leader.stream).filter(|entry| entry.group == leader.group) {
                    // A node whose replica is being replaced is listed once.
                    let is_listed =
                        |id: RaftNodeId| state.members.nodes.iter().any(|m| self.node_of(*m) == self.node_of(id));
                    ids.extend(entry.replicas.iter().map(|r| r.raft_id).filter(|id| !is_listed(*id)));
                }
            });
            ids.remove(&leader.raft_id);
            self.peers(state, &ids)
        });
        ClusterInfo {
            name: self.cluster_name().to_owned(),
            raft_group: format!("S-{}", leader.group),
            leader: self.own_name.clone(),
            leader_since: None,
            replicas: replicas.unwrap_or_default(),
        }
    }

    /// These members, sorted by name.
    pub(crate) fn peers(&self, state: &GroupState, ids: &BTreeSet<RaftNodeId>) -> Vec<PeerInfo> {
        let peer = |&id: &RaftNodeId| {
            let node = self.node_of(id);
            let (matched, heard, offline) = if node == self.own_id() {
                (state.accepted, Some(0), false)
            } else if state.role != Role::Leader {
                // Only the leader knows the other members' progress.
                (state.accepted, state.leader.map(|_| 0), !self.is_linked(node))
            } else {
                (value_of(&state.matched, id).unwrap_or_default(), value_of(&state.heard_ms, id), !self.is_linked(node))
            };
            let lag = matched.lag_behind(state.accepted);
            // A replica adds redundancy only once its own log says that it votes.
            let votes = state.members.counts(id) && state.members.at.is_none_or(|at| at.index.get() <= matched.get());
            let is_heard = heard.is_some_and(|ms| ms <= SHOWN_CURRENT_SILENT_MS_MAX);
            PeerInfo {
                name: self.label(id),
                current: votes && !offline && lag <= SHOWN_CURRENT_LAG_ENTRIES_MAX && is_heard,
                offline,
                active: i64::try_from(heard.unwrap_or(0).saturating_mul(1_000_000)).unwrap_or(i64::MAX),
                lag,
                peer: format!("{id:x}"),
            }
        };
        let mut peers: Vec<PeerInfo> = ids.iter().map(peer).collect();
        peers.sort_by(|a, b| a.name.cmp(&b.name));
        peers
    }

    /// The `cluster` field of a response. A standalone node has none.
    pub(crate) fn cluster_of(&self, leader: &Replica) -> Option<ClusterInfo> {
        self.is_clustered().then(|| self.cluster_info(leader.spec(), leader.raft_state().as_ref()))
    }
}

fn value_of<T: Copy>(all: &[(RaftNodeId, T)], id: RaftNodeId) -> Option<T> {
    all.iter().find(|(member, _)| *member == id).map(|(_, value)| *value)
}
