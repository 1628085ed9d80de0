//! Limits the rate at which a node sends snapshots. All of its transfers share one budget, and take turns by chunk.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::connection::CHUNK_TIMEOUT;

/// No chunk waits longer than this, even if that exceeds the rate. Its receiver would consider the sender dead, and
/// the transfer would never end.
const WAIT_MAX: Duration = Duration::from_secs(CHUNK_TIMEOUT.as_secs() / 2);

/// The default has no limit.
#[derive(Default)]
pub(crate) struct Throttle {
    /// 0 means no limit.
    bytes_per_second: u64,
    /// When the chunks that were admitted so far have used up their time.
    free_at: Mutex<Option<Instant>>,
}

impl Throttle {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, free_at: Mutex::default() }
    }

    /// Waits until a chunk of this size may be sent.
    pub(super) async fn admit(&self, bytes: usize) {
        let Some(ns) = (bytes as u64 * 1_000_000_000).checked_div(self.bytes_per_second) else { return };
        let start = {
            let (mut free_at, now) = (self.free_at.lock(), Instant::now());
            let start = free_at.unwrap_or(now).clamp(now, now + WAIT_MAX);
            *free_at = Some(start + Duration::from_nanos(ns));
            start
        };
        sleep_until(start).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    /// The whole seconds that concurrent transfers of five chunks of 1000 bytes take.
    async fn seconds(throttle: &Throttle, transfers: usize) -> u64 {
        let began = Instant::now();
        let transfer = |_| async move {
            for _ in 0..5 {
                throttle.admit(1000).await;
            }
        };
        join_all((0..transfers).map(transfer)).await;
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn transfers_share_one_budget_which_idle_time_does_not_raise() {
        let throttle = Throttle::new(1000);
        for (transfers, expected) in [(1, 4), (4, 19)] {
            assert_eq!(seconds(&throttle, transfers).await, expected);
            tokio::time::advance(Duration::from_secs(100)).await;
        }
        assert_eq!(seconds(&Throttle::default(), 4).await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn no_rate_makes_a_receiver_time_out() {
        assert_eq!(seconds(&Throttle::new(1), 1).await, 4 * WAIT_MAX.as_secs());
    }
}
