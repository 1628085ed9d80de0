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
    /// A node that lost power during the bootstrap can have left a peer waiting for its handshake.
    pub(super) async fn before_faults(stream: &Arc<Stream>) -> Result<Self> {
        let world = &stream.world;
        #[expect(clippy::disallowed_methods, reason = "these are ids of nodes, and there is no `Env` here")]
        let are_linked = || {
            let nodes = Vec::from_iter(world.hosts().filter_map(|host| world.node(host)));
            let parts = || nodes.iter().filter_map(|node| node.parts());
            parts().all(|from| parts().all(|to| from.id == to.id || from.peers.is_up(to.id)))
        };
        world.until(HEAL_MS, "all nodes are linked", are_linked).await?;
        Self::begin(stream).await
    }

    async fn begin(stream: &Arc<Stream>) -> Result<Self> {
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
