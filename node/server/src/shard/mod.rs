//! What one data thread owns: its replicas, its routes, and the requests that it holds or has forwarded.

pub(crate) mod advisories;
pub(crate) mod catch_up;
pub(crate) mod forwards;
pub(crate) mod held;
pub(crate) mod leadership;
pub(crate) mod no_responders;
pub(crate) mod pauses;
pub(crate) mod ports;
pub(crate) mod quorum_watch;
pub(crate) mod reconcile;
pub(crate) mod routes;
pub(crate) mod scrub;

use std::sync::Arc;

use headwater_core::catalog::NodeName;
use headwater_core::ids::{Account, StreamId};
use headwater_core::stream::StorageKind;
use headwater_replica::{Replica, Replicas};

use self::forwards::Forwards;
use self::held::Held;
use self::leadership::{Leadership, TransferError};
use self::pauses::Pauses;
use self::routes::{Owner, Routes};
use crate::meta::nodes::Nodes;
use crate::runtime::TimeSlice;

/// The state of one data thread. A node has one shard.
pub(crate) struct Shard {
    nodes: Arc<Nodes>,
    replicas: Replicas,
    routes: Arc<Routes>,
    held: Arc<Held>,
    forwards: Arc<Forwards>,
    leadership: Arc<Leadership>,
    pauses: Arc<Pauses>,
}

impl Shard {
    pub(crate) fn new(
        nodes: &Arc<Nodes>,
        replicas: &Replicas,
        routes: &Arc<Routes>,
        held: &Arc<Held>,
        forwards: &Arc<Forwards>,
        leadership: &Arc<Leadership>,
        pauses: &Arc<Pauses>,
    ) -> Arc<Self> {
        Arc::new(Self {
            nodes: Arc::clone(nodes),
            replicas: replicas.clone(),
            routes: Arc::clone(routes),
            held: Arc::clone(held),
            forwards: Arc::clone(forwards),
            leadership: Arc::clone(leadership),
            pauses: Arc::clone(pauses),
        })
    }

    pub(crate) fn replicas(&self) -> &Replicas {
        &self.replicas
    }

    pub(crate) fn routes(&self) -> &Routes {
        &self.routes
    }

    pub(crate) fn forwards(&self) -> &Forwards {
        &self.forwards
    }

    pub(crate) fn held(&self) -> &Held {
        &self.held
    }

    pub(crate) fn pauses(&self) -> &Pauses {
        &self.pauses
    }

    pub(crate) fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    /// The stream's leader, if it can take requests from this node now.
    pub(crate) fn leader(&self, stream: StreamId) -> Owner {
        let owner = match self.routes.owner(stream) {
            // After a transfer, the replica here may learn of the new leader later than this node does.
            Owner::Node(_) | Owner::Nobody if self.pauses.is_recent(stream) => match self.routes.claim(stream) {
                Some(claim) if claim.node != self.nodes.own_id() => Owner::Node(claim.node),
                _ => Owner::Nobody,
            },
            owner => owner,
        };
        match owner {
            Owner::Here(replica) if !replica.is_configured() => Owner::Nobody,
            Owner::Node(node) if !self.nodes.is_linked(node) => Owner::Nobody,
            owner => owner,
        }
    }

    pub(crate) fn replica_named(&self, account: &Account, name: &str) -> Option<Replica> {
        self.routes.replica(self.routes.id_of(account, name)?)
    }

    /// The replicas that lead their streams.
    pub(crate) fn leaders(&self) -> Vec<Replica> {
        let mut all = self.replicas.all();
        all.retain(Replica::leads);
        all
    }

    /// Visits every replica, and lets other tasks run in between.
    pub(crate) async fn for_each_replica(&self, mut visit: impl FnMut(&Replica)) {
        let mut slice = TimeSlice::start();
        for replica in self.replicas.all() {
            visit(&replica);
            slice.yield_if_spent().await;
        }
    }

    /// A client of this node may learn of a change to the stream. Its next read must reflect that.
    pub(crate) fn note_change(&self, stream: StreamId) {
        if let Some(replica) = self.routes.replica(stream) {
            replica.note_change();
        }
    }

    /// Bytes of messages in file-backed replicas.
    pub(crate) async fn stored_bytes(&self) -> u64 {
        let mut bytes = 0;
        self.for_each_replica(|replica| {
            bytes += replica.read(|view| match view.state.settings().storage {
                StorageKind::File => view.state.counts().bytes,
                StorageKind::Memory => 0,
            });
        })
        .await;
        bytes
    }

    /// Transfers every replicated stream that is led here. Returns those that still are, with the reason.
    pub(crate) async fn transfer_all(&self, preferred: Option<&NodeName>) -> Vec<(Replica, TransferError)> {
        self.leadership.transfer_each(self.leaders(), preferred).await
    }
}
