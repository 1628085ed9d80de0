//! `/jsz`: the streams and consumers that have a replica on this node.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use headwater_core::stream::StorageKind;
use headwater_protocol::api::consumer::ConsumerInfo;
use headwater_protocol::info::API_LEVEL;
use headwater_protocol::rfc3339::ApiTime;
use serde::Deserialize;
use serde_json::{Value, json};

use super::consumers::{self, TimeSlice};
use super::error::Refusal;
use super::monitor::{now, respond, server_id};
use super::{Admin, query};
use crate::jetstream::streams::{config_of, peers};
use crate::node::{ACCOUNT, Context};
use crate::stream::StreamReplica;
use headwater_raft::GroupState;
use headwater_transport::NodeId;

type NodeNames = HashMap<NodeId, String>;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct JszQuery {
    acc: String,
    accounts: Option<String>,
    config: Option<String>,
    consumers: String,
    direct_consumers: String,
    leader_only: Option<String>,
    limit: String,
    offset: String,
    raft: String,
    stream_leader_only: String,
    streams: Option<String>,
}

/// What a request asks for, with what that implies.
#[derive(Clone, Copy)]
struct Options {
    account: bool,
    streams: bool,
    consumers: bool,
    config: bool,
    raft: bool,
    leader_only: bool,
    stream_leader_only: bool,
}

impl Options {
    fn parse(q: &JszQuery) -> Result<Self, Refusal> {
        // Programs written for release 0.1.0 may set its four flags with any value, or none.
        let is_set = |value: &Option<String>| {
            value.as_deref().is_some_and(|value| value.is_empty() || query::flag("", value).unwrap_or(true))
        };
        let consumers = query::flag("consumers", &q.consumers)?;
        // Direct consumers feed mirrors and sources, so there are none to list.
        query::flag("direct-consumers", &q.direct_consumers)?;
        let streams = is_set(&q.streams) || consumers;
        let accounts = is_set(&q.accounts) || streams;
        let on_page = query::paging(&q.offset, &q.limit)?.offset == 0;
        let account = query::text(&q.acc).map_or(accounts && on_page, |name| name == ACCOUNT);
        Ok(Self {
            account,
            streams: streams && account,
            consumers,
            config: is_set(&q.config),
            raft: query::flag("raft", &q.raft)?,
            leader_only: is_set(&q.leader_only),
            stream_leader_only: query::flag("stream-leader-only", &q.stream_leader_only)?,
        })
    }
}

/// Totals over this node's replicas.
#[derive(Default)]
pub(super) struct Usage {
    memory: u64,
    storage: u64,
    reserved_memory: u64,
    reserved_storage: u64,
    replicated: usize,
    streams: usize,
    consumers: usize,
    streams_led: usize,
    consumers_led: usize,
    messages: u64,
}

impl Usage {
    pub(super) fn of(context: &Context) -> Self {
        let mut usage = Self::default();
        for replica in context.streams.all_local() {
            let led = usize::from(replica.leads());
            usage.replicated += usize::from(replica.is_replicated());
            let inner = replica.lock();
            let (counts, settings) = (inner.state.counts(), inner.state.settings());
            let (used, reserved) = match settings.storage {
                StorageKind::File => (&mut usage.storage, &mut usage.reserved_storage),
                StorageKind::Memory => (&mut usage.memory, &mut usage.reserved_memory),
            };
            *used += counts.bytes;
            *reserved = reserved.saturating_add(settings.limits.max_bytes.unwrap_or(0));
            usage.messages += counts.messages;
            usage.streams += 1;
            usage.streams_led += led;
            usage.consumers += inner.state.consumers().len();
            usage.consumers_led += led * inner.state.consumers().len();
        }
        usage
    }

    pub(super) fn stats(&self, context: &Context) -> Value {
        let (requests, errors) = context.api_counts();
        json!({
            "memory": self.memory,
            "storage": self.storage,
            "reserved_memory": self.reserved_memory,
            "reserved_storage": self.reserved_storage,
            "accounts": 1,
            "ha_assets": self.replicated,
            "api": {"level": API_LEVEL, "total": requests, "errors": errors},
        })
    }

    /// Dashboards divide `storage` by `max_storage`, so that is the size at which the node stops accepting messages.
    pub(super) fn config(&self, context: &Context) -> Value {
        let free = context.space.report().map(|space| space.free_bytes.saturating_sub(space.min_free_bytes));
        let cap = context.config.max_store_size.unwrap_or(u64::MAX);
        json!({
            "store_dir": context.config.store_dir.display().to_string(),
            "max_memory": -1,
            "max_storage": free.and_then(|free| i64::try_from(free.saturating_add(self.storage).min(cap)).ok()).unwrap_or(-1),
        })
    }
}

pub(super) async fn get(State(admin): State<Arc<Admin>>, Query(q): Query<JszQuery>) -> Result<Response, Refusal> {
    let context = &admin.context;
    let options = Options::parse(&q)?;
    if options.leader_only && !context.meta.leads() {
        return Ok(Json(json!({"server_id": server_id(context), "now": now()})).into_response());
    }
    let mut out = summary(context, options);
    let mut streams = Vec::new();
    if options.streams {
        let (names, mut slice) = (context.node_names(), TimeSlice::start());
        for replica in context.streams.all_local() {
            if options.stream_leader_only && !consumers::is_leader(&replica) {
                continue;
            }
            let found =
                if options.consumers { consumers::list(context, &replica, &mut slice).await } else { Vec::new() };
            streams.push((stream_detail(context, &replica, &names, options), found));
            slice.yield_if_spent().await;
        }
    }
    let page = respond(context, move |context| {
        if options.streams {
            let details = streams.into_iter().map(|(stream, found)| with_consumers(context, stream, found, options));
            out["account_details"][0]["stream_detail"] = details.collect();
        }
        out
    });
    Ok(page.await)
}

