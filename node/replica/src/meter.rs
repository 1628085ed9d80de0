//! Measures how fast a replica replays, and how far its replay, catch-up or snapshot transfer has come.
//!
//! It also measures a replica that was added or moved, which is no recovery and gets no record.

use std::time::Duration;

use headwater_admin::wire::replay::{RecoveryProgress, RecoveryStage};
use headwater_core::ids::{LogIndex, LogPosition};
use tokio::time::Instant;

/// The time of a smaller replay is mostly fixed cost, so it gives no rate.
const RATE_BYTES_MIN: u64 = 1 << 20;
/// A stage gets an estimate once it has run this long.
const ESTIMATE_AFTER: Duration = Duration::from_millis(50);

/// Bytes that were replayed, and the time that took.
#[derive(Clone, Copy, Default)]
pub(crate) struct Replayed {
    pub(crate) bytes: u64,
    pub(crate) time: Duration,
}

struct Transfer {
    began: Instant,
    done: u64,
    total: u64,
}

/// The measurements since a replica's files were opened.
#[derive(Default)]
pub(crate) struct Meter {
    persisted: LogIndex,
    /// The end of the local Raft log at the start. `None` once the entries come from a peer.
    log_end: Option<LogPosition>,
    /// The commit index on disk, until the replay passes it. The next entry has to wait for a leader.
    committed: Option<LogIndex>,
    /// When the log was started, or the last entry was replayed.
    last_step: Option<Instant>,
    replayed_bytes: u64,
    /// The part of the replay that did not wait for a leader.
    timed: Replayed,
    /// Where and when the entries from peers began.
    catch_up: Option<(LogIndex, Instant)>,
    transfer: Option<Transfer>,
}

impl Meter {
    /// `loaded` is what an R1 stream has replayed while its files were opened.
    pub(crate) fn new(
        persisted: LogIndex,
        committed: LogIndex,
        log_end: Option<LogPosition>,
        loaded: Replayed,
    ) -> Self {
        let (committed, replayed_bytes) = (Some(committed), loaded.bytes);
        Self { persisted, log_end, committed, replayed_bytes, timed: loaded, ..Self::default() }
    }

    /// The Raft task starts, and begins to read the log.
    pub(crate) fn log_starts(&mut self, now: Instant) {
        self.last_step = Some(now);
    }

    /// An entry of this size was applied before the replica had recovered.
    pub(crate) fn applied(&mut self, at: LogPosition, bytes: usize, now: Instant) {
        // An entry of a later term has replaced an uncommitted local one.
        self.log_end.take_if(|end| at.index > end.index || at.term > end.term);
        if self.log_end.is_none() {
            self.catch_up.get_or_insert((at.index, now));
            return;
        }
        self.replayed_bytes += bytes as u64;
        let has_waited = self.committed.take_if(|committed| at.index > *committed).is_some();
        if let Some(last) = self.last_step.replace(now).filter(|_| !has_waited) {
            self.timed.bytes += bytes as u64;
            self.timed.time += now - last;
        }
    }

    /// The bytes that a snapshot transfer has received, and those that it needs. `None` once it has ended.
    pub(crate) fn receiving(&mut self, progress: Option<(u64, u64)>, now: Instant) {
        let running = self.transfer.take();
        self.transfer = progress.map(|(done, total)| Transfer {
            began: running.filter(|_| done > 0).map_or(now, |running| running.began),
            done,
            total,
        });
    }

    /// Whether a snapshot is being received or installed.
    pub(crate) fn is_receiving(&self) -> bool {
        self.transfer.is_some()
    }

    /// A peer's snapshot was installed, and the catch-up continues from there.
    pub(crate) fn installed(&mut self, index: LogIndex, now: Instant) {
        (self.log_end, self.catch_up) = (None, Some((index, now)));
    }

    pub(crate) fn replayed_bytes(&self) -> u64 {
        self.replayed_bytes
    }

    /// The rate of the replay, if it was large enough to measure.
    pub(crate) fn bytes_per_second(&self) -> Option<u64> {
        let Replayed { bytes, time } = self.timed;
        let rate = (u128::from(bytes) * 1_000_000).checked_div(time.as_micros())?;
        u64::try_from(rate).ok().filter(|_| bytes >= RATE_BYTES_MIN)
    }

    /// A snapshot transfer, which a replica may also need long after it has recovered.
    pub(crate) fn transfer_progress(&self, now: Instant) -> Option<RecoveryProgress> {
        let Transfer { began, done, total } = self.transfer.as_ref()?;
        progress(RecoveryStage::SnapshotTransfer, *done, *total, now - *began)
    }

