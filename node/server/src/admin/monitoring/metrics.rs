//! `/metrics` in Prometheus' text format.
//!
//! Each scrape builds a new registry from the state and counters that the components already keep.

mod ages;
mod consumer;
mod dead_letters;
mod lag;
mod last_recovery;
mod memory;
pub(crate) mod node;
mod origins;
mod replay;
mod shards;
pub(crate) mod store;
mod transfers;

use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use headwater_admin::ReplicaPhase;
use headwater_admin::redundancy::leads_a_quorum;
use headwater_admin::wire::{GroupReport, LossKind};
use headwater_broker::Broker;
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use self::node::NodeMetrics;
use self::store::StoreMetrics;
use crate::admin::http::error::Refusal;
use crate::admin::node::memory_holders::holders;
use crate::admin::node::recovery::Reporter;
use crate::jetstream::client_api::ApiStats;
use crate::meta::nodes::Nodes;
use crate::runtime::blocking;
use crate::shard::LocalStreams;

const TEXT: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Every phase gets a series, so that a phase that a replica has left reads 0.
const PHASES: [ReplicaPhase; 9] = [
    ReplicaPhase::LoadingSnapshot,
    ReplicaPhase::ReplayingLog,
    ReplicaPhase::CatchingUp,
    ReplicaPhase::Persisting,
    ReplicaPhase::Recovered,
    ReplicaPhase::Damaged,
    ReplicaPhase::Repairing,
    ReplicaPhase::Quarantined,
    ReplicaPhase::Failed,
];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Replica {
    /// Empty for the catalog.
    stream: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReplicaPhaseLabels {
    stream: String,
    phase: &'static str,
}

pub(crate) async fn get(
    State(broker): State<Broker>,
    State(nodes): State<Arc<Nodes>>,
    State(streams): State<Arc<LocalStreams>>,
    State(api_stats): State<Arc<ApiStats>>,
    State(node_metrics): State<Arc<NodeMetrics>>,
    State(store_metrics): State<Arc<StoreMetrics>>,
    State(reporter): State<Arc<Reporter>>,
) -> Result<Response, Refusal> {
    let mut registry = Registry::with_prefix("headwater");
    node_metrics.node(&mut registry);
    let holders = holders(node_metrics.budget(), &broker, &streams).await;
    memory::register(node_metrics.budget(), holders, &mut registry);
    shards::register(&streams, &mut registry);
    store_metrics.space(&mut registry);
    clients(&broker, &api_stats, &mut registry);
    store_metrics.wal(&mut registry);
    let erasing =
        streams.replicas().all().iter().filter(|replica| replica.read(|view| view.store.is_erasing())).count();
    gauge(&mut registry, "erasing_replicas", "Replicas whose blocks still hold an erased message", erasing);
    store_metrics.resources(&mut registry);
    transfers::register(streams.replicas().transfer_stats(), &mut registry);
    let groups = reporter.report().await.groups;
    let (details, replays) = reporter.details().await;
    let lag = lag::collect(&nodes, &streams).await;
    let origins = origins::OriginMetrics::collect(&streams).await;
    let held = dead_letters::collect(&streams).await;
    let encoded = blocking(move || {
        replicas(&groups, &mut registry);
        last_recovery::register(&groups, &details, &mut registry);
        replay::register(&groups, &replays, &mut registry);
        lag::register(lag, &mut registry);
        origins.register(&mut registry);
        dead_letters::register(&held, &mut registry);
        let mut out = String::new();
        text::encode(&mut out, &registry).map(|()| out)
    });
    let out = encoded.await.map_err(|e| Refusal::unavailable("metrics", e.to_string()))?;
    Ok(([(CONTENT_TYPE, TEXT)], out).into_response())
}

/// A name as a label value. The encoder escapes quotes but would pass control characters on to a terminal. Names
/// cannot contain a backslash, so distinct names stay distinct.
fn label(name: &str) -> String {
    let mut out = String::with_capacity(name.len());
    for c in name.chars() {
        if c.is_control() { out.extend(c.escape_unicode()) } else { out.push(c) }
    }
    out
}

/// The name is qualified by its account, because two accounts can have streams of the same name.
fn stream_label(group: &GroupReport) -> String {
    label(&group.qualified_name())
}

fn whole(n: impl TryInto<i64>) -> i64 {
    n.try_into().unwrap_or(i64::MAX)
}

fn gauge(registry: &mut Registry, name: &str, help: &str, value: impl TryInto<i64>) {
    let gauge = Gauge::<i64>::default();
    gauge.set(whole(value));
    registry.register(name, help, gauge);
}

fn counter(registry: &mut Registry, name: &str, help: &str, value: u64) {
    let counter = Counter::<u64>::default();
    counter.inc_by(value);
    registry.register(name, help, counter);
}

fn clients(broker: &Broker, api_stats: &ApiStats, registry: &mut Registry) {
    let stats = broker.stats();
    gauge(registry, "connections", "Client connections", stats.connections);
    gauge(registry, "subscriptions", "Client subscriptions", stats.subscriptions);
    counter(registry, "accepted_connections", "Client connections accepted", stats.total_connections);
    counter(registry, "in_messages", "Messages received from clients", stats.in_msgs);
    counter(registry, "in_bytes", "Payload bytes received from clients", stats.in_bytes);
    counter(registry, "out_messages", "Messages sent to clients", stats.out_msgs);
    counter(registry, "out_bytes", "Payload bytes sent to clients", stats.out_bytes);
    counter(registry, "slow_consumers", "Clients disconnected for reading too slowly", stats.slow_consumers);
    let (requests, errors) = api_stats.counts();
    counter(registry, "api_requests", "JetStream API requests", requests);
    counter(registry, "api_errors", "JetStream API requests answered with an error", errors);
}

/// The name, help text and value of a gauge that has one series per replica.
type PerReplica = (&'static str, &'static str, fn(&GroupReport) -> u64);

const PER_REPLICA: [PerReplica; 17] = [
    ("replica_purged_index", "Last index purged from the Raft log", |g| g.watermarks.purged),
    ("replica_persisted_index", "Last index fsynced and checkpointed in the store", |g| g.watermarks.persisted),
    ("replica_stored_index", "Last index the store has written to the page cache", |g| g.watermarks.stored),
    ("replica_applied_index", "Last index applied to the store in memory", |g| g.watermarks.applied),
    ("replica_committed_index", "Last index known to be committed", |g| g.watermarks.committed),
    ("replica_accepted_index", "Last index appended to the Raft log in memory", |g| g.watermarks.accepted),
    ("replica_written_index", "Last index the WAL has written to the page cache", |g| g.watermarks.written),
    ("replica_synced_index", "Last index fsynced in the WAL", |g| g.watermarks.synced),
    ("replica_persist_lag_entries", "Applied entries not yet persisted", |g| {
        g.watermarks.applied.saturating_sub(g.watermarks.persisted)
    }),
    ("replica_snapshot_index", "Last index covered by the latest snapshot", |g| g.snapshot.map_or(0, |s| s.index)),
    ("replica_snapshot_async", "1 while the latest snapshot is ahead of the data on disk", |g| {
        g.snapshot.map_or(0, |s| u64::from(s.r#async))
    }),
    ("replica_snapshot_missing_entries", "Entries between the data on disk and the snapshot", |g| {
        g.snapshot.map_or(0, |s| s.missing)
    }),
    ("replica_term", "Raft term", |g| g.term),
    ("replica_leader", "1 while this replica is the leader and a quorum answers it", |g| u64::from(leads_a_quorum(g))),
    ("replica_damaged_messages", "Unreadable messages of an R1 stream whose loss has not been accepted", |g| {
        g.losses
            .iter()
            .filter(|loss| loss.kind == LossKind::Damaged)
            .map(|loss| loss.messages)
            .fold(0, u64::saturating_add)
    }),
    ("replica_unsynced_losses", "Unclean stops that may have lost messages acknowledged before fsync", |g| {
        g.losses.iter().filter(|loss| loss.kind == LossKind::Unsynced).count() as u64
    }),
    ("replica_durability_moving", "1 while a voter of the group is changing its durability settings", |g| {
        u64::from(g.voters.iter().any(|v| v.granted.is_some()))
    }),
];

fn replicas(groups: &[GroupReport], registry: &mut Registry) {
    for (name, help, read) in PER_REPLICA {
        let family = Family::<Replica, Gauge>::default();
        for group in groups {
            family.get_or_create(&Replica { stream: stream_label(group) }).set(whole(read(group)));
        }
        registry.register(name, help, family);
    }
    let phases = Family::<ReplicaPhaseLabels, Gauge>::default();
    for group in groups {
        for phase in PHASES {
            let labels = ReplicaPhaseLabels { stream: stream_label(group), phase: phase.as_str() };
            phases.get_or_create(&labels).set(i64::from(group.phase == phase));
        }
    }
    registry.register("replica_phase", "1 for the replica's current recovery phase, 0 for the others", phases);
}
