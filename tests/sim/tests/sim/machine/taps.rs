//! Wraps three ports of the production replicas, to show the audit what they do and to vary sizes that are constants.

use std::sync::Arc;

use futures::future::BoxFuture;
use headwater_core::budget::Budget;
use headwater_core::catalog::{self, Catalog, CatalogCommand, CatalogRefusal, CatalogResponse, StreamEntry};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{StreamId, Term, Timestamp};
use headwater_core::memory::Pressure;
use headwater_core::recovery::Doubts;
use headwater_core::stream::{Footprint, StorageKind, StreamState};
use headwater_protocol::api::error::ApiError;
use headwater_protocol::copy::Batch;
use headwater_replica::ports::{CatalogAccess, Env, Host, NodeId, PortError, Routing};
use headwater_replica::{Replica, ReplicaSpec};
use headwater_sim::{random, sleep_ms};
use headwater_storage::blocks::{FlushJob, StoreOptions};
use headwater_storage::flusher::FlushCallback;

use super::Node;
use crate::invariants::Audit;
use crate::world::name_of;

struct Tap<Port: ?Sized> {
    node: Arc<Node>,
    port: Arc<Port>,
}

pub(super) fn attach(node: &Arc<Node>, env: Env) -> Env {
    tokio::spawn(Arc::clone(node).checkpoint_often());
    Env {
        net: env.net.keeping(node.world.settings.log_entries_to_keep),
        host: Arc::new(Tap { node: Arc::clone(node), port: env.host }),
        catalog: Arc::new(Tap { node: Arc::clone(node), port: env.catalog }),
        routing: Arc::new(Tap { node: Arc::clone(node), port: env.routing }),
        ..env
    }
}

impl Node {
    fn audit(&self, stream: StreamId, check: impl FnOnce(&mut Audit) -> anyhow::Result<()>) {
        // A node can open the replica of a stream that the last run deleted, before its catalog has caught up.
        if let Some(stream) = self.world.stream(stream).filter(|_| !self.process.is_killed()) {
            stream.check(|audit| check(audit).map_err(|error| error.context(name_of(self.host))));
        }
    }

    /// Such a stream has an audit of its own, and the witness's facts about files do not apply to it.
    fn is_in_memory(&self, stream: StreamId) -> bool {
        self.world.stream(stream).is_some_and(|stream| stream.is_in_memory)
    }

    /// The term with which the member's saved vote begins. Raft cannot be asked, because it replays the log before it
    /// has started.
    fn raft_term(&self, spec: &ReplicaSpec) -> Option<u64> {
        let vote = self.io.wal().filter(|_| spec.is_replicated)?.group(spec.group)?.vote?;
        vote.first_chunk().copied().map(u64::from_le_bytes)
    }

    /// The load is too light to cause many checkpoints by itself.
    async fn checkpoint_often(self: Arc<Self>) {
        while !self.is_stopping() {
            for replica in self.replicas().into_iter().filter(|_| random::one_in(10)) {
                let _requested = futures::FutureExt::now_or_never(replica.persist_all());
            }
            sleep_ms(300).await;
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "passes each call on as it is")]
impl Host for Tap<dyn Host> {
    fn flush(&self, job: FlushJob, done: FlushCallback) {
        self.node.io.on_flush();
        self.port.flush(job, done);
    }

    fn store_options(&self, options: StoreOptions) -> StoreOptions {
        StoreOptions { block_bytes_max: 16 << 10, cache_bytes_max: 4 << 10, ..self.port.store_options(options) }
    }

    fn allows_cold_messages(&self) -> bool {
        self.port.allows_cold_messages()
    }

    /// Each replica slices an entry at different points.
    fn slice_budget(&self) -> Budget {
        Budget::new(random::pick(&[1, 30, 300, Budget::SLICE_UNITS]))
    }

    fn applied(&self, spec: &ReplicaSpec, frame: &[u8], state: &StreamState) {
        let (term, world) = (self.node.raft_term(spec), &self.node.world);
        if self.node.is_in_memory(spec.stream) {
            return self.node.audit(spec.stream, |audit| {
                // Only its vote tells the next process that this one was a member.
                anyhow::ensure!(term.is_some() || !spec.is_replicated, "{spec:?} applies without a vote in the WAL");
                audit.memory.applied(self.node.host, spec, frame, state, &world.journal)
            });
        }
        world.witness.on_applied(self.node.host, spec, state);
        let is_voter = world.stream(spec.stream).is_some_and(|stream| stream.has_voter(spec));
        self.node.audit(spec.stream, |audit| audit.applied(spec, frame, state, term, is_voter, world.latest_clock()));
    }

    fn now(&self) -> Timestamp {
        self.port.now()
    }

    fn random(&self) -> u64 {
        self.port.random()
    }

    fn spawn(&self, stream: StreamId, task: BoxFuture<'static, ()>) {
        self.node.process.enter(|| self.port.spawn(stream, task));
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.node.process.enter(|| self.port.spawn_blocking(work));
    }

    fn is_low_on_space(&self, node: NodeId) -> bool {
        self.port.is_low_on_space(node)
    }

    fn account_room(&self, replica: &ReplicaSpec, storage: StorageKind) -> Option<u64> {
        self.port.account_room(replica, storage)
    }

