//! What a node's clients can reach through it, for the probes.

use std::time::Duration;

use headwater_core::ids::{NodeId, StreamId};

use super::Probes;
use crate::runtime::TimeSlice;
use crate::shard::routes::LeaderLocation;

/// How long a starting node waits for its peers to find it. Twice the usual DNS TTL on Kubernetes.
const STARTUP: Duration = Duration::from_secs(60);

impl Probes {
    /// A running member that has not connected to this starting node yet, and so cannot answer its clients. One
    /// that is unfit may never connect, and must not keep the sound nodes out of service.
    pub(super) fn awaited_peer(&self) -> Option<String> {
        if self.nodes.uptime() >= STARTUP {
            return None;
        }
        let callers = self.transport.callers();
        let is_awaited = |node: NodeId| {
            self.nodes.is_member(node)
                && !self.nodes.is_unfit(node)
                && callers.iter().all(|caller| caller.node() != node)
        };
        self.transport.peers().into_iter().find(|peer| is_awaited(peer.node())).map(|peer| peer.node_name)
    }

    pub(super) async fn reaches_a_leader(&self) -> bool {
        self.meta.state().is_some_and(|state| state.has_leader()) || self.serves_a_stream().await
    }

    /// Whether this node can reach the leader of some stream. If so, it is useful even while the catalog has no leader.
    async fn serves_a_stream(&self) -> bool {
        let had_leader = self.meta.leads() || self.meta.raft().is_some_and(|raft| raft.leader_heard().is_some());
        let is_served = |stream: StreamId| match self.streams.routes().leader(stream) {
            LeaderLocation::Here(replica) => replica.raft_state().is_none_or(|state| state.has_leader()),
            LeaderLocation::Node(node) => self.nodes.answers(node),
            LeaderLocation::Unavailable => false,
        };
        if !had_leader && self.nodes.uptime() < STARTUP {
            return false;
        }
        let mut slice = TimeSlice::start();
        for stream in self.streams.routes().known() {
            if is_served(stream) {
                return true;
            }
            slice.yield_if_spent().await;
        }
        false
    }
}
