//! Lag as time: the ages of each consumer's oldest undelivered and oldest unacknowledged message.
//!
//! A message's time may have to be read from disk, so a scrape has a deadline for these reads. It reports the ages that
//! it has by then, and counts the other consumers.

use std::collections::HashMap;
use std::time::Duration;

use futures::StreamExt as _;
use headwater_core::consumer::OldestMessages;
use headwater_core::ids::Timestamp;
use headwater_replica::Replica;
use tokio::time::Instant;

use super::consumer::Consumer;
use crate::admin::streams::consumers;
use crate::runtime::TimeSlice;
use crate::shard::LocalStreams;

/// The time that one scrape spends on ages, over all streams.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Each stream has one read under way at most, so this limits the reads that compete with deliveries.
const CONCURRENT_STREAMS: usize = 8;

/// The adjectives of the two messages, in the order of [`Ages`].
pub(super) const KINDS: [&str; 2] = ["undelivered", "unacknowledged"];

/// In seconds, and 0 if there is no such message.
pub(super) type Ages = [f64; KINDS.len()];

struct Backlog {
    paused: bool,
    /// The backlog starts after this sequence.
    ack_floor: u64,
    ages: Option<Ages>,
}

/// The consumers of one stream that have undelivered or unacknowledged messages, by name.
pub(super) struct Backlogs(HashMap<String, Backlog>);

impl Backlogs {
    pub(super) fn new(all: &[Consumer]) -> Self {
        let backlog = |c: &Consumer| Backlog { paused: c.paused, ack_floor: c.ack_floor, ages: None };
        Self(all.iter().filter(|c| c.has_backlog()).map(|c| (c.name.clone(), backlog(c))).collect())
    }

    /// The consumers that are furthest behind come first, because they decide the maximum. Paused ones come last.
    fn in_reading_order(&self) -> Vec<String> {
        let mut order: Vec<_> =
            self.0.iter().map(|(name, backlog)| (backlog.paused, backlog.ack_floor, name)).collect();
        order.sort_unstable();
        order.into_iter().map(|(_, _, name)| name.clone()).collect()
    }

    fn record(&mut self, found: &HashMap<String, OldestMessages>, now: Timestamp) {
        let age = |stored: Option<Timestamp>| stored.map_or(0.0, |at| (now.since_ns(at) / 1_000_000) as f64 / 1e3);
        for (name, backlog) in &mut self.0 {
            backlog.ages = found.get(name).map(|oldest| [oldest.undelivered, oldest.unacknowledged].map(age));
        }
    }

    async fn read(&mut self, streams: &LocalStreams, replica: &Replica, deadline: Instant) {
        // The clock is read first, so that a slow disk does not make a consumer look late.
        let now = headwater_host::clock::now();
        let found = consumers::oldest_messages(streams, replica, self.in_reading_order(), deadline).await;
        self.record(&found, now);
    }

    /// `None` if the consumer's ages were not read in time.
    pub(super) fn of(&self, consumer: &str) -> Option<Ages> {
        self.0.get(consumer).map_or(Some(Ages::default()), |backlog| backlog.ages)
    }

    /// The highest known ages of the consumers that are not paused. `None` if they have backlogs, and none was read.
    pub(super) fn max(&self) -> Option<Ages> {
        let mut active = self.0.values().filter(|backlog| !backlog.paused).peekable();
        if active.peek().is_none() {
            return Some(Ages::default());
        }
        active.filter_map(|backlog| backlog.ages).reduce(|a, b| [a[0].max(b[0]), a[1].max(b[1])])
    }

    /// How many consumers' ages were not read in time.
    pub(super) fn unknown(&self) -> u64 {
        self.0.values().filter(|backlog| backlog.ages.is_none()).count() as u64
    }
}

/// Reads ages for at most [`TIMEOUT`]. It starts at a random stream, so that no stream is left out of every scrape.
pub(super) async fn read(streams: &LocalStreams, mut all: Vec<(&Replica, &mut Backlogs)>) {
    all.retain(|(_, backlogs)| !backlogs.0.is_empty());
    let first = rand::random::<u32>() as usize % all.len().max(1);
    all.rotate_left(first);
    let deadline = Instant::now() + TIMEOUT;
    let reads: Vec<_> = all.into_iter().map(|(replica, backlogs)| backlogs.read(streams, replica, deadline)).collect();
    let mut reads = futures::stream::iter(reads).buffer_unordered(CONCURRENT_STREAMS);
    let mut slice = TimeSlice::start();
    while reads.next().await.is_some() {
        slice.yield_if_spent().await;
    }
}

#[cfg(test)]
mod tests {
    use headwater_protocol::api::consumer::{ConsumerInfo, SequenceInfo};

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(100_000);

    fn consumer(name: &str, num_pending: u64, stream_seq: u64) -> ConsumerInfo {
        let ack_floor = SequenceInfo { stream_seq, ..SequenceInfo::default() };
        ConsumerInfo { name: name.to_owned(), num_pending, ack_floor, ..ConsumerInfo::default() }
    }

    fn backlogs() -> Backlogs {
        Backlogs::new(
            &[
                consumer("idle", 0, 9),
                ConsumerInfo { num_ack_pending: 1, ..consumer("busy", 0, 8) },
                consumer("late", 5, 4),
                ConsumerInfo { paused: true, ..consumer("paused", 9, 0) },
            ]
            .map(Consumer::of),
        )
    }

    fn stored(name: &str, undelivered_ms: Option<u64>, unacknowledged_ms: Option<u64>) -> (String, OldestMessages) {
        let mut oldest = OldestMessages::default();
        oldest.undelivered = undelivered_ms.map(Timestamp::from_millis);
        oldest.unacknowledged = unacknowledged_ms.map(Timestamp::from_millis);
        (name.to_owned(), oldest)
    }

    #[test]
    fn only_backlogs_are_read_and_the_furthest_behind_first() {
        assert_eq!(backlogs().in_reading_order(), ["late", "busy", "paused"]);
    }

    #[test]
    fn the_maximum_leaves_out_paused_consumers() {
        let mut backlogs = backlogs();
        let found =
            [stored("busy", None, Some(99_500)), stored("late", Some(40_000), None), stored("paused", Some(0), None)];
        backlogs.record(&HashMap::from(found), NOW);
        assert_eq!(backlogs.of("paused"), Some([100.0, 0.0]));
        assert_eq!((backlogs.max(), backlogs.unknown()), (Some([60.0, 0.5]), 0));
    }

    #[test]
    fn an_age_that_was_not_read_is_unknown_and_not_zero() {
        let mut backlogs = backlogs();
        assert_eq!((backlogs.of("idle"), backlogs.of("late")), (Some([0.0, 0.0]), None));
        assert_eq!((backlogs.max(), backlogs.unknown()), (None, 3));
        backlogs.record(&HashMap::from([stored("late", Some(40_000), None)]), NOW);
        assert_eq!((backlogs.max(), backlogs.unknown()), (Some([60.0, 0.0]), 2));
    }
}
