//! `GET /v1/streams`: every stream with its owner and durability. Polling it is cheap while the catalog is idle.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use headwater_admin::floor::Strength;
use headwater_admin::wire::streams::{ListedStream, StreamList};
use headwater_core::catalog::StreamEntry;
use serde::Deserialize;

use super::owner;
use crate::admin::http::error::Refusal;
use crate::meta::Meta;
use crate::runtime::blocking;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListQuery {
    unless_index: Option<u64>,
}

pub(crate) async fn get(
    State(meta): State<Arc<Meta>>,
    query: Result<Query<ListQuery>, QueryRejection>,
) -> Result<Response, Refusal> {
    let Query(query) = query.map_err(|why| Refusal::bad("bad_query", why.body_text()))?;
    // Read before the streams, so that a change in between is listed again and not missed.
    let index = meta.replica().applied().map_or(0, |at| at.index.get());
    if query.unless_index == Some(index) {
        return Ok(Json(StreamList { index, streams: None }).into_response());
    }
    let list = move || {
        let streams = Some(meta.read(|c| c.streams().map(describe).collect()));
        Json(StreamList { index, streams }).into_response()
    };
    Ok(blocking(list).await)
}

fn describe(entry: &StreamEntry) -> ListedStream {
    ListedStream {
        account: entry.key.account.clone(),
        name: entry.key.name.clone(),
        owner: entry.owner.as_ref().map(owner::report),
        replicas: entry.wanted_replicas(),
        in_memory: entry.is_in_memory(),
        durability: Strength::of(&entry.config).durability,
    }
}
