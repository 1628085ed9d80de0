//! `PUT /v1/streams/{account}/{name}/pause`: an owner stops the built-in planner from changing its stream (ADR 85).

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use headwater_admin::wire::pause::{PausedStream, StreamPause};
use headwater_core::catalog::{CatalogCommand, CatalogResponse, FenceNumber, StreamEntry};
use serde_json::json;

use super::catalog::{check_account, check_owner, current_entry};
use super::owner;
use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::admin::http::relay::AdminRelay;
use crate::jetstream::stream_catalog::ChangeError;
use crate::meta::Meta;
use crate::shard::catch_up::CatchUp;

pub(crate) async fn put(
    State(meta): State<Arc<Meta>>,
    State(catch_up): State<Arc<CatchUp>>,
    State(admin_relay): State<Arc<AdminRelay>>,
    Path((account, name)): Path<(String, String)>,
    call: Call,
) -> Result<Response, Refusal> {
    let account = &check_account(&account, &name)?;
    let pause: StreamPause = call.parse()?;
    if !meta.leads() {
        return admin_relay.forward_to_meta_leader(&call).await;
    }
    let entry = current_entry(&meta, account, &name).await?;
    check_owner(&entry, Some(&pause.owner))?;
    // The configuration stays as it is, so neither its checks nor its generation are involved.
    let command = CatalogCommand::UpdateStream {
        id: entry.id,
        subjects: entry.subjects,
        config: entry.config,
        expected_generation: Some(entry.generation),
        owner: entry.owner.map(|stored| owner::record(&owner::report(&stored), pause.paused)),
    };
    let written = meta.write_as_leader(Some(FenceNumber::new(pause.fence)), command).await;
    if let CatalogResponse::Refused(why) = written.map_err(ChangeError::from)? {
        return Err(ChangeError::from(why).into());
    }
    tracing::info!(%account, stream = name, owner = %pause.owner, paused = pause.paused, "set the stream's pause");
    catch_up.on_every_node().await;
    Ok(Json(json!({"paused": pause.paused})).into_response())
}

/// The paused streams in this node's copy of the catalog.
pub(crate) fn list(meta: &Meta) -> Vec<PausedStream> {
    let describe = |entry: &StreamEntry| {
        let owner = owner::report(entry.owner.as_ref()?);
        Some(PausedStream { account: entry.key.account.clone(), name: entry.key.name.clone(), owner })
    };
    meta.read(|c| c.streams().filter(|entry| owner::is_paused(entry)).filter_map(describe).collect())
}
