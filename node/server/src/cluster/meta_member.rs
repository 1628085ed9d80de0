//! Starts and supervises this node's member of the catalog's Raft group.

use std::sync::Arc;

use anyhow::Context as _;
use headwater_core::durability::SyncMode;
use headwater_raft::{EffectiveSync, GroupKind, GroupParams, RaftGroup, RaftNet, Receiver, Role};
use headwater_storage::layout;
use tokio_util::sync::CancellationToken;

use crate::meta;
use crate::meta::Meta;
use crate::runtime::{Shutdown, spawn};
use crate::shard::advisories::Advisories;
use crate::store::Store;

/// Opens the member when the node starts, and again after a forced recovery.
pub(crate) struct MetaMember {
    pub(crate) store: Arc<Store>,
    pub(crate) net: RaftNet,
    pub(crate) receiver: Receiver,
    pub(crate) meta: Arc<Meta>,
    pub(crate) advisories: Arc<Advisories>,
    pub(crate) shutdown: Shutdown,
}

impl MetaMember {
    pub(crate) async fn open(self: &Arc<Self>) -> anyhow::Result<RaftGroup> {
        let params = GroupParams {
            kind: GroupKind::Meta,
            group: meta::GROUP,
            raft_id: self.store.node_id().member_id(),
            wal: self.store.wal().clone(),
            // Unlike a stream's replica, this member cannot rejoin under a new Raft id after it has lost entries.
            sync: EffectiveSync::new(SyncMode::Always),
            replica: Arc::new(meta::replica::Machine(Arc::clone(self.meta.replica()))),
            net: self.net.clone(),
            receiver: self.receiver.clone(),
            staging: layout::meta_staging_dir(self.store.dir()),
            // A snapshot of the catalog is a single file, with no blocks to reuse.
            own_files: None,
        };
        let raft = RaftGroup::start(params).await.with_context(|| {
            let store = self.store.dir().display();
            format!(
                "the catalog in {store} cannot be opened; if the other nodes are running, move {store} away \
                 and this node rejoins them empty"
            )
        })?;
        self.meta.replica().loaded();
        spawn(raft.clone().campaign_at_start(|| true));
        let closed = self.meta.started(raft.clone());
        spawn(Arc::clone(self).supervise(raft.clone(), closed));
        Ok(raft)
    }

    /// Signals leader changes, and reports checkpoints to Raft so that it can purge its log. Returns when `closed` is
    /// cancelled, which means that the member is about to be reopened. If the Raft task dies, the node restarts.
    async fn supervise(self: Arc<Self>, raft: RaftGroup, closed: CancellationToken) {
        let mut watch = raft.watch();
        let mut announced = None;
        loop {
            let now = raft.role_state();
            if now.role == Role::Leader && announced.replace(now.term) != Some(now.term) {
                self.advisories.catalog_leader_elected(&raft);
            }
            tokio::select! {
                () = closed.cancelled() => return,
                alive = watch.changed() => {
                    if !alive || raft.fatal().is_some() {
                        break;
                    }
                    self.meta.replica().notify_changed();
                }
                () = self.meta.replica().checkpointed() => raft.persisted_moved().await,
            }
        }
        // `closed` is cancelled before the member is stopped, so an intended stop is always visible here.
        if closed.is_cancelled() || self.shutdown.stopped.is_cancelled() || self.meta.replica().failure().is_some() {
            return;
        }
        // Nothing works without the catalog.
        let why = raft.fatal().unwrap_or_else(|| "stopped".to_owned());
        tracing::error!(why, "the catalog's Raft task died: this node restarts");
        self.shutdown.restart();
    }
}
