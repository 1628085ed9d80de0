//! `GET`, `PUT` and `DELETE /v1/streams/{account}/{name}`: a stream's entry in the catalog.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{Method, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use headwater_admin::wire;
use headwater_admin::wire::{StreamDelete, StreamPut, StreamReport};
use headwater_core::catalog::{FenceNumber, StreamEntry, StreamKey};
use headwater_core::ids::Account;
use headwater_credentials::auth_file::is_account_name;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::rfc3339::ApiTime;
use serde_json::json;

use super::owner;
use crate::admin::cluster::fence::Fences;
use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::admin::http::relay::{AdminRelay, FromPeer};
use crate::jetstream::stream_catalog::{ChangeError, StreamCatalog};
use crate::meta::Meta;
use crate::meta::accounts::Accounts;
use crate::shard::catch_up::CatchUp;

/// How long a request waits for the catalog's leader to renew its lease.
const LEASE_TIMEOUT: Duration = Duration::from_millis(500);
const LEASE_POLL: Duration = Duration::from_millis(10);

type Name = Path<(String, String)>;

pub(crate) fn check_account(account: &str, name: &str) -> Result<Account, Refusal> {
    if is_account_name(account) {
        return Ok(Account::new(account));
    }
    Err(Refusal::not_found(format!("there is no stream {name}: {account:?} is not an account's name")))
}

fn entry(meta: &Meta, account: &Account, name: &str) -> Option<StreamEntry> {
    meta.read(|c| c.stream_by_name(&StreamKey::new(account.as_str(), name)).cloned())
}

/// Waits briefly for the leader lease, which a newly elected leader does not have yet. A leader that is cut off must
/// not answer from its replica of the catalog.
async fn require_lease(meta: &Meta) -> Result<(), Refusal> {
    let leased = async {
        while !meta.has_leader_lease() {
            if !meta.leads() {
                return Err(Refusal::no_leader("the catalog's leadership is moving"));
            }
            tokio::time::sleep(LEASE_POLL).await;
        }
        Ok(())
    };
    let waited = tokio::time::timeout(LEASE_TIMEOUT, leased).await;
    waited.map_err(|_| Refusal::no_leader("the catalog's leader cannot reach a quorum"))?
}

/// The stream's entry. Must run on the catalog's leader.
pub(super) async fn current_entry(meta: &Meta, account: &Account, name: &str) -> Result<StreamEntry, Refusal> {
    require_lease(meta).await?;
    entry(meta, account, name).ok_or_else(|| Refusal::not_found(format!("there is no stream {name}")))
}

pub(super) fn check_owner(entry: &StreamEntry, asking: Option<&wire::Owner>) -> Result<(), Refusal> {
    match (asking, entry.owner.as_ref().map(owner::report)) {
        (None, None) => Ok(()),
        (Some(asking), Some(owner)) if asking.same(&owner) => Ok(()),
        (_, theirs) => {
            let whose = theirs.map_or_else(|| "nobody".to_owned(), |o| o.to_string());
            Err(Refusal::conflict("not_owner", format!("the stream belongs to {whose}")))
        }
    }
}

/// Converts a catalog entry into the admin API's type.
pub(crate) fn stream_report(entry: &StreamEntry) -> StreamReport {
    let created = serde_json::to_value(ApiTime::from_ns(entry.created.get()));
    StreamReport {
        account: entry.key.account.clone(),
        name: entry.key.name.clone(),
        config: entry.config.clone(),
        owner: entry.owner.as_ref().map(owner::report),
        generation: entry.generation.get(),
        created: created.ok().and_then(|v| v.as_str().map(str::to_owned)).unwrap_or_default(),
    }
}

pub(crate) async fn get(
    State(meta): State<Arc<Meta>>,
    State(admin_relay): State<Arc<AdminRelay>>,
    Path((account, name)): Name,
    uri: Uri,
    peer: Option<Extension<FromPeer>>,
) -> Result<Response, Refusal> {
    let account = &check_account(&account, &name)?;
    if !meta.leads() {
        // Only the leader's catalog is current. Any other node could wrongly report that the stream does not exist.
        let call = Call {
            method: Method::GET,
            path: uri.path().to_owned(),
            forwarded: peer.is_some(),
            body: axum::body::Bytes::new(),
        };
        return admin_relay.forward_to_meta_leader(&call).await;
    }
    let entry = current_entry(&meta, account, &name).await?;
    Ok(Json(stream_report(&entry)).into_response())
}

