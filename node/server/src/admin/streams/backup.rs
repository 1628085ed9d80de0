//! The routes behind `headwater backup`. They expose messages, so even reads are authorized like changes.

use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use headwater_core::ids::StreamSeq;
use headwater_protocol::api::backup::{LinkedInventory, PinnedStream, RestoreOptions, RestoreStatus, Transfer};
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::stream_rules::check_subject_name;

use super::catalog::check_account;
use crate::admin::http::address::admin_url;
use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::config::NodeConfig;
use crate::jetstream::backup::{Backups, Caller, Operation, Step, node_of};
use crate::jetstream::stream_catalog::ChangeError;

fn refusal(error: ApiError) -> Refusal {
    ChangeError::Api(error).into()
}

fn administrator(account: &str, stream: &str) -> Result<Caller, Refusal> {
    Ok(Caller { account: check_account(account, stream)?.to_string(), is_admin: true })
}

fn with_url(backups: &Backups, config: &NodeConfig, Transfer { id, .. }: Transfer) -> Transfer {
    let url = backups.meta.read(|c| Some(admin_url(config.admin_port.scheme(), c.node_by_id(node_of(&id)?)?)));
    Transfer { id, url }
}

pub(crate) async fn inventory(
    State(backups): State<Arc<Backups>>,
    _call: Call,
) -> Result<Json<LinkedInventory>, Refusal> {
    backups.ask(Operation::List).await.map(Json).map_err(refusal)
}

pub(crate) async fn pin(
    State(backups): State<Arc<Backups>>,
    State(config): State<Arc<NodeConfig>>,
    Path((account, stream)): Path<(String, String)>,
    _call: Call,
) -> Result<Json<PinnedStream>, Refusal> {
    let pin = Operation::Pin { caller: administrator(&account, &stream)?, stream, with_consumers: true };
    let pinned: PinnedStream = backups.ask(pin).await.map_err(refusal)?;
    Ok(Json(PinnedStream { transfer: with_url(&backups, &config, pinned.transfer), ..pinned }))
}

pub(crate) async fn restore(
    State(backups): State<Arc<Backups>>,
    State(config): State<Arc<NodeConfig>>,
    Path((account, stream)): Path<(String, String)>,
    call: Call,
) -> Result<Json<Transfer>, Refusal> {
    let options: Box<RestoreOptions> = call.parse()?;
    check_subject_name(&stream, &options.config).map_err(refusal)?;
    let restore = Operation::Restore { caller: administrator(&account, &stream)?, options };
    Ok(Json(with_url(&backups, &config, backups.ask(restore).await.map_err(refusal)?)))
}

pub(crate) async fn restore_status(
    State(backups): State<Arc<Backups>>,
    Path((account, stream)): Path<(String, String)>,
    _call: Call,
) -> Result<Json<RestoreStatus>, Refusal> {
    let account = check_account(&account, &stream)?;
    let status = backups.replicated_info(&account, &stream).await.map(|found| RestoreStatus {
        is_ready: true,
        messages: found.info.state.messages,
        bytes: found.info.state.bytes,
        is_emptied: backups.is_emptied(&account, &found.info),
    });
    Ok(Json(status.unwrap_or_default()))
}

pub(crate) async fn image(
    State(backups): State<Arc<Backups>>,
    Path((id, offset)): Path<(String, usize)>,
    _call: Call,
) -> Result<Bytes, Refusal> {
    backups.step(&id, Step::ReadImage { offset }, Bytes::new()).await.map_err(refusal)
}

pub(crate) async fn messages(
    State(backups): State<Arc<Backups>>,
    Path((id, from, through)): Path<(String, u64, u64)>,
    _call: Call,
) -> Result<Bytes, Refusal> {
    let step = Step::ReadMessages { from: StreamSeq::new(from), through: StreamSeq::new(through) };
    backups.step(&id, step, Bytes::new()).await.map_err(refusal)
}

pub(crate) async fn write(
    State(backups): State<Arc<Backups>>,
    Path((id, offset)): Path<(String, u64)>,
    call: Call,
) -> Result<StatusCode, Refusal> {
    no_content(backups.step(&id, Step::Write { offset }, call.body).await)
}

pub(crate) async fn keep_alive(
    State(backups): State<Arc<Backups>>,
    Path(id): Path<String>,
    _call: Call,
) -> Result<StatusCode, Refusal> {
    no_content(backups.step(&id, Step::KeepAlive, Bytes::new()).await)
}

pub(crate) async fn commit(
    State(backups): State<Arc<Backups>>,
    Path(id): Path<String>,
    _call: Call,
) -> Result<StatusCode, Refusal> {
    no_content(backups.step(&id, Step::Commit, Bytes::new()).await)
}

pub(crate) async fn close(
    State(backups): State<Arc<Backups>>,
    Path(id): Path<String>,
    _call: Call,
) -> Result<StatusCode, Refusal> {
    no_content(backups.step(&id, Step::Close, Bytes::new()).await)
}

fn no_content(result: Result<Bytes, ApiError>) -> Result<StatusCode, Refusal> {
    result.map(|_| StatusCode::NO_CONTENT).map_err(refusal)
}
