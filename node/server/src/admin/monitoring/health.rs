//! `/livez`, `/healthz` and `/readyz`.

mod in_memory;
mod reach;
mod shed;

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use headwater_admin::ReplicaPhase;
use headwater_admin::qualified_name;
use headwater_broker::Broker;
use headwater_core::ids::Account;
use headwater_raft::Role;
use headwater_transport::NodeTransport;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admin::http::error::Refusal;
use crate::admin::http::query;
use crate::admin::node::recovery::Reporter;
use crate::config::NodeConfig;
use crate::meta::Meta;
use crate::meta::accounts::Accounts;
use crate::meta::nodes::Nodes;
use crate::runtime::{TimeSlice, shared};
use crate::shard::{Handles, LocalStreams};
use crate::store::space::Space;

type Health = (StatusCode, Json<Value>);

/// Finds what keeps this node from being healthy or ready.
pub(crate) struct Probes {
    transport: NodeTransport,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    streams: Arc<LocalStreams>,
    reporter: Arc<Reporter>,
    is_serving: AtomicBool,
}

fn ok() -> Health {
    (StatusCode::OK, Json(json!({"status": "ok"})))
}

fn unavailable(error: &str) -> Health {
    (StatusCode::SERVICE_UNAVAILABLE, Json(json!({"status": "unavailable", "error": error})))
}

/// Describes a member that knows no leader with a quorum. Its group may have one all the same, which has not reached
/// a new or restarted member yet, or is cut off from it.
fn missing_contact(role: Role) -> &'static str {
    match role {
        Role::Leader => "this node leads, but has no contact with a quorum",
        Role::Learner => "this node's replica does not vote yet, and waits to hear from a leader",
        Role::Follower | Role::Candidate | Role::Stopped => "this node has no contact with a leader",
    }
}

/// Checks only that every data thread runs tasks. A restart would not help a node that is recovering or cannot reach
/// its peers.
pub(crate) async fn livez(State(streams): State<Arc<LocalStreams>>) -> Health {
    streams.threads().ping_all().await;
    ok()
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct HealthzQuery {
    account: String,
    consumer: String,
    details: String,
    js_enabled: String,
    js_enabled_only: String,
    js_meta_only: String,
    js_server_only: String,
    stream: String,
}

/// Whether the node has joined and serves clients, is fit to lead, none of its replicas has failed, and their groups
/// have leaders. A replica that is still recovering counts as healthy, unless its stream lives in memory.
pub(crate) async fn healthz(
    State(space): State<Arc<Space>>,
    State(accounts): State<Arc<Accounts>>,
    State(probes): State<Arc<Probes>>,
    State(broker): State<Broker>,
    State(config): State<Arc<NodeConfig>>,
    Query(mut q): Query<HealthzQuery>,
) -> Result<Health, Refusal> {
    q.account = broker.account_named(&q.account).to_string();
    let server_only = query::flag("js-server-only", &q.js_server_only)?
        | query::flag("js-enabled-only", &q.js_enabled_only)?
        | query::flag("js-enabled", &q.js_enabled)?;
    let meta_only = query::flag("js-meta-only", &q.js_meta_only)?;
    let details = query::flag("details", &q.details)?;
    if q.stream.is_empty() && !q.consumer.is_empty() {
        return Err(query::invalid("stream", "", "the consumer's stream"));
    }
    if q.account.is_empty() && !q.stream.is_empty() {
        return Err(query::invalid("account", "", "the stream's account"));
    }
    let health = probes.serving();
    if health.0 != StatusCode::OK
        || server_only
        || (config.nats.is_lone_core_server && probes.nodes.cluster_id().is_none())
    {
        return Ok(health);
    }
    let mut failed = probes.failures().await;
    let is_asked = |given: &str, own: &str| given.is_empty() || given == own;
    failed.retain(|(account, stream, _)| {
        stream.is_empty() || (!meta_only && is_asked(&q.account, account) && is_asked(&q.stream, stream))
    });
    let of_node = space.why().into_iter().chain(probes.nodes.why_unfit());
    failed.extend(of_node.filter(|_| !meta_only).map(|why| (String::new(), String::new(), why)));
    if failed.is_empty() {
        let not_found = |error| (StatusCode::NOT_FOUND, Json(json!({"status": "unavailable", "error": error})));
        return Ok(probes.missing(&accounts, &q).map_or_else(ok, not_found));
    }
    let (status, mut body) = unavailable(&failed.iter().map(|(_, _, why)| why.as_str()).collect::<Vec<_>>().join("; "));
    if details {
        let errors = failed.iter().map(|(account, stream, why)| match stream.as_str() {
            "" => json!({"type": "JETSTREAM", "error": why}),
            _ => json!({"type": "STREAM", "account": account, "stream": stream, "error": why}),
        });
        body.0["errors"] = errors.collect();
    }
    Ok((status, body))
}

impl Probes {
    pub(crate) fn new(handles: &Handles, reporter: &Arc<Reporter>) -> Arc<Self> {
        let Handles { transport, meta, nodes, streams, .. } = handles;
        shared!(Self { transport, meta, nodes, streams, reporter, is_serving: AtomicBool::default() })
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Acquire)
    }

    /// Records that the client listener is open.
    pub(crate) fn mark_serving(&self) {
        self.is_serving.store(true, Ordering::Release);
    }

    /// Describes the account, stream or consumer that the query names and this node does not have.
    fn missing(&self, accounts: &Accounts, q: &HealthzQuery) -> Option<String> {
        if !q.account.is_empty() && !accounts.names().contains(&q.account) {
            return Some(format!("there is no account {:?}", q.account));
        }
        let account = &Account::new(&q.account);
        let stream = query::text(&q.stream)?;
        let Some(replica) = self.streams.replica_named(account, stream) else {
            return Some(format!("this node has no replica of stream {stream:?}"));
        };
        let consumer = query::text(&q.consumer)?;
        let id = replica.read(|view| view.state.consumers().id_of(consumer));
        id.is_none().then(|| format!("stream {stream:?} has no consumer {consumer:?}"))
    }

    /// The account, stream (empty for the catalog) and description of every problem with a local replica.
    async fn failures(&self) -> Vec<(String, String, String)> {
        let mut failed = Vec::new();
        let mut add = |account: &str, stream: &str, why: &str| {
            let name = qualified_name(account, stream);
            let why = format!("{}: {why}", query::text(&name).unwrap_or("the catalog"));
            failed.push((account.to_owned(), stream.to_owned(), why));
        };
        // Read first, because a catalog that has not caught up may lack in-memory streams.
        let is_catalog_current = self.meta.replica().is_current();
        for key in self.unfilled_streams().await {
            add(&key.account, &key.name, in_memory::NOT_REFILLED);
        }
        for group in self.reporter.report().await.groups {
            if matches!(group.phase, ReplicaPhase::Failed | ReplicaPhase::Quarantined) {
                let why = group.phase_why.as_deref().unwrap_or("see the log");
                add(&group.account, &group.stream, &format!("{} ({why})", group.phase.as_str()));
            }
        }
        let catalog = self.meta.state();
        if catalog.as_ref().is_none_or(|state| !state.has_leader()) {
            add("", "", missing_contact(catalog.map_or(Role::Stopped, |state| state.role)));
        } else if !is_catalog_current && self.meta.replica().failure().is_none() {
            add("", "", "this node's copy has not caught up yet");
        }
        let mut slice = TimeSlice::start();
        for replica in self.streams.replicas().all() {
            slice.yield_if_spent().await;
            if !replica.is_stopped()
                && let Some(state) = replica.raft_state().filter(|state| !state.has_leader())
            {
                add(&replica.spec().account, &replica.spec().name, missing_contact(state.role));
            }
            if let Some(why) = replica.corruption() {
                add(&replica.spec().account, &replica.spec().name, &why);
            }
        }
        failed.extend(self.joining().map(|why| (String::new(), String::new(), why)));
        failed
    }

    /// Why a starting node is not a working member of the cluster yet.
    fn joining(&self) -> Option<String> {
        if self.meta.read(|c| c.node_by_id(self.nodes.own_id()).is_none()) {
            // No stream could be placed here.
            return Some("the catalog does not have this node yet".to_owned());
        }
        self.awaited_peer().map(|peer| format!("{peer} has not connected to this node yet"))
    }

    fn serving(&self) -> Health {
        if self.nodes.is_leaving(self.nodes.own_id()) {
            return unavailable("the node is stopping");
        }
        if self.is_serving.load(Ordering::Acquire) { ok() } else { unavailable("the node is starting") }
    }
}

