//! `GET /v1/restart-check`: would every group keep a quorum of recovered voters without this node?

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use futures::future::join_all;
use headwater_admin::restart_check::{FetchError, Reports, check};
use headwater_core::catalog::NodeState;
use headwater_core::ids::NodeId;

use super::recovery::Reporter;
use crate::admin::http::relay::AdminRelay;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::blocking;

/// A node that takes longer to report does not count towards any quorum.
const DEADLINE: Duration = Duration::from_millis(1500);

pub(crate) async fn get(
    State(meta): State<Arc<Meta>>,
    State(nodes): State<Arc<Nodes>>,
    State(reporter): State<Arc<Reporter>>,
    State(admin_relay): State<Arc<AdminRelay>>,
) -> Response {
    // The local report is taken first, so the peers' reports are at least as recent.
    let own = reporter.report().await;
    let reports = ask(&meta, &nodes, &admin_relay).await;
    blocking(move || Json(check(&own, &reports)).into_response()).await
}

async fn ask(meta: &Meta, nodes: &Nodes, admin_relay: &AdminRelay) -> Reports {
    let others: Vec<(String, NodeId)> = meta.read(|c| {
        let others = c.nodes().filter(|n| n.state != NodeState::Removed && n.name.as_str() != nodes.own_name());
        others.map(|n| (n.name.as_str().to_owned(), n.id())).collect()
    });
    let asked = others.into_iter().map(|(name, node)| async move {
        let report = admin_relay.get(node, "/v1/recovery", DEADLINE).await;
        (name, report.map_err(FetchError::from))
    });
    join_all(asked).await.into_iter().collect()
}
