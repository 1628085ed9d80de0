//! `STREAM.INFO`, `NAMES` and `LIST`: streams as their leaders describe them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::catalog::StreamEntry;
use headwater_core::ids::{Generation, LogIndex, StreamSeq};
use headwater_core::stream::Records;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::page::{
    LIST_LIMIT, NAMES_LIMIT, Page, SUBJECTS_LIMIT, StreamListRequest, StreamListResponse, StreamNamesResponse,
};
use headwater_protocol::api::parse_optional_body;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::stream::{StreamInfo, StreamInfoRequest, StreamInfoResponse, StreamState};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::rfc3339::ApiTime;
use headwater_protocol::subject;

use super::api::{Answer, ok};
use super::peer_info::cluster_info;
use super::requests::leader;
use super::streams::{id_in_catalog, leader_of};
use crate::node::{ACCOUNT, Context, Owner};
use crate::stream::StreamReplica;
use crate::stream::durability::is_stricter;

/// How long a create or update waits for the stream to be ready.
const READY_PATIENCE: Duration = Duration::from_secs(10);
/// How long an update waits until a stricter promise holds: clients wait for 5 s.
const PROMISE_PATIENCE: Duration = Duration::from_secs(4);
/// How long a description waits for a stream that is starting or adopting a configuration.
const STARTING_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until the stream's leader has this generation, and describes it. If it is to confirm by a stricter mode than before,
/// that is waited for as well, though not for ever: a replica may be down.
pub(crate) async fn ready_info(context: &Arc<Context>, entry: &StreamEntry) -> Result<StreamInfo, ApiError> {
    let started = Instant::now();
    loop {
        if let Some(info) = ask(context, &entry.key.name).await
            && Generation::new(generation_of(&info)) >= entry.generation
            && (!info.config.metadata.contains_key(PENDING_KEY) || started.elapsed() >= PROMISE_PATIENCE)
        {
            return Ok(without_internals(info));
        }
        if started.elapsed() >= READY_PATIENCE {
            return Err(error::CLUSTER_NOT_AVAILABLE);
        }
        if context.meta.read(|c| c.stream(entry.id).is_none()) {
            return Err(error::STREAM_NOT_FOUND);
        }
        context.streams.progress(Some(entry.id)).await;
    }
}

/// Internal key by which a leader says which generation its description has; never shown to clients.
const GENERATION_KEY: &str = "_headwater.generation";
/// Internal key by which a leader says that it still confirms by a weaker mode than its description has.
const PENDING_KEY: &str = "_headwater.pending";

fn generation_of(info: &StreamInfo) -> u64 {
    info.config.metadata.get(GENERATION_KEY).and_then(|g| g.parse().ok()).unwrap_or(0)
}

fn without_internals(mut info: StreamInfo) -> StreamInfo {
    info.config.metadata.remove(GENERATION_KEY);
    info.config.metadata.remove(PENDING_KEY);
    info
}

/// The stream's leader. Waits briefly while the stream is created, opened or reconfigured on this node.
async fn await_leader(context: &Context, stream: &str) -> Owner {
    let deadline = Instant::now() + STARTING_TIMEOUT;
    loop {
        let id = id_in_catalog(context, stream);
        let owner = id.map_or(Owner::Nobody, |id| leader(context, id));
        let waits = id.is_none_or(|id| match &owner {
            Owner::Here(replica) => {
                let wanted = context.meta.read(|c| c.stream(id).map(|entry| entry.generation));
                !replica.leads_alone() || Some(replica.lock().state.generation()) < wanted
            }
            Owner::Node(_) => false,
            Owner::Nobody => {
                !context.streams.has_reconciled(LogIndex::new(id.get())) || context.streams.is_starting(id)
            }
        });
        if !waits || Instant::now() >= deadline {
            return owner;
        }
        context.streams.progress(id).await;
    }
}

/// The description of a stream from its leader, with its generation in it.
async fn ask(context: &Arc<Context>, stream: &str) -> Option<StreamInfo> {
    match await_leader(context, stream).await {
        Owner::Here(replica) => describe_settled(context, replica).await,
        Owner::Node(node) => context.ask_stream_info(node, stream).await,
        Owner::Nobody => None,
    }
}

/// Describes a stream that is led here, for a peer.
pub(crate) async fn serve_info(context: &Arc<Context>, stream: &str) -> Option<StreamInfo> {
    let Owner::Here(replica) = await_leader(context, stream).await else { return None };
    describe_settled(context, replica).await
}

async fn describe_settled(context: &Context, replica: Arc<StreamReplica>) -> Option<StreamInfo> {
    if !replica.leads_alone() {
        return None;
    }
    let (info, _) = describe(context, &replica, &StreamInfoRequest::default())?;
    replica.settled().await.then_some(info)
}

