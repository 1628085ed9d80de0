//! A running node's part in self-repair (see [`crate::store::repair`]).
//!
//! It tells a peer with a corrupt store whether the peer may discard that store. It also deletes its own store that was
//! set aside, after a day or when the space is needed, because the container image has no shell to delete it with.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use headwater_admin::redundancy::summary;
use headwater_core::catalog::Verdict;
use headwater_core::ids::{NodeId, StreamId};
use headwater_storage::set_aside;
use headwater_transport::BulkStream;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::recovery::Reporter;
use crate::admin::cluster::replace_check::ReplaceChecker;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::Shutdown;
use crate::shard::Handles;
use crate::store::Store;
use crate::store::repair::{ANSWER_TIMEOUT, Answer, REQUEST, StoreOrigin};
use crate::store::space::Space;

const KEEP_FOR: Duration = Duration::from_secs(24 * 3600);
const POLL: Duration = Duration::from_secs(2);
const POLL_MAX: Duration = Duration::from_secs(120);

/// Remembers the incarnations that have asked to repair themselves.
pub(crate) struct Repairs {
    store: Arc<Store>,
    origin: StoreOrigin,
    space: Arc<Space>,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    reporter: Arc<Reporter>,
    replace_checker: Arc<ReplaceChecker>,
    set_aside_bytes: AtomicU64,
    corrupt_peers: Mutex<BTreeSet<NodeId>>,
}

impl Repairs {
    pub(crate) fn new(
        handles: &Handles,
        origin: StoreOrigin,
        reporter: &Arc<Reporter>,
        replace_checker: &Arc<ReplaceChecker>,
    ) -> Arc<Self> {
        let Handles { store, space, meta, nodes, .. } = handles.clone();
        Arc::new(Self {
            store,
            origin,
            space,
            meta,
            nodes,
            reporter: Arc::clone(reporter),
            replace_checker: Arc::clone(replace_checker),
            set_aside_bytes: AtomicU64::default(),
            corrupt_peers: Mutex::default(),
        })
    }

    pub(crate) async fn delete_when_due(self: Arc<Self>, shutdown: Shutdown) {
        if let Some(Err(error)) = shutdown.stopped.run_until_cancelled(self.wait_and_delete()).await {
            tracing::warn!(%error, "the corrupt store that was set aside cannot be deleted");
        }
    }

    /// How many members are down with a corrupt store. They serve no metrics, so their peers report them.
    pub(crate) fn corrupt_peers(&self) -> usize {
        let is_current = |id: NodeId| self.meta.read(|c| c.node_by_id(id).is_some());
        let mut peers = self.corrupt_peers.lock();
        peers.retain(|id| is_current(*id) && self.nodes.is_member(*id) && !self.nodes.is_linked(*id));
        peers.len()
    }

    /// Answers a bulk connection whose header begins with [`REQUEST`].
    pub(crate) async fn serve(&self, from: NodeId, mut bulk: BulkStream) {
        let answer = match serde_json::from_slice::<Vec<StreamId>>(&bulk.header[REQUEST.len()..]) {
            Ok(streams) => self.answer(from, &streams).await,
            Err(error) => Answer::Denied(format!("its request is malformed: {error}")),
        };
        let answer = serde_json::to_vec(&answer).expect("plain data");
        let _asks_again = timeout(ANSWER_TIMEOUT, bulk.stream.write_last(&answer)).await;
    }

    /// Whether this process found its store corrupt and started empty.
    pub(crate) fn has_set_store_aside(&self) -> bool {
        self.origin == StoreOrigin::Repaired
    }

    pub(crate) fn set_aside_bytes(&self) -> u64 {
        self.set_aside_bytes.load(Ordering::Relaxed)
    }

    async fn wait_and_delete(&self) -> io::Result<()> {
        let bytes = self.store.on_each_volume(set_aside::bytes).await?.into_iter().sum();
        if bytes == 0 {
            return Ok(());
        }
        self.set_aside_bytes.store(bytes, Ordering::Relaxed);
        let mut pause = POLL;
        loop {
            tokio::time::sleep(pause).await;
            let is_due = self.space.is_low() || self.nodes.uptime() >= KEEP_FOR;
            if is_due && self.is_redundant().await {
                break;
            }
            pause = if is_due { POLL_MAX.min(pause * 2) } else { POLL };
        }
        self.store.on_each_volume(set_aside::delete).await?;
        self.set_aside_bytes.store(0, Ordering::Relaxed);
        tracing::info!(bytes, "deleted the corrupt store that was set aside");
        Ok(())
    }

    /// Whether the store that was set aside can be deleted. Other replicas may have been lost since the repair, so each
    /// local stream must be healthy here or elsewhere.
    async fn is_redundant(&self) -> bool {
        let Ok(check) = self.replace_checker.check(self.nodes.own_name()).await else { return false };
        let local = self.reporter.report().await.groups.into_iter().filter(|group| group.phase.serves());
        let healthy: BTreeSet<String> = local.map(|group| group.qualified_name()).collect();
        check.at_risk.iter().all(|risk| !risk.held || healthy.contains(&risk.stream))
    }

    async fn answer(&self, from: NodeId, streams: &[StreamId]) -> Answer {
        let Some(name) = self.meta.read(|c| c.node_by_id(from).map(|n| n.name.clone())) else {
            return Answer::NotYet("the catalog does not list this store as a member".to_owned());
        };
        self.corrupt_peers.lock().insert(from);
        let mut check = match self.replace_checker.check(name.as_str()).await {
            Ok(check) => check,
            Err(refusal) => return Answer::NotYet(refusal.message),
        };
        check.at_risk.retain(|risk| risk.held);
        if check.at_risk.iter().any(|risk| risk.permanent) {
            return Answer::Denied(summary(&check.at_risk));
        }
        if !check.at_risk.is_empty() {
            return Answer::NotYet(summary(&check.at_risk));
        }
        if check.up {
            return Answer::NotYet(format!("another process is running as {name}"));
        }
        // After a forced recovery of the catalog, a directory that the catalog does not know may hold the last copy of
        // a stream.
        let is_unknown = |id: StreamId| self.meta.read(|c| matches!(c.verdict(id, &name), Verdict::Unknown));
        match streams.iter().find(|id| is_unknown(**id)) {
            Some(id) => Answer::NotYet(format!("the catalog does not know the data in streams/{id}")),
            None => Answer::Granted,
        }
    }
}
