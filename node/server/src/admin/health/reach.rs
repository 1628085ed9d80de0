//! What a node's clients can reach through it, for `/readyz`.

use headwater_core::ids::StreamId;
use headwater_transport::NodeId;
use std::time::Duration;

use crate::node::{Context, Owner};

/// How long a starting node waits for its peers to find it. Twice the usual DNS TTL on Kubernetes.
const STARTUP: Duration = Duration::from_secs(60);

/// A running member that has not connected to this starting node yet, and so cannot answer its clients.
pub(super) fn awaited_peer(context: &Context) -> Option<String> {
    if context.started.elapsed() >= STARTUP {
        return None;
    }
    let callers = context.transport.callers();
    let is_awaited = |node: NodeId| context.is_member(node) && callers.iter().all(|caller| caller.node_id != node);
    context.transport.peers().into_iter().find(|peer| is_awaited(peer.node_id)).map(|peer| peer.node_name)
}

/// Whether a node whose catalog has no leader is still of use: some stream has one.
pub(super) fn serves_a_stream(context: &Context) -> bool {
    let had_leader = context.meta.leads() || context.meta.raft().is_some_and(|raft| raft.leader_heard().is_some());
    let is_served = |stream: StreamId| match context.streams.owner(stream) {
        Owner::Here(replica) => replica.raft_state().is_none_or(|state| state.has_leader()),
        Owner::Node(node) => context.transport.is_up(node),
        Owner::Nobody => false,
    };
    (had_leader || context.started.elapsed() >= STARTUP) && context.streams.known().iter().any(|id| is_served(*id))
}
