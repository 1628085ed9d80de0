//! The node's only wall clock. A running node steers it, so that a wrong system clock does not reach its streams (ADR
//! 47).

use std::sync::atomic::{AtomicI64, Ordering};

use headwater_core::ids::Timestamp;

const NOT_STEERED: i64 = i64::MIN;
/// A reading that took longer than this was preempted.
const READING_NS_MAX: i64 = 20_000;
const READINGS_MAX: usize = 8;

/// The wall-clock time minus [`uptime_ns`].
static OFFSET_NS: AtomicI64 = AtomicI64::new(NOT_STEERED);

/// Now, in nanoseconds since the Unix epoch.
pub fn now() -> Timestamp {
    let ns = match with_offset(|offset| offset.load(Ordering::Relaxed)) {
        NOT_STEERED => system_ns(),
        offset => uptime_ns().saturating_add(offset),
    };
    Timestamp::new(u64::try_from(ns).unwrap_or(0))
}

/// Makes [`now`] run `offset_ns` ahead of [`uptime_ns`], whatever happens to the system clock.
#[doc(hidden)]
pub fn steer(offset_ns: i64) {
    with_offset(|offset| offset.store(offset_ns, Ordering::Relaxed));
}

fn with_offset<T>(access: impl FnOnce(&AtomicI64) -> T) -> T {
    match tokio::simulated::clocks() {
        Some(clocks) => access(&clocks.offset_ns),
        None => access(&OFFSET_NS),
    }
}

/// A monotonic clock, which setting the system clock does not affect.
#[doc(hidden)]
pub fn uptime_ns() -> i64 {
    if let Some(clocks) = tokio::simulated::clocks() {
        return clocks.uptime_ns;
    }
    i64::try_from(headwater_platform::platform().uptime().as_nanos()).unwrap_or(i64::MAX)
}

/// How far the system clock is ahead of [`uptime_ns`]. That changes only when the system clock is set.
#[doc(hidden)]
pub fn system_offset_ns() -> i64 {
    let mut offset = 0;
    for _ in 0..READINGS_MAX {
        let before = uptime_ns();
        offset = system_ns() - before;
        if uptime_ns() - before <= READING_NS_MAX {
            break;
        }
    }
    offset
}

#[expect(clippy::disallowed_methods, reason = "this is the one place that reads the wall clock")]
fn system_ns() -> i64 {
    if let Some(clocks) = tokio::simulated::clocks() {
        return clocks.system_ns;
    }
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}
