//! Each replica's last recovery. A replica that has had none has no series.

use std::fmt::Debug;
use std::hash::Hash;
use std::sync::atomic::AtomicU64;

use headwater_admin::wire::{GroupReport, NodeDetails, RecoveryRecord};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{Replica, stream_label};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Cause {
    stream: String,
    cause: &'static str,
}

type Field = (&'static str, &'static str, fn(&RecoveryRecord) -> f64);

const FIELDS: [Field; 8] = [
    ("snapshot_index", "Index of the snapshot that the last recovery started from", |r| r.snapshot_index as f64),
    ("snapshot_async", "1 if the last recovery started from an async snapshot", |r| f64::from(r.snapshot_async)),
    ("persisted_index", "Persisted index at the start of the last recovery", |r| r.persisted_index as f64),
    ("replayed_entries", "Entries that the last recovery replayed from the local disk", |r| r.entries_replayed as f64),
    ("digest_verified", "1 if the last recovery verified its snapshot's digest", |r| f64::from(r.digest_verified)),
    ("fetched_bytes", "Bytes that the last recovery received from peers", |r| r.bytes_fetched as f64),
    ("start_time_seconds", "Unix time at which the last recovery began", |r| {
        r.started_at.ns().unwrap_or(0) as f64 / 1e9
    }),
    ("duration_seconds", "Duration of the last recovery", |r| r.duration_ms as f64 / 1e3),
];

pub(super) fn register(groups: &[GroupReport], details: &NodeDetails, registry: &mut Registry) {
    let records: Vec<(String, RecoveryRecord)> = groups
        .iter()
        .filter_map(|group| Some((stream_label(group), details.get(&group.group)?.last_recovery?)))
        .collect();
    let causes = Family::<Cause, Gauge>::default();
    for (stream, record) in &records {
        causes.get_or_create(&Cause { stream: stream.clone(), cause: record.cause.as_str() }).set(1);
    }
    registry.register("replica_last_recovery_info", "Always 1; the label holds the last recovery's cause", causes);
    for (name, help, read) in FIELDS {
        let family = Family::<Replica, Gauge<f64, AtomicU64>>::default();
        for (stream, record) in &records {
            family.get_or_create(&Replica { stream: stream.clone() }).set(read(record));
        }
        registry.register(format!("replica_last_recovery_{name}"), help, family);
    }
}
