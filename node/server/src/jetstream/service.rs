//! JetStream as the broker sees it: where a client's message goes, and what its session waits for afterwards.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use headwater_broker::{Bottleneck, Broker, ConnHandle, Inbound, JetStream, Turn};
use headwater_core::ids::{Account, NodeId, StreamId, UntypedNodeId};
use headwater_protocol::api::route::ApiRoute;
use headwater_storage::wal::Wal;

use super::backup::nats::{self, SnapshotApi};
use super::client_api::ClientApi;
use super::consumer_input;
use super::ingress::Ingress;
use crate::shard::LocalStreams;
use crate::shard::held::Lane;
use crate::shard::no_responders::send_no_responders;

/// A session waits for backpressure at most this long, and then resumes reading. Its publishes are rejected while the
/// queue is full, and its other requests are served.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps no state. Backpressure is recorded in each session's [`Turn`].
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) wal: Wal,
    pub(crate) broker: Broker,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) client_api: Arc<ClientApi>,
    pub(crate) ingress: Arc<Ingress>,
    pub(crate) snapshot_api: Arc<SnapshotApi>,
}

impl Service {
    /// Keeps a leaving node from closing a client before it has its answer. True if the request has come too late for
    /// that. It is then answered once the client has reconnected, or dropped if no other node can take the client.
    fn defers(&self, account: &Account, from: &ConnHandle, msg: &Inbound<'_>) -> bool {
        if msg.reply.is_none() || !from.is_node_leaving() {
            return false;
        }
        // The answers to a pull may never end.
        let is_in_time = if consumer_input::is_pull(msg) {
            !from.is_dismissed()
        } else {
            self.broker.router(account).takes_request(from, msg.reply)
        };
        if is_in_time || ApiRoute::parse(msg.subject).is_none() {
            return false;
        }
        let (this, account, conn) = (self.clone(), account.clone(), from.clone());
        let is_deferred = self.ingress.defer_until_reconnected(from, msg, move |msg| {
            if !this.serve(&mut Turn::default(), &account, Some(&conn), msg) {
                send_no_responders(&this.broker, &account, Some(&conn), msg);
            }
            this.ingress.turn_end();
        });
        // Its client could not learn the outcome, and sends it again.
        is_deferred || from.is_closed()
    }

    fn serve(&self, turn: &mut Turn, account: &Account, from: Option<&ConnHandle>, msg: &Inbound<'_>) -> bool {
        if !consumer_input::is_response(msg.subject) {
            match ApiRoute::parse(msg.subject) {
                None => return msg.subject.starts_with(nats::PREFIX) && self.snapshot_api.receive(account, msg),
                Some(ApiRoute::ConsumerMsgNext { .. } | ApiRoute::DirectGet { .. }) => {}
                Some(_) => {
                    self.ingress.post_handoffs();
                    self.client_api.serve(account, from, msg);
                    return true;
                }
            }
        }
        self.ingress.call(turn, account, from, msg)
    }
}

impl JetStream for Service {
    fn service(&self, turn: &mut Turn, account: &Account, from: Option<&ConnHandle>, msg: &Inbound<'_>) -> bool {
        from.is_some_and(|from| self.defers(account, from, msg)) || self.serve(turn, account, from, msg)
    }

    fn passes(&self, account: &Account, from: Option<UntypedNodeId>, to: &[u8], msg: &Inbound<'_>) -> bool {
        self.ingress.passes(account, from.map(NodeId::from_untyped), to, msg)
    }

    fn publish(
        &self,
        turn: &mut Turn,
        account: &Account,
        from: Option<&ConnHandle>,
        stream: StreamId,
        msg: &Inbound<'_>,
    ) -> bool {
        self.ingress.publish(turn, account, from, stream, msg)
    }

    fn defer_publish(&self, from: &ConnHandle, stream: StreamId, msg: &Inbound<'_>, is_late: bool) -> bool {
        self.ingress.defer_publish(from, stream, msg, is_late)
    }

    fn turn_end(&self) {
        self.ingress.turn_end();
    }

    fn backpressure(&self, turn: Turn) -> Option<BoxFuture<'static, ()>> {
        let full_wal = (turn.wrote_wal && !self.wal.has_room()).then(|| self.wal.clone());
        if turn.blocked_on.is_empty() && full_wal.is_none() {
            return None;
        }
        let streams = Arc::clone(&self.streams);
        let relieved = async move {
            for bottleneck in turn.blocked_on {
                until_relieved(&streams, bottleneck).await;
            }
            if let Some(wal) = full_wal {
                let (tx, rx) = tokio::sync::oneshot::channel();
                wal.when_room(Box::new(move || {
                    let _session_gone = tx.send(());
                }));
                let _wal_shut_down = rx.await;
            }
        };
        Some(Box::pin(async move {
            let _timed_out = tokio::time::timeout(BACKPRESSURE_TIMEOUT, relieved).await;
        }))
    }
}

async fn until_relieved(streams: &LocalStreams, bottleneck: Bottleneck) {
    match bottleneck {
        Bottleneck::Replica(stream) => {
            if let Some(replica) = streams.routes().replica(stream) {
                replica.until_not_full().await;
            }
        }
        Bottleneck::Link(node) => streams.forwards().until_not_full(NodeId::from_untyped(node)).await,
        Bottleneck::Shard(index) => streams.threads().until_not_full(index).await,
        Bottleneck::HeldPublishes(stream) => streams.held().until_drained((stream, Lane::Publish)).await,
        // Linearizable gets wait as a rule, so their queue need never be empty.
        Bottleneck::HeldReads(stream)
            if streams.routes().replica(stream).is_some_and(|r| r.has_linearizable_reads()) =>
        {
            streams.held().until_not_full((stream, Lane::Read)).await;
        }
        Bottleneck::HeldReads(stream) => streams.held().until_drained((stream, Lane::Read)).await,
        Bottleneck::HeldConsumerInput(stream) => streams.held().until_drained((stream, Lane::Consumer)).await,
    }
}
