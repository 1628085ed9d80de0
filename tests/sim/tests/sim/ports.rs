//! The simulated side of the replica's ports.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_core::ban::Ban;
use headwater_core::budget::Budget;
use headwater_core::catalog::moves::{Move, next_move};
use headwater_core::catalog::{self, Catalog, CatalogCommand, CatalogResponse, StreamEntry};
use headwater_core::cluster::placement::replicas_on;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{GroupId, RaftNodeId, StreamId, Term, Timestamp};
use headwater_core::recovery::Doubts;
use headwater_core::stream::StreamState;
use headwater_protocol::api::stream::PeerInfo;
use headwater_raft::{Directory, GroupState};
use headwater_replica::ports::*;
use headwater_replica::{Replica, ReplicaSpec};
use headwater_sim::{random, sleep_ms};
use headwater_storage::blocks::{FlushJob, StoreOptions};
use headwater_storage::flusher::FlushCallback;
use headwater_transport::{BulkStream, Kind, LocalHello, PeerHandler, PeerHello, Refusal, Rejection, Respond};

use crate::invariants::Audit;
use crate::node::Node;
use crate::world::{name_of, random_id};

const REQUESTS: [(PeerRequest, Kind); 4] = [
    (PeerRequest::Standing, Kind::Standing),
    (PeerRequest::RemoveLearner, Kind::RemoveLearner),
    (PeerRequest::ReadIndex, Kind::ReadIndex),
    (PeerRequest::OpenBatches, Kind::OpenBatches),
];

impl Node {
    fn audit(&self, stream: StreamId, check: impl FnOnce(&mut Audit) -> anyhow::Result<()>) {
        if !self.process.is_killed() {
            self.world.streams.lock()[&stream]
                .check(|audit| check(audit).map_err(|error| error.context(name_of(self.host))));
        }
    }
}

impl Host for Node {
    fn now(&self) -> Timestamp {
        self.world.clock(self.world.host(self.host).clock_ahead_ms)
    }

    fn random(&self) -> u64 {
        random::next()
    }

    fn spawn(&self, _stream: StreamId, task: BoxFuture<'static, ()>) {
        self.process.spawn(task);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        drop(self.process.enter(|| tokio::task::spawn_blocking(work)));
    }

    fn flush(&self, job: FlushJob, done: FlushCallback) {
        self.submit_flush(job, done);
    }

    fn is_low_on_space(&self, _: NodeId) -> bool {
        false
    }

    fn free_bytes(&self) -> Option<u64> {
        None
    }

    fn doubts(&self) -> Doubts {
        self.world.host(self.host).unclean_boots
    }

    fn record_weak_promise(&self) {
        self.world.host(self.host).has_weak_promise = true;
    }

    fn abort(&self) {
        self.process.kill();
    }

    fn store_options(&self, options: StoreOptions) -> StoreOptions {
        StoreOptions { block_bytes_max: 16 << 10, cache_bytes_max: 4 << 10, ..options }
    }

    /// Each replica slices an entry at different points.
    fn slice_budget(&self) -> Budget {
        Budget::new(random::pick(&[1, 30, 300, Budget::SLICE_UNITS]))
    }

    fn applied(&self, spec: &ReplicaSpec, frame: &[u8], state: &StreamState) {
        self.audit(spec.stream, |audit| audit.applied(spec, frame, state, self.world.latest_clock()));
    }
}

/// Only inboxes have subscribers, and no stream captures what a replica emits.
impl Clients for Node {
    fn of_account(self: Arc<Self>, _: &str) -> Arc<dyn Clients> {
        self
    }

    fn reply(&self, _: Option<&Connection>, subject: &[u8], payload: &[u8]) {
        self.publish(&Message { subject, reply: None, headers: &[], payload });
    }

    fn publish(&self, message: &Message<'_>) {
        self.deliver(message.subject, message);
    }

    fn deliver(&self, to: &[u8], message: &Message<'_>) -> Reach {
        Reach { any: !self.process.is_killed() && self.world.inboxes.send(to, message), pending_bytes: 0 }
    }

