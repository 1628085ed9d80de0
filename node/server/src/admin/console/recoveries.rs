//! Merges the last recoveries of a node's replicas, so that a restart is one event and not a thousand.

use headwater_admin::RecoveryCause;
use headwater_admin::wire::RecoveryRecord;
use serde::{Deserialize, Serialize};

/// Recoveries with the same cause that are at most this far apart form one event.
const GAP_MS: u64 = 5_000;
const EVENTS_MAX: usize = 10;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Recovery {
    cause: RecoveryCause,
    start_ms: u64,
    end_ms: u64,
    replicas: u64,
    async_snapshots: u64,
    entries_replayed: u64,
    bytes_fetched: u64,
}

/// The latest events, newest first.
pub(super) fn merge(mut records: Vec<RecoveryRecord>) -> Vec<Recovery> {
    records.sort_by_key(|record| (record.cause.as_str(), record.started_at.ns()));
    let mut events: Vec<Recovery> = records.into_iter().map(Recovery::from).collect();
    events.dedup_by(|next, event| {
        let is_same = next.cause == event.cause && next.start_ms <= event.end_ms.saturating_add(GAP_MS);
        if is_same {
            event.end_ms = event.end_ms.max(next.end_ms);
            event.replicas += next.replicas;
            event.async_snapshots += next.async_snapshots;
            event.entries_replayed += next.entries_replayed;
            event.bytes_fetched += next.bytes_fetched;
        }
        is_same
    });
    events.sort_by_key(|event| std::cmp::Reverse(event.start_ms));
    events.truncate(EVENTS_MAX);
    events
}

impl From<RecoveryRecord> for Recovery {
    fn from(record: RecoveryRecord) -> Self {
        let start_ms = record.started_at.ns().unwrap_or(0) / 1_000_000;
        Self {
            cause: record.cause,
            start_ms,
            end_ms: start_ms.saturating_add(record.duration_ms),
            replicas: 1,
            async_snapshots: record.snapshot_async.into(),
            entries_replayed: record.entries_replayed,
            bytes_fetched: record.bytes_fetched,
        }
    }
}
