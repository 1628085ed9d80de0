//! The read-only web console (ADR 43). All its work is started by a viewer's request.

pub(super) mod assets;
pub(super) mod browser;
pub(super) mod connections;
pub(super) mod consumers;
mod gather;
mod held;
mod kind;
mod lag;
mod leaders;
mod message;
mod pages;
mod recoveries;
mod row;
mod sample;
mod sampler;
mod selection;
mod settings;
mod status;
pub(super) mod stream;
mod survey;
mod text;
mod view;

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use headwater_core::ids::Timestamp;
use serde::{Deserialize, Serialize};

pub(crate) use self::leaders::{Asked, Leaders};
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
    Ok(uncached_json(console.view(selection).await))
}

fn uncached_json(body: impl IntoResponse) -> Response {
    let headers =
        [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (headers, body).into_response()
}

fn respond(body: &impl Serialize) -> Response {
    uncached_json(serde_json::to_vec(body).expect("plain data"))
}

/// The page's clock has milliseconds.
fn millis(time: Timestamp) -> u64 {
    time.get() / 1_000_000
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
