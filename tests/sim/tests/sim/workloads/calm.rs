//! Periods in which nothing fails, for the promises that hold only then.

use std::sync::Arc;

use anyhow::Result;
use headwater_core::catalog::StreamEntry;

use crate::stream::Stream;
use crate::world::HEAL_MS;

/// How long the nodes get after a fault to reconnect, and to exchange leaders and subscriptions.
const SETTLE_MS: u64 = 3000;

/// Begins before the nemesis runs, or after it has healed the cluster.
pub(super) struct Calm {
    stream: Arc<Stream>,
    entry: StreamEntry,
    nodes_down: usize,
}

impl Calm {
    pub(super) async fn begin(stream: &Arc<Stream>) -> Result<Self> {
        let world = &stream.world;
        world.until(HEAL_MS, "the stream is healthy", || stream.is_healthy()).await?;
        Ok(Self { stream: Arc::clone(stream), entry: stream.entry(), nodes_down: world.journal.count_of("down") })
    }

    pub(super) async fn after_faults(stream: &Arc<Stream>) -> Result<Self> {
        stream.world.run_for(SETTLE_MS).await?;
        Self::begin(stream).await
    }

    /// False once a node has gone down, or the balancer or a late resize has changed the stream's replicas.
    pub(super) fn lasts(&self) -> bool {
        self.stream.entry() == self.entry && self.stream.world.journal.count_of("down") == self.nodes_down
    }
}
