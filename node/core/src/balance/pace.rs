//! When the nodes are polled for a plan.

/// A cluster is quiet after this time without a move or another change.
const QUIET_AFTER_MS: u64 = 30_000;
/// A poll costs in proportion to the streams, so a quiet cluster with very many is polled less often.
const QUIET_INTERVAL_MS_PER_STREAM: u64 = 1;

/// Skips polls of a quiet cluster. `C` describes the cluster: another value is a change.
#[derive(Debug)]
pub struct Pace<C> {
    seen: Option<C>,
    changed_ms: u64,
    polled_ms: u64,
}

impl<C> Default for Pace<C> {
    fn default() -> Self {
        Self { seen: None, changed_ms: 0, polled_ms: 0 }
    }
}

impl<C: PartialEq> Pace<C> {
    /// Whether to poll now. `now_ms` is a monotonic time.
    pub fn take_poll(&mut self, cluster: C, streams: usize, now_ms: u64) -> bool {
        if self.seen.as_ref() != Some(&cluster) {
            (self.seen, self.changed_ms) = (Some(cluster), now_ms);
        }
        let is_due = now_ms < self.changed_ms + QUIET_AFTER_MS
            || now_ms >= self.polled_ms + QUIET_INTERVAL_MS_PER_STREAM * streams as u64;
        if is_due {
            self.polled_ms = now_ms;
        }
        is_due
    }

    /// A move was planned.
    pub fn moved(&mut self, now_ms: u64) {
        self.changed_ms = now_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which it polls, when asked every second.
    fn polls(pace: &mut Pace<u8>, cluster: u8, streams: usize, seconds: std::ops::Range<u64>) -> Vec<u64> {
        seconds.filter(|second| pace.take_poll(cluster, streams, second * 1000)).collect()
    }

    #[test]
    fn only_a_quiet_cluster_with_many_streams_is_polled_less_often() {
        assert_eq!(polls(&mut Pace::default(), 0, 100, 0..60).len(), 60);
        let mut pace = Pace::default();
        assert_eq!(polls(&mut pace, 0, 10_000, 0..30).len(), 30);
        assert_eq!(polls(&mut pace, 0, 10_000, 30..60), [39, 49, 59]);
    }

    #[test]
    fn a_change_or_a_move_ends_the_quiet() {
        let mut pace = Pace::default();
        polls(&mut pace, 0, 10_000, 0..60);
        assert_eq!(polls(&mut pace, 1, 10_000, 60..95).len(), 30);
        pace.moved(95_000);
        assert_eq!(polls(&mut pace, 1, 10_000, 95..130).len(), 30);
    }
}
