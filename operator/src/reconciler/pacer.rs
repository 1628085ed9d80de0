//! Limits the rate of status writes that change only numbers, however many objects are busy.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The time between two writes: 120 a minute.
const SPACING: Duration = Duration::from_millis(500);
/// How much unused time is kept, so that a few objects never wait.
const BURST: Duration = Duration::from_secs(10);

/// Hands out times to write, first come, first served.
#[derive(Default)]
pub(crate) struct Pacer {
    /// The last request, and how far its time to write was ahead of the burst's start.
    last: Mutex<Option<(Instant, Duration)>>,
}

impl Pacer {
    /// The earliest time for one more write.
    pub(crate) fn reserve(&self) -> Instant {
        let mut last = self.last.lock();
        let now = Instant::now();
        let used = last.map_or(Duration::ZERO, |(at, used)| used.saturating_sub(now - at)) + SPACING;
        *last = Some((now, used));
        now + used.saturating_sub(BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_few_writes_go_at_once_and_the_rest_in_order_at_a_fixed_rate() {
        let pacer = Pacer::default();
        for _ in 0..2 {
            let start = Instant::now();
            let waits: Vec<_> = (0..260).map(|_| pacer.reserve() - start).collect();
            assert_eq!([waits[19], waits[139], waits[259]], [0, 60, 120].map(Duration::from_secs));
            // Idle time earns no larger burst.
            tokio::time::advance(Duration::from_secs(3600)).await;
        }
    }
}