#[expect(clippy::too_many_arguments, reason = "one for each component")]
pub(crate) async fn put(
    State(meta): State<Arc<Meta>>,
    State(catch_up): State<Arc<CatchUp>>,
    State(accounts): State<Arc<Accounts>>,
    State(stream_catalog): State<Arc<StreamCatalog>>,
    State(fences): State<Arc<Fences>>,
    State(admin_relay): State<Arc<AdminRelay>>,
    Path((account, name)): Name,
    call: Call,
) -> Result<Response, Refusal> {
    let account = &check_account(&account, &name)?;
    let put: StreamPut = call.parse()?;
    if put.generation == 0 && accounts.limits(account.as_str()).is_none() {
        return Err(Refusal::not_found(format!("there is no account {account}: add it to the auth file")));
    }
    if !meta.leads() {
        return admin_relay.forward_to_meta_leader(&call).await;
    }
    let entry = put_here(&meta, &stream_catalog, &fences, account, &name, put).await?;
    catch_up.on_every_node().await;
    Ok(Json(stream_report(&entry)).into_response())
}

async fn put_here(
    meta: &Meta,
    stream_catalog: &StreamCatalog,
    fences: &Fences,
    account: &Account,
    name: &str,
    put: StreamPut,
) -> Result<StreamEntry, Refusal> {
    let config: StreamConfig = headwater_protocol::json::from_value(put.config)
        .map_err(|e| Refusal::bad("bad_config", format!("config is not a stream configuration: {e}")))?;
    if config.name != name {
        return Err(Refusal::bad("bad_config", format!("config.name is {:?}, the path says {name:?}", config.name)));
    }
    let fence = FenceNumber::new(put.fence);
    // Verify the fence here, because a call that changes nothing does not write to the catalog, where it would be
    // checked.
    fences.verify(put.fence).await?;
    require_lease(meta).await?;
    let owner = put.owner.as_ref().map(|owner| owner::record(owner, false));
    let Some(current) = entry(meta, account, name) else {
        if put.generation != 0 {
            return Err(Refusal::not_found(format!("the stream {name} of generation {} is gone", put.generation)));
        }
        return Ok(stream_catalog.create_in_catalog(account, config, false, owner, Some(fence)).await?.entry);
    };
    if current.generation.get() != put.generation {
        let same_owner = owner.is_none() || owner == current.owner;
        if same_owner && config.is_same_request(&meta.config_in(&current).map_err(ChangeError::from)?.api) {
            // The stream already matches, so this is a retry of a call that succeeded.
            return Ok(current);
        }
        return Err(Refusal::conflict(
            "stale_generation",
            format!("the stream has generation {}, the change was planned from {}", current.generation, put.generation),
        ));
    }
    Ok(stream_catalog.update_in_catalog(account, config, false, Some(current.generation), owner, Some(fence)).await?)
}

pub(crate) async fn delete(
    State(meta): State<Arc<Meta>>,
    State(stream_catalog): State<Arc<StreamCatalog>>,
    State(admin_relay): State<Arc<AdminRelay>>,
    Path((account, name)): Name,
    call: Call,
) -> Result<Response, Refusal> {
    let account = &check_account(&account, &name)?;
    let delete: StreamDelete = call.parse()?;
    if !meta.leads() {
        return admin_relay.forward_to_meta_leader(&call).await;
    }
    let current = current_entry(&meta, account, &name).await?;
    if current.generation.get() != delete.generation {
        return Err(Refusal::conflict(
            "stale_generation",
            format!(
                "the stream has generation {}, the deletion was planned from {}",
                current.generation, delete.generation
            ),
        ));
    }
    check_owner(&current, delete.owner.as_ref())?;
    stream_catalog.delete_in_catalog(account, &name, current.owner, Some(FenceNumber::new(delete.fence))).await?;
    Ok(Json(json!({"deleted": true})).into_response())
}