fn summary(context: &Context, options: Options) -> Value {
    let usage = Usage::of(context);
    let mut out = usage.stats(context);
    if options.account {
        out["account_details"] = json!([{
            "name": ACCOUNT,
            "id": ACCOUNT,
            "memory": usage.memory,
            "storage": usage.storage,
            // For an account these two are its limits, and this value means none.
            "reserved_memory": u64::MAX,
            "reserved_storage": u64::MAX,
            "api": out["api"],
        }]);
    }
    out["server_id"] = server_id(context).into();
    out["now"] = now();
    out["config"] = usage.config(context);
    out["total"] = out["accounts"].clone();
    out["streams"] = usage.streams.into();
    out["consumers"] = usage.consumers.into();
    out["messages"] = usage.messages.into();
    out["bytes"] = (usage.storage + usage.memory).into();
    out["meta_cluster"] = meta_cluster(context);
    if options.raft {
        out["streams_leader"] = usage.streams_led.into();
        out["consumers_leader"] = usage.consumers_led.into();
    }
    out
}

fn stream_detail(context: &Context, replica: &StreamReplica, names: &NodeNames, options: Options) -> Value {
    let raft = replica.raft_state();
    let leader = match &raft {
        // KEDA stays with a node for as long as that names itself as the leader.
        Some(state) => state.leader.filter(|_| state.has_leader()).and_then(|id| names.get(&id)),
        None => Some(&context.config.name),
    };
    let (counts, created, consumer_count) = {
        let inner = replica.lock();
        (inner.state.counts(), inner.state.created(), inner.state.consumers().len())
    };
    let peers = raft.as_ref().map(|state| peers_of(context, state));
    let group = format!("S-{}", replica.spec.group);
    let mut detail = json!({
        "name": replica.spec.name,
        "created": ApiTime::from_ns(created.get()),
        "cluster": {
            "name": context.cluster_name(),
            "raft_group": group,
            "leader": leader,
            "replicas": peers,
        },
        // `first_ts` is left out: it would cost a disk read for each stream on every poll.
        "state": {
            "messages": counts.messages,
            "bytes": counts.bytes,
            "first_seq": counts.first_seq,
            "last_seq": counts.last_seq,
            "last_ts": Some(counts.last_ts.get()).filter(|ns| *ns > 0).map(ApiTime::from_ns).unwrap_or_default(),
            "num_subjects": counts.num_subjects,
            "num_deleted": counts.num_deleted,
            "consumer_count": consumer_count,
        },
    });
    if options.raft && context.is_clustered() {
        detail["stream_raft_group"] = group.into();
    }
    if options.config
        && let Some(config) = context.meta.read(|c| c.stream(replica.spec.stream).map(config_of))
    {
        detail["storage"] = json!(config.storage);
        detail["config"] = json!(config);
    }
    detail
}

/// Consumers live in their stream's Raft group, so they share its `cluster`.
fn with_consumers(context: &Context, mut stream: Value, consumers: Vec<ConsumerInfo>, options: Options) -> Value {
    if consumers.is_empty() {
        return stream;
    }
    if let Some(group) = stream.get("stream_raft_group") {
        stream["consumer_raft_groups"] =
            consumers.iter().map(|c| json!({"name": c.name, "raft_group": group})).collect();
    }
    let details = consumers.into_iter().map(|info| {
        let mut detail = json!(info);
        if context.is_clustered() {
            detail["cluster"] = stream["cluster"].clone();
            if info.cluster.is_some_and(|cluster| cluster.replicas.is_empty()) {
                remove(&mut detail["cluster"], "replicas");
            }
        }
        if !options.config {
            remove(&mut detail, "config");
        }
        detail
    });
    stream["consumer_detail"] = details.collect();
    stream
}

fn remove(object: &mut Value, key: &str) {
    if let Value::Object(fields) = object {
        fields.remove(key);
    }
}

pub(super) fn meta_cluster(context: &Context) -> Value {
    let Some(state) = context.meta.state() else { return Value::Null };
    let names = context.node_names();
    json!({
        "name": context.cluster_name(),
        "leader": state.leader.and_then(|id| names.get(&id)),
        "peer": format!("{:x}", context.node_id),
        "cluster_size": state.members.nodes.len(),
        "pending": state.applied.lag_behind(state.accepted),
        "replicas": peers_of(context, &state),
    })
}

/// The group's members on other nodes.
fn peers_of(context: &Context, state: &GroupState) -> Vec<Value> {
    let others = state.members.nodes.iter().copied().filter(|id| context.node_of(*id) != context.node_id).collect();
    peers(context, state, &others)
        .into_iter()
        .map(|p| json!({"name": p.name, "current": p.current, "offline": p.offline, "lag": p.lag, "peer": p.peer}))
        .collect()
}
