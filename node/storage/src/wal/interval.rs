//! Keeps a group that syncs on an interval to its promise: a power loss takes at most one interval of its entries.
//!
//! Its appends complete once they are written, also during an fsync, so the fsync starts early. If the group's oldest
//! unsynced entry becomes one interval old all the same, the group is *overdue*, and its appends wait for their fsync.
//! Each group has its own deadlines, so a short interval does not delay a group with a longer one.
//!
//! Any two quorums share a member. So if every member follows this rule, a group commits no entry that was written more
//! than one interval after a committed entry that no member has synced.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use headwater_core::ids::GroupId;

use super::Wal;
use super::index::Lsn;
use super::state::State;

/// Entries that are written within this fraction of the interval share the deadline of the first.
const SHARED_FRACTION: u32 = 16;

/// By when a group's entries must be synced. Each item is the last of a run of entries and their deadline, oldest first.
#[derive(Debug, Default)]
pub(super) struct Deadlines(VecDeque<(Lsn, Instant)>);

impl Deadlines {
    /// Adds the entries up to `lsn`, which were written `now`.
    pub(super) fn add(&mut self, lsn: Lsn, now: Instant, interval: Duration, synced: Lsn) {
        while self.0.pop_front_if(|(last, _)| *last <= synced).is_some() {}
        let deadline = now + interval;
        match self.0.back_mut() {
            Some((last, shared)) if deadline.saturating_duration_since(*shared) <= interval / SHARED_FRACTION => {
                *last = lsn.max(*last);
            }
            _ => self.0.push_back((lsn, deadline)),
        }
    }

    /// For how long the oldest unsynced entry has been past its deadline, if it is.
    fn overdue(&self, synced: Lsn, now: Instant) -> Option<Duration> {
        let (_, deadline) = self.0.iter().find(|(last, _)| *last > synced)?;
        now.checked_duration_since(*deadline)
    }
}

impl State {
    pub(super) fn overdue(&self, group: GroupId, now: Instant) -> Option<Duration> {
        self.groups.get(&group)?.deadlines.overdue(self.synced, now)
    }

    /// The group's append at `lsn` has to wait for its fsync.
    pub(super) fn note_overdue_append(&mut self, group: Option<GroupId>, lsn: Lsn) {
        self.counters.overdue_appends += 1;
        let Some(log) = group.and_then(|group| self.groups.get_mut(&group)) else { return };
        if !log.sync_waits.is_waiting() {
            self.waiting_groups.extend(group);
        }
        log.sync_waits.wait_for(lsn.0, Instant::now());
    }

    pub(super) fn end_sync_waits(&mut self) {
        let Self { waiting_groups, groups, synced, .. } = self;
        waiting_groups.retain(|group| {
            let Some(log) = groups.get_mut(group) else { return false };
            log.sync_waits.synced(synced.0, Instant::now());
            log.sync_waits.is_waiting()
        });
    }

    /// Has the sync thread sync what is written within `interval` from `now`.
    pub(super) fn start_timer(&mut self, now: Instant, interval: Duration) {
        let (start, deadline) = (now + interval * 3 / 4, now + interval);
        (self.interval_start, self.interval_deadline) = match self.interval_start.zip(self.interval_deadline) {
            Some(earlier) => (Some(start.min(earlier.0)), Some(deadline.min(earlier.1))),
            None => (Some(start), Some(deadline)),
        };
    }

    /// When to start the sync that the timer is running for. It gets the last quarter of the interval, or twice as long
    /// as the sync before it `took`.
    pub(super) fn timed_sync_start(&self, took: Duration) -> Option<Instant> {
        let (start, deadline) = self.interval_start.zip(self.interval_deadline)?;
        Some(deadline.checked_sub(2 * took).map_or(start, |early| early.min(start)))
    }
}

