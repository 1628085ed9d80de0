//! Keeps the routes in line with what the replicas do.

use std::sync::{Arc, OnceLock, Weak};

use futures::future::BoxFuture;
use headwater_core::ids::{NodeId, StreamId, Term, UntypedNodeId};
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::copy::Batch;
use headwater_replica::ports::{PortError, Routing};
use headwater_replica::{Replica, ReplicaSpec};

use crate::runtime::shared;
use crate::shard::advisories::Advisories;
use crate::shard::leadership::Leadership;
use crate::shard::routes::{LeaderLocation, Routes};

/// Takes dead letters to their target, as [`Routing::store_dead_letters`] describes. A higher layer implements it.
pub(crate) trait DeadLetterSink: Send + Sync {
    fn store<'a>(
        &'a self,
        source: &'a ReplicaSpec,
        target: &'a str,
        batch: Batch,
    ) -> BoxFuture<'a, Result<u64, ApiError>>;
}

/// Also announces elections to peers and clients.
pub(crate) struct RoutingPort {
    routes: Arc<Routes>,
    advisories: Arc<Advisories>,
    leadership: Arc<Leadership>,
    dead_letters: OnceLock<Weak<dyn DeadLetterSink>>,
}

impl RoutingPort {
    pub(crate) fn new(routes: &Arc<Routes>, advisories: &Arc<Advisories>, leadership: &Arc<Leadership>) -> Arc<Self> {
        shared!(Self { routes, advisories, leadership, dead_letters: OnceLock::new() })
    }

    pub(crate) fn send_dead_letters_to(&self, sink: &Arc<impl DeadLetterSink + 'static>) {
        self.dead_letters.get_or_init(|| Arc::downgrade(sink) as _);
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

    fn store_dead_letters<'a>(
        &'a self,
        source: &'a ReplicaSpec,
        target: &'a str,
        batch: Batch,
    ) -> BoxFuture<'a, Result<u64, ApiError>> {
        let sink = self.dead_letters.get().and_then(Weak::upgrade);
        Box::pin(async move { sink.ok_or(error::CLUSTER_NOT_AVAILABLE)?.store(source, target, batch).await })
    }
}
