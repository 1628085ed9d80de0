//! What a crash would cost each replica, and how far a recovery has come. An unknown value has no series.

use std::fmt::Debug;
use std::hash::Hash;
use std::sync::atomic::AtomicU64;

use headwater_admin::wire::GroupReport;
use headwater_admin::wire::replay::{NodeReplays, RecoveryProgress, Replay};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{Replica, stream_label};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Stage {
    stream: String,
    stage: &'static str,
}

type Field<T> = (&'static str, &'static str, fn(&T) -> Option<f64>);

const REPLAY: [Field<Replay>; 4] = [
    ("replica_replay_bytes", "Bytes that the replica would replay after a crash", |r| Some(r.bytes as f64)),
    ("replica_replay_limit_bytes", "The stream's maxReplayBytes, if it has one", |r| Some(r.max_bytes? as f64)),
    ("replica_replay_bytes_per_second", "Rate of the last measured replay", |r| Some(r.bytes_per_second? as f64)),
    ("replica_replay_estimate_seconds", "Time that a replay would take at the last measured rate", |r| {
        Some(r.estimated_ms? as f64 / 1e3)
    }),
];

const PROGRESS: [Field<RecoveryProgress>; 3] = [
    ("replica_recovery_work_done", "Entries that a recovery's stage has applied, or bytes that it has received", |p| {
        Some(p.done as f64)
    }),
    ("replica_recovery_work_expected", "Entries or bytes of the whole stage", |p| Some(p.total as f64)),
    ("replica_recovery_remaining_seconds", "Estimated time until the stage ends", |p| {
        Some(p.remaining_ms? as f64 / 1e3)
    }),
];

pub(super) fn register(groups: &[GroupReport], replays: &NodeReplays, registry: &mut Registry) {
    let replicas: Vec<_> =
        groups.iter().filter_map(|group| Some((stream_label(group), replays.get(&group.group)?))).collect();
    for (name, help, read) in REPLAY {
        let family = Family::<Replica, Gauge<f64, AtomicU64>>::default();
        for (stream, details) in &replicas {
            if let Some(value) = details.replay.as_ref().and_then(read) {
                family.get_or_create(&Replica { stream: stream.clone() }).set(value);
            }
        }
        registry.register(name, help, family);
    }
    for (name, help, read) in PROGRESS {
        let family = Family::<Stage, Gauge<f64, AtomicU64>>::default();
        for (stream, details) in &replicas {
            if let Some(progress) = &details.progress
                && let Some(value) = read(progress)
            {
                family.get_or_create(&Stage { stream: stream.clone(), stage: progress.stage.as_str() }).set(value);
            }
        }
        registry.register(name, help, family);
    }
}
