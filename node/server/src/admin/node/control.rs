//! The actions on one node that the system account can request too.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use headwater_broker::Broker;
use serde_json::{Value, json};

use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::config::NodeConfig;
use crate::runtime::blocking;

/// `POST /v1/clients/{cid}/kick`: closes a client's connection.
pub(crate) async fn kick(
    State(broker): State<Broker>,
    Path(cid): Path<u64>,
    _authorized: Call,
) -> Result<Json<Value>, Refusal> {
    if !broker.kick(cid) {
        return Err(Refusal::not_found(format!("this node has no client {cid}")));
    }
    Ok(Json(json!({})))
}

/// `POST /v1/reload`: does what SIGHUP does, and reports the outcome.
pub(crate) async fn reload(State(config): State<Arc<NodeConfig>>, _authorized: Call) -> Result<Json<Value>, Refusal> {
    let Some(launch) = config.nats.launch.clone() else {
        let why = "this node has no nats-server configuration to reload; credential files reload when they change";
        return Err(Refusal::conflict("not_reloadable", why));
    };
    let is_whole = blocking(move || {
        let before = launch.loaded_at();
        launch.reload(&config);
        launch.loaded_at() != before
    });
    if !is_whole.await {
        let why = "the configuration was not applied in full; the node's log says why";
        return Err(Refusal::conflict("reload_failed", why));
    }
    Ok(Json(json!({})))
}
