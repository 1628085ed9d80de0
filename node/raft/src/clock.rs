//! The clock that leases are measured with.
//!
//! The monotonic clock of Linux stops while its host is suspended, but the other nodes' promises keep expiring. A lease
//! on that clock would outlast them. So the time of every contact that a lease rests on is a [`BootInstant`], in
//! openraft too. A promise that this node gives may be timed by either clock, because keeping it longer is safe.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// Added to the uptime, so that instants before the host's boot can be represented.
const ORIGIN: Duration = Duration::from_secs(1 << 32);

/// A monotonic time that includes the time for which the host was suspended.
#[doc(hidden)]
pub fn uptime() -> Duration {
    match tokio::simulated::clocks() {
        Some(clocks) => Duration::from_nanos(clocks.uptime_ns.unsigned_abs()),
        None => headwater_platform::platform().uptime(),
    }
}

/// A reading of [`uptime`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootInstant(Duration);

impl BootInstant {
    pub(crate) fn now() -> Self {
        Self(ORIGIN + uptime())
    }

    pub(crate) fn elapsed(self) -> Duration {
        Self::now() - self
    }
}

/// Timers run on the monotonic clock, so a suspension makes this late.
pub(crate) fn sleep_until(deadline: BootInstant) -> Sleep {
    sleep(deadline - BootInstant::now())
}

impl openraft::Instant for BootInstant {
    fn now() -> Self {
        Self::now()
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for BootInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for BootInstant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for BootInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for BootInstant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

/// Zero if the other instant is later.
impl Sub for BootInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}