    fn emit(&self, _: Option<StreamId>, to: &[u8], message: &Message<'_>) -> Reach {
        self.deliver(to, message)
    }

    fn store<'a>(&'a self, _: StreamId, _: Message<'a>) -> BoxFuture<'a, Option<Bytes>> {
        unreachable!("stream_for names no stream")
    }

    fn stream_for(&self, _: &[u8]) -> Option<StreamId> {
        None
    }

    fn has_subscriber(&self, subject: &[u8]) -> bool {
        self.world.inboxes.contains(subject)
    }

    fn is_bound(&self, _: StreamId, subject: &[u8], _: Option<&[u8]>) -> bool {
        self.has_subscriber(subject)
    }

    fn generation(&self) -> u64 {
        self.world.now_ms()
    }

    fn watch(&self, _: &[u8], _: Arc<dyn Fn() + Send + Sync>) -> Box<dyn Any + Send> {
        // A consumer's inbox lasts as long as the run.
        Box::new(())
    }
}

impl Peers for Node {
    fn send(&self, to: NodeId, message: PeerMessage, body: Bytes) {
        let kind = match message {
            PeerMessage::PublishAcks => Kind::PublishAcks,
            PeerMessage::Drained => Kind::Drained,
            PeerMessage::StartOver => Kind::StartOver,
        };
        self.world.journal.count("resumed", (kind == Kind::StartOver).into());
        let _link_down = self.transport().send(to, kind, &[body]);
    }

    fn request(
        &self,
        to: NodeId,
        request: PeerRequest,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, PortError>> {
        let (_, kind) = REQUESTS.into_iter().find(|(known, _)| *known == request).expect("it is listed");
        Box::pin(async move { Ok(self.transport().request(to, kind, &[body], timeout).await?) })
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.transport().is_up(node)
    }

    fn node_of(&self, member: RaftNodeId) -> NodeId {
        self.member_node(member)
    }

    fn name_of(&self, member: RaftNodeId) -> Option<String> {
        let node = self.member_node(member);
        Some(self.catalog.lock().catalog.node_by_incarnation(node)?.name.to_string())
    }

    fn followers(&self, _: &ReplicaSpec, _: &GroupState) -> Vec<PeerInfo> {
        Vec::new()
    }
}

impl Directory for Node {
    fn node_of(&self, _: GroupId, member: RaftNodeId) -> Option<NodeId> {
        Some(self.member_node(member))
    }
}

impl CatalogAccess for Node {
    fn with(&self, read: &mut dyn FnMut(&Catalog)) {
        read(&self.catalog.lock().catalog);
    }

    fn propose(&self, command: CatalogCommand) -> BoxFuture<'_, Result<CatalogResponse, PortError>> {
        let hop = async || {
            sleep_ms(1 + random::below(30)).await;
            self.world.reaches_majority(self.host).then_some(()).ok_or("the catalog is unreachable")
        };
        Box::pin(async move {
            hop().await?;
            if self.world.catalog.lock().is_lost.is_some_and(|is_lost| is_lost(&command)) {
                return Err("the proposal was lost".into());
            }
            let kind = match command {
                CatalogCommand::RejoinReplica { .. } => "rejoined",
                CatalogCommand::ResizeStream { .. } => "replicas-changed",
                CatalogCommand::LeaveGroup { .. } => "became-r1",
                _ => "catalog",
            };
            let response = self.world.catalog.lock().commit(self.world.clock(0), command.clone());
            if !matches!(response, CatalogResponse::Refused(_)) {
                self.world.journal.event(kind, format_args!("n{}, {command:?}", self.host));
            }
            hop().await?;
            Ok(response)
        })
    }

    fn is_current(&self) -> bool {
        self.catalog.lock().is_current
    }

    fn failure(&self) -> Option<String> {
        None
    }

    fn reconcile_again(&self, _: StreamId) {
        self.catalog_changed.notify_one();
    }

