//! `/v1/nodes`: lists the cluster's nodes, and removes them.
//!
//! These routes only record a node's state in the catalog. The leader of each Raft group then moves its replica and
//! vote off a node that is leaving.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::response::{IntoResponse as _, Response};
use headwater_admin::wire;
use headwater_admin::wire::{CatalogueRole, NodeChange, NodeReport, NodesReport, StreamWait};
use headwater_core::catalog::moves::{Move, next_move};
use headwater_core::catalog::{
    Catalog, CatalogCommand, CatalogResponse, FenceNumber, NodeEntry, NodeName, NodeState, Replica, StreamEntry,
};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{LogIndex, NodeId, RaftNodeId};
use headwater_transport::NodeTransport;
use serde_json::json;
use tokio::time::Instant;

use crate::admin::http::address::admin_url;
use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::admin::http::relay::AdminRelay;
use crate::cluster::admission::PeerAdmission;
use crate::meta::Meta;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::peer;
use crate::peer::requests::AppliedQuery;
use crate::runtime::TimeSlice;

/// For a leaving node, the most streams whose reason for waiting is reported.
const WAITS_MAX: usize = 20;
/// How long a change of a node's state may take to reach the local catalog.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
const APPLY_POLL: Duration = Duration::from_millis(10);

/// Describes nodes and changes their state.
pub(crate) struct NodeAdmin {
    pub(crate) transport: NodeTransport,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) admission: Arc<PeerAdmission>,
    pub(crate) scheme: &'static str,
}

/// `GET /v1/nodes`.
pub(crate) async fn list(State(meta): State<Arc<Meta>>, State(node_admin): State<Arc<NodeAdmin>>) -> Json<NodesReport> {
    let nodes = node_admin.reports().await;
    let current = meta.state().is_some_and(|state| state.leads_a_majority() && state.commit_known);
    let format_level = meta.read(|c| c.format_level().get());
    Json(NodesReport { nodes, current, format_level })
}

/// `GET /v1/nodes/{name}`.
pub(crate) async fn get(
    State(node_admin): State<Arc<NodeAdmin>>,
    Path(name): Path<String>,
) -> Result<Json<NodeReport>, Refusal> {
    node_admin.report(&NodeName::new(name)).map(Json)
}

/// `POST /v1/nodes/{name}/leave`.
pub(crate) async fn leave(
    State(node_admin): State<Arc<NodeAdmin>>,
    Path(name): Path<String>,
    call: Call,
) -> Result<Json<NodeReport>, Refusal> {
    node_admin.set(name, NodeState::Draining, &call).await
}

/// `POST /v1/nodes/{name}/stay`.
pub(crate) async fn stay(
    State(node_admin): State<Arc<NodeAdmin>>,
    Path(name): Path<String>,
    call: Call,
) -> Result<Json<NodeReport>, Refusal> {
    node_admin.set(name, NodeState::Active, &call).await
}

/// `DELETE /v1/nodes/{name}`.
pub(crate) async fn forget(
    State(meta): State<Arc<Meta>>,
    State(node_admin): State<Arc<NodeAdmin>>,
    State(admin_relay): State<Arc<AdminRelay>>,
    Path(name): Path<String>,
    call: Call,
) -> Result<Response, Refusal> {
    let node = NodeName::new(name);
    // Only the catalog's leader has a current view of whether the node still votes and runs.
    if !meta.leads() {
        return admin_relay.forward_to_meta_leader(&call).await;
    }
    let body: NodeChange = call.parse()?;
    if let Ok(NodeReport { state: wire::NodeState::Leaving, up, catalogue: role, .. }) = node_admin.report(&node) {
        if role == CatalogueRole::Voter {
            let why = format!("{node} still votes on the catalog: its vote is about to move");
            return Err(Refusal::conflict("busy", why));
        }
        // A running node would rejoin at once as a new node.
        if up {
            return Err(Refusal::conflict("busy", format!("{node} is still running: stop it first")));
        }
    }
    node_admin.write(&node, NodeState::Removed, body.fence).await?;
    Ok(Json(json!({"forgotten": node.as_str()})).into_response())
}

impl NodeAdmin {
    async fn set(&self, name: String, state: NodeState, call: &Call) -> Result<Json<NodeReport>, Refusal> {
        let (body, node) = (call.parse::<NodeChange>()?, NodeName::new(name));
        let leader = self.write(&node, state, body.fence).await?;
        // The caller then polls this node. A catalog that lags can have the same state from an earlier leave that
        // was complete and then canceled. Below format level 3 the leader cannot be asked for its index, and only the
        // fence tells the two apart.
        let behind = || {
            Refusal::no_leader("the change is made, but this node's catalog is behind: repeat it, or ask another node")
        };
        let index = match leader.filter(|_| self.formats.allows(FormatLevel::STREAM_FEATURES)) {
            Some(leader) => {
                peer::call(&self.transport, leader, &AppliedQuery, APPLY_TIMEOUT).await.map_err(|_| behind())?
            }
            None => LogIndex::default(),
        };
        let is_applied = |catalog: &Catalog| {
            catalog.applied() >= index
                && catalog.fence().number.get() >= body.fence
                && catalog.node(&node).is_some_and(|entry| entry.state == state)
        };
        let deadline = Instant::now() + APPLY_TIMEOUT;
        while !self.meta.read(is_applied) {
            if Instant::now() >= deadline {
                return Err(behind());
            }
            tokio::time::sleep(APPLY_POLL).await;
        }
        self.report(&node).map(Json)
    }