impl Wal {
    /// Sets the longest time that the group's written records stay unsynced. If the disk is too slow for that, the
    /// group's appends wait for their fsync. `None` turns the timer off. While any group has one, all writes go through
    /// the page cache.
    pub fn set_interval(&self, group: GroupId, interval: Option<Duration>) {
        let mut state = self.shared.state.lock();
        state.set_interval(group, interval);
        let (Some(interval), written, synced) = (interval, state.written, state.synced) else { return };
        if written <= synced {
            return;
        }
        // The entries that are written already may have a later deadline, or none.
        let (now, log) = (Instant::now(), state.group(group));
        log.deadlines.0.iter_mut().for_each(|(_, deadline)| *deadline = (*deadline).min(now + interval));
        if log.newest > synced {
            log.deadlines.add(log.newest.min(written), now, interval, synced);
        }
        state.start_timer(now, interval);
        self.shared.sync.notify_one();
    }

    /// Whether the group's appends have lately waited for their fsync long enough to report it, because an unsynced
    /// entry was older than its [interval](Self::set_interval).
    #[doc(hidden)]
    #[must_use]
    pub fn has_slow_syncs(&self, group: GroupId) -> bool {
        let state = self.shared.state.lock();
        state.groups.get(&group).is_some_and(|log| log.interval.is_some() && log.sync_waits.are_notable(Instant::now()))
    }

    #[cfg(test)]
    pub(super) fn overdue(&self, group: GroupId) -> Option<Duration> {
        self.shared.state.lock().overdue(group, Instant::now())
    }

    /// Counts the appends of a stream without a Raft log that wait for the same reason, so that the node has one total.
    #[doc(hidden)]
    pub fn count_overdue_appends(&self, count: u64) {
        self.shared.state.lock().counters.overdue_appends += count;
    }

    /// How many appends have had to wait because their stream was overdue.
    #[doc(hidden)]
    #[must_use]
    pub fn overdue_append_count(&self) -> u64 {
        self.shared.state.lock().counters.overdue_appends
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::WalOptions;

    const INTERVAL: Duration = Duration::from_secs(16);

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn a_group_is_overdue_while_its_oldest_unsynced_entry_is_one_interval_old() {
        let (start, mut deadlines) = (Instant::now(), Deadlines::default());
        assert_eq!(deadlines.overdue(Lsn(0), start + seconds(100)), None, "an idle group has nothing to lose");
        for (lsn, written) in [(1, 0), (2, 1), (3, 13)] {
            deadlines.add(Lsn(lsn), start + seconds(written), INTERVAL, Lsn(0));
        }
        let overdue = |synced, now| deadlines.overdue(Lsn(synced), start + seconds(now));
        assert_eq!([overdue(0, 15), overdue(0, 16), overdue(0, 20)], [None, Some(seconds(0)), Some(seconds(4))]);
        assert_eq!([overdue(2, 28), overdue(2, 29)], [None, Some(seconds(0))], "the entry written during the fsync");
        assert_eq!(overdue(3, 100), None);
    }

    #[test]
    fn a_busy_group_keeps_few_deadlines() {
        let (start, mut deadlines) = (Instant::now(), Deadlines::default());
        for ms in 1..100_000_u64 {
            deadlines.add(Lsn(ms), start + Duration::from_millis(ms), INTERVAL, Lsn(ms.saturating_sub(16_000)));
        }
        assert!(deadlines.0.len() <= SHARED_FRACTION as usize + 1);
    }

    #[test]
    fn a_timed_sync_starts_early_enough_for_the_disk() {
        let (now, mut state) = (Instant::now(), State::new(WalOptions::default()));
        assert_eq!(state.timed_sync_start(Duration::ZERO), None);
        state.start_timer(now, INTERVAL);
        state.start_timer(now + seconds(1), INTERVAL);
        let starts = [0, 2, 5].map(|took| state.timed_sync_start(seconds(took)));
        assert_eq!(starts, [12, 12, 6].map(|start| Some(now + seconds(start))));
    }
}
