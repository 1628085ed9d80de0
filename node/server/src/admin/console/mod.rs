//! The read-only web console (ADR 43). All its work is started by a viewer's request.

pub(super) mod assets;
mod gather;
mod lag;
mod recoveries;
mod row;
mod sample;
mod sampler;
mod selection;
mod status;
mod survey;
mod view;

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde::Deserialize;

pub(crate) use self::sampler::Sampler;
use self::selection::Selection;
pub(crate) use self::view::Console;
use super::http::error::Refusal;
use super::http::query;
use super::http::relay::FromPeer;
use crate::runtime::blocking;

/// `GET /ui/api/view`: everything that the console shows at one time.
pub(super) async fn get_view(
    State(console): State<Arc<Console>>,
    selection: Result<Query<Selection>, QueryRejection>,
) -> Result<Response, Refusal> {
    let Query(selection) = selection.map_err(|error| Refusal::bad("bad_parameter", error.body_text()))?;
    let headers =
        [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    Ok((headers, console.view(selection).await).into_response())
}

#[derive(Deserialize)]
pub(super) struct SampleQuery {
    /// Stream ids, separated by commas.
    streams: Option<String>,
}

/// `GET /ui/api/sample`: this node's details of some streams, or its summary of all.
pub(super) async fn get_sample(
    State(sampler): State<Arc<Sampler>>,
    peer: Option<Extension<FromPeer>>,
    Query(SampleQuery { streams }): Query<SampleQuery>,
) -> Result<Response, Refusal> {
    if peer.is_none() {
        return Err(Refusal::forbidden("only other nodes may request this path; use /v1/recovery"));
    }
    let Some(streams) = streams else {
        let summary = sampler.summary().await;
        return Ok(blocking(|| Json(summary).into_response()).await);
    };
    let ids = streams.split_terminator(',').map(|id| query::number("streams", id)).collect::<Result<Vec<u64>, _>>()?;
    Ok(Json(sampler.details(&ids).await).into_response())
}
