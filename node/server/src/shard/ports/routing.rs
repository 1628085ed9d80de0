//! Keeps the routes in line with what the replicas do.

use std::sync::Arc;

use futures::future::BoxFuture;
use headwater_core::ids::{NodeId, StreamId, Term, UntypedNodeId};
use headwater_replica::Replica;
use headwater_replica::ports::{PortError, Routing};

use crate::shard::advisories::Advisories;
use crate::shard::leadership::Leadership;
use crate::shard::routes::{LeaderLocation, Routes};

/// Also announces elections to peers and clients.
pub(crate) struct RoutingPort {
    routes: Arc<Routes>,
    advisories: Arc<Advisories>,
    leadership: Arc<Leadership>,
}

impl RoutingPort {
    pub(crate) fn new(routes: &Arc<Routes>, advisories: &Arc<Advisories>, leadership: &Arc<Leadership>) -> Arc<Self> {
        Arc::new(Self {
            routes: Arc::clone(routes),
            advisories: Arc::clone(advisories),
            leadership: Arc::clone(leadership),
        })
    }
}

impl Routing for RoutingPort {
    fn replica_changed(&self, stream: StreamId, replica: Option<Replica>) {
        self.routes.set_replica(stream, replica);
    }

    fn elected(&self, replica: &Replica, term: Term) {
        self.leadership.announce(replica, term);
        self.advisories.stream_leader_elected(replica);
    }

    fn progressed(&self, stream: StreamId) {
        self.routes.signal_progress(stream);
    }

    fn remote_leader(&self, stream: StreamId) -> Option<UntypedNodeId> {
        match self.routes.leader(stream) {
            LeaderLocation::Node(node) => Some(node.untyped()),
            LeaderLocation::Here(_) | LeaderLocation::Unavailable => None,
        }
    }

    fn transfer_leadership(&self, replica: Replica, to: Vec<UntypedNodeId>) -> BoxFuture<'_, Result<(), PortError>> {
        let is_wanted = move |node: NodeId| to.contains(&node.untyped());
        Box::pin(async move { Ok(self.leadership.transfer_where(&replica, is_wanted).await?) })
    }

    fn close_for_reopening(&self, replica: Replica) -> BoxFuture<'_, ()> {
        Box::pin(self.leadership.close_for_reopening(replica))
    }
}
