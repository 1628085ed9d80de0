//! The clocks of a simulation. All of them follow tokio's paused clock, which advances only when every task waits.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::time::Duration;

use tokio::simulated::Clocks;
use tokio::time::shared::Instant;

use crate::Process;

pub(crate) const UPTIME_AT_START: Duration = Duration::from_secs(1_000_000);
const EPOCH_NS: u64 = 1_700_000_000_000_000_000;

thread_local! {
    static START: OnceCell<Instant> = const { OnceCell::new() };
    static SUSPENDED_HOSTS: Cell<usize> = const { Cell::new(0) };
    /// [`awake_ms`] and [`elapsed`] when that number last changed.
    static AWAKE: Cell<(u64, Duration)> = const { Cell::new((0, Duration::ZERO)) };
}

/// The simulated time since the simulation began.
pub fn elapsed() -> Duration {
    since_start(Instant::now())
}

/// The part of [`elapsed`] in which no host was suspended. No host's monotonic clock is slower.
pub fn awake_ms() -> u64 {
    let (before_ms, since) = AWAKE.get();
    before_ms + if SUSPENDED_HOSTS.get() == 0 { (elapsed() - since).as_millis() as u64 } else { 0 }
}

pub(crate) fn count_suspended(change: isize) {
    AWAKE.set((awake_ms(), elapsed()));
    SUSPENDED_HOSTS.set(SUSPENDED_HOSTS.get().saturating_add_signed(change));
}

/// What a correct wall clock shows, in nanoseconds since the Unix epoch.
pub fn true_time_ns() -> u64 {
    EPOCH_NS + elapsed().as_nanos() as u64
}

fn since_start(now: Instant) -> Duration {
    now - START.with(|start| *start.get_or_init(|| now))
}

/// Sets the standard library's clock to tokio's, and returns that. Call it before a task runs.
pub(crate) fn synchronize() -> Instant {
    let now = Instant::now();
    headwater_sim_libc::set_time(UPTIME_AT_START + since_start(now));
    now
}

pub(crate) fn read(process: Option<&Process>) -> Clocks {
    let elapsed = elapsed();
    Clocks {
        uptime_ns: (UPTIME_AT_START + elapsed).as_nanos() as i64,
        system_ns: (EPOCH_NS + elapsed.as_nanos() as u64) as i64
            + process.map_or(0, Process::clock_ahead_ms) * 1_000_000,
        offset_ns: process.map_or_else(|| Arc::new(i64::MIN.into()), |process| Arc::clone(&process.clock_offset_ns)),
    }
}
