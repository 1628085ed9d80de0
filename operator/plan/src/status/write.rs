//! When a status is worth a write.

use headwater_crds::{FlushMode, StreamStatus};

/// Longest time between two writes of index numbers while a replica recovers or drains (ms).
pub const INDEX_WRITE_BUSY_MS: i64 = 10_000;
/// The same when all is steady, and stores lag behind by another order of magnitude or a count has jumped (ms).
pub const INDEX_WRITE_LAG_MS: i64 = 60_000;
/// The same when they do not: a thousand streams in use are then a hundred writes a minute (ms).
pub const INDEX_WRITE_STEADY_MS: i64 = 600_000;

/// Whether a new status is worth a write, `since_ms` after the last one.
///
/// Words are written at once; index numbers alone only every so often, because every write goes to
/// all watchers of the object.
pub fn write_due(old: &StreamStatus, new: &StreamStatus, since_ms: i64) -> bool {
    if quiet(old) != quiet(new) {
        return true;
    }
    if dateless(old) == dateless(new) {
        return false;
    }
    let busy = new.operation.is_some()
        || new.replicas.iter().any(|replica| !replica.phase.serves())
        || new.flush.as_ref().is_some_and(|flush| flush.mode == FlushMode::Draining);
    let pause = match busy {
        true => INDEX_WRITE_BUSY_MS,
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

/// How far stores lag behind the log, by thousands: less than one, than a thousand of them, and so on.
fn lag(status: &StreamStatus) -> Option<u32> {
    Some(status.max_persist_lag?.checked_ilog10().unwrap_or(0) / 3)
}

/// The order of magnitude of each origin's lag. Zero has its own.
fn origin_lags(status: &StreamStatus) -> impl Iterator<Item = Option<u32>> {
    status.mirror.iter().chain(&status.sources).map(|origin| origin.lag?.checked_ilog10())
}

/// The status without when it was seen: that alone is no news, and a stream at rest is not written.
fn dateless(status: &StreamStatus) -> StreamStatus {
    let mut status = status.clone();
    status.replicas.iter_mut().for_each(|replica| replica.observed_at = None);
    status
}

/// The status without what changes all the time.
fn quiet(status: &StreamStatus) -> StreamStatus {
    let mut status = status.clone();
    status.commit_index = None;
    status.max_persist_lag = None;
    // That a count has become known, or unknown, is written at once.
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
    for condition in &mut status.conditions {
        without_digits(&mut condition.message);
    }
    status
}

/// Messages of waits carry indexes and ages; a change of the words is what counts.
fn without_digits(text: &mut String) {
    text.retain(|c| !c.is_ascii_digit());
}
