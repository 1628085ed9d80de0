//! Decides whether a stream's acknowledgements have waited for overdue fsyncs long enough for its status to say so.
//!
//! Short waits add up, so a disk that is always a little too slow is reported, and a hiccup is not.

use std::time::{Duration, Instant};

/// Waits add up for this long, and a report lasts this long after them.
const WINDOW: Duration = Duration::from_secs(5);
const STARTS_REPORT: Duration = Duration::from_millis(500);
/// Less than it takes to start one, so that the status of a disk near the limit does not flap.
const RENEWS_REPORT: Duration = Duration::from_millis(100);

/// A *position* is any number that grows with the stream's writes.
#[derive(Debug, Default)]
pub struct SyncWaits {
    /// Since when acknowledgements wait, and for which position.
    current: Option<(Instant, u64)>,
    /// The end of the first wait that has led to no report yet, and the sum of the waits from that one on.
    recent: Option<(Instant, Duration)>,
    reported_until: Option<Instant>,
}

impl SyncWaits {
    /// An acknowledgement waits until `position` is synced.
    pub fn wait_for(&mut self, position: u64, now: Instant) {
        self.current = Some((self.current.map_or(now, |(since, _)| since), position));
    }

    /// Everything up to `position` is synced.
    pub fn synced(&mut self, position: u64, now: Instant) {
        let Some((since, _)) = self.current.take_if(|(_, awaited)| *awaited <= position) else { return };
        let (first, sum) = self.sum_with(since, now);
        let needed = if self.is_reported(now) { RENEWS_REPORT } else { STARTS_REPORT };
        if sum >= needed {
            (self.recent, self.reported_until) = (None, Some(now + WINDOW));
        } else {
            self.recent = Some((first, sum));
        }
    }

    #[must_use]
    pub fn are_notable(&self, now: Instant) -> bool {
        self.is_reported(now) || self.current.is_some_and(|(since, _)| self.sum_with(since, now).1 >= STARTS_REPORT)
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.current.is_some()
    }

    fn is_reported(&self, now: Instant) -> bool {
        self.reported_until.is_some_and(|until| now < until)
    }

    /// What `recent` becomes with a wait from `since` until `now`.
    fn sum_with(&self, since: Instant, now: Instant) -> (Instant, Duration) {
        let (first, sum) = self.recent.filter(|(first, _)| since < *first + WINDOW).unwrap_or((now, Duration::ZERO));
        (first, sum + now.saturating_duration_since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_waits_add_up_to_a_report_that_outlasts_them_and_hiccups_do_not() {
        let (start, mut waits) = (Instant::now(), SyncWaits::default());
        let at = |ms: u64| start + Duration::from_millis(ms);
        let mut is_notable_after = |from: u64, to: u64| {
            waits.wait_for(from, at(from));
            waits.synced(from, at(to));
            waits.are_notable(at(to))
        };
        assert!((0..60).all(|second| !is_notable_after(second * 1000, second * 1000 + 50)));
        let slow = [70_000, 70_250, 70_500, 70_750].map(|from| is_notable_after(from, from + 150));
        assert_eq!(slow, [false, false, false, true]);
        assert!(is_notable_after(74_000, 74_150));
        assert!(waits.are_notable(at(79_000)) && !waits.are_notable(at(79_150)));
        waits.wait_for(90_000, at(90_000));
        waits.synced(89_999, at(90_100));
        assert!(!waits.are_notable(at(90_400)) && waits.are_notable(at(90_500)));
    }
}
