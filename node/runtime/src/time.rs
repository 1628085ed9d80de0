//! Tokio's monotonic clock and timers, which stop while a simulated host is suspended.
//!
//! All processes of a simulation share tokio's clock. Each sees it behind by its *lag*, the time for which its host has
//! been suspended. A timer that fires early by that measure is set again. Outside a simulation there is no lag.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::{Pending, pending};
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::task::coop::unconstrained;
/// The clock that never stops, for the simulator itself.
pub use tokio::time as shared;
pub use tokio::time::*;

/// Longer waits are shortened to this, so that their deadlines do not overflow.
const WAIT_MAX: Duration = Duration::from_secs(30 * 365 * 86_400);

thread_local! {
    static LAG: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Sets the lag of the process that runs next on the calling thread.
pub fn set_lag(lag: Duration) {
    LAG.set(lag);
}

/// See [`tokio::time::Instant`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(shared::Instant);

impl Instant {
    #[must_use]
    pub fn now() -> Self {
        Self(shared::Instant::now() - LAG.get())
    }

    #[must_use]
    pub fn from_std(instant: std::time::Instant) -> Self {
        Self(instant.into())
    }

    #[must_use]
    pub fn into_std(self) -> std::time::Instant {
        self.0.into()
    }

    #[must_use]
    pub fn elapsed(&self) -> Duration {
        Self::now() - *self
    }

    #[must_use]
    pub fn duration_since(&self, earlier: Self) -> Duration {
        *self - earlier
    }

    #[must_use]
    pub fn saturating_duration_since(&self, earlier: Self) -> Duration {
        *self - earlier
    }

    #[must_use]
    pub fn checked_duration_since(&self, earlier: Self) -> Option<Duration> {
        self.0.checked_duration_since(earlier.0)
    }

    #[must_use]
    pub fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    #[must_use]
    pub fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }

    /// When the shared clock gets here, unless the host is suspended again.
    fn shared(self) -> shared::Instant {
        self.0 + LAG.get()
    }
}

impl From<std::time::Instant> for Instant {
    fn from(instant: std::time::Instant) -> Self {
        Self::from_std(instant)
    }
}

impl From<Instant> for std::time::Instant {
    fn from(instant: Instant) -> Self {
        instant.into_std()
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

/// Zero if the other instant is later.
impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

/// See [`tokio::time::sleep`].
pub fn sleep(duration: Duration) -> Sleep {
    sleep_until(Instant::now() + duration.min(WAIT_MAX))
}

/// See [`tokio::time::sleep_until`].
pub fn sleep_until(deadline: Instant) -> Sleep {
    Sleep { deadline, timer: Box::pin(shared::sleep_until(deadline.shared())) }
}

/// See [`tokio::time::Sleep`].
#[derive(Debug)]
#[must_use = "futures do nothing unless they are polled"]
pub struct Sleep {
    deadline: Instant,
    timer: Pin<Box<shared::Sleep>>,
}

impl Sleep {
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    pub fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        self.deadline = deadline;
        self.timer.as_mut().reset(deadline.shared());
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let due = self.deadline.shared();
        if self.timer.deadline() < due {
            self.timer.as_mut().reset(due);
        }
        self.timer.as_mut().poll(cx)
    }
}

/// See [`tokio::time::timeout`].
pub fn timeout<F: IntoFuture>(duration: Duration, future: F) -> Timeout<F::IntoFuture> {
    timeout_at(Instant::now() + duration.min(WAIT_MAX), future)
}

/// See [`tokio::time::timeout_at`].
pub fn timeout_at<F: IntoFuture>(deadline: Instant, future: F) -> Timeout<F::IntoFuture> {
    let (future, due) = (Box::pin(future.into_future()), deadline.shared());
    Timeout { future, deadline, due, timer: Box::pin(shared::timeout_at(due, pending())) }
}

/// See [`tokio::time::Timeout`].
#[must_use = "futures do nothing unless they are polled"]
pub struct Timeout<F> {
    future: Pin<Box<F>>,
    deadline: Instant,
    /// When `timer` fires.
    due: shared::Instant,
    /// Only a timeout of tokio's can make the error.
    timer: Pin<Box<shared::Timeout<Pending<Infallible>>>>,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, error::Elapsed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(cx) {
            return Poll::Ready(Ok(output));
        }
        let due = self.deadline.shared();
        if self.due < due {
            self.due = due;
            self.timer.set(shared::timeout_at(due, pending()));
        }
        // A future that always uses up its task's budget must time out too.
        let Err(elapsed) = ready!(pin!(unconstrained(self.timer.as_mut())).poll(cx));
        Poll::Ready(Err(elapsed))
    }
}

/// See [`tokio::time::interval`].
#[must_use]
pub fn interval(period: Duration) -> Interval {
    interval_at(Instant::now(), period)
}

/// See [`tokio::time::interval_at`].
#[must_use]
pub fn interval_at(start: Instant, period: Duration) -> Interval {
    Interval { ticks: shared::interval_at(start.shared(), period), lag: LAG.get() }
}

/// See [`tokio::time::Interval`].
#[derive(Debug)]
pub struct Interval {
    ticks: shared::Interval,
    /// The lag when the next tick was set.
    lag: Duration,
}

impl Interval {
    pub fn set_missed_tick_behavior(&mut self, behavior: MissedTickBehavior) {
        self.ticks.set_missed_tick_behavior(behavior);
    }

    pub async fn tick(&mut self) -> Instant {
        loop {
            let due = Instant(self.ticks.tick().await - self.lag);
            if std::mem::replace(&mut self.lag, LAG.get()) >= LAG.get() {
                return due;
            }
            self.ticks.reset_at(due.shared());
        }
    }
}
