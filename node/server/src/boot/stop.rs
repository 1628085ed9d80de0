//! The order of a graceful stop.
//!
//! The last step records a *clean stop* in the node's identity file, which tells the next start that nothing
//! acknowledged was lost, even in a sync mode that acknowledges before fsync. It is recorded only if every open replica
//! was checkpointed and the WAL was fsynced. A stop that ends earlier is recovered like a crash.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use headwater_broker::Broker;
use headwater_replica::Replica;
use headwater_storage::identity::Identity;
use headwater_transport::NodeTransport;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::jetstream::client_api::ClientApi;
use crate::jetstream::ingress::Ingress;
use crate::meta::Meta;
use crate::peer;
use crate::peer::messages::Leaving;
use crate::runtime::{Shutdown, blocking, join_sliced};
use crate::shard::LocalStreams;
use crate::store::Store;

/// How long to wait for the `Leaving` messages of peers that are stopping at the same moment, so that leadership is not
/// transferred to them.
const LEAVING_DELAY: Duration = Duration::from_millis(100);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(20);
/// The limit for the clients' last answers, and for their move to other nodes.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(8);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a client that has been closed may still send requests.
const LAST_INPUT_TIMEOUT: Duration = Duration::from_millis(500);
const RELEASE_POLL: Duration = Duration::from_millis(10);
/// Checkpoints in progress at a time. One after the other, a few thousand would not end within the timeout.
const CHECKPOINTS_MAX: usize = 32;
/// The history of recoveries is advisory, and must not hold up a stop.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(1);

/// Notifies clients, transfers leadership, persists everything, and marks the stop as clean.
pub(crate) struct Stopper {
    pub(crate) store: Arc<Store>,
    pub(crate) transport: NodeTransport,
    pub(crate) broker: Broker,
    pub(crate) meta: Arc<Meta>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) ingress: Arc<Ingress>,
    pub(crate) client_api: Arc<ClientApi>,
    pub(crate) shutdown: Shutdown,
}

impl Stopper {
    /// Stops the node. The `clients` task ends when every client has received its remaining output or timed out.
    pub(super) async fn stop(&self, clients: JoinHandle<()>) {
        tracing::info!("stopping");
        self.broker.lame_duck();
        self.hand_over().await;
        self.streams.on_each(self.streams.replicas().all(), Replica::close_intake).await;
        // A long purge must not use up the time in which the other streams are persisted.
        for replica in self.streams.replicas().all() {
            replica.between_entries().await;
        }
        let flushed = timeout(FLUSH_TIMEOUT, self.persist()).await == Ok(true);
        let _late = timeout(RELEASE_TIMEOUT, self.release_clients()).await;
        self.streams.threads().finish_posted().await;
        // Every reply that will be sent is in its connection's buffer at this point.
        self.broker.close_clients();
        self.shutdown.stopped.cancel();
        for replica in self.streams.replicas().all() {
            if let Some(raft) = replica.raft() {
                raft.shutdown().await;
            }
        }
        if let Some(raft) = self.meta.raft() {
            raft.shutdown().await;
        }
        self.transport.shutdown();
        let wal = self.store.wal().clone();
        let synced = blocking(move || wal.shutdown()).await.is_ok();
        if synced
            && flushed
            && let Err(error) = self.store.update_identity(Identity::record_clean_stop).await
        {
            tracing::warn!(%error, "cannot record the clean stop; the next start will treat it as a crash");
        }
        let _late = timeout(HISTORY_TIMEOUT, self.streams.replicas().save_history()).await;
        let _panic_was_reported = clients.await;
        tracing::info!(flushed, synced, "stopped");
    }

    /// Closes each client once it has the answers that other nodes owe it. The node keeps its links until the requests
    /// that came too late for that have been answered on the clients' new connections.
    async fn release_clients(&self) {
        if self.transport.peers().is_empty() {
            return;
        }
        self.broker.close_ports();
        // Only the publishes since the start of lame duck mode keep a client open.
        let drained = timeout(DRAIN_TIMEOUT, self.streams.forwards().until_answered(Instant::now()));
        let _late = drained.await;
        let mut last_open = Instant::now();
        loop {
            self.broker.close_oldest_clients(usize::MAX);
            if self.broker.has_open_clients() {
                last_open = Instant::now();
            }
            let may_get_input = self.broker.client_count() > 0 && last_open.elapsed() < LAST_INPUT_TIMEOUT;
            let is_busy = may_get_input || self.ingress.has_departures() || self.client_api.is_busy();
            // After the last answer, this is the time in which it leaves the node.
            tokio::time::sleep(RELEASE_POLL).await;
            if !is_busy {
                return;
            }
        }
    }

    pub(super) fn broker(&self) -> &Broker {
        &self.broker
    }

    /// Tells the peers that this node will leave, and transfers its leadership.
    pub(super) async fn hand_over(&self) {
        peer::broadcast(&self.transport, &Leaving);
        tokio::time::sleep(LEAVING_DELAY).await;
        // A group that was not transferred elects a new leader, as after a crash.
        let _late = timeout(TRANSFER_TIMEOUT, self.transfer_leadership()).await;
    }

    async fn transfer_leadership(&self) {
        let (leadership, leaders) = (self.streams.leadership(), self.streams.leaders());
        let streams = join_sliced(leaders.iter().map(|replica| leadership.transfer(replica, None)).collect());
        let meta = async { leadership.transfer_meta(&self.meta.raft_if_leader()?, |_| true).await.ok() };
        tokio::join!(streams, meta);
    }

    /// Checkpoints every open replica. Returns false if one has stopped, because that one cannot be checkpointed.
    async fn persist(&self) -> bool {
        let persist = |replica: Replica| async move {
            replica.persist_for_stop().await;
            tokio::task::consume_budget().await;
        };
        futures::stream::iter(self.streams.replicas().all()).for_each_concurrent(CHECKPOINTS_MAX, persist).await;
        !self.streams.replicas().all().iter().any(Replica::is_stopped)
    }
}
