//! Waits until a catalog change is in effect in the routing table of this node, or of every node.
//!
//! A *barrier* is a request that a node answers once its routing table reflects a given catalog index. These waits let
//! a client use a stream as soon as it is created. They are best effort, and no stored data depends on them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{LogIndex, NodeId};
use headwater_transport::{NodeTransport, Rejection};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::LocalStreams;
use crate::meta::Meta;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::peer;
use crate::peer::requests::{AppliedQuery, CatalogBarrier};
use crate::runtime::shared;

/// The longest wait for the catalog's leader. Clients give up connecting after 2 s.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest that a lagging node delays the reply to a change.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long barriers skip a peer after it timed out, so that a stalled node does not delay every change.
const SKIP_AFTER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(5);
/// The usual upper bound on the time that a commit takes to reach a follower.
const COMMIT_DELAY: Duration = Duration::from_millis(20);

/// Every wait for another node has a timeout, after which the caller continues with what this node knows.
pub(crate) struct CatchUp {
    transport: NodeTransport,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    formats: Arc<Formats>,
    streams: Arc<LocalStreams>,
    /// When a barrier last timed out, by peer.
    timed_out: Mutex<BTreeMap<NodeId, Instant>>,
}

impl CatchUp {
    pub(crate) fn new(
        transport: &NodeTransport,
        meta: &Arc<Meta>,
        nodes: &Arc<Nodes>,
        formats: &Arc<Formats>,
        streams: &Arc<LocalStreams>,
    ) -> Arc<Self> {
        shared!(Self { transport, meta, nodes, formats, streams, timed_out: Mutex::default() })
    }

    /// Returns when a restarted node knows its streams and its format level. Without a catalog leader it relies on its
    /// own replica of the catalog, because core NATS and R1 streams need no quorum.
    pub(crate) async fn after_start(&self) {
        if self.nodes.is_clustered() && self.nodes.cluster_id().is_none() {
            return;
        }
        // Index 0 waits for the first reconciliation, whatever it covers.
        self.streams.routes().reconciled(LogIndex::new(0)).await;
        let current = async {
            while !self.meta.replica().is_current() {
                sleep(POLL).await;
                if let Some(state) = self.meta.state() {
                    self.meta.replica().observe_phase(self.nodes.own_id(), &state);
                }
            }
            self.streams.routes().reconciled(self.meta.read(|c| c.applied())).await;
        };
        if self.nodes.is_clustered() {
            let _no_leader = timeout(LEADER_TIMEOUT, current).await;
        } else {
            current.await;
        }
    }

    /// Returns when a change that the leader has acknowledged is in effect on this node, or after a timeout.
    pub(crate) async fn after_change(&self) {
        let caught_up = async {
            let index = self.leader_index().await.unwrap_or_else(|| self.meta.read(|c| c.applied()));
            self.streams.routes().reconciled(index).await;
        };
        let _behind = timeout(LEADER_TIMEOUT, caught_up).await;
    }

    /// Returns when this node and all connected peers have routes for the catalog as applied here, or after a timeout.
    /// Until then a node would drop publishes to a new subject.
    pub(crate) async fn on_every_node(&self) {
        self.timed_out.lock().retain(|_, at| at.elapsed() < SKIP_AFTER_TIMEOUT);
        let index = self.meta.read(|c| c.applied());
        let peers = self.transport.peers().into_iter().map(|peer| self.on_peer(peer.node(), index));
        let _behind = tokio::join!(self.serve_barrier(CatalogBarrier(index)), futures::future::join_all(peers));
    }

    async fn on_peer(&self, node: NodeId, index: LogIndex) {
        if self.timed_out.lock().contains_key(&node) {
            return;
        }
        let began = Instant::now();
        let answer = peer::call(&self.transport, node, &CatalogBarrier(index), BARRIER_TIMEOUT).await;
        // Either side's timeout may come first.
        if answer.is_err() && began.elapsed() >= BARRIER_TIMEOUT {
            self.timed_out.lock().insert(node, Instant::now());
        }
    }

    pub(crate) async fn serve_barrier(&self, CatalogBarrier(index): CatalogBarrier) -> Result<LogIndex, Rejection> {
        timeout(BARRIER_TIMEOUT, self.streams.routes().reconciled(index)).await.map_err(Rejection::failed)?;
        Ok(index)
    }

    /// The applied index of the catalog's leader, if that is another node and answers. Below format level 3 the leader
    /// is not asked, and this only waits for the usual delay of a commit.
    async fn leader_index(&self) -> Option<LogIndex> {
        let leader = self.meta.leader().filter(|node| *node != self.nodes.own_id())?;
        if !self.formats.allows(FormatLevel::STREAM_FEATURES) {
            sleep(COMMIT_DELAY).await;
            return None;
        }
        peer::call(&self.transport, leader, &AppliedQuery, LEADER_TIMEOUT).await.ok()
    }
}
