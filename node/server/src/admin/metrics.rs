//! `/metrics` in Prometheus' text format.
//!
//! Every scrape reads what the node knows anyway; nothing is counted twice for it.

mod lag;
mod last_recovery;

use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use headwater_crds::ReplicaPhase;
use headwater_plan::redundancy::leads_a_quorum;
use headwater_plan::wire::{GroupReport, LossKind};
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::error::Refusal;
use super::{Admin, recovery};

const TEXT: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// A node exits when its WAL fails, so the next process reports the failure, for this long.
const WAL_FAULT_SECONDS: u64 = 15 * 60;

/// Every phase, so that the one a replica has left reads 0.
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
    /// Empty for the catalogue.
    stream: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReplicaPhaseLabels {
    stream: String,
    phase: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Build {
    version: &'static str,
}

pub(super) async fn get(State(admin): State<Arc<Admin>>) -> Result<Response, Refusal> {
    let mut registry = Registry::with_prefix("headwater");
    node(&admin, &mut registry);
    wal(&admin, &mut registry);
    let groups = recovery::report(&admin.context).groups;
    let details = recovery::details(&admin.context);
    let lag = lag::collect(&admin.context).await;
    let encoded = admin.context.aside(move |_| {
        replicas(&groups, &mut registry);
        last_recovery::register(&groups, &details, &mut registry);
        lag::register(lag, &mut registry);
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

fn node(admin: &Admin, registry: &mut Registry) {
    let help = "Credential and certificate files whose changed content was rejected";
    gauge(registry, "config_reload_errors", help, super::config::reload_errors(admin));
    let context = &admin.context;
    let build = Family::<Build, Gauge>::default();
    build.get_or_create(&Build { version: env!("CARGO_PKG_VERSION") }).set(1);
    registry.register("build_info", "Always 1; the label holds the version", build);
    gauge(registry, "uptime_seconds", "Seconds since the node started", context.started.elapsed().as_secs());
    let meta = context.meta.state();
    gauge(registry, "meta_leader", "1 while this node leads the catalog", i64::from(context.meta.leads()));
    let known = meta.as_ref().is_some_and(|m| m.has_leader());
    gauge(registry, "meta_leader_known", "1 while the catalog has a leader with a quorum", i64::from(known));
    let members = context.meta.current_nodes().len();
    gauge(registry, "members", "Nodes that belong to the cluster, this one included", members);
    gauge(registry, "peers_up", "Peers this node is connected to", context.transport.peers().len());
    gauge(registry, "peers_corrupt", "Peers that are down with a corrupt store", crate::repair::corrupt_peers(context));
    let set_aside = context.repair.set_aside_bytes();
    gauge(registry, "store_set_aside_bytes", "Size of the corrupt stores that were set aside", set_aside);
    gauge(registry, "format_level", "Highest format level this node writes", context.format_level.get().get());
    let maintenance = admin.maintenance.remaining().map_or(0, |left| left.as_secs().max(1));
    gauge(registry, "maintenance_seconds", "Seconds of maintenance mode (no leadership) remaining", maintenance);

    if let Some(space) = context.space.report() {
        gauge(registry, "store_free_bytes", "Bytes free on the store's file system", space.free_bytes);
        gauge(registry, "store_min_free_bytes", "Bytes that must be free for new messages", space.min_free_bytes);
        gauge(registry, "store_low", "1 while low free space blocks new messages", i64::from(space.is_low));
    }

    let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
    let scrub = &context.scrub;
    counter(registry, "scrub_bytes", "Bytes of stored messages verified by the scrubber", read(&scrub.bytes));
    counter(registry, "scrub_passes", "Completed scrub passes over the whole store", read(&scrub.passes));
    counter(registry, "scrub_damaged_blocks", "Corrupt blocks found by the scrubber", read(&scrub.damaged));

    let stats = context.broker.stats();
    gauge(registry, "connections", "Client connections", stats.connections);
    gauge(registry, "subscriptions", "Client subscriptions", stats.subscriptions);
    counter(registry, "accepted_connections", "Client connections accepted", stats.total_connections);
    counter(registry, "in_messages", "Messages received from clients", stats.in_msgs);
    counter(registry, "in_bytes", "Payload bytes received from clients", stats.in_bytes);
    counter(registry, "out_messages", "Messages sent to clients", stats.out_msgs);
    counter(registry, "out_bytes", "Payload bytes sent to clients", stats.out_bytes);
    counter(registry, "slow_consumers", "Clients disconnected for reading too slowly", stats.slow_consumers);
    let (requests, errors) = context.api_counts();
    counter(registry, "api_requests", "JetStream API requests", requests);
    counter(registry, "api_errors", "JetStream API requests answered with an error", errors);
}

fn wal(admin: &Admin, registry: &mut Registry) {
    let stats = admin.context.wal.stats();
    gauge(registry, "wal_segments", "WAL segment files that hold records", stats.segment_count);
    gauge(registry, "wal_segment_bytes", "Size of the WAL segment files that hold records", stats.segment_bytes);
    gauge(registry, "wal_queued_bytes", "Bytes queued for writing to the WAL", stats.queued_bytes);
    gauge(registry, "wal_unsynced_records", "WAL records written but not yet fsynced", stats.unsynced_records);
    let is_recent = admin.context.started.elapsed().as_secs() < WAL_FAULT_SECONDS;
    let failed = stats.failure.is_some() || (is_recent && admin.context.last_run.stop.log_failed);
    gauge(
        registry,
        "wal_failed",
        "1 for 15 minutes after a failed WAL write or fsync restarted the node",
        i64::from(failed),
    );
    let damaged = stats.damage.is_some() || (is_recent && admin.context.repair.has_set_store_aside());
    gauge(
        registry,
        "wal_damaged",
        "1 if the WAL is corrupt, and for 15 minutes after a self-repair",
        i64::from(damaged),
    );
    counter(registry, "wal_writes", "Vectored writes to the WAL", stats.write_count);
    counter(registry, "wal_written_bytes", "Bytes written to the WAL", stats.written_bytes);
    counter(registry, "wal_syncs", "WAL fsync calls", stats.sync_count);
    let syncing = Counter::<f64, AtomicU64>::default();
    syncing.inc_by(stats.syncing.as_secs_f64());
    registry.register("wal_sync_seconds", "Time spent in WAL fsync calls", syncing);
    counter(registry, "wal_rewritten_records", "Live records moved out of old segments", stats.rewritten_record_count);
}

/// One gauge a replica.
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
            family.get_or_create(&Replica { stream: label(&group.stream) }).set(whole(read(group)));
        }
        registry.register(name, help, family);
    }
    let phases = Family::<ReplicaPhaseLabels, Gauge>::default();
    for group in groups {
        for phase in PHASES {
            let labels = ReplicaPhaseLabels { stream: label(&group.stream), phase: phase.as_str() };
            phases.get_or_create(&labels).set(i64::from(group.phase == phase));
        }
    }
    registry.register("replica_phase", "1 for the replica's current recovery phase, 0 for the others", phases);
}