    fn memory_pressure(&self, node: NodeId) -> Pressure {
        self.port.memory_pressure(node)
    }

    fn claim_memory_reserve(&self, nodes: &[NodeId], bytes: u64) -> bool {
        self.port.claim_memory_reserve(nodes, bytes)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.port.free_bytes()
    }

    fn doubts(&self) -> Doubts {
        self.port.doubts()
    }

    fn record_weak_promise(&self) {
        self.port.record_weak_promise();
    }

    fn abort(&self) {
        self.port.abort();
    }
}

#[expect(clippy::disallowed_methods, reason = "passes each call on as it is")]
impl Routing for Tap<dyn Routing> {
    fn replica_changed(&self, stream: StreamId, replica: Option<Replica>) {
        if let Some(replica) = replica.as_ref().filter(|replica| !replica.is_stopped()) {
            let (node, spec) = (&self.node, replica.spec());
            if node.is_in_memory(stream) {
                replica.read(|view| node.audit(stream, |audit| audit.memory.opened(node.host, spec, view.state)));
            } else {
                replica.read(|view| node.audit(stream, |audit| audit.opened(spec, view.state)));
                if !node.process.is_killed() {
                    node.world.witness.on_opened(&node.world, node.host, replica);
                }
            }
        }
        let _replaced = match replica.clone() {
            Some(replica) => self.node.replicas.lock().insert(stream, replica),
            None => self.node.replicas.lock().remove(&stream),
        };
        self.port.replica_changed(stream, replica);
    }

    fn elected(&self, replica: &Replica, term: Term) {
        let (node, spec) = (&self.node, replica.spec());
        node.world.journal.event("elected", format_args!("n{}, {}, term {term}", node.host, spec.name));
        node.audit(spec.stream, |audit| audit.leads(spec, term));
        self.port.elected(replica, term);
    }

    fn progressed(&self, stream: StreamId) {
        self.port.progressed(stream);
    }

    fn remote_leader(&self, stream: StreamId) -> Option<NodeId> {
        self.port.remote_leader(stream)
    }

    fn store_dead_letters<'a>(
        &'a self,
        source: &'a ReplicaSpec,
        target: &'a str,
        batch: Batch,
    ) -> BoxFuture<'a, Result<u64, ApiError>> {
        self.port.store_dead_letters(source, target, batch)
    }

    fn transfer_leadership(&self, replica: Replica, to: Vec<NodeId>) -> BoxFuture<'_, Result<(), PortError>> {
        self.port.transfer_leadership(replica, to)
    }

    fn close_for_reopening(&self, replica: Replica) -> BoxFuture<'_, ()> {
        self.port.close_for_reopening(replica)
    }
}

impl CatalogAccess for Tap<dyn CatalogAccess> {
    fn propose(&self, command: CatalogCommand) -> BoxFuture<'_, Result<CatalogResponse, PortError>> {
        Box::pin(async move {
            let world = &self.node.world;
            if world.is_proposal_lost.lock().is_some_and(|is_lost| is_lost(&command)) {
                sleep_ms(30).await;
                return Err("the proposal was lost".into());
            }
            if world.is_proposal_rejected.lock().is_some_and(|is_rejected| is_rejected(&command)) {
                return Ok(CatalogResponse::Refused(CatalogRefusal::NoReplicas));
            }
            if let CatalogCommand::RejoinReplica { id, from, .. } = &command
                && !self.node.is_in_memory(*id)
            {
                world.witness.on_rejoin(world, self.node.host, *id, *from);
            }
            let response = self.port.propose(command.clone()).await?;
            let kind = match command {
                CatalogCommand::RejoinReplica { id, .. } if self.node.is_in_memory(id) => "memory-rejoined",
                CatalogCommand::RejoinReplica { .. } => "rejoined",
                CatalogCommand::ResizeStream { .. } => "replicas-changed",
                CatalogCommand::LeaveGroup { .. } => "became-r1",
                _ => "catalog",
            };
            if !matches!(response, CatalogResponse::Refused(_)) {
                world.journal.event(kind, format_args!("n{}, {command:?}", self.node.host));
            }
            Ok(response)
        })
    }

    fn with(&self, read: &mut dyn FnMut(&Catalog)) {
        self.port.with(read);
    }

    fn is_current(&self) -> bool {
        self.port.is_current()
    }

    fn failure(&self) -> Option<String> {
        self.port.failure()
    }

    fn reconcile_again(&self, stream: StreamId) {
        self.port.reconcile_again(stream);
    }

    fn next_replicas(&self, entry: &StreamEntry) -> Result<Option<Vec<catalog::Replica>>, PortError> {
        self.port.next_replicas(entry)
    }

    fn next_replicas_for(
        &self,
        entry: &StreamEntry,
        size: Footprint,
    ) -> Result<Option<Vec<catalog::Replica>>, PortError> {
        self.port.next_replicas_for(entry, size)
    }

    fn format_level(&self) -> FormatLevel {
        self.port.format_level()
    }

    fn follow_format_level(&self) -> BoxFuture<'_, Result<(), PortError>> {
        self.port.follow_format_level()
    }
}
