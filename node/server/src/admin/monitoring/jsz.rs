//! `/jsz`: the streams and consumers that have a replica on this node.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use headwater_broker::Broker;
use headwater_core::ids::Account;
use headwater_core::memory::Growth;
use headwater_core::memory::Pressure;
use headwater_core::stream::StorageKind;
use headwater_core::stream::StreamState;
use headwater_protocol::api::consumer::ConsumerInfo;
use headwater_protocol::info::API_LEVEL;
use headwater_protocol::rfc3339::ApiTime;
use headwater_raft::GroupState;
use headwater_replica::Replica;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::monitor::{now, server_id};
use crate::admin::http::error::Refusal;
use crate::admin::http::query;
use crate::admin::streams::consumers;
use crate::config::NodeConfig;
use crate::jetstream::client_api::ApiStats;
use crate::meta::Meta;
use crate::meta::accounts::Accounts;
use crate::meta::nodes::Nodes;
use crate::runtime::{TimeSlice, blocking};
use crate::shard::LocalStreams;
use crate::store::space::Space;

/// What nats-server reports beside `sync_always`. Tools take a missing interval for a server that reports neither.
const UNUSED_SYNC_INTERVAL: Duration = Duration::from_secs(120);

/// A page up to this size is built at any memory pressure.
const SMALL_PAGE_BYTES: usize = 4 << 20;

/// Builds the JetStream sections of `/jsz` and `/varz`.
pub(crate) struct Jsz {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) space: Arc<Space>,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) api_stats: Arc<ApiStats>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct JszQuery {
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

/// The sections that a request asks for, including those that it implies.
#[derive(Clone, Copy)]
struct Options {
    accounts: bool,
    streams: bool,
    consumers: bool,
    config: bool,
    raft: bool,
    leader_only: bool,
    stream_leader_only: bool,
}

impl Options {
    /// A generous bound for the memory that a stream's part of the page takes, because other uses grow while it is built.
    fn page_bytes(self, state: &StreamState) -> usize {
        let config = if self.config { 2 * state.config_json().len() } else { 0 };
        2 * (config + if self.consumers { state.memory_use(false).consumers } else { 0 })
    }

    fn parse(q: &JszQuery) -> Result<Self, Refusal> {
        // Programs written for release 0.1.0 (level 2) may set its four flags with any value, or none.
        let is_set = |value: &Option<String>| {
            value.as_deref().is_some_and(|value| value.is_empty() || query::flag("", value).unwrap_or(true))
        };
        let consumers = query::flag("consumers", &q.consumers)?;
        // Mirrors and sources need no direct consumers, so there are none to list.
        query::flag("direct-consumers", &q.direct_consumers)?;
        let streams = is_set(&q.streams) || consumers;
        let accounts = is_set(&q.accounts) || streams;
        Ok(Self {
            accounts,
            streams,
            consumers,
            config: is_set(&q.config),
            raft: query::flag("raft", &q.raft)?,
            leader_only: is_set(&q.leader_only),
            stream_leader_only: query::flag("stream-leader-only", &q.stream_leader_only)?,
        })
    }
}

#[derive(Serialize)]
struct Page {
    #[serde(flatten)]
    fields: Value,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    account_details: Vec<AccountDetail>,
}

#[derive(Serialize)]
struct AccountDetail {
    #[serde(flatten)]
    fields: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream_detail: Option<Vec<StreamDetail>>,
}

#[derive(Default, Serialize)]
struct StreamDetail {
    #[serde(flatten)]
    fields: Value,
    /// As text, which takes a tenth of the memory of a [`Value`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    consumer_detail: Vec<Box<RawValue>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    consumer_raft_groups: Vec<ConsumerGroup>,
}

#[derive(Serialize)]
struct ConsumerGroup {
    name: String,
    raft_group: Value,
}

/// Totals over this node's replicas.
#[derive(Default)]
pub(crate) struct Usage {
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
    /// Bytes in memory and in files, by account.
    accounts: BTreeMap<String, (u64, u64)>,
}

pub(crate) async fn get(
    State(broker): State<Broker>,
    State(meta): State<Arc<Meta>>,
    State(nodes): State<Arc<Nodes>>,
    State(streams): State<Arc<LocalStreams>>,
    State(jsz): State<Arc<Jsz>>,
    Query(q): Query<JszQuery>,
) -> Result<Response, Refusal> {
    let (options, paging) = (Options::parse(&q)?, query::paging(&q.offset, &q.limit)?);
    if options.leader_only && !meta.leads() {
        return Ok(Json(json!({"server_id": server_id(&nodes), "now": now()})).into_response());
    }
    let all = jsz.account_names().into_iter();
    let listed: Vec<String> = match query::text(&q.acc) {
        Some(name) => all.filter(|account| account == name).collect(),
        None if options.accounts => all.skip(paging.offset).take(paging.limit).collect(),
        None => Vec::new(),
    };
    let mut page = jsz.summary(&listed, options, &broker).await;
    if options.streams {
        let (mut slice, mut page_bytes) = (TimeSlice::start(), 0);
        for replica in streams.replicas().all() {
            let Ok(account) = listed.binary_search(&replica.spec().account) else { continue };
            if options.stream_leader_only && !consumers::is_leader(&replica) {
                continue;
            }
            page_bytes += replica.read(|view| options.page_bytes(view.state));
            if page_bytes > SMALL_PAGE_BYTES && !jsz.config.budget.has_headroom(Growth::Reader, page_bytes as u64) {
                let why = "the page does not fit in this node's free memory: ask for one account, or for fewer details";
                return Err(Refusal::unavailable("memory_limit", why.to_owned()));
            }
            let detail = jsz.stream_with_consumers(&replica, options).await;
            page.account_details[account].stream_detail.get_or_insert_default().push(detail);
            slice.yield_if_spent().await;
        }
    }
    Ok(blocking(move || Json(page).into_response()).await)
}

impl Jsz {
    /// The accounts that have JetStream, sorted.
    fn account_names(&self) -> Vec<String> {
        let has_jetstream = |name: &String| self.accounts.limits(name).is_none_or(|limits| !limits.lacks_jetstream);
        self.accounts.names().into_iter().filter(has_jetstream).collect()
    }