    /// The replay or catch-up of a replica that is recovering. `target` is where that ends, once a leader has said so.
    pub(crate) fn log_progress(
        &self,
        applied: LogIndex,
        target: Option<LogIndex>,
        now: Instant,
    ) -> Option<RecoveryProgress> {
        let between = |from: LogIndex, to: LogIndex| to.get().saturating_sub(from.get());
        if let Some(end) = self.log_end.map(|end| end.index).filter(|end| applied < *end) {
            // The end of the local log may never be committed.
            let total = between(self.persisted, target.map_or(end, |target| target.min(end)));
            return progress(RecoveryStage::Replay, between(self.persisted, applied), total, self.timed.time);
        }
        let (from, began) = self.catch_up.unwrap_or((applied, now));
        progress(RecoveryStage::CatchUp, between(from, applied), between(from, target?), now - began)
    }
}

/// `None` once the stage is complete.
fn progress(stage: RecoveryStage, done: u64, total: u64, spent: Duration) -> Option<RecoveryProgress> {
    let left = total.checked_sub(done).filter(|left| *left > 0)?;
    let remaining = (spent.as_millis() * u128::from(left)).checked_div(u128::from(done));
    let remaining_ms = remaining.filter(|_| spent >= ESTIMATE_AFTER).and_then(|ms| u64::try_from(ms).ok());
    Some(RecoveryProgress { stage, done, total, remaining_ms })
}

#[cfg(test)]
mod tests {
    use headwater_core::ids::Term;

    use super::*;

    const MIB: usize = 1 << 20;

    fn at(index: u64) -> LogPosition {
        LogPosition { term: Term::new(1), index: LogIndex::new(index) }
    }

    /// A checkpoint at 10 and a log up to 14, of which 12 is known to be committed. The function gives later times.
    fn started() -> (Meter, impl Fn(u64) -> Instant) {
        let mut meter = Meter::new(LogIndex::new(10), LogIndex::new(12), Some(at(14)), Replayed::default());
        let start = Instant::now();
        meter.log_starts(start);
        (meter, move |ms| start + Duration::from_millis(ms))
    }

    fn shown(progress: Option<RecoveryProgress>) -> String {
        progress.map(|progress| progress.to_string()).unwrap_or_default()
    }

    #[test]
    fn the_rate_leaves_out_the_wait_for_a_leader_and_entries_from_peers() {
        let (mut meter, after) = started();
        for (index, ms) in [(11, 100), (12, 200), (13, 9_000), (14, 9_100), (15, 20_000)] {
            meter.applied(at(index), MIB, after(ms));
        }
        assert_eq!((meter.replayed_bytes(), meter.bytes_per_second()), (4 << 20, Some(10 << 20)));
    }

    #[test]
    fn a_small_or_instant_replay_gives_no_rate() {
        for (bytes, ms) in [(MIB - 1, 100), (MIB, 0)] {
            let (mut meter, after) = started();
            meter.applied(at(11), bytes, after(ms));
            assert_eq!(meter.bytes_per_second(), None);
        }
    }

    #[test]
    fn replay_and_catch_up_each_have_their_own_estimate() {
        let (mut meter, after) = started();
        let show = |meter: &Meter, applied, target: Option<u64>, ms| {
            shown(meter.log_progress(LogIndex::new(applied), target.map(LogIndex::new), after(ms)))
        };
        assert_eq!(show(&meter, 10, None, 0), "is replaying its WAL: 0 of 4 entries");
        meter.applied(at(11), 1, after(100));
        assert_eq!(show(&meter, 11, None, 100), "is replaying its WAL: 1 of 4 entries, about 300ms left");
        assert_eq!(show(&meter, 14, None, 500), "", "no leader has said how far to go");
        meter.applied(at(15), 1, after(1_000));
        assert_eq!(show(&meter, 25, Some(45), 2_000), "is catching up: 10 of 30 entries, about 2s left");
        meter.installed(LogIndex::new(40), after(3_000));
        assert_eq!(show(&meter, 40, Some(45), 3_000), "is catching up: 0 of 5 entries");
        assert_eq!(show(&meter, 45, Some(45), 4_000), "");
    }

    #[test]
    fn a_transfer_is_timed_from_its_own_start_and_shown_until_it_ends() {
        let (mut meter, after) = started();
        meter.receiving(Some((0, 900)), after(0));
        meter.receiving(Some((0, 400)), after(5_000));
        meter.receiving(Some((100, 400)), after(6_000));
        let text = shown(meter.transfer_progress(after(6_000)));
        assert_eq!(text, "is receiving a snapshot: 100 B of 400 B, about 3s left");
        meter.receiving(None, after(7_000));
        assert_eq!(meter.transfer_progress(after(7_000)), None);
    }
}
