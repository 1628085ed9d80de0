//! The real clock, runtime and disk.

use std::sync::Arc;

use futures::future::BoxFuture;
use headwater_core::ids::{NodeId, StreamId, Timestamp, UntypedNodeId};
use headwater_core::memory::Pressure;
use headwater_core::recovery::Doubts;
use headwater_core::stream::StorageKind;
use headwater_replica::ReplicaSpec;
use headwater_replica::ports::Host;
use headwater_storage::blocks::FlushJob;
use headwater_storage::flusher::FlushCallback;
use tokio::sync::Semaphore;

use crate::meta::accounts::Accounts;
use crate::runtime::shared;
use crate::shard::threads::Threads;
use crate::store::Store;
use crate::store::memory::Memory;
use crate::store::space::Space;

/// The exit code after an IO error that the node cannot continue from.
const EX_IOERR: i32 = 74;
/// How many blocking jobs run at once. Each takes a thread and a file descriptor or two.
const BLOCKING_MAX: usize = 16;

pub(crate) struct HostPort {
    store: Arc<Store>,
    space: Arc<Space>,
    memory: Arc<Memory>,
    accounts: Arc<Accounts>,
    threads: Arc<Threads>,
    blocking: Arc<Semaphore>,
}

impl HostPort {
    pub(crate) fn new(
        store: &Arc<Store>,
        space: &Arc<Space>,
        memory: &Arc<Memory>,
        accounts: &Arc<Accounts>,
        threads: &Arc<Threads>,
    ) -> Arc<Self> {
        shared!(Self { store, space, memory, accounts, threads, blocking: Arc::new(Semaphore::new(BLOCKING_MAX)) })
    }
}

impl Host for HostPort {
    fn allows_cold_messages(&self) -> bool {
        true
    }

    fn now(&self) -> Timestamp {
        headwater_host::clock::now()
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn spawn(&self, stream: StreamId, task: BoxFuture<'static, ()>) {
        self.threads.spawn(self.threads.home(stream), task);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        let permits = Arc::clone(&self.blocking);
        self.threads.spawn(self.threads.current(), async move {
            let _permit = permits.acquire().await;
            crate::runtime::blocking(work).await;
        });
    }

    fn flush(&self, job: FlushJob, done: FlushCallback) {
        self.store.flusher(self.threads.home(job.stream())).submit(job, done);
    }

    fn account_room(&self, replica: &ReplicaSpec, storage: StorageKind) -> Option<u64> {
        let in_memory = storage == StorageKind::Memory;
        if (in_memory && self.memory.is_store_full()) || (!in_memory && self.space.is_file_store_off()) {
            return Some(0);
        }
        self.accounts.available_bytes(&replica.account, storage == StorageKind::Memory, replica.stream)
    }

    fn memory_pressure(&self, node: UntypedNodeId) -> Pressure {
        self.memory.pressure_at(NodeId::from_untyped(node))
    }

    fn claim_memory_reserve(&self, nodes: &[UntypedNodeId], bytes: u64) -> bool {
        let nodes: Vec<_> = nodes.iter().copied().map(NodeId::from_untyped).collect();
        self.memory.claim_reserve_at(&nodes, bytes)
    }

    fn is_low_on_space(&self, node: UntypedNodeId) -> bool {
        self.space.is_low_at(NodeId::from_untyped(node))
    }

    fn free_bytes(&self) -> Option<u64> {
        self.space.report().map(|space| space.free_bytes)
    }

    fn doubts(&self) -> Doubts {
        self.store.identity().doubts()
    }

    fn record_weak_promise(&self) {
        if let Err(error) = self.store.identity().record_weak_promise(self.now()) {
            tracing::error!(%error, "hard state not saved; this node stops");
            self.abort();
        }
    }

    /// Exits, because without the safety record a loss of data could go unnoticed.
    fn abort(&self) {
        self.store.machine().exit(EX_IOERR);
    }
}
