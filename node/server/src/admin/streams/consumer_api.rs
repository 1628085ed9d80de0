//! `GET /v1/consumers`, and `GET`, `PUT` and `DELETE /v1/streams/{account}/{name}/consumers/{consumer}`.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{Method, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use headwater_admin::consumer::{ConsumerPage, ConsumerReport};
use headwater_admin::wire::{StreamDelete, StreamPut};
use headwater_core::consumer::ConsumerOp;
use headwater_core::ids::{Account, NodeId, Timestamp};
use headwater_protocol::api::consumer::{ConsumerAction, ConsumerInfo, CreateConsumerRequest};
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::error;
use headwater_protocol::api::level::META_SERVER_PREFIX;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::rfc3339::ApiTime;
use headwater_replica::Replica;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::catalog::check_account;
use super::consumers;
use crate::admin::cluster::fence::Fences;
use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::admin::http::relay::{AdminRelay, FromPeer};
use crate::jetstream::consumers::ConsumerApi;
use crate::jetstream::consumers::create::{Author, META_OWNER, stored_config};
use crate::jetstream::stream_catalog::ChangeError;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::TimeSlice;
use crate::shard::routes::LeaderLocation;
use crate::shard::{LocalStreams, confirms_lease};

/// A page ends once its configurations reach this size: about a thousand ordinary consumers.
const PAGE_CONFIG_BYTES: usize = 256 << 10;

/// The time that one response may spend on reading the times of oldest messages. It leaves out the rest.
const OLDEST_TIMEOUT: Duration = Duration::from_millis(500);

type Name = Path<(String, String, String)>;

/// Serves at the stream's leader, and relays to it from any other node.
pub(crate) struct AdminConsumers {
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) consumer_api: Arc<ConsumerApi>,
    pub(crate) fences: Arc<Fences>,
    pub(crate) admin_relay: Arc<AdminRelay>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConsumersQuery {
    /// `STREAM.CONSUMER`; neither name can contain a dot.
    after: Option<String>,
}

pub(crate) async fn list(
    State(nodes): State<Arc<Nodes>>,
    State(streams): State<Arc<LocalStreams>>,
    cursor: Result<Query<ConsumersQuery>, QueryRejection>,
) -> Result<Json<ConsumerPage>, Refusal> {
    let Query(cursor) = cursor.map_err(|why| Refusal::bad("bad_query", why.body_text()))?;
    let after = cursor.after.as_deref().unwrap_or(".").split_once('.');
    let after = after.ok_or_else(|| Refusal::bad("bad_query", "after must be STREAM.CONSUMER"))?;
    let mut replicas = streams.replicas().all();
    replicas.retain(|replica| *cursor_of(replica) >= *after.0 && replica.leads());
    replicas.sort_by_cached_key(cursor_of);
    let (mut page, mut bytes, mut slice) = (ConsumerPage::default(), 0, TimeSlice::start());
    let mut time_left = OLDEST_TIMEOUT;
    for replica in replicas {
        if !confirms_lease(&replica).await {
            continue;
        }
        let (limits, first) = (limits(&replica), page.consumers.len());
        for name in names_after(&replica, after) {
            slice.yield_if_spent().await;
            let Some(info) =
                consumers::one(&nodes, &streams, &replica, &name).await.filter(|info| info.config.is_durable())
            else {
                continue;
            };
            let found = report(&replica, info, limits.clone());
            bytes += found.config.to_string().len();
            page.consumers.push(found);
            if bytes >= PAGE_CONFIG_BYTES {
                page.next = Some(format!("{}.{name}", cursor_of(&replica)));
                break;
            }
        }
        let started = Instant::now();
        add_backlogs(&streams, &replica, &mut page.consumers[first..], started + time_left).await;
        time_left = time_left.saturating_sub(started.elapsed());
        if page.next.is_some() {
            break;
        }
        slice.yield_if_spent().await;
    }
    Ok(Json(page))
}

fn cursor_of(replica: &Replica) -> String {
    headwater_admin::qualified_name(&replica.spec().account, &replica.spec().name)
}

fn names_after(replica: &Replica, after: (&str, &str)) -> Vec<String> {
    let stream = cursor_of(replica);
    replica.read(|view| {
        let later = view.state.consumers().iter_by_name().filter(|(name, _)| (stream.as_str(), *name) > after);
        later.map(|(name, _)| name.to_owned()).collect()
    })
}

