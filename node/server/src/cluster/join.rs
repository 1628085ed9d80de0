//! How a node with an empty store becomes a member of a cluster.
//!
//! Either it bootstraps a new cluster, or it sends a [`JoinRequest`] to a member. That member registers the node in the
//! catalog and sends it an [`Invitation`] with the cluster id. The node is a member once it has saved that id in its
//! hard state (the node's identity file).
//!
//! A *seed* is a node that may bootstrap the cluster. One seed does so, and only if every seed reports an empty store,
//! so that a wiped node does not start a second cluster. [`decide`] applies this rule to `--peers`, and [`Discovery`]
//! to nats-server's routes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::bail;
use headwater_core::catalog::{Addresses, CatalogCommand, CatalogRefusal, CatalogResponse, NodeName};
use headwater_core::cluster::bootstrap::{Heard, Move, decide};
use headwater_core::ids::{NodeId, RaftNodeId};
use headwater_storage::identity::IdentityError;
use headwater_transport::{NodeTransport, PeerHello};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::discovery::Discovery;
use super::follow::dial_targets;
use super::level_raiser::LevelRaiser;
use super::meta_member::MetaMember;
use crate::config::NodeConfig;
use crate::meta::nodes::Nodes;
use crate::meta::{Meta, MetaError};
use crate::peer;
use crate::peer::CallError;
use crate::peer::requests::{Invitation, JoinRequest};
use crate::runtime::spawn;
use crate::shard::Handles;
use crate::store::Store;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(200);
/// How often a node warns that it has not joined a cluster yet.
const WARN_EVERY: Duration = Duration::from_secs(15);
/// How long a member waits for its own link to a joining node to come up.
const LINK_TIMEOUT: Duration = Duration::from_secs(2);
const LINK_POLL: Duration = Duration::from_millis(20);

/// Joins a cluster, and serves the join requests of other nodes.
pub(crate) struct Joiner {
    config: Arc<NodeConfig>,
    store: Arc<Store>,
    transport: NodeTransport,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    level_raiser: Arc<LevelRaiser>,
    meta_member: Arc<MetaMember>,
    /// What each peer reported in its last handshake, by name.
    heard: Mutex<BTreeMap<String, Heard>>,
    wake: Notify,
    pub(crate) discovery: Arc<Discovery>,
}

