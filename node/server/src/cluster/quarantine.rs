//! Takes this node out of service when the cluster rejects its store.
//!
//! A store that is older than the cluster remembers, such as a restored copy, may have lost votes and acknowledged
//! entries, so the node must not vote or serve from it (I-9). A peer's handshake or the catalog reports this as a
//! [`Ban`]. A store is also banned once it was replaced or declared lost, or its node has left the cluster and been
//! *forgotten* (marked as removed in the catalog). Only a forgotten node erases its store. Any other ban leaves the
//! store for an administrator.

use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::ban::Ban;
use headwater_core::catalog::NodeName;

use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::Shutdown;
use crate::shard::LocalStreams;
use crate::store::Store;

/// How long to wait for the catalog's Raft log to load before a ban is checked against the catalog.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// Stops the node from voting and serving.
pub(crate) struct Quarantine {
    pub(crate) store: Arc<Store>,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) shutdown: Shutdown,
}

impl Quarantine {
    /// Quarantines the node until the process ends. Its replicas and its member of the catalog's Raft group stop, and
    /// clients are turned away. Saves nothing. Does not yield between replicas, because none may vote in the meantime.
    pub(crate) async fn enter(&self, why: &str) {
        self.shutdown.clients_rejected.cancel();
        // The catalog is marked first, so that a replica that another thread is opening sees the quarantine too.
        self.meta.replica().quarantine(why);
        for replica in self.streams.replicas().all() {
            replica.quarantine(why);
        }
        if let Some(raft) = self.meta.raft() {
            raft.shutdown().await;
        }
    }

    /// Acts on a ban of this node's store, whether a peer or the catalog reported it. The ban is saved in the hard
    /// state (the node's identity file), so it also applies to later starts. A forgotten node exits instead of
    /// returning.
    pub(crate) async fn on_ban(&self, ban: Ban) {
        let why = match ban {
            Ban::Quarantined(why) => why,
            Ban::Forgotten if self.has_left().await => {
                self.record(Ban::Forgotten).await;
                tracing::warn!(
                    why = %Ban::Forgotten,
                    "this node exits; at its next start it erases its store and joins as a new node"
                );
                self.shutdown.restart()
            }
            Ban::Forgotten => format!("{ban}, but this node's catalog does not show that it left"),
        };
        tracing::error!(why, "the cluster rejected this node: it is quarantined and serves nothing");
        tokio::join!(self.enter(&why), self.record(Ban::Quarantined(why.clone())));
    }

    /// Whether the local catalog agrees that this node has left. The sender of a ban may be stale or belong to another
    /// cluster, so its word alone must not wipe the store.
    async fn has_left(&self) -> bool {
        let deadline = Instant::now() + CATALOG_TIMEOUT;
        while self.meta.raft().is_none() && Instant::now() < deadline {
            tokio::time::sleep(POLL).await;
        }
        let name = NodeName::new(self.nodes.own_name());
        self.meta.read(|catalog| headwater_core::cluster::membership::has_left(catalog, &name))
    }

    async fn record(&self, ban: Ban) {
        if let Err(error) = self.store.update_identity(move |identity| identity.record_ban(&ban)).await {
            tracing::error!(%error, "the rejection could not be saved: move the store away before the next start");
        }
    }
}
