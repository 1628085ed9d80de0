//! The peer handshake: how this node describes itself, and which peers it admits.
//!
//! The handshake precedes any Raft traffic, so it can stop a peer that runs on an old copy of its store before that
//! peer votes. [`admit`] makes two comparisons:
//!
//! - the peer's *boot epochs*, which number the starts on its store, with the last one in the local catalog;
//! - the end of the peer's WAL with the position that it last reported as fsynced.
//!
//! An old copy can pass both, because the local catalog may lag and the positions are kept only in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use headwater_core::catalog::NodeName;
use headwater_core::cluster::admission::{Applicant, LocalView, Rejection, WalSynced, admit};
use headwater_core::ids::NodeId;
use headwater_host::watched_files::Watched;
use headwater_transport::{ClusterSecret, LocalHello, PeerHello, Refusal};
use parking_lot::Mutex;

use crate::config::NodeConfig;
use crate::meta::replica::MetaReplica;
use crate::runtime::shared;
use crate::store::Store;

/// Remembers how far each peer's WAL was synced, and why a member was last rejected.
pub(crate) struct PeerAdmission {
    config: Arc<NodeConfig>,
    store: Arc<Store>,
    meta_replica: Arc<MetaReplica>,
    wal_synced: Mutex<BTreeMap<NodeId, WalSynced>>,
    rejected: Mutex<BTreeMap<String, Rejection>>,
}

impl PeerAdmission {
    pub(crate) fn new(config: &Arc<NodeConfig>, store: &Arc<Store>, meta_replica: &Arc<MetaReplica>) -> Arc<Self> {
        shared!(Self { config, store, meta_replica, wal_synced: Mutex::default(), rejected: Mutex::default() })
    }

    pub(crate) fn local_hello(&self) -> LocalHello {
        let (identity, config) = (self.store.identity(), &self.config);
        LocalHello {
            cluster_id: identity.cluster_id(),
            node_name: config.name.clone(),
            node_id: identity.node_id(),
            boot_epoch: identity.boot_epoch(),
            last_boot_epoch: Some(self.store.last_run().boot_epoch),
            log_end: self.store.log_end().map(|end| (end.segment, end.offset)),
            client_addr: config.client_advertise.clone(),
            cluster_addr: config.cluster_advertise.clone(),
            http_addr: config.http.to_string(),
            empty: identity.cluster_id().is_none(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            format_level: config.format_level,
        }
    }

    pub(crate) fn secret(&self) -> Option<Arc<ClusterSecret>> {
        self.config.cluster_secret.as_ref().map(Watched::now)
    }

    pub(crate) fn tls(&self) -> Option<headwater_transport::PeerTls> {
        self.config.peer_tls.as_ref().map(|tls| tls.now())
    }

    pub(crate) fn check(&self, peer: &PeerHello) -> Result<(), Refusal> {
        let applicant = Applicant {
            name: &peer.node_name,
            incarnation: peer.node_id,
            cluster_id: peer.cluster_id.as_deref(),
            format_level: peer.format_level,
            boot_epoch: peer.boot_epoch,
            last_boot_epoch: peer.last_boot_epoch,
            wal_end: peer.log_end,
        };
        let (cluster_id, is_declared_lost) = (self.store.identity().cluster_id(), self.is_lost(peer.node()));
        let wal_synced = self.wal_synced.lock().get(&peer.node()).copied();
        let (verdict, is_member) = self.meta_replica.read(|catalog| {
            let local = LocalView {
                name: &self.config.name,
                cluster_id: cluster_id.as_deref(),
                catalog,
                is_declared_lost,
                wal_synced,
            };
            (admit(&local, &applicant), catalog.node(&NodeName::new(applicant.name)).is_some())
        });
        match &verdict {
            Err(why) if is_member => self.rejected.lock().insert(peer.node_name.clone(), why.clone()),
            _ => self.rejected.lock().remove(&peer.node_name),
        };
        verdict.map_err(|why| match why {
            Rejection::Banned(ban) => Refusal::Banned(ban),
            other => other.to_string().into(),
        })
    }

    /// Whether an administrator has declared the node lost in a forced recovery of the catalog. A link that was up at
    /// the time stays up, so the caller must also check this for every frame.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        self.store.identity().is_lost(node.untyped())
    }

    /// Records how far the peer has fsynced its WAL. A later boot of the peer is banned if its WAL is shorter, unless
    /// this node has restarted meanwhile.
    pub(crate) fn on_wal_synced(&self, peer: NodeId, synced: WalSynced) {
        self.wal_synced.lock().insert(peer, synced);
    }

    /// Why the member's last handshake was rejected, if it was.
    pub(crate) fn last_rejection(&self, name: &str) -> Option<String> {
        self.rejected.lock().get(name).map(ToString::to_string)
    }
}
