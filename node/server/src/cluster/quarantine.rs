//! Takes this node out of service when the cluster remembers more than its store holds.

use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::ban::Ban;
use headwater_core::catalog::NodeName;

use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::Shutdown;
use crate::shard::Shard;
use crate::store::Store;

/// How long a ban waits for the catalog's log to be read.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// Stops the node from voting and serving.
pub(crate) struct Quarantine {
    store: Arc<Store>,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    shard: Arc<Shard>,
    shutdown: Shutdown,
}

impl Quarantine {
    pub(crate) fn new(
        store: &Arc<Store>,
        meta: &Arc<Meta>,
        nodes: &Arc<Nodes>,
        shard: &Arc<Shard>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            store: Arc::clone(store),
            meta: Arc::clone(meta),
            nodes: Arc::clone(nodes),
            shard: Arc::clone(shard),
            shutdown: shutdown.clone(),
        })
    }

    /// Lasts until the process ends. It does not yield between replicas, because none may vote in the meantime.
    pub(crate) async fn enter(&self, why: &str) {
        self.shutdown.clients_rejected.cancel();
        // First, so that a replica which another thread opens meanwhile finds out by itself.
        self.meta.replica().quarantine(why);
        for replica in self.shard.replicas().all() {
            replica.quarantine(why);
        }
        if let Some(raft) = self.meta.raft() {
            raft.shutdown().await;
        }
    }

    /// Acts on a ban of this node's store, whether a peer or the catalog reported it. It also applies to later starts.
    pub(crate) async fn on_ban(&self, ban: Ban) {
        let why = match ban {
            Ban::Quarantined(why) => why,
            Ban::Forgotten if self.has_left().await => {
                self.record(Ban::Forgotten).await;
                tracing::warn!(
                    why = %Ban::Forgotten,
                    "this node ends; at its next start it empties its store, and joins as a new one"
                );
                self.shutdown.restart()
            }
            Ban::Forgotten => format!("{ban}, which its own copy of the catalog does not confirm"),
        };
        tracing::error!(why, "the cluster refuses this node: it serves nothing");
        tokio::join!(self.enter(&why), self.record(Ban::Quarantined(why.clone())));
    }

    /// The sender of a ban may be a stranger, or outdated. So the store is wiped only if its own catalog agrees.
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
            tracing::error!(%error, "the refusal could not be saved: move the store away before the next start");
        }
    }
}
