//! `$JS.API.INFO` and the meta group's leadership.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::RaftNodeId;
use headwater_core::stream::StorageKind;
use headwater_protocol::api::account::{AccountInfo, AccountLimits, ApiStats};
use headwater_protocol::api::envelope::Success;
use headwater_protocol::api::error;
use headwater_protocol::api::page::StreamListRequest;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::stream_config::Storage;
use headwater_transport::Kind;
use serde::{Deserialize, Serialize};

use super::api::{Answer, ok};
use super::stream_info;
use crate::node::Context;

/// A node that takes longer to report its usage is left out.
const USAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// What some streams use.
#[derive(Default, Serialize, Deserialize)]
struct Usage {
    storage: u64,
    memory: u64,
    consumers: u64,
}

impl Usage {
    fn add(&mut self, in_memory: bool, bytes: u64, consumers: u64) {
        let total = if in_memory { &mut self.memory } else { &mut self.storage };
        *total += bytes;
        self.consumers += consumers;
    }
}

/// The usage of the streams that this node leads. Waits briefly for those that a restart is still opening.
async fn led_here(context: &Context) -> Usage {
    let opening = || context.streams.unopened().into_iter().find(|(_, failure)| failure.is_none());
    while context.started.elapsed() < USAGE_TIMEOUT
        && let Some((id, _)) = opening()
    {
        context.streams.progress(Some(id)).await;
    }
    let mut usage = Usage::default();
    for replica in context.streams.all_local().iter().filter(|replica| replica.leads() && replica.leads_alone()) {
        let state = &replica.lock().state;
        usage.add(state.settings().storage == StorageKind::Memory, state.bytes(), state.consumers().len() as u64);
    }
    usage
}

/// Answers [`Kind::Usage`].
pub(crate) async fn serve_usage(context: &Context) -> Vec<Bytes> {
    vec![serde_json::to_vec(&led_here(context).await).expect("plain data").into()]
}

/// The usage of all streams, with one request per node.
async fn by_node(context: &Context) -> Vec<Usage> {
    let asked = context.transport.peers().into_iter().map(|peer| async move {
        let body = context.transport.request(peer.node_id, Kind::Usage, &[], USAGE_TIMEOUT).await.ok()?;
        serde_json::from_slice::<Usage>(&body).ok()
    });
    let (here, peers) = tokio::join!(led_here(context), futures::future::join_all(asked));
    peers.into_iter().flatten().chain([here]).collect()
}

/// The same with one request per stream, which older builds answer too.
async fn by_stream(context: &Arc<Context>) -> Usage {
    let (_, names) = stream_info::page_of_names(context, &StreamListRequest::default(), usize::MAX);
    let mut usage = Usage::default();
    for stream in stream_info::gather(context, names).await.0 {
        usage.add(stream.config.storage == Storage::Memory, stream.state.bytes, stream.state.consumer_count);
    }
    usage
}

pub(crate) async fn info(context: &Arc<Context>, route: &ApiRoute<'_>) -> Answer {
    let streams = context.meta.read(|c| c.stream_count()) as u64;
    let mut info = AccountInfo { streams, limits: AccountLimits::default(), ..AccountInfo::default() };
    let parts = if context.format_level.allows(FormatLevel::STREAM_FEATURES) {
        by_node(context).await
    } else {
        vec![by_stream(context).await]
    };
    for part in parts {
        info.storage += part.storage;
        info.memory += part.memory;
        info.consumers += part.consumers;
    }
    let (total, errors) = context.api_counts();
    info.api = ApiStats { total, errors, ..ApiStats::default() };
    ok(route, &info)
}

pub(crate) async fn meta_stepdown(context: &Arc<Context>, route: &ApiRoute<'_>) -> Answer {
    let Some(raft) = context.meta.raft() else { return Err(error::CLUSTER_NOT_AVAILABLE) };
    let state = raft.state();
    let up = |id: &RaftNodeId| *id != context.node_id && context.transport.is_up(*id);
    let Some(to) = state.members.voters().into_iter().find(up) else { return Err(error::CLUSTER_NO_PEERS) };
    match raft.transfer_leader(to, Duration::from_secs(5)).await {
        Ok(true) => ok(route, &Success::YES),
        Ok(false) | Err(_) => Err(error::CLUSTER_NOT_AVAILABLE),
    }
}