fn limits(replica: &Replica) -> Value {
    let config: Value = replica.read(|view| serde_json::from_str(view.state.config_json())).unwrap_or_default();
    config["consumer_limits"].clone()
}

fn report(replica: &Replica, mut info: ConsumerInfo, limits: Value) -> ConsumerReport {
    // Report the replica count that the manifest set, not the one that results from resizing the stream, because the
    // operator compares the report with the manifest.
    if info.config.num_replicas > 0
        && let Some(stored) = replica.read(|view| stored_config(view, &info.name))
    {
        info.config.num_replicas = stored.num_replicas;
    }
    let owner = info.config.metadata.remove(META_OWNER);
    info.config.metadata.retain(|key, _| !key.starts_with(META_SERVER_PREFIX));
    let config = json!(info.config);
    let mut hasher = DefaultHasher::new();
    (config.to_string(), &owner, info.created).hash(&mut hasher);
    ConsumerReport {
        account: replica.spec().account.clone(),
        stream: info.stream_name,
        name: info.name,
        config,
        limits,
        owner: owner.and_then(|owner| serde_json::from_str(&owner).ok()),
        // Exact even for clients that read JSON numbers as doubles.
        generation: (hasher.finish() >> 12) + 1,
        created: info.created.to_string(),
        num_pending: info.num_pending,
        num_ack_pending: info.num_ack_pending,
        num_redelivered: info.num_redelivered,
        ..ConsumerReport::default()
    }
}

/// Adds the oldest messages and the held dead letters to the reports of one stream's consumers.
async fn add_backlogs(streams: &LocalStreams, replica: &Replica, reports: &mut [ConsumerReport], deadline: Instant) {
    let names = reports.iter().filter(|r| r.num_pending > 0 || r.num_ack_pending > 0).map(|r| r.name.clone()).collect();
    let found = consumers::oldest_messages(streams, replica, names, deadline).await;
    let targets = replica.dead_letter_status().targets;
    let time = |at: Timestamp| ApiTime::from_ns(at.get()).to_string();
    for report in reports {
        if let Some(oldest) = found.get(&report.name) {
            report.oldest_undelivered = oldest.undelivered.map(time);
            report.oldest_unacknowledged = oldest.unacknowledged.map(time);
        }
        // A consumer whose target has changed can have letters for several.
        for target in &targets {
            let Some(held) = target.by_consumer.get(&report.name) else { continue };
            report.dead_letters_held += held;
            if report.dead_letter_error.is_none() {
                report.dead_letter_error.clone_from(&target.error);
            }
        }
    }
}

enum Leader {
    Here(Replica),
    At(NodeId),
}

impl AdminConsumers {
    /// The node that answers for a stream's consumers. Only the catalog's leader may say that there is no such stream.
    fn leader(&self, account: &Account, stream: &str) -> Result<Leader, Refusal> {
        let id = self.meta.stream_id(account, stream);
        match id.map(|id| self.streams.routes().leader(id)) {
            Some(LeaderLocation::Here(replica)) if replica.has_leader_lease() => Ok(Leader::Here(replica)),
            Some(LeaderLocation::Node(node)) => Ok(Leader::At(node)),
            Some(_) => Err(Refusal::no_leader(format!("stream {stream} has no leader"))),
            None if self.meta.leads() && self.meta.has_leader_lease() => {
                Err(Refusal::not_found(format!("there is no stream {stream}")))
            }
            None => self.meta.leader().map(Leader::At).ok_or_else(|| Refusal::no_leader("the catalog has no leader")),
        }
    }

    async fn current(&self, replica: &Replica, name: &str) -> Result<ConsumerReport, Refusal> {
        let stream = &replica.spec().name;
        match consumers::one(&self.nodes, &self.streams, replica, name).await {
            Some(info) => Ok(report(replica, info, limits(replica))),
            None if replica.leads() && replica.read(|view| view.state.consumers().id_of(name)).is_none() => {
                Err(Refusal::not_found(format!("stream {stream} has no consumer {name}")))
            }
            None => Err(Refusal::no_leader(format!("the leadership of stream {stream} is moving"))),
        }
    }

    async fn respond(&self, replica: &Replica, mut report: ConsumerReport) -> Response {
        add_backlogs(&self.streams, replica, std::slice::from_mut(&mut report), Instant::now() + OLDEST_TIMEOUT).await;
        Json(report).into_response()
    }