    /// Returns the catalog's leader, unless that is this node.
    async fn write(&self, node: &NodeName, state: NodeState, fence: u64) -> Result<Option<NodeId>, Refusal> {
        if fence == 0 {
            return Err(Refusal::conflict("stale_fence", "the call carries no fence; ask POST /v1/fence for one"));
        }
        let command = CatalogCommand::SetNodeState { name: node.clone(), state };
        match self.meta.write_via(Some(FenceNumber::new(fence)), command).await? {
            (CatalogResponse::Refused(why), _) => Err(why.into()),
            (_, leader) => {
                tracing::info!(%node, ?state, "changed a node's state");
                Ok(leader)
            }
        }
    }

    pub(crate) async fn reports(&self) -> Vec<NodeReport> {
        let names: Vec<NodeName> = self.meta.read(|c| c.nodes().map(|node| node.name.clone()).collect());
        let (mut nodes, mut slice) = (Vec::new(), TimeSlice::start());
        for name in names {
            nodes.extend(self.report(&name).ok());
            slice.yield_if_spent().await;
        }
        nodes
    }

    fn report(&self, name: &NodeName) -> Result<NodeReport, Refusal> {
        let committed_voters = self.meta.replica().committed_voters();
        let found = self.meta.read(|c| {
            let entry = c.node(name).filter(|node| node.state != NodeState::Removed)?;
            Some(self.describe(c, entry, &committed_voters))
        });
        found.ok_or_else(|| Refusal::not_found(format!("there is no node {name}")))
    }

    fn describe(&self, catalog: &Catalog, node: &NodeEntry, committed_voters: &BTreeSet<RaftNodeId>) -> NodeReport {
        let id = node.id();
        let role = match self.meta.state() {
            // A crash can undo its removal until that is committed, and the catalog would then need its vote again.
            _ if committed_voters.contains(&id.member_id()) => CatalogueRole::Voter,
            Some(state) if state.members.voters().contains(&id.member_id()) => CatalogueRole::Voter,
            Some(state) if state.members.nodes.contains(&id.member_id()) => CatalogueRole::Learner,
            _ => CatalogueRole::None,
        };
        let held = || catalog.streams().filter(|stream| stream.replica_on(node.name.as_str()).is_some());
        let down: BTreeSet<NodeName> =
            catalog.nodes().filter(|node| !self.nodes.is_up(node.id())).map(|node| node.name.clone()).collect();
        let wait = |stream: &StreamEntry| StreamWait {
            account: stream.key.account.clone(),
            stream: stream.key.name.clone(),
            why: waits_for(catalog, stream, &down),
        };
        let hello = self.transport.peers().into_iter().find(|peer| peer.node() == id);
        let (version, format_level) = match hello {
            _ if id == self.nodes.own_id() => {
                (Some(env!("CARGO_PKG_VERSION").to_owned()), Some(self.formats.supported()))
            }
            Some(hello) => (Some(hello.version), Some(hello.format_level)),
            None => (None, None),
        };
        NodeReport {
            name: node.name.to_string(),
            node_id: id.get(),
            state: wire_state(node.state),
            client: node.addresses.client.clone(),
            cluster: node.addresses.cluster.clone(),
            admin: admin_url(self.scheme, node),
            up: self.nodes.is_up(id),
            replicas: held().count() as u64,
            catalogue: role,
            version,
            format_level: format_level.map(FormatLevel::get),
            refused: if self.nodes.is_up(id) { None } else { self.admission.last_rejection(node.name.as_str()) },
            waits: if node.state == NodeState::Draining {
                held().take(WAITS_MAX).map(wait).collect()
            } else {
                Vec::new()
            },
        }
    }
}

fn wire_state(state: NodeState) -> wire::NodeState {
    match state {
        NodeState::Active => wire::NodeState::Active,
        NodeState::Draining | NodeState::Removed => wire::NodeState::Leaving,
    }
}

/// Why a stream still has a replica on a node that is leaving.
fn waits_for(catalog: &Catalog, stream: &StreamEntry, down: &BTreeSet<NodeName>) -> String {
    let names = |replicas: &mut dyn Iterator<Item = &Replica>| {
        replicas.map(|replica| replica.node.as_str()).collect::<Vec<_>>().join(", ")
    };
    let voters: Vec<&Replica> = stream.members().filter(|replica| stream.votes(replica.raft_id)).collect();
    let is_there = |replica: &&&Replica| catalog.hosts(stream, replica) && !down.contains(&replica.node);
    if voters.iter().filter(is_there).count() <= voters.len() / 2 {
        return match &voters[..] {
            [only] if !catalog.hosts(stream, only) => {
                "its only replica was on a disk that is gone: delete the stream".to_owned()
            }
            [_] => "its only replica is on this node, which is down: start the node, or delete the stream".to_owned(),
            _ => format!("most of its replicas are down; they are on {}", names(&mut stream.members())),
        };
    }
    let catching_up = names(&mut stream.replicas.iter().filter(|replica| !stream.votes(replica.raft_id)));
    if !catching_up.is_empty() {
        return format!("its new replica on {catching_up} is catching up");
    }
    if !stream.leaving.is_empty() {
        return format!("its replica on {} is about to be removed", names(&mut stream.leaving.iter()));
    }
    match next_move(catalog, stream, down.clone(), None) {
        Err(why) => format!("no other node can take its replica: {why}"),
        Ok(Move::To(next)) => {
            let new = next.iter().filter(|node| stream.replica_on(node.as_str()).is_none());
            let new = new.map(NodeName::as_str).collect::<Vec<_>>().join(", ");
            if new.is_empty() {
                "its replica is about to be removed".to_owned()
            } else {
                format!("its replica is about to move to {new}")
            }
        }
        Ok(Move::Settled | Move::UnderWay) => "its replica is about to be removed".to_owned(),
    }
}
