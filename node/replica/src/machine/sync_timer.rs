//! Keeps an R1 stream in sync mode `interval` to its promise: a power loss takes at most one interval of messages.
//!
//! Acks continue during an fsync, so the fsync starts early. If it has not ended when the oldest unsynced write is one
//! interval old, acks wait for it.

use std::time::Duration;

use tokio::time::Instant;

pub(super) struct SyncTimer {
    sync_started: Instant,
    /// The start of the oldest write that no finished sync covers.
    oldest_unsynced: Option<Instant>,
    /// The start of the oldest write that the last sync does not cover, whether or not that has finished.
    oldest_uncovered: Option<Instant>,
    /// The time of the last alarm that was set.
    alarm: Option<Instant>,
}

impl SyncTimer {
    pub(super) fn new(now: Instant) -> Self {
        Self { sync_started: now, oldest_unsynced: None, oldest_uncovered: None, alarm: None }
    }

    pub(super) fn job_started(&mut self, syncs: bool, now: Instant) {
        self.oldest_unsynced.get_or_insert(now);
        if syncs {
            (self.sync_started, self.oldest_uncovered) = (now, None);
        } else {
            self.oldest_uncovered.get_or_insert(now);
        }
    }

    pub(super) fn synced(&mut self) {
        self.oldest_unsynced = self.oldest_uncovered;
    }

    /// Whether to start a sync, which then has a quarter of the interval to finish.
    pub(super) fn is_due(&self, interval: Duration, now: Instant) -> bool {
        now >= self.due_at(interval)
    }

    fn due_at(&self, interval: Duration) -> Instant {
        self.sync_started + interval * 3 / 4
    }

    /// When to wake the stream for its next sync. `None` if that is due already, or an alarm comes in time for it.
    pub(super) fn set_alarm(&mut self, interval: Duration, now: Instant) -> Option<Instant> {
        let due = self.due_at(interval);
        let is_set = self.alarm.is_some_and(|alarm| now < alarm && alarm <= due);
        (now < due && !is_set).then(|| *self.alarm.insert(due))
    }

    /// Whether further acks must wait for a sync.
    pub(super) fn is_overdue(&self, interval: Duration, now: Instant) -> bool {
        self.oldest_unsynced.is_some_and(|oldest| now - oldest >= interval)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(4);

    #[test]
    fn acks_wait_only_once_an_unsynced_write_is_one_interval_old() {
        let start = Instant::now();
        let (mut timer, at) = (SyncTimer::new(start), |seconds| start + Duration::from_secs(seconds));
        assert!(!timer.is_overdue(INTERVAL, at(100)), "an idle stream has nothing to lose");
        timer.job_started(true, at(100));
        timer.synced();
        timer.job_started(false, at(100));
        assert!(!timer.is_due(INTERVAL, at(102)) && timer.is_due(INTERVAL, at(103)));
        timer.job_started(true, at(103));
        timer.job_started(false, at(103));
        assert!(!timer.is_overdue(INTERVAL, at(103)) && timer.is_overdue(INTERVAL, at(104)));
        timer.synced();
        assert!(!timer.is_overdue(INTERVAL, at(106)), "the first write is durable");
        assert!(timer.is_overdue(INTERVAL, at(107)), "the one during the sync is not");
    }

    #[test]
    fn acks_wait_after_exactly_one_interval_however_short_it_is() {
        for interval in [10, 150].map(Duration::from_millis) {
            let start = Instant::now();
            let mut timer = SyncTimer::new(start);
            timer.job_started(true, start);
            assert!(!timer.is_overdue(interval, start + interval * 9 / 10));
            assert!(timer.is_overdue(interval, start + interval));
        }
    }

    #[test]
    fn one_alarm_is_set_at_a_time_unless_the_interval_shrinks() {
        let start = Instant::now();
        let (mut timer, at) = (SyncTimer::new(start), |seconds| start + Duration::from_secs(seconds));
        assert_eq!(timer.set_alarm(2 * INTERVAL, at(0)), Some(at(6)));
        assert_eq!(timer.set_alarm(INTERVAL, at(1)), Some(at(3)));
        timer.job_started(true, at(2));
        assert_eq!(timer.set_alarm(INTERVAL, at(2)), None);
        assert_eq!(timer.set_alarm(INTERVAL, at(3)), Some(at(5)));
        assert_eq!(timer.set_alarm(INTERVAL, at(5)), None, "the sync is due");
    }
}
