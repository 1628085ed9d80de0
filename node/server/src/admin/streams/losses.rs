//! `DELETE /v1/streams/{account}/{name}/losses`: an administrator accepts the data loss that this node's replica of a
//! stream reports.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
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