    async fn put_consumer(&self, account: &str, stream: String, name: String, call: Call) -> Result<Response, Refusal> {
        let put = call.parse::<StreamPut>()?;
        let mut config: ConsumerConfig = headwater_protocol::json::from_value(put.config)
            .map_err(|e| Refusal::bad("bad_config", format!("config is not a consumer configuration: {e}")))?;
        let account = &check_account(account, &stream)?;
        let replica = match self.leader(account, &stream)? {
            Leader::Here(replica) => replica,
            Leader::At(node) => return self.admin_relay.forward(&call, node).await,
        };
        self.fences.verify(put.fence).await?;
        let (action, owner) = if put.generation == 0 {
            (ConsumerAction::Create, put.owner)
        } else {
            let current = self.current(&replica, &name).await?;
            if current.generation != put.generation {
                return Err(stale(put.generation));
            }
            (ConsumerAction::Update, put.owner.or(current.owner))
        };
        config.metadata.remove(META_OWNER);
        config.metadata.extend(owner.map(|owner| (META_OWNER.to_owned(), json!(owner).to_string())));
        let request = CreateConsumerRequest { stream_name: stream.clone(), config, action, pedantic: false };
        let (consumer_api, account) = (Arc::clone(&self.consumer_api), account.clone());
        let applied = self.streams.at_home(&replica, |_| async move {
            let route = ApiRoute::ConsumerDurableCreate { stream: &stream, consumer: &name };
            consumer_api.apply(&account, &route, &stream, request, Author::Admin).await
        });
        match applied.await {
            Ok(info) => Ok(self.respond(&replica, report(&replica, info, limits(&replica))).await),
            Err(e) if e == error::CONSUMER_ALREADY_EXISTS || e == error::CONSUMER_DOES_NOT_EXIST => {
                Err(stale(put.generation))
            }
            Err(e) => Err(ChangeError::Api(e).into()),
        }
    }

    async fn delete_consumer(
        &self,
        account: &str,
        stream: String,
        name: String,
        call: Call,
    ) -> Result<Response, Refusal> {
        let delete = call.parse::<StreamDelete>()?;
        let account = &check_account(account, &stream)?;
        let replica = match self.leader(account, &stream)? {
            Leader::Here(replica) => replica,
            Leader::At(node) => return self.admin_relay.forward(&call, node).await,
        };
        self.fences.verify(delete.fence).await?;
        let id = replica.read(|view| view.state.consumers().id_of(&name));
        let current = self.current(&replica, &name).await?;
        let id = id.filter(|_| current.generation == delete.generation).ok_or_else(|| stale(delete.generation))?;
        match (&delete.owner, &current.owner) {
            (None, None) => {}
            (Some(asking), Some(owner)) if asking.same(owner) => {}
            (_, Some(owner)) => return Err(Refusal::conflict("not_owner", format!("the consumer belongs to {owner}"))),
            (_, None) => return Err(Refusal::conflict("not_owner", "the consumer has no owner")),
        }
        replica.consumer_op(ConsumerOp::Delete { id }).await?;
        Ok(Json(json!({"deleted": true})).into_response())
    }
}

fn stale(generation: u64) -> Refusal {
    Refusal::conflict("stale_generation", format!("the consumer no longer has generation {generation}"))
}

pub(crate) async fn get(
    State(admin_consumers): State<Arc<AdminConsumers>>,
    State(admin_relay): State<Arc<AdminRelay>>,
    Path((account, stream, name)): Name,
    uri: Uri,
    peer: Option<Extension<FromPeer>>,
) -> Result<Response, Refusal> {
    let account = &check_account(&account, &stream)?;
    match admin_consumers.leader(account, &stream)? {
        Leader::Here(replica) => {
            let current = admin_consumers.current(&replica, &name).await?;
            Ok(admin_consumers.respond(&replica, current).await)
        }
        Leader::At(node) => {
            let call = Call {
                method: Method::GET,
                path: uri.path().to_owned(),
                forwarded: peer.is_some(),
                body: Bytes::new(),
            };
            admin_relay.forward(&call, node).await
        }
    }
}

pub(crate) async fn put(
    State(admin_consumers): State<Arc<AdminConsumers>>,
    Path((account, stream, name)): Name,
    call: Call,
) -> Result<Response, Refusal> {
    admin_consumers.put_consumer(&account, stream, name, call).await
}

pub(crate) async fn delete(
    State(admin_consumers): State<Arc<AdminConsumers>>,
    Path((account, stream, name)): Name,
    call: Call,
) -> Result<Response, Refusal> {
    admin_consumers.delete_consumer(&account, stream, name, call).await
}
