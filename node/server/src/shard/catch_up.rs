//! Waits until this node routes by a current catalog.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::format_level::FormatLevel;
use headwater_core::ids::LogIndex;
use headwater_transport::Transport;
use tokio::time::{sleep, timeout};

use super::Shard;
use crate::meta::Meta;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::peer;
use crate::peer::requests::AppliedQuery;

/// The longest wait for the catalog's leader. Clients give up connecting after 2 s.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(5);
/// How long a commit usually takes at most to reach a follower.
const COMMIT_DELAY: Duration = Duration::from_millis(20);

/// Waits for one shard.
pub(crate) struct CatchUp {
    transport: Transport,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    formats: Arc<Formats>,
    shard: Arc<Shard>,
}

impl CatchUp {
    pub(crate) fn new(
        transport: &Transport,
        meta: &Arc<Meta>,
        nodes: &Arc<Nodes>,
        formats: &Arc<Formats>,
        shard: &Arc<Shard>,
    ) -> Arc<Self> {
        Arc::new(Self {
            transport: transport.clone(),
            meta: Arc::clone(meta),
            nodes: Arc::clone(nodes),
            formats: Arc::clone(formats),
            shard: Arc::clone(shard),
        })
    }

    /// Returns when a restarted node knows its streams and its format level. Without a catalog leader it goes by its own
    /// copy, because core NATS and R1 streams need no quorum.
    pub(crate) async fn after_start(&self) {
        if self.nodes.is_clustered() && self.nodes.cluster_id().is_none() {
            return;
        }
        self.shard.routes().reconciled(LogIndex::new(0)).await;
        let current = async {
            while !self.meta.replica().is_current() {
                sleep(POLL).await;
                if let Some(state) = self.meta.state() {
                    self.meta.replica().observe_phase(self.nodes.own_id(), &state);
                }
            }
            self.shard.routes().reconciled(self.meta.read(|c| c.applied())).await;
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
            self.shard.routes().reconciled(index).await;
        };
        let _behind = timeout(LEADER_TIMEOUT, caught_up).await;
    }

    async fn leader_index(&self) -> Option<LogIndex> {
        let leader = self.meta.leader().filter(|node| *node != self.nodes.own_id())?;
        if !self.formats.allows(FormatLevel::STREAM_FEATURES) {
            sleep(COMMIT_DELAY).await;
            return None;
        }
        peer::call(&self.transport, leader, &AppliedQuery, LEADER_TIMEOUT).await.ok()
    }
}
