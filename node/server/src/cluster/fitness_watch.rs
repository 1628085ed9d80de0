//! Measures this node's disk and links, and transfers its leaderships while a peer is much better off.
//! [`headwater_core::cluster::fitness`] decides that.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use headwater_core::cluster::fitness::{Condition, DiskDelay, DiskTest, FRESH_MS, Fault, POLL_MS, Verdict};
use headwater_core::ids::NodeId;
use headwater_storage::wal::Wal;
use tokio::time::Instant;

use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::Shutdown;
use crate::shard::LocalStreams;

const POLL: Duration = Duration::from_millis(POLL_MS as u64);
/// The pause before the groups that are still led here are tried again.
const HANDOVER_PAUSE: Duration = Duration::from_secs(1);

/// Keeps this node's [`Condition`] current, and acts on it.
pub(crate) struct FitnessWatch {
    wal: Wal,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    streams: Arc<LocalStreams>,
    became_unfit: tokio::sync::Notify,
}

impl FitnessWatch {
    pub(crate) fn new(wal: &Wal, meta: &Arc<Meta>, nodes: &Arc<Nodes>, streams: &Arc<LocalStreams>) -> Self {
        let (meta, nodes, streams) = (Arc::clone(meta), Arc::clone(nodes), Arc::clone(streams));
        Self { wal: wal.clone(), meta, nodes, streams, became_unfit: tokio::sync::Notify::new() }
    }

    /// Runs until shutdown is requested.
    pub(crate) async fn run(self, shutdown: Shutdown) {
        shutdown.requested.run_until_cancelled(async { tokio::join!(self.measure(), self.hand_over()) }).await;
    }

    async fn measure(&self) {
        let (liveness, mut delay, mut verdict) = (self.nodes.liveness(), DiskDelay::default(), Verdict::default());
        let (mut test, is_testing, began) = (DiskTest::default(), Arc::new(AtomicBool::new(false)), Instant::now());
        loop {
            tokio::time::sleep(POLL).await;
            let now_ms = began.elapsed().as_millis() as u64;
            let members = self.meta.current_nodes();
            liveness.set_members(members.iter().copied().collect());
            let own = Condition {
                disk_delay_ms: delay.poll(self.wal.outstanding()),
                disk_test_ms: test.poll(now_ms, is_testing.load(Ordering::Relaxed)),
                ..liveness.own()
            };
            let peers: Vec<_> = members.iter().filter_map(|node| liveness.condition_of(*node)).collect();
            if test.start(now_ms, own.disk_delay_ms, &peers) {
                is_testing.store(true, Ordering::Relaxed);
                let is_testing = Arc::clone(&is_testing);
                // A test that fails never ends, so that a failed WAL does not look fast.
                self.wal.test_disk(Box::new(move |result| is_testing.store(result.is_err(), Ordering::Relaxed)));
            }
            let fresh_links = liveness.most_links(members.iter().copied(), Duration::from_millis(FRESH_MS.into()));
            let fault = verdict.poll_with_news(own, &peers, members.len(), fresh_links);
            liveness.set_own(Condition { is_unfit: fault.is_some(), ..own });
            self.nodes.set_fault(fault);
            match (own.is_unfit, self.nodes.why_unfit()) {
                (false, Some(why)) => {
                    tracing::warn!(why, "this node is unfit to lead, and transfers its leaderships");
                    self.became_unfit.notify_one();
                }
                (true, None) => tracing::info!("this node may lead again"),
                (false, None) | (true, Some(_)) => {}
            }
        }
    }

    /// A group whose other voters are no better off keeps its leader.
    async fn hand_over(&self) {
        let (liveness, leadership) = (self.nodes.liveness(), self.streams.leadership());
        let fault_beside =
            |node: NodeId| -> Option<Fault> { liveness.own().fault_beside(liveness.condition_of(node)?) };
        let is_better = |node| fault_beside(node).is_some();
        loop {
            if !liveness.own().is_unfit {
                self.became_unfit.notified().await;
                continue;
            }
            let streams = leadership.transfer_each(self.streams.leaders(), is_better);
            let meta = async { Some(leadership.transfer_meta(&self.meta.raft_if_leader()?, is_better).await) };
            let (streams, meta) = tokio::join!(streams, meta);
            if let Some(why) = streams.first().map(|(_, why)| why).or(meta.as_ref().and_then(|it| it.as_ref().err())) {
                tracing::debug!(%why, "a group stays on a node that is unfit to lead");
            }
            tokio::time::sleep(HANDOVER_PAUSE).await;
        }
    }
}