    pub(crate) fn meta_cluster(&self) -> Value {
        let Some(state) = self.meta.state() else { return Value::Null };
        json!({
            "name": self.nodes.cluster_name(),
            "leader": state.leader.and_then(|id| self.nodes.name_of(id)),
            "peer": format!("{:x}", self.nodes.own_id()),
            "cluster_size": state.members.nodes.len(),
            "quorum_needed": state.members.voters().len() / 2 + 1,
            "pending": state.applied.lag_behind(state.accepted),
            // nats-surveyor crashes if this object is missing.
            "snapshot": {"pending_entries": self.meta.replica().persisted().lag_behind(state.applied)},
            "replicas": self.peers_of(&state),
        })
    }

    pub(crate) async fn usage(&self) -> Usage {
        let mut usage = Usage::default();
        let mut slice = TimeSlice::start();
        for replica in self.streams.replicas().all() {
            slice.yield_if_spent().await;
            let led = usize::from(replica.leads());
            usage.replicated += usize::from(replica.is_replicated());
            replica.read(|view| {
                let (counts, settings) = (view.state.counts(), view.state.settings());
                let (used, reserved) = match settings.storage {
                    StorageKind::File => (&mut usage.storage, &mut usage.reserved_storage),
                    StorageKind::Memory => (&mut usage.memory, &mut usage.reserved_memory),
                };
                *used += counts.bytes;
                let (memory, storage) = usage.accounts.entry(replica.spec().account.clone()).or_default();
                *if settings.storage == StorageKind::Memory { memory } else { storage } += counts.bytes;
                *reserved = reserved.saturating_add(settings.limits.max_bytes.unwrap_or(0));
                usage.messages += counts.messages;
                usage.streams += 1;
                usage.streams_led += led;
                usage.consumers += view.state.consumers().len();
                usage.consumers_led += led * view.state.consumers().len();
            });
        }
        usage
    }

    pub(crate) fn stats(&self, usage: &Usage) -> Value {
        let (requests, errors) = self.api_stats.counts();
        json!({
            "memory": usage.memory,
            "storage": usage.storage,
            "reserved_memory": usage.reserved_memory,
            "reserved_storage": usage.reserved_storage,
            "accounts": self.account_names().len(),
            "ha_assets": usage.replicated,
            "api": {"level": API_LEVEL, "total": requests, "errors": errors},
        })
    }

    /// Dashboards divide `storage` by `max_storage`, so that is the size at which the node stops accepting messages.
    pub(crate) fn config(&self, usage: &Usage, broker: &Broker) -> Value {
        let free = self.space.report().map(|space| space.free_bytes.saturating_sub(space.min_free_bytes));
        let memory_cap = self.config.nats.max_memory_store.get().unwrap_or(u64::MAX);
        let cap = self.config.max_store_size.get().unwrap_or(u64::MAX);
        let (sync_interval, domain) = (self.config.nats.sync_interval, broker.server_info().domain);
        let mut config = json!({
            "store_dir": self.config.store_dir.display().to_string(),
            "max_memory": i64::try_from(Pressure::High.threshold(self.config.budget.limit()).min(memory_cap)).unwrap_or(-1),
            "max_storage": free.and_then(|free| i64::try_from(free.saturating_add(usage.storage).min(cap)).ok()).unwrap_or(-1),
            "sync_interval": sync_interval.unwrap_or(UNUSED_SYNC_INTERVAL).as_nanos(),
            "sync_always": sync_interval.is_none(),
            "strict": true,
        });
        if !domain.is_empty() {
            config["domain"] = domain.into();
        }
        config
    }

