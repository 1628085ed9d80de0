//! Limits how often `Stream.status` is written.

use headwater_crds::{ConditionType, FlushMode, StreamStatus};

/// The interval between writes of changed indexes while a step is in progress, or a replica recovers or drains (ms).
pub const INDEX_WRITE_BUSY_MS: i64 = 10_000;
/// The interval for a steady stream whose lag has changed in magnitude, or whose counts have jumped (ms).
pub const INDEX_WRITE_LAG_MS: i64 = 60_000;
/// The interval for an empty stream that has received messages (ms).
const FIRST_MESSAGES_MS: i64 = 15_000;
/// The interval otherwise (ms).
pub const INDEX_WRITE_STEADY_MS: i64 = 600_000;

/// Whether a new status is worth a write, `since_ms` after the last one.
///
/// A change of state or wording is written at once. Changed numbers alone are written only at intervals, because every
/// write is sent to all watchers of the object.
pub fn write_due(old: &StreamStatus, new: &StreamStatus, since_ms: i64) -> bool {
    if without_numbers(old) != without_numbers(new) {
        return true;
    }
    if without_timestamps(old) == without_timestamps(new) {
        return false;
    }
    let busy = new.operation.is_some()
        || new.replicas.iter().any(|replica| !replica.phase.serves())
        || !(old.progress.is_empty() && new.progress.is_empty())
        || new.flush.as_ref().is_some_and(|flush| flush.mode == FlushMode::Draining);
    let pause = match busy {
        true => INDEX_WRITE_BUSY_MS,
        false if old.messages == Some(0) && new.messages > old.messages => FIRST_MESSAGES_MS,
        false if lag(old) != lag(new) || counts_jumped(old, new) || origin_lags(old).ne(origin_lags(new)) => {
            INDEX_WRITE_LAG_MS
        }
        false => INDEX_WRITE_STEADY_MS,
    };
    since_ms >= pause
}

/// Whether the number of messages, bytes or consumers has changed by more than a tenth.
fn counts_jumped(old: &StreamStatus, new: &StreamStatus) -> bool {
    [(old.messages, new.messages), (old.bytes, new.bytes), (old.consumers, new.consumers)]
        .into_iter()
        .filter_map(|(old, new)| old.zip(new))
        .any(|(old, new)| old.abs_diff(new) > old.unsigned_abs() / 10)
}

/// The magnitude of the persist lag in powers of 1,000: 0 below a thousand entries, 1 below a million, and so on.
fn lag(status: &StreamStatus) -> Option<u32> {
    Some(status.max_persist_lag?.checked_ilog10().unwrap_or(0) / 3)
}

/// The order of magnitude of each origin's lag. Zero has its own.
fn origin_lags(status: &StreamStatus) -> impl Iterator<Item = Option<u32>> {
    status.mirror.iter().chain(&status.sources).map(|origin| origin.lag?.checked_ilog10())
}

/// The status without its observation times, so that an idle stream causes no writes.
fn without_timestamps(status: &StreamStatus) -> StreamStatus {
    let mut status = status.clone();
    status.replicas.iter_mut().for_each(|replica| replica.observed_at = None);
    status
}

/// The status without the values that change constantly.
fn without_numbers(status: &StreamStatus) -> StreamStatus {
    let mut status = status.clone();
    status.commit_index = None;
    status.max_persist_lag = None;
    // Keep only whether each count is known, so that a change of that is written at once.
    for count in [&mut status.messages, &mut status.bytes, &mut status.consumers] {
        *count = count.and(Some(0));
    }
    for origin in status.mirror.iter_mut().chain(&mut status.sources) {
        origin.lag = origin.lag.and(Some(0));
        origin.error.iter_mut().for_each(without_digits);
    }
    for replica in &mut status.replicas {
        replica.applied_index = None;
        replica.persisted_index = None;
        replica.synced_index = None;
        replica.observed_at = None;
        // Under load a snapshot turns async and back with every flush.
        replica.snapshot = None;
        replica.message.iter_mut().for_each(without_digits);
    }
    status.progress.clear();
    for replay in status.replays.values_mut() {
        (replay.bytes, replay.estimated_ms) = (0, None);
    }
    // Another loss may differ from the last only in its time.
    for condition in status.conditions.iter_mut().filter(|it| it.r#type != ConditionType::DataLost.as_str()) {
        without_digits(&mut condition.message);
    }
    status
}

/// Messages about waits contain indexes and ages. Only a change of their words counts.
fn without_digits(text: &mut String) {
    text.retain(|c| !c.is_ascii_digit());
}
