//! The write-ahead log (WAL): one per node, append only. It holds the Raft logs and votes of all of the node's Raft
//! groups, so that one fsync commits the entries of many streams (group commit).
//!
//! ```text
//!   data threads ──append──▶ queue ──▶ writer ──pwritev──▶ segment ──▶ sync thread ──fdatasync──▶ done
//!                              Need::Memory ▲     Need::Written ▲                Need::Synced ▲
//! ```
//!
//! * The writer thread writes everything that is queued in one call. The sync thread has at most one `fdatasync`
//!   outstanding, which covers everything written to its file so far. Neither delays a waiting caller to fill a batch:
//!   a batch is whatever arrived during the previous one. Entries that are acknowledged from memory linger for up to
//!   5 ms, and a group that does not wait for syncs can have them on a timer ([`Wal::set_interval`]). Its
//!   appends wait all the same while the disk is too slow for that timer (`interval.rs`).
//! * The records of one group reach the disk in the order of the calls. A vote is always synced, together with
//!   everything that the group appended before it.
//! * A failed write or sync is final, and so is a panic: see [`WalFailure`].
//! * The WAL is a sequence of preallocated files, called segments. A third thread, the *keeper*, prepares the next
//!   segment and recycles the oldest one, once no group needs its records and the records that made them obsolete are
//!   synced. A group that still needs an old segment *pins* it.
//! * While the disk is idle, the caller writes a few small records itself, because waking the writer would cost more. A
//!   thread that must not block does so through its [`DirectWriter`].
//! * The payloads of a busy stream can go straight to its blocks, and the WAL then holds references (`sideload.rs`).
//! * The payloads of a stream that is kept in memory reach no file, and the WAL then holds stubs (`withheld.rs`).
//!
//! A [`Wal`] is a handle; clones share the WAL. Appends and votes never wait for a sync, but report through a callback.
//! Callbacks run on the WAL's threads, or within the call. An *inline* WAL has no threads, and works only when its
//! caller drives it.
//!
//! Recovery after a crash starts in `wal/open.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use headwater_core::ids::{GroupId, LogIndex, LogPosition};

mod direct;
pub(crate) mod doubts;
#[cfg(feature = "sim")]
mod driven;
pub(crate) mod erasure;
mod failure;
mod index;
mod interval;
mod keeper;
pub(crate) mod link;
mod links;
mod open;
mod options;
mod read;
mod recall;
pub(crate) mod record;
mod references;
mod roll;
pub(crate) mod scan;
pub(crate) mod segment;
mod segment_files;
mod shared;
mod sideload;
mod spare_blocks;
mod state;
mod tail;
#[cfg(test)]
mod tests;
mod threads;
mod types;
mod window;
mod withheld;

pub use direct::{DirectWrite, DirectWriter, Written};
#[doc(hidden)]
pub use doubts::Doubt;
#[cfg(feature = "sim")]
pub use driven::drive_during;
pub use failure::{Damage, WalError, WalFailure, WalReadError};
pub use options::{FailureCallback, LastStop, WalOptions};
#[doc(hidden)]
pub use read::Cached;
pub use read::Prefetched;
pub(crate) use recall::RecallError;
pub use scan::{GroupScan, LogEnd, ScanEnd, SegmentScan, WalScan};
pub use segment::SegmentSeq;
pub(crate) use sideload::{Lease, Sideloader, Target};
#[doc(hidden)]
pub use sideload::{SideloadStats, Sideloads};
pub use state::Done;
pub(crate) use threads::wait_for;
pub use types::{AppendBatch, GroupState, Need, PinnedGroup, WalEntry, WalStats, WalWatermarks};
pub(crate) use withheld::STUB_FLAG;

use self::index::{GroupLog, Lsn};
use self::record::{Head, RecordType};
use self::shared::Shared;
use self::threads::Threads;
use crate::disk::Disk;
use crate::resources::Resources;

