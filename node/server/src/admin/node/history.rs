//! `GET /v1/recovery/history`: the last recoveries of this node's replicas, including those of earlier boots.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use headwater_admin::wire::replay::HistoryReport;

use crate::meta::nodes::Nodes;
use crate::runtime::blocking;
use crate::shard::LocalStreams;

pub(crate) async fn list(State(nodes): State<Arc<Nodes>>, State(streams): State<Arc<LocalStreams>>) -> Response {
    let (node, replicas) = (nodes.own_name().to_owned(), streams.replicas().clone());
    blocking(move || Json(HistoryReport { node, replicas: replicas.all_histories() }).into_response()).await
}

/// The list is empty if this node has no replica of the stream, or that has had no recovery.
pub(crate) async fn get(
    State(nodes): State<Arc<Nodes>>,
    State(streams): State<Arc<LocalStreams>>,
    Path((account, name)): Path<(String, String)>,
) -> Response {
    let replicas = streams.replicas().history_of(&account, &name).into_iter().collect();
    Json(HistoryReport { node: nodes.own_name().to_owned(), replicas }).into_response()
}