/// Describes a stream that is led here; `None` before its configuration is applied.
fn describe(
    context: &Context,
    replica: &Arc<StreamReplica>,
    request: &StreamInfoRequest,
) -> Option<(StreamInfo, Page)> {
    let raft = replica.raft_state();
    let inner = replica.lock();
    let state = &inner.state;
    if state.generation().get() == 0 {
        return None;
    }
    let config: StreamConfig = serde_json::from_str(state.config_json()).ok()?;
    let mut config = config.for_response();
    config.metadata.insert(GENERATION_KEY.to_owned(), state.generation().get().to_string());
    let durability = state.durability();
    if is_stricter(durability.desired(), durability.promise(replica.voters_of(&inner))) {
        config.metadata.insert(PENDING_KEY.to_owned(), String::new());
    }
    let counts = state.counts();
    let time = |seq: StreamSeq| {
        // One that cannot be read is told of by the replica's phase.
        let stored = inner.store.stored_record(seq).ok().flatten();
        stored.map_or(ApiTime::default(), |stored| ApiTime::from_ns(stored.as_record().ts.get()))
    };
    let mut subjects = BTreeMap::new();
    let mut page = Page::new(0, 0, 0);
    if !request.subjects_filter.is_empty() {
        let offset = usize::try_from(request.offset).unwrap_or(0);
        let (total, found) = state.subjects().subjects_page(request.subjects_filter.as_bytes(), offset, SUBJECTS_LIMIT);
        page = Page::of_subjects(total, request.offset);
        subjects =
            found.into_iter().map(|(subject, count)| (String::from_utf8_lossy(&subject).into_owned(), count)).collect();
    }
    let first_ts = if counts.messages == 0 { ApiTime::default() } else { time(StreamSeq::new(counts.first_seq)) };
    let last_ts = if counts.last_ts.get() == 0 { ApiTime::default() } else { ApiTime::from_ns(counts.last_ts.get()) };
    let api_state = StreamState {
        messages: counts.messages,
        bytes: counts.bytes,
        first_seq: counts.first_seq,
        first_ts,
        last_seq: counts.last_seq,
        last_ts,
        num_subjects: counts.num_subjects,
        subjects,
        num_deleted: counts.num_deleted,
        deleted: if request.deleted_details { state.deleted().iter().collect() } else { Vec::new() },
        consumer_count: state.consumers().len() as u64,
    };
    let cluster = context.is_clustered().then(|| cluster_info(context, replica, raft.as_ref()));
    let info = StreamInfo {
        config,
        created: ApiTime::from_ns(state.created().get()),
        state: api_state,
        domain: String::new(),
        cluster,
        ts: ApiTime::from_ns(headwater_host::clock::now().get()),
    };
    Some((info, page))
}

/// One page of the names that a request selects.
pub(super) fn page_of_names(context: &Context, request: &StreamListRequest, limit: usize) -> (Page, Vec<String>) {
    let filter = request.subject.as_bytes();
    context.meta.read(|c| {
        let wanted =
            |e: &&StreamEntry| filter.is_empty() || e.subjects.iter().any(|s| subject::overlaps(s.as_bytes(), filter));
        let all: Vec<&StreamEntry> = c.streams_of(ACCOUNT).filter(wanted).collect();
        let page = Page::new(all.len(), request.offset, limit);
        (page, page.of(&all).iter().map(|entry| entry.key.name.clone()).collect())
    })
}

pub(super) fn names(context: &Context, route: &ApiRoute<'_>, payload: &[u8]) -> Answer {
    let (page, streams) = page_of_names(context, &parse_optional_body(payload)?, NAMES_LIMIT);
    ok(route, &StreamNamesResponse { page, streams })
}

/// Descriptions of these streams, and the names of those whose leader did not answer.
pub(super) async fn gather(context: &Arc<Context>, names: Vec<String>) -> (Vec<StreamInfo>, Vec<String>) {
    let answers = futures::future::join_all(names.iter().map(|name| ask(context, name))).await;
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for (name, info) in names.into_iter().zip(answers) {
        match info {
            Some(info) => found.push(without_internals(info)),
            None => missing.push(name),
        }
    }
    (found, missing)
}

pub(super) async fn list(context: &Arc<Context>, route: &ApiRoute<'_>, payload: &[u8]) -> Answer {
    let (page, names) = page_of_names(context, &parse_optional_body(payload)?, LIST_LIMIT);
    let (streams, missing) = gather(context, names).await;
    ok(route, &StreamListResponse { page, streams, missing })
}

pub(crate) fn info(context: &Arc<Context>, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
    let request = StreamInfoRequest::parse(payload)?;
    let replica = leader_of(context, stream)?;
    let (info, page) = describe(context, &replica, &request).ok_or(error::CLUSTER_NOT_AVAILABLE)?;
    ok(route, &StreamInfoResponse { page, info: without_internals(info) })
}