/// Why a node could not join.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("the peer has not joined a cluster yet")]
    NoCluster,
    #[error("a node named {0} is already running: stop it, or give this node another --name")]
    NameInUse(String),
    #[error(
        "cannot connect back to {name} at {address}; if this persists, the address is wrong (--cluster-advertise, \
         --peers), or another node with that name is running"
    )]
    NoLinkBack { name: String, address: String },
    #[error(transparent)]
    Rejected(#[from] CatalogRefusal),
    #[error(transparent)]
    Meta(#[from] MetaError),
    #[error(transparent)]
    Call(#[from] CallError),
}

impl Joiner {
    pub(crate) fn new(handles: &Handles, level_raiser: &Arc<LevelRaiser>, meta_member: &Arc<MetaMember>) -> Arc<Self> {
        let Handles { config, store, transport, meta, nodes, .. } = handles.clone();
        Arc::new(Self {
            config,
            store,
            transport,
            meta,
            nodes,
            level_raiser: Arc::clone(level_raiser),
            meta_member: Arc::clone(meta_member),
            heard: Mutex::default(),
            wake: Notify::default(),
            discovery: Discovery::new(handles),
        })
    }

    /// Returns once this node has joined a cluster and started its member of the catalog's Raft group.
    pub(crate) async fn start(&self, stop_requested: &CancellationToken) -> anyhow::Result<()> {
        let seeds: Vec<String> = self.config.peers.iter().map(|peer| peer.name.clone()).collect();
        let (mut last_move, mut last_error) = (None, None);
        let mut warn_at = Instant::now() + WARN_EVERY;
        // An invitation sets the cluster id.
        while self.nodes.cluster_id().is_none() {
            let next = match &self.config.nats.routes {
                Some(routes) => self.discovery.next_move(routes).await,
                None => Ok(decide(self.nodes.own_name(), self.nodes.own_id().member_id(), &seeds, &self.heard.lock())),
            };
            if self.nodes.cluster_id().is_some() {
                break;
            }
            if last_move.as_ref() != Some(&next) {
                match &next {
                    Ok(next) => tracing::info!(next = describe(next), "the store is empty: looking for a cluster"),
                    Err(why) => tracing::info!("waiting to form a cluster: {why}"),
                }
                last_move = Some(next.clone());
            }
            if Instant::now() >= warn_at {
                match &next {
                    Ok(next) if self.config.nats.routes.is_some() => {
                        tracing::warn!(next = describe(next), "not in a cluster yet")
                    }
                    Ok(next) => tracing::warn!(
                        next = describe(next),
                        "not in a cluster yet: to join one, --peers must list a running member; to bootstrap one, \
                         all listed nodes must run with the same --peers"
                    ),
                    Err(why) => tracing::warn!("not in a cluster yet: {why}"),
                }
                warn_at += WARN_EVERY;
            }
            match next {
                Ok(Move::Found { voters }) => return self.bootstrap(voters).await,
                Ok(Move::Join { .. } | Move::AwaitCluster) => {
                    stop_requested.run_until_cancelled(self.ask_to_join(&mut last_error)).await;
                }
                Ok(Move::Refuse { clusters }) => {
                    bail!("the peers belong to different clusters: {}", clusters.join(", "))
                }
                Ok(Move::AwaitFounder { .. } | Move::Ask { .. }) | Err(_) => {}
            }
            tokio::select! {
                () = self.wake.notified() => {}
                () = tokio::time::sleep(RETRY) => {}
                () = stop_requested.cancelled() => bail!("stopped before this node joined a cluster"),
            }
        }
        self.meta_member.open().await.map(drop)
    }

    pub(crate) fn on_peer_up(&self, peer: &PeerHello) {
        let heard = match &peer.cluster_id {
            Some(cluster_id) => Heard::Member { cluster_id: cluster_id.clone() },
            None => Heard::Empty { node_id: peer.node_id },
        };
        self.heard.lock().insert(peer.node_name.clone(), heard);
        self.wake.notify_one();
    }

    /// Registers an empty node under the addresses from its handshake, and invites it.
    pub(crate) async fn serve_join(&self, JoinRequest { node_id, name }: JoinRequest) -> Result<(), JoinError> {
        self.nodes.cluster_id().ok_or(JoinError::NoCluster)?;
        // Registering a second node under this name would displace the running node and its data.
        if self.nodes.id_of(&NodeName::new(&*name)).is_some_and(|id| id != node_id && self.nodes.is_up(id)) {
            return Err(JoinError::NameInUse(name));
        }
        let Some(hello) = self.await_link(node_id).await else {
            let target =
                dial_targets(&self.config, &self.meta, &self.transport).into_iter().find(|target| target.name == name);
            let address = target.map_or_else(|| "no address".to_owned(), |target| target.addr);
            return Err(JoinError::NoLinkBack { name, address });
        };
        let command = CatalogCommand::RegisterNode {
            name: NodeName::new(hello.node_name),
            incarnation: node_id.untyped(),
            addresses: Addresses { client: hello.client_addr, cluster: hello.cluster_addr, http: hello.http_addr },
            boot_epoch: hello.boot_epoch,
            // An empty store has no earlier boot to compare. The node registers its tags and zone once it has joined.
            last_boot_epoch: None,
            tags: BTreeSet::new(),
            zone: None,
        };
        match self.meta.write(None, command).await? {
            CatalogResponse::Refused(why) => Err(why.into()),
            _ => self.invite(node_id).await,
        }
    }

    /// Saves the cluster id of an invitation. Fails if this node already belongs to another cluster.
    pub(crate) async fn accept(&self, Invitation { cluster_id, name, .. }: Invitation) -> Result<(), IdentityError> {
        if self.nodes.cluster_id().as_ref() != Some(&cluster_id) {
            self.save_cluster_id(cluster_id.clone()).await?;
            tracing::info!(cluster_id, by = name, "joined the cluster");
            self.wake.notify_one();
        }
        Ok(())
    }

    /// Invites the members that were empty when their links came up.
    pub(super) async fn repeat_invitations(&self) {
        for peer in self.transport.peers() {
            if peer.cluster_id.is_none() && self.nodes.is_member(peer.node()) {
                self.try_invite(peer.node()).await;
            }
        }
    }

    /// Writes the cluster id to the catalog, if the node that bootstrapped the cluster crashed before it had.
    pub(super) async fn finish_bootstrap(&self) {
        if self.meta.read(|c| c.cluster_id().is_none())
            && let Some(cluster_id) = self.nodes.cluster_id()
        {
            let _retried = self.meta.write_as_leader(None, CatalogCommand::InitCluster { cluster_id }).await;
        }
    }

    async fn bootstrap(&self, voters: Vec<(String, RaftNodeId)>) -> anyhow::Result<()> {
        let cluster_id = format!("{:016x}", rand::random::<u64>());
        tracing::info!(cluster_id, ?voters, "bootstrapping the cluster");
        let raft = self.meta_member.open().await?;
        // The order matters: first the membership in the Raft log, then the cluster id in the hard state, then the
        // invitations. A crash before the id is saved leaves an empty node that bootstraps again, never a member of a
        // cluster that does not exist. After a later crash, `repeat_invitations` invites the other voters.
        if let Err(why) = raft.initialize(voters.iter().map(|(_, id)| *id).collect()).await {
            bail!("the catalog's Raft group could not be bootstrapped: {why}");
        }
        self.save_cluster_id(cluster_id.clone()).await?;
        for (_, voter) in voters {
            let node = NodeId::from_member_id(voter);
            if node != self.nodes.own_id() {
                self.try_invite(node).await;
            }
        }
        // Campaign again, because the first vote requests went out before the other nodes could answer them.
        spawn(raft.campaign_at_start(|| true));
        let (meta, level_raiser) = (Arc::clone(&self.meta), Arc::clone(&self.level_raiser));
        spawn(async move {
            let command = CatalogCommand::InitCluster { cluster_id };
            while !matches!(meta.write(None, command.clone()).await, Ok(CatalogResponse::Cluster { .. })) {
                tokio::time::sleep(RETRY).await;
            }
            level_raiser.raise_at_bootstrap().await;
        });
        Ok(())
    }

    /// Asks every peer, because one that was empty in its handshake may be a member by now.
    async fn ask_to_join(&self, last_error: &mut Option<String>) {
        let request = JoinRequest { node_id: self.nodes.own_id(), name: self.nodes.own_name().to_owned() };
        for peer in self.transport.peers() {
            let Err(error) = peer::call(&self.transport, peer.node(), &request, CALL_TIMEOUT).await else { return };
            let error = error.to_string();
            if last_error.as_ref() != Some(&error) {
                tracing::warn!(peer = peer.node_name, error, "not admitted yet");
                *last_error = Some(error);
            }
        }
    }

    async fn await_link(&self, node: NodeId) -> Option<PeerHello> {
        let deadline = Instant::now() + LINK_TIMEOUT;
        loop {
            let linked = self.transport.peers().into_iter().find(|peer| peer.node() == node);
            if linked.is_some() || Instant::now() >= deadline {
                return linked;
            }
            tokio::time::sleep(LINK_POLL).await;
        }
    }

    /// Only logs a failure, because [`Joiner::repeat_invitations`] retries every second.
    async fn try_invite(&self, node: NodeId) {
        if let Err(error) = self.invite(node).await {
            tracing::debug!(%node, %error, "the invitation failed and will be retried");
        }
    }

    async fn invite(&self, node: NodeId) -> Result<(), JoinError> {
        let cluster_id = self.nodes.cluster_id().ok_or(JoinError::NoCluster)?;
        let invitation =
            Invitation { cluster_id, node_id: self.nodes.own_id(), name: self.nodes.own_name().to_owned() };
        Ok(peer::call(&self.transport, node, &invitation, CALL_TIMEOUT).await?)
    }

    async fn save_cluster_id(&self, cluster_id: String) -> Result<(), IdentityError> {
        self.store.update_identity(move |identity| identity.join_cluster(&cluster_id)).await
    }
}

fn describe(next: &Move) -> String {
    match next {
        Move::Found { .. } => "bootstrap a cluster".to_owned(),
        Move::AwaitFounder { founder } => format!("wait for {founder} to bootstrap the cluster"),
        Move::AwaitCluster => "wait for a cluster to join".to_owned(),
        Move::Join { cluster_id } => format!("join cluster {cluster_id}"),
        Move::Ask { missing } => format!("wait for {}", missing.join(", ")),
        Move::Refuse { .. } => "stop".to_owned(),
    }
}
