//! `GET /v1/nodes/{name}/replace-check`: does every group have a healthy voting quorum without this node's store?

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Request, State};
use futures::future::join_all;
use headwater_admin::redundancy;
use headwater_admin::redundancy::{PlacedGroup, ReplaceCheck};
use headwater_admin::wire::RecoveryReport;
use headwater_core::catalog::{Catalog, NodeName, StreamEntry};
use headwater_core::ids::NodeId;
use headwater_protocol::api::stream_config::Storage;
use headwater_transport::NodeTransport;

use crate::admin::http::address;
use crate::admin::http::error::Refusal;
use crate::admin::http::relay::{AdminRelay, FromPeer};
use crate::admin::node::recovery::Reporter;
use crate::meta;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::blocking;

/// A node that takes longer to report counts as unhealthy.
const REPORT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Time between the two rounds of reports, for entries in flight to arrive.
const IN_FLIGHT: Duration = Duration::from_millis(250);
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);

/// Compares two rounds of reports from every node.
pub(crate) struct ReplaceChecker {
    pub(crate) transport: NodeTransport,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) admin_relay: Arc<AdminRelay>,
}

pub(crate) async fn get(
    State(replace_checker): State<Arc<ReplaceChecker>>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Json<ReplaceCheck>, Refusal> {
    let forwarded = request.extensions().get::<FromPeer>().is_some();
    let answer = if forwarded { replace_checker.as_leader(&name).await } else { replace_checker.check(&name).await };
    answer.map(Json)
}

impl ReplaceChecker {
    /// Gets the answer of the catalog's leader. Another node's catalog may lack the newest streams.
    pub(crate) async fn check(&self, name: &str) -> Result<ReplaceCheck, Refusal> {
        let Some(leader) = self.meta.leader().filter(|leader| *leader != self.nodes.own_id()) else {
            return self.as_leader(name).await;
        };
        if self.meta.read(|c| c.node(&NodeName::new(name)).is_none()) {
            return Err(unknown(name));
        }
        let path = address::path(&["v1", "nodes", name, "replace-check"]);
        let answer = self.admin_relay.get(leader, &path, LEADER_TIMEOUT).await;
        answer.map_err(|error| Refusal::no_leader(format!("the catalog's leader gave no answer: {error}")))
    }

    async fn as_leader(&self, name: &str) -> Result<ReplaceCheck, Refusal> {
        let peers = self.transport.peers().into_iter().map(|hello| hello.node()).collect::<Vec<_>>();
        let earlier = self.collect(peers).await;
        tokio::time::sleep(IN_FLIGHT).await;
        let answered = earlier
            .iter()
            .map(|report| NodeId::new(report.node_id))
            .filter(|id| *id != self.nodes.own_id())
            .collect::<Vec<_>>();
        let reports = self.collect(answered).await;

        // The catalog is read last, so that a stream created meanwhile is not overlooked.
        let state = self.meta.state().filter(|state| state.leads_a_majority() && state.commit_known);
        let state = state.ok_or_else(|| Refusal::no_leader("the catalog has no leader with a quorum"))?;
        let incarnation = self.meta.read(|c| c.node(&NodeName::new(name)).map(|node| node.id()));
        let incarnation = incarnation.ok_or_else(|| unknown(name))?;
        let nodes = state.members.voters().into_iter().map(|id| self.nodes.name_of(id).unwrap_or_default()).collect();
        let mut groups = vec![PlacedGroup { group: meta::GROUP.get(), stream: String::new(), nodes, held: true }];
        let placed = |catalog: &Catalog, stream: &StreamEntry| PlacedGroup {
            group: stream.group.get(),
            stream: headwater_admin::qualified_name(&stream.key.account, &stream.key.name),
            nodes: stream.replicas.iter().map(|replica| replica.node.as_str().to_owned()).collect(),
            held: is_held(catalog, stream, name, incarnation),
        };
        groups.extend(self.meta.scan_streams(|catalog, stream| Some(placed(catalog, stream))).await);
        let up = reports.iter().any(|report| report.node_id == incarnation.get()) || self.nodes.is_linked(incarnation);
        let name = name.to_owned();
        Ok(blocking(move || redundancy::check(&name, up, &groups, &earlier, &reports)).await)
    }

    async fn collect(&self, peers: Vec<NodeId>) -> Vec<RecoveryReport> {
        let asked =
            peers.into_iter().map(|id| self.admin_relay.get::<RecoveryReport>(id, "/v1/recovery", REPORT_TIMEOUT));
        let mut reports: Vec<RecoveryReport> = join_all(asked).await.into_iter().flatten().collect();
        reports.push(self.reporter.report().await);
        reports
    }
}

/// An R1 `memory` stream is expendable even if it is in files. One that was lost with an earlier store has nothing here.
fn is_held(catalog: &Catalog, stream: &StreamEntry, name: &str, incarnation: NodeId) -> bool {
    let is_in_memory = matches!(catalog.config(stream.id), Some(Ok(config)) if config.api.storage == Storage::Memory);
    stream.replica_on(name).is_some_and(|replica| {
        stream.members().count() > 1 || (stream.node_of(replica) == incarnation && !is_in_memory)
    })
}

fn unknown(name: &str) -> Refusal {
    Refusal::not_found(format!("there is no node {name}"))
}
