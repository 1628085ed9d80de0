//! `DELETE /v1/streams/{account}/{name}/losses` and `…/losses/unsynced`: an administrator accepts the data loss that
//! this node's replica of a stream reports.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use headwater_core::ids::Timestamp;
use headwater_protocol::rfc3339::ApiTime;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::shard::LocalStreams;

pub(crate) async fn delete(
    State(streams): State<Arc<LocalStreams>>,
    Path((account, name)): Path<(String, String)>,
    _call: Call,
) -> Result<Json<Value>, Refusal> {
    let account = &super::catalog::check_account(&account, &name)?;
    if streams.accept_unreadable(account, &name) {
        tracing::warn!(
            stream = name,
            "an administrator gave up the unreadable pages that keep the stream from opening"
        );
        return Ok(Json(json!({ "accepted": 1 })));
    }
    let here = streams.replica_named(account, &name);
    let replica = here.ok_or_else(|| Refusal::not_found(format!("this node has no replica of {name}")))?;
    let accepted =
        replica.accept_losses().await.map_err(|error| Refusal::unavailable("not_saved", error.to_string()))?;
    tracing::warn!(stream = name, accepted, "an administrator accepted the stream's data loss");
    Ok(Json(json!({ "accepted": accepted })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Acceptance {
    until: ApiTime,
}

pub(crate) async fn delete_unsynced(
    State(streams): State<Arc<LocalStreams>>,
    Path((account, name)): Path<(String, String)>,
    call: Call,
) -> Result<Json<Value>, Refusal> {
    let account = &super::catalog::check_account(&account, &name)?;
    let Acceptance { until } = call.parse()?;
    let here = streams.replica_named(account, &name);
    let replica = here.ok_or_else(|| Refusal::not_found(format!("this node has no replica of {name}")))?;
    let accepted = replica.accept_unsynced_losses(Timestamp::new(until.ns().unwrap_or(0))).await;
    let accepted = accepted.ok_or_else(|| Refusal::unavailable("not_saved", "the acceptance could not be saved"))?;
    tracing::warn!(stream = name, accepted, %until, "an administrator accepted the stream's unsynced losses");
    Ok(Json(json!({ "accepted": accepted })))
}