/// A handle to the node's WAL.
#[derive(Clone)]
pub struct Wal {
    shared: Arc<Shared>,
    threads: Arc<Threads>,
    /// Set if this handle withholds payloads: the kind of entry that it writes all the same.
    except_kind: Option<u8>,
}

impl Wal {
    /// Opens or creates the WAL in `dir` and starts its threads.
    ///
    /// A *torn tail*, an invalid end that is not known to have been synced, is truncated. If it looks corrupted rather
    /// than interrupted, it may have been acknowledged, and `doubt` names what each group may have lost. The caller
    /// must hold the store's lock.
    ///
    /// # Errors
    /// [`WalError::Corrupt`] or [`WalError::Hole`] if entries are corrupt or missing. The disk is then unchanged, and
    /// [`Wal::scan`] gives details.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: WalOptions) -> Result<(Self, WalScan), WalError> {
        let (shared, scan) = open::open(disk, dir, options, false)?;
        let shared = Arc::new(shared);
        let threads = Threads::start(&shared).map_err(|error| WalError::io("start threads for", dir, error))?;
        let threads = Arc::new(threads);
        Ok((Self { shared, threads, except_kind: None }, scan))
    }

    /// As [`open`](Self::open), but without threads: work is done where [`drive`](Self::drive) and its
    /// parts are called. For deterministic tests and for tools.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_inline(disk: Arc<dyn Disk>, dir: &Path, options: WalOptions) -> Result<(Self, WalScan), WalError> {
        let (shared, scan) = open::open(disk, dir, options, true)?;
        let shared = Arc::new(shared);
        let threads = Arc::new(Threads::none(&shared));
        Ok((Self { shared, threads, except_kind: None }, scan))
    }

    /// Reads a WAL without changing it. Corruption is reported in the result, along with everything that precedes it.
    ///
    /// # Errors
    /// Only if the disk fails.
    pub fn scan(disk: &dyn Disk, dir: &Path, last_stop: LastStop) -> Result<WalScan, WalError> {
        Ok(scan::scan(disk, dir, last_stop)?.0.report())
    }

    /// Appends entries. They can be read as soon as this returns. Accepts them even if the queue is full, so check
    /// [`has_room`](Self::has_room) first.
    pub fn append(&self, batch: AppendBatch) {
        self.shared.fail_on_panic(|| self.enqueue(batch, &[]));
    }

    fn enqueue(&self, AppendBatch { group, mut entries, need, done }: AppendBatch, targets: &[Option<Target>]) {
        let withheld = self.except_kind.map(|except_kind| withheld::replace_with_stubs(&mut entries, except_kind));
        let mut state = self.shared.state.lock();
        let refused = state.refusal().or_else(|| {
            let mut expected = entries.first()?.index;
            if let Err(failure) = state.check_order(group, expected) {
                return Some(failure);
            }
            for entry in &entries {
                if entry.index != expected {
                    return Some(WalFailure::OutOfOrder { group, expected, found: entry.index });
                }
                expected = expected.next();
            }
            None
        });
        if let Some(failure) = refused {
            drop(state);
            return done(Err(failure));
        }
        // An append that is acknowledged from memory has no backpressure of its own, so it waits for the write once the
        // queue is full. That keeps the queue bounded (I-14).
        let need = if need == Need::Memory && !state.has_capacity() { Need::Written } else { need };
        let (was_idle, was_wanted) = (state.queue.is_empty(), state.write_wanted);
        for (nth, entry) in entries.into_iter().enumerate() {
            state.append(group, entry.index, entry.term, entry.kind, entry.payload);
            if let Some(Some(target)) = targets.get(nth)
                && withheld.is_none()
            {
                state.aim_last(target);
            }
        }
        if let Some(withheld) = withheld.filter(|withheld| !withheld.is_empty()) {
            state.group(group).withheld.add(withheld);
        }
        if need == Need::Memory {
            // No caller waits for these records, so they do not end the writer's wait for a larger batch.
            state.write_wanted = was_wanted;
            if was_idle || state.queued_bytes >= threads::LINGER_BYTES {
                self.shared.work.notify_one();
            }
            drop(state);
            return done(Ok(()));
        }
        let (lsn, interval) = state.groups.get(&group).map_or((Lsn(0), None), |log| (log.newest, log.interval));
        if need != Need::Written || interval.is_none() {
            return self.complete_when(state, lsn, need, done);
        }
        if lsn > state.written {
            state.when_written(lsn, Some(group), done);
            return self.start_work(state, lsn);
        }
        // The callback of an append without entries still stands for the earlier ones.
        let need = if state.overdue(group, Instant::now()).is_some() { Need::Synced } else { need };
        self.complete_when(state, lsn, need, done);
    }

    /// Calls `done` once the record at `lsn` is written or synced, as `need` requires.
    fn complete_when(&self, mut state: parking_lot::MutexGuard<'_, state::State>, lsn: Lsn, need: Need, done: Done) {
        if state.has_reached(lsn, need) {
            drop(state);
            return done(Ok(()));
        }
        debug_assert!(lsn <= state.enqueued, "a caller waits only for a record that is enqueued");
        match need {
            Need::Synced => state.when_synced(lsn, done),
            Need::Memory | Need::Written => state.when_written(lsn, None, done),
        }
        self.start_work(state, lsn);
    }

    /// Starts the write and the sync that a caller has begun to wait for.
    fn start_work(&self, mut state: parking_lot::MutexGuard<'_, state::State>, lsn: Lsn) {
        state.write_wanted |= lsn > state.written;
        if state.wants_sync() {
            self.shared.sync.notify_one();
        }
        self.shared.write_here(state);
        #[cfg(feature = "sim")]
        if driven::is_driven() {
            self.drive();
        }
    }

    /// Saves the group's vote. Calls `done` once the vote and all earlier records of the group are synced, whatever the
    /// sync mode.
    pub fn vote(&self, group: GroupId, vote: Bytes, done: Done) {
        let mut state = self.shared.state.lock();
        if let Some(failure) = state.refusal() {
            drop(state);
            return done(Err(failure));
        }
        let lsn = state.vote(group, vote);
        self.complete_when(state, lsn, Need::Synced, done);
    }

    /// Records the group's commit index. It is written with the next batch, and never causes a write of its own.
    pub fn committed(&self, group: GroupId, committed: LogPosition) {
        let mut state = self.shared.state.lock();
        if state.refusal().is_none() {
            state.committed(group, committed);
        }
    }

    /// Removes the entries after `index`; `None` removes all. The removal is only queued, and is durable once a later
    /// record is synced.
    ///
    /// # Errors
    /// If the WAL has failed or is shut down.
    pub fn truncate_after(&self, group: GroupId, index: Option<LogIndex>) -> Result<(), WalFailure> {
        self.change(|state| state.truncate_after(group, index))
    }

    /// Removes the entries up to and including `upto`. A checkpoint must cover them. The *purge marker*, the record
    /// that says so, is only queued, but is durable before their space is reused. If `upto` is beyond the last entry,
    /// the group's Raft log continues after `upto`.
    ///
    /// # Errors
    /// If the WAL has failed or is shut down.
    pub fn purge(&self, group: GroupId, upto: LogPosition) -> Result<(), WalFailure> {
        self.change(|state| state.purge(group, upto))
    }

    /// Removes the group with all of its records. The removal is only queued, so a crash can revive the group until
    /// [`sync_all`](Self::sync_all) has completed.
    ///
    /// # Errors
    /// If the WAL has failed or is shut down.
    pub fn drop_group(&self, group: GroupId) -> Result<(), WalFailure> {
        self.shared.doubts.forget(group);
        self.change(|state| state.drop_group(group))
    }

    fn change(&self, change: impl FnOnce(&mut state::State) -> Lsn) -> Result<(), WalFailure> {
        self.shared.fail_on_panic(|| {
            let mut state = self.shared.state.lock();
            if let Some(failure) = state.refusal() {
                return Err(failure);
            }
            change(&mut state);
            self.shared.work.notify_one();
            Ok(())
        })
    }

    /// Requests a sync, and calls `done` once the group's entries up to `index` are synced. That may be at once.
    pub fn sync_barrier(&self, group: GroupId, index: LogIndex, done: Done) {
        let state = self.shared.state.lock();
        if let Some(failure) = state.failure.clone() {
            drop(state);
            return done(Err(failure));
        }
        let lsn = state.groups.get(&group).map_or(Lsn(0), |log| log.slot(index).map_or(log.newest, |slot| slot.lsn));
        self.complete_when(state, lsn, Need::Synced, done);
    }

    /// Calls `done` once all records that are queued so far, of all groups, are synced.
    pub fn sync_all(&self, done: Done) {
        let state = self.shared.state.lock();
        if let Some(failure) = state.failure.clone() {
            drop(state);
            return done(Err(failure));
        }
        let lsn = state.enqueued;
        self.complete_when(state, lsn, Need::Synced, done);
    }

    /// As [`sync_all`](Self::sync_all), but adds an empty record first, so that even an idle WAL needs an fsync.
    #[doc(hidden)]
    pub fn test_disk(&self, done: Done) {
        let mut state = self.shared.state.lock();
        if let Some(failure) = state.refusal() {
            drop(state);
            return done(Err(failure));
        }
        let lsn = state.enqueue(Head::plain(RecordType::Mark, GroupId::new(0)), Bytes::new());
        self.complete_when(state, lsn, Need::Synced, done);
    }

    /// The group's last accepted, written and synced indexes.
    #[must_use]
    pub fn watermarks(&self, group: GroupId) -> WalWatermarks {
        let state = self.shared.state.lock();
        let Some(log) = state.groups.get(&group) else {
            return WalWatermarks::default();
        };
        WalWatermarks {
            accepted: open::last_position(log).map(|last| last.index),
            written: log.reached(state.written),
            synced: log.reached(state.synced),
        }
    }

    /// The group's vote and the bounds of its Raft log; `None` for an unknown group.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<GroupState> {
        let state = self.shared.state.lock();
        let log = state.groups.get(&group)?;
        Some(GroupState {
            vote: log.vote.clone(),
            committed: log.committed,
            purged: log.purged,
            first: log.first(),
            last: open::last_position(log),
        })
    }

    /// All groups.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        let mut groups: Vec<GroupId> = self.shared.state.lock().groups.keys().copied().collect();
        groups.sort_unstable();
        groups
    }

    /// Term and index of one entry.
    #[must_use]
    pub fn position(&self, group: GroupId, index: LogIndex) -> Option<LogPosition> {
        let state = self.shared.state.lock();
        let log = state.groups.get(&group)?;
        if let Some(purged) = log.purged.filter(|purged| purged.index == index) {
            return Some(purged);
        }
        log.slot(index).map(|slot| LogPosition { index, term: slot.term })
    }

    /// From now on the WAL uses the node's read pool, and its queue and cache stay within the node's memory budget.
    pub fn attach(&self, resources: &Arc<Resources>) {
        self.shared.state.lock().attach(resources);
    }

    /// The resources that the WAL is attached to. The block stores of its streams attach to the same ones.
    #[must_use]
    pub fn resources(&self) -> Arc<Resources> {
        Arc::clone(&self.shared.state.lock().resources)
    }

    /// Evicts old cached entries, follows a lower budget and continues an [erasure](Self::erase). Call after
    /// [`Resources::tick`].
    pub fn release_idle(&self) {
        let mut state = self.shared.state.lock();
        state.release_idle();
        let has_links = state.links.released().next().is_some();
        state.links.is_check_due = has_links;
        self.shared.check_spare_blocks(&mut state);
        if state.tick_erasure() || has_links {
            self.shared.nudge_keeper(&mut state);
        }
    }

    /// The bound of the queue in bytes. It changes with the memory budget.
    #[must_use]
    pub fn queue_bytes_max(&self) -> usize {
        self.shared.state.lock().queue_bytes_max()
    }

    /// Bytes that wait for the writer.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.shared.state.lock().queued_bytes
    }

    /// How many records are written while another waits for the writer, and how many are synced while a caller waits
    /// for an fsync. A number that stays the same shows that the disk makes no progress.
    #[doc(hidden)]
    #[must_use]
    pub fn outstanding(&self) -> [Option<u64>; 2] {
        let state = self.shared.state.lock();
        [(state.enqueued > state.written).then_some(state.written.0), state.is_sync_awaited().then_some(state.synced.0)]
    }

    /// Whether the queue is below its bound. Apply backpressure to publishers while it is not.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.shared.state.lock().has_capacity()
    }

    /// Calls `callback` once the queue is below its bound: at once if it already is, or if the WAL has failed.
    pub fn when_room(&self, callback: Box<dyn FnOnce() + Send>) {
        let mut state = self.shared.state.lock();
        if state.has_capacity() || state.failure.is_some() {
            drop(state);
            return callback();
        }
        state.when_capacity(callback);
    }

    /// The groups that pin segments beyond the target count, too many block files or a deleted one, or that delay an
    /// [erasure](Self::erase), largest first.
    #[must_use]
    pub fn pinned_groups(&self) -> Vec<PinnedGroup> {
        self.pinned_groups_except(&BTreeSet::new())
    }

    /// As [`pinned_groups`](Self::pinned_groups), without the groups that may keep their entries. No group may during a
    /// round of erasure, which has to copy every live entry.
    #[doc(hidden)]
    #[must_use]
    pub fn pinned_groups_except(&self, spared: &BTreeSet<GroupId>) -> Vec<PinnedGroup> {
        let state = self.shared.state.lock();
        let spares = !spared.is_empty() && !state.erasure.is_in_round();
        let beyond = state.segments.len().saturating_sub(self.shared.options.segments_target);
        let mut pinned: BTreeMap<GroupId, PinnedGroup> =
            state.unpurged().map(|pinned| (pinned.group, pinned)).collect();
        for segment in state.segments.iter().take(beyond) {
            // Behind a spared group, an old segment stays for long. A checkpoint would not move the votes in it.
            let is_listed = |group: &GroupId, bytes: u64| !spares || (bytes > 0 && !spared.contains(group));
            for (&group, live) in segment.live.iter().filter(|(group, live)| is_listed(group, live.entry_bytes)) {
                let first = PinnedGroup { group, bytes: 0, segment: segment.header.seq, release_index: None };
                pinned.entry(group).or_insert(first).bytes += live.entry_bytes;
            }
        }
        let oldest = state.segments.front().map_or(SegmentSeq::FIRST, |oldest| oldest.header.seq);
        let overdue = state.links.overdue(self.shared.options.segments_target, state.resources.now());
        for tracked in overdue.filter(|tracked| !spares || !spared.contains(&tracked.link.group)) {
            let group = tracked.link.group;
            let pinned =
                pinned.entry(group).or_insert(PinnedGroup { group, bytes: 0, segment: oldest, release_index: None });
            pinned.release_index = pinned.release_index.max(Some(tracked.last_index));
        }
        let mut pinned: Vec<PinnedGroup> = pinned.into_values().collect();
        let cut = state.segments.get(beyond).map(|segment| segment.header.seq);
        for pinned in &mut pinned {
            let in_old = |place: &index::Place| cut.is_some_and(|cut| place.segment < cut);
            let last_in_old = state.groups.get(&pinned.group).and_then(|log: &GroupLog| {
                log.entries().filter(|(_, slot)| slot.place.as_ref().is_some_and(in_old)).map(|(index, _)| index).last()
            });
            pinned.release_index = pinned.release_index.max(last_in_old);
        }
        pinned.sort_by(|a, b| b.bytes.cmp(&a.bytes).then(a.group.cmp(&b.group)));
        pinned
    }

    /// The highest segment number among the file names in `dir`; `None` if `dir` is missing or holds no segment.
    ///
    /// # Errors
    /// If the directory cannot be listed.
    pub fn newest_on_disk(disk: &dyn Disk, dir: &Path) -> std::io::Result<Option<SegmentSeq>> {
        match scan::list(disk, dir) {
            Ok((live, _)) => Ok(live.last().copied()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The number of the active segment. It never decreases, even across restarts.
    #[must_use]
    pub fn newest_segment(&self) -> SegmentSeq {
        self.shared.state.lock().segments.back().map_or(SegmentSeq::new(0), |segment| segment.header.seq)
    }

    /// The position up to which the WAL is synced; `None` until a record is synced after the open.
    #[must_use]
    pub fn synced_end(&self) -> Option<LogEnd> {
        self.shared.state.lock().synced_end
    }

    /// Numbers for metrics.
    #[must_use]
    pub fn stats(&self) -> WalStats {
        let state = self.shared.state.lock();
        WalStats {
            segment_count: state.segments.len(),
            segment_bytes: state.segments.iter().map(|segment| segment.capacity).sum(),
            queued_bytes: state.queued_bytes,
            unsynced_records: state.written.0.saturating_sub(state.synced.0),
            write_count: state.counters.writes,
            written_bytes: state.counters.written_bytes,
            sync_count: state.counters.syncs,
            syncing: state.counters.syncing,
            rewritten_record_count: state.counters.rewritten_records,
            failure: state.failure.clone(),
            damage: state.damage.clone(),
        }
    }

    /// The failure that stopped the WAL, if there was one.
    #[must_use]
    pub fn failure(&self) -> Option<WalFailure> {
        self.shared.state.lock().failure.clone()
    }

    /// Rejects further records, writes and syncs the queue, and stops the threads. If it succeeds, a last record states
    /// that all others are synced, so the next open treats an invalid one among them as corruption and not as a torn
    /// tail.
    ///
    /// # Errors
    /// The WAL's failure, if it had one.
    pub fn shutdown(&self) -> Result<(), WalFailure> {
        self.threads.stop();
        let shared = &self.shared;
        shared.inline.store(true, Ordering::Relaxed);
        shared.finish_keep_step();
        if shared.state.lock().has_dirty_committed() {
            shared.state.lock().enqueue_committed();
        }
        while shared.write_step() {}
        shared.sync_written();
        // Write and sync one more record, whose header says that everything before it is synced.
        let needs_mark = {
            let mut state = shared.state.lock();
            let needs_mark = state.active_end > state.active_stated;
            if needs_mark && state.failure.is_none() {
                state.enqueue(Head::plain(RecordType::Mark, GroupId::new(0)), Bytes::new());
            }
            needs_mark
        };
        if needs_mark {
            shared.write_step();
            shared.sync_written();
        }
        match self.failure() {
            None => Ok(()),
            Some(failure) => Err(failure),
        }
    }

    /// For an inline WAL: writes, syncs and does housekeeping until no work is left.
    pub fn drive(&self) {
        while self.drive_write() | self.shared.sync_step(false) | self.shared.keep_step() {}
    }

    /// For an inline WAL: writes what is queued. Returns whether there was anything.
    pub fn drive_write(&self) -> bool {
        self.shared.write_step()
    }

    /// For an inline WAL: syncs what is written even if no caller waits for it, as an interval's timer would.
    pub fn drive_sync(&self) -> bool {
        self.shared.sync_written()
    }
}