    fn account_detail(&self, name: &str, usage: &Usage) -> Value {
        let ((memory, storage), limits) =
            (usage.accounts.get(name).copied().unwrap_or_default(), self.accounts.limits(name).unwrap_or_default());
        let (requests, errors) = self.api_stats.counts_of(&Account::new(name));
        json!({
            "name": name,
            "id": name,
            "memory": memory,
            "storage": storage,
            // For an account these two are its limits, and the highest value means none.
            "reserved_memory": limits.max_memory.unwrap_or(u64::MAX),
            "reserved_storage": limits.max_storage.unwrap_or(u64::MAX),
            "api": {"level": API_LEVEL, "total": requests, "errors": errors},
        })
    }

    async fn summary(&self, accounts: &[String], options: Options, broker: &Broker) -> Page {
        let usage = self.usage().await;
        let mut out = self.stats(&usage);
        out["server_id"] = server_id(&self.nodes).into();
        out["now"] = now();
        out["config"] = self.config(&usage, broker);
        out["limits"] = json!({});
        out["total"] = out["accounts"].clone();
        out["streams"] = usage.streams.into();
        out["consumers"] = usage.consumers.into();
        out["messages"] = usage.messages.into();
        out["bytes"] = (usage.storage + usage.memory).into();
        out["meta_cluster"] = self.meta_cluster();
        if options.raft {
            out["streams_leader"] = usage.streams_led.into();
            out["consumers_leader"] = usage.consumers_led.into();
        }
        let detail = |name: &String| AccountDetail {
            fields: self.account_detail(name, &usage),
            stream_detail: options.streams.then(Vec::new),
        };
        Page { fields: out, account_details: accounts.iter().map(detail).collect() }
    }

    /// Consumers live in their stream's Raft group, so they share its `cluster`.
    async fn stream_with_consumers(&self, replica: &Replica, options: Options) -> StreamDetail {
        let mut stream = StreamDetail { fields: self.stream_detail(replica, options), ..StreamDetail::default() };
        if options.consumers {
            let cluster = self.nodes.is_clustered().then(|| stream.fields["cluster"].clone());
            let keep = move |info: ConsumerInfo| (info.name.clone(), consumer_detail(info, cluster.as_ref(), options));
            let group = stream.fields.get("stream_raft_group");
            for (name, detail) in consumers::list(&self.nodes, &self.streams, replica, keep).await {
                stream.consumer_raft_groups.extend(group.map(|it| ConsumerGroup { name, raft_group: it.clone() }));
                stream.consumer_detail.push(detail);
            }
        }
        stream
    }

    fn stream_detail(&self, replica: &Replica, options: Options) -> Value {
        let raft = replica.raft_state();
        let leader = match &raft {
            // KEDA stays with a node for as long as that names itself as the leader.
            Some(state) => state.leader.filter(|_| state.has_leader()).and_then(|id| self.nodes.name_of(id)),
            None => Some(self.nodes.own_name().to_owned()),
        };
        let (counts, created, consumer_count) =
            replica.read(|view| (view.state.counts(), view.state.created(), view.state.consumers().len()));
        let peers = raft.as_ref().map(|state| self.peers_of(state));
        let group = format!("S-{}", replica.spec().group);
        let mut detail = json!({
            "name": replica.spec().name,
            "created": ApiTime::from_ns(created.get()),
            "cluster": {
                "name": self.nodes.cluster_name(),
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
        if let (Value::Object(fields), Value::Object(origins)) =
            (&mut detail, json!(self.streams.copies().describe(replica)))
        {
            fields.extend(origins);
        }
        if options.raft && self.nodes.is_clustered() {
            detail["stream_raft_group"] = group.into();
        }
        if options.config {
            self.meta.read(|c| match c.config(replica.spec().stream) {
                Some(Ok(config)) => {
                    detail["storage"] = json!(config.api.storage);
                    detail["config"] = json!(config.api);
                }
                Some(Err(why)) => detail["config_error"] = why.to_string().into(),
                None => {}
            });
        }
        detail
    }

    /// The group's members on other nodes.
    fn peers_of(&self, state: &GroupState) -> Vec<Value> {
        let others =
            state.members.nodes.iter().copied().filter(|id| self.nodes.node_of(*id) != self.nodes.own_id()).collect();
        self.nodes
            .peers(state, &others)
            .into_iter()
            .map(|p| {
                json!({
                    "name": p.name,
                    "current": p.current,
                    "offline": p.offline,
                    "active": p.active,
                    "lag": p.lag,
                    "peer": p.peer,
                })
            })
            .collect()
    }
}

fn consumer_detail(info: ConsumerInfo, cluster: Option<&Value>, options: Options) -> Box<RawValue> {
    let mut detail = json!(info);
    if let Some(cluster) = cluster {
        detail["cluster"] = cluster.clone();
        if info.cluster.is_some_and(|cluster| cluster.replicas.is_empty()) {
            remove(&mut detail["cluster"], "replicas");
        }
    }
    if !options.config {
        remove(&mut detail, "config");
    }
    to_raw_value(&detail).expect("plain data")
}

fn remove(object: &mut Value, key: &str) {
    if let Value::Object(fields) = object {
        fields.remove(key);
    }
}