    fn next_replicas(&self, entry: &StreamEntry) -> Result<Option<Vec<catalog::Replica>>, PortError> {
        let Move::To(nodes) = next_move(&self.catalog.lock().catalog, entry, [].into(), Some(&name_of(self.host)))?
        else {
            return Ok(None);
        };
        Ok(Some(replicas_on(entry, nodes, random_id)))
    }

    fn format_level(&self) -> FormatLevel {
        self.catalog.lock().catalog.format_level().min(*self.world.format_level_max.lock())
    }

    fn follow_format_level(&self) -> BoxFuture<'_, Result<(), PortError>> {
        Box::pin(async { Ok(()) })
    }
}

impl Routing for Node {
    fn replica_changed(&self, stream: StreamId, replica: Option<Replica>) {
        if let Some(replica) = replica.filter(|replica| !replica.is_stopped()) {
            replica.read(|view| self.audit(stream, |audit| audit.opened(replica.spec(), view.state)));
        }
    }

    fn elected(&self, replica: &Replica, term: Term) {
        self.world.journal.event("elected", format_args!("n{}, {}, term {term}", self.host, replica.spec().name));
        self.audit(replica.spec().stream, |audit| audit.leads(replica.spec(), term));
    }

    fn progressed(&self, _: StreamId) {}

    fn remote_leader(&self, stream: StreamId) -> Option<NodeId> {
        self.replicas().get(stream)?.followed_leader().filter(|leader| *leader != self.id)
    }

    fn transfer_leadership(&self, replica: Replica, to: Vec<NodeId>) -> BoxFuture<'_, Result<(), PortError>> {
        Box::pin(async move { Ok(self.transfer(&replica, &to).await?) })
    }

    fn close_for_reopening(&self, replica: Replica) -> BoxFuture<'_, ()> {
        Box::pin(async move { replica.close_intake() })
    }
}

impl PeerHandler for Node {
    fn local_hello(&self) -> LocalHello {
        let boot_epoch = self.world.host(self.host).boot_epoch;
        let hello =
            serde_json::json!({ "node_name": name_of(self.host), "node_id": self.id, "boot_epoch": boot_epoch });
        serde_json::from_value(hello).expect("the other fields have defaults")
    }

    fn on_hello(&self, _: &PeerHello) -> Result<(), Refusal> {
        Ok(())
    }

    fn on_banned(&self, _: &Ban) {}

    fn on_called(&self, _: &PeerHello) {}

    fn on_up(&self, _: &PeerHello) {}

    fn on_turn_end(&self, _: NodeId) {}

    fn on_down(&self, node: NodeId) {
        self.receiver.on_down(node);
    }

    fn on_message(&self, from: NodeId, kind: Kind, body: Bytes) {
        match kind {
            Kind::AppendClose => self.receiver.on_close(from, body),
            Kind::Drained => self.replicas().on_drained(body),
            Kind::StartOver => self.replicas().on_start_over(body),
            _ => unreachable!("nobody sends {kind:?}"),
        }
    }

    fn on_request(&self, from: NodeId, kind: Kind, body: Bytes, respond: Respond) {
        let Some((request, _)) = REQUESTS.into_iter().find(|(_, known)| *known == kind) else {
            return self.receiver.on_request(from, kind, body, respond);
        };
        let replicas = self.replicas().clone();
        tokio::spawn(async move {
            respond.send(replicas.serve(request, body).await.map(|body| vec![body]).map_err(Rejection::failed))
        });
    }

    fn on_bulk(&self, _: NodeId, bulk: BulkStream) {
        let (receiver, journal, host) = (self.receiver.clone(), Arc::clone(&self.world.journal), self.host);
        tokio::spawn(async move {
            match receiver.on_bulk(bulk.header, bulk.stream).await {
                Ok(()) => journal.event("snapshot", name_of(host)),
                Err(error) => tracing::info!(%error, "snapshot transfer failed"),
            }
        });
    }
}
