//! The members of a Raft group, as API responses and advisories show them.

use std::collections::BTreeSet;

use headwater_core::ids::RaftNodeId;
use headwater_protocol::api::stream::{ClusterInfo, PeerInfo};

use crate::node::Context;
use crate::stream::StreamReplica;
use headwater_raft::{GroupState, Role};

/// A follower that is at most this many entries behind counts as current.
const LAG_ENTRIES_MAX: u64 = 256;
/// It must also have answered within this time; heartbeats go out every 400 ms.
const SILENT_MS_MAX: u64 = 3_000;

/// Leader and followers, including those that are placed but have not joined the group yet.
pub(crate) fn cluster_info(context: &Context, replica: &StreamReplica, raft: Option<&GroupState>) -> ClusterInfo {
    let replicas = raft.map(|state| {
        let mut ids = state.members.nodes.clone();
        context.meta.read(|c| {
            if let Some(entry) = c.stream(replica.spec.stream).filter(|entry| entry.group == replica.spec.group) {
                // A node whose replica is being replaced is listed once.
                let is_listed =
                    |id: RaftNodeId| state.members.nodes.iter().any(|m| context.node_of(*m) == context.node_of(id));
                ids.extend(entry.replicas.iter().map(|r| r.raft_id).filter(|id| !is_listed(*id)));
            }
        });
        ids.remove(&replica.spec.raft_id);
        peers(context, state, &ids)
    });
    ClusterInfo {
        name: context.cluster_name(),
        raft_group: format!("S-{}", replica.spec.group),
        leader: context.config.name.clone(),
        leader_since: None,
        replicas: replicas.unwrap_or_default(),
    }
}

/// These members, sorted by name.
pub(crate) fn peers(context: &Context, state: &GroupState, ids: &BTreeSet<RaftNodeId>) -> Vec<PeerInfo> {
    let names = context.node_names();
    let peer = |&id: &RaftNodeId| {
        let node = context.node_of(id);
        let (matched, heard, offline) = if node == context.node_id {
            (state.accepted, Some(0), false)
        } else if state.role != Role::Leader {
            // Only the leader knows how far the others are.
            (state.accepted, state.leader.map(|_| 0), !context.transport.is_up(node))
        } else {
            (
                value_of(&state.matched, id).unwrap_or_default(),
                value_of(&state.heard_ms, id),
                !context.transport.is_up(node),
            )
        };
        let lag = matched.lag_behind(state.accepted);
        // A replica adds redundancy only once its own log says that it votes.
        let votes = state.members.counts(id) && state.members.at.is_none_or(|at| at.index.get() <= matched.get());
        PeerInfo {
            name: names.get(&id).cloned().unwrap_or_else(|| id.to_string()),
            current: votes && !offline && lag <= LAG_ENTRIES_MAX && heard.is_some_and(|ms| ms <= SILENT_MS_MAX),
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

fn value_of<T: Copy>(all: &[(RaftNodeId, T)], id: RaftNodeId) -> Option<T> {
    all.iter().find(|(member, _)| *member == id).map(|(_, value)| *value)
}
