//! `DELETE /v1/streams/{account}/{name}/losses`: a person accepts what a stream has lost, as the node that is asked knows
//! it.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use serde_json::{Value, json};

use super::Admin;
use super::call::Call;
use super::error::Refusal;

pub(super) async fn delete(
    State(admin): State<Arc<Admin>>,
    Path((account, name)): Path<(String, String)>,
    _call: Call,
) -> Result<Json<Value>, Refusal> {
    super::streams::check_account(&account, &name)?;
    let here = admin.context.streams.all_local().into_iter().find(|replica| replica.spec.name == name);
    let replica = here.ok_or_else(|| Refusal::not_found(format!("this node has no replica of {name}")))?;
    let accepted = replica.accept_losses();
    let saved = tokio::task::spawn_blocking(move || replica.save_losses()).await;
    let saved = saved.map_err(|error| error.to_string()).and_then(|saved| saved.map_err(|error| error.to_string()));
    saved.map_err(|error| Refusal::unavailable("not_saved", error))?;
    tracing::warn!(stream = name, accepted, "what the stream has lost is accepted");
    Ok(Json(json!({ "accepted": accepted })))
}