/// Whether the node accepts clients and can serve them: its catalog works, and the catalog or a stream has a leader. A
/// failed stream replica does not make the node unready, because the other replicas serve that stream. A hung disk or
/// lost links do only while a peer is better off, so that a fault of all nodes leaves them in service.
pub(crate) async fn readyz(State(meta): State<Arc<Meta>>, State(probes): State<Arc<Probes>>) -> Health {
    let health = probes.serving();
    if health.0 != StatusCode::OK {
        return health;
    }
    if let Some(why) = probes.nodes.why_unfit()
        && (probes.nodes.liveness().own().has_hung_disk() || probes.nodes.is_cut_off())
    {
        return unavailable(&why);
    }
    ready(meta.replica().failure(), probes.reaches_a_leader().await, probes.joining())
}

/// A failure is checked first, because a failed catalog replica may still remember a leader.
fn ready(failure: Option<String>, has_leader: bool, joining: Option<String>) -> Health {
    match failure {
        Some(why) => unavailable(&format!("the catalog has failed on this node: {why}")),
        None if !has_leader => unavailable("the catalog has no leader with a quorum"),
        None => joining.as_deref().map_or_else(ok, unavailable),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_without_a_leader_speaks_only_for_its_own_node() {
        for role in [Role::Leader, Role::Follower, Role::Candidate, Role::Learner, Role::Stopped] {
            let why = missing_contact(role);
            assert!(why.starts_with("this node"), "{why}");
            assert_eq!(why.contains("quorum"), role == Role::Leader, "only a leader counts answers: {why}");
        }
    }

    #[test]
    fn a_node_whose_catalog_failed_is_not_ready_even_if_it_knows_a_leader() {
        for has_leader in [true, false] {
            let (status, body) = ready(Some("disk full".to_owned()), has_leader, None);
            assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
            assert_eq!(body.0["error"], "the catalog has failed on this node: disk full");
        }
        assert_eq!(ready(None, false, None).0, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(ready(None, true, Some("joining".to_owned())).0, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(ready(None, true, None).0, StatusCode::OK);
    }
}
