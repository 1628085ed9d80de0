//! The WAL's write and sync steps, and the state that its threads share. `keeper.rs` has the housekeeping step.
//!
//! Each step has its own thread, but a caller may perform a small write itself (`write_here`). In an *inline* WAL,
//! which has no threads, the steps run wherever `drive` is called, so that tests decide the order.
//!
//! The writer appends to the *active* segment. When that is full it *rolls* to the next one (`roll.rs`).

use std::io::{self, IoSlice};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use headwater_core::hash::mix64;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::direct::{self, Written};
use super::doubts::GroupsInDoubt;
use super::failure::WalFailure;
use super::index::{Lsn, Place};
use super::links::Unsynced;
use super::options::WalOptions;
use super::record::HEADER_LEN;
use super::scan::LogEnd;
use super::segment::{self, END_RESERVE, HEADER_PAGE, SegmentSeq};
use super::segment_files::KeeperSync;
use super::state::{Queued, Ready, State};
use crate::disk::{Disk, DiskFile, SyncDir, may_block};

/// Payloads up to this many bytes are copied next to their header: a copy costs less than another slice.
const COPY_BYTES_MAX: usize = 2048;
/// Up to this many queued bytes are written by the calling thread instead of the writer, because two wake-ups cost more
/// than such a write.
const WRITE_HERE_BYTES_MAX: usize = 32 << 10;
/// A caller's write that took longer than this waited for the disk or a CPU, so the writer thread does the next ones.
const WRITE_HERE_TIME_MAX: Duration = Duration::from_millis(1);
/// That lasts for this multiple of the slow write's duration, up to a limit. The short delays that preemption causes on
/// a busy machine thus cost little.
const WRITE_HERE_BACKOFF: u32 = 10;
const WRITE_HERE_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The capacity that the write buffer keeps after a large batch.
const SCRATCH_BYTES_MAX: usize = 1 << 20;
/// The usual block size of a file system.
pub(super) const PAGE_BYTES: u64 = 4096;
/// Zeros to pad with.
static PADDING: [u8; PAGE_BYTES as usize] = [0; PAGE_BYTES as usize];

/// Everything the threads share.
pub(crate) struct Shared {
    /// The write buffer, whose lock is held during a write. Taken before `state`.
    writer: Mutex<Vec<u8>>,
    pub(crate) state: Mutex<State>,
    /// Something is queued.
    pub(crate) work: Condvar,
    /// Something is to be synced.
    pub(crate) sync: Condvar,
    /// Segments are to be prepared, retired or rewritten.
    pub(crate) keep: Condvar,
    /// A sync or a preparation ended; the writer may wait for it.
    pub(crate) progress: Condvar,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    /// A failed sync stops the node, so one must not need a new descriptor.
    pub(super) held_dir: Option<SyncDir>,
    pub(crate) options: WalOptions,
    /// No threads are running, so the writer itself performs the steps that it waits for.
    pub(crate) inline: AtomicBool,
    /// The sync that a test has begun in an inline WAL, and has yet to end.
    pub(super) begun_sync: Mutex<Option<BegunSync>>,
    /// The fsync that the keeper's current step needs next.
    pub(super) keeper_sync: Mutex<Option<KeeperSync>>,
    pub(crate) salts: Salts,
    pub(crate) doubts: GroupsInDoubt,
}

/// Generates a new salt for each use of a segment file. A salt is a random number that each record repeats, so stale
/// records in a recycled file are invalid.
pub(crate) struct Salts {
    seed: u64,
    drawn: AtomicU64,
}

impl Salts {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, drawn: AtomicU64::new(0) }
    }

    pub(crate) fn draw(&self, seq: SegmentSeq) -> u64 {
        let drawn = self.drawn.fetch_add(1, Ordering::Relaxed);
        let salt = mix64(self.seed.wrapping_add(drawn), seq.get());
        // The low half must not be zero, or unwritten space would look like a record.
        if salt as u32 == 0 { salt | 1 } else { salt }
    }
}

/// The segment being written, as the writer sees it.
pub(super) struct Active {
    pub(super) seq: SegmentSeq,
    pub(super) salt: u64,
    pub(super) file: Arc<dyn DiskFile>,
    capacity: u64,
    pub(super) end: u64,
    pub(super) synced: u64,
    /// A write that bypasses the page cache waits for the device, and so does every record that is queued after it. No
    /// write may while a group syncs on an interval, even an idle one.
    may_bypass_cache: bool,
}

/// What a sync covers, which is fixed at its start.
pub(super) struct BegunSync {
    seq: SegmentSeq,
    file: Arc<dyn DiskFile>,
    /// The last record, and the offset after it.
    target: Lsn,
    end: u64,
    is_sealed: bool,
    links: Unsynced,
    begun: Instant,
}

impl Shared {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path, options: WalOptions, inline: bool, seed: u64) -> Self {
        Self {
            writer: Mutex::default(),
            state: Mutex::new(State::new(options.clone())),
            work: Condvar::new(),
            sync: Condvar::new(),
            keep: Condvar::new(),
            progress: Condvar::new(),
            disk,
            dir: dir.to_owned(),
            held_dir: None,
            options,
            inline: AtomicBool::new(inline),
            begun_sync: Mutex::default(),
            keeper_sync: Mutex::default(),
            salts: Salts::new(seed),
            doubts: GroupsInDoubt::default(),
        }
    }

    pub(super) fn fail(&self, failure: WalFailure) {
        let ready = self.state.lock().fail(failure);
        self.wake_all();
        ready.run();
    }

    /// Runs work that changes the WAL, and fails the WAL if it panics. The state may then be half updated, and if the
    /// process survives the panic, callers would wait forever for records that are never written.
    pub(super) fn fail_on_panic<T>(&self, work: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            self.fail(WalFailure::io("update", &self.dir, &io::Error::other("it panicked")));
            resume_unwind(panic)
        })
    }

    pub(crate) fn wake_all(&self) {
        self.work.notify_all();
        self.sync.notify_all();
        self.keep.notify_all();
        self.progress.notify_all();
    }

    pub(super) fn nudge_keeper(&self, state: &mut State) {
        state.keep_wanted = true;
        self.keep.notify_one();
    }

    pub(super) fn path(&self, seq: SegmentSeq) -> PathBuf {
        segment::path(&self.dir, seq)
    }

    pub(super) fn sync_dir(&self) -> io::Result<()> {
        self.held_dir.as_ref().map_or_else(|| self.disk.sync_dir(&self.dir), |sync| sync())
    }

    // ---- write ----

    /// Writes what is queued if that is quick; otherwise wakes the writer.
    pub(crate) fn write_here(self: &Arc<Self>, state: MutexGuard<'_, State>) {
        let is_quick = self.is_quick(&state);
        drop(state);
        if self.inline.load(Ordering::Relaxed) {
            return;
        }
        if is_quick && may_block() {
            self.write_if_quick().report();
        } else if !(is_quick && direct::request(self)) {
            self.work.notify_one();
        }
    }

    pub(super) fn write_if_quick(&self) -> Written<'_> {
        if let Some(mut scratch) = self.writer.try_lock() {
            let begun = Instant::now();
            if let Some(ready) = self.fail_on_panic(|| self.write_queued(&mut scratch, |state| self.is_quick(state))) {
                let took = begun.elapsed();
                if took > WRITE_HERE_TIME_MAX {
                    let backoff = WRITE_HERE_BACKOFF_MAX.min(took * WRITE_HERE_BACKOFF);
                    self.state.lock().write_here_from = Some(Instant::now() + backoff);
                }
                return Written(Some((scratch, ready)));
            }
        }
        self.work.notify_one();
        Written::default()
    }

    /// Whether writing what is queued is expected to take microseconds.
    fn is_quick(&self, state: &State) -> bool {
        let bytes = state.queued_bytes + state.committed_bytes();
        bytes <= WRITE_HERE_BYTES_MAX
            // During a sync the file system may be committing its journal, and a write would wait for that.
            && !self.disk.is_syncing()
            && !state.rolls_early()
            && !self.is_sync_overdue(state)
            && state.active().is_some_and(|active| state.active_end + bytes as u64 + END_RESERVE <= active.capacity)
            && state.write_here_from.is_none_or(|from| from <= Instant::now())
    }

    /// Writes everything queued. Returns whether there was anything.
    pub(crate) fn write_step(&self) -> bool {
        let mut scratch = self.writer.lock();
        let Some(ready) = self.write_queued(&mut scratch, |_| true) else { return false };
        ready.run();
        scratch.clear();
        scratch.shrink_to(SCRATCH_BYTES_MAX);
        true
    }

    /// Writes everything queued, unless `may` returns false. Returns the callbacks of the last write, or `None` if it
    /// wrote nothing.
    fn write_queued(&self, scratch: &mut Vec<u8>, may: impl FnOnce(&State) -> bool) -> Option<Ready> {
        let (mut batch, mut rolls_early) = {
            let mut state = self.state.lock();
            if state.failure.is_some() || state.queue.is_empty() || !may(&state) {
                return None;
            }
            state.enqueue_committed();
            state.write_wanted = false;
            (std::mem::take(&mut state.queue), state.rolls_early())
        };
        let mut ready = Ready::default();
        if let Err(failure) = self.sideload(&mut batch) {
            self.fail(failure);
            return Some(ready);
        }
        while let Some(next) = batch.front() {
            std::mem::take(&mut ready).run();
            let next_len = next.padded_len() as u64;
            let Some(active) = self.active() else {
                break;
            };
            let mut run = Vec::new();
            let mut end = active.end;
            // With a capacity of 0 nothing fits, which forces the roll that an erasure asks for (`erasure.rs`).
            let capacity = if std::mem::take(&mut rolls_early) { 0 } else { active.capacity };
            while let Some(queued) =
                batch.pop_front_if(|queued| end + queued.padded_len() as u64 + END_RESERVE <= capacity)
            {
                end += queued.padded_len() as u64;
                run.push(queued);
            }
            let result = if run.is_empty() {
                self.roll(next_len)
            } else {
                self.write_run(&active, &run, scratch).map(|written| ready = written)
            };
            if let Err(failure) = result {
                self.fail(failure);
                break;
            }
        }
        Some(ready)
    }

    pub(super) fn active(&self) -> Option<Active> {
        let state = self.state.lock();
        let active = state.active()?;
        Some(Active {
            seq: active.header.seq,
            salt: active.header.salt,
            file: Arc::clone(&active.file),
            capacity: active.capacity,
            end: state.active_end,
            synced: state.active_synced,
            may_bypass_cache: !state.has_interval_groups(),
        })
    }

    /// Writes records that fit the active segment in one call, and returns the callbacks that are then due. Each header
    /// states how much of the segment is known to be synced, which is how a scan tells corruption from a torn tail.
    fn write_run(&self, active: &Active, run: &[Queued], scratch: &mut Vec<u8>) -> Result<Ready, WalFailure> {
        scratch.clear();
        // (end of the scratch part, payload that follows it)
        let mut cuts: Vec<(usize, &Bytes)> = Vec::new();
        let mut at = active.end;
        let mut bytes = 0;
        for queued in run {
            let header = queued.head.encode(active.salt, active.synced, &queued.payload);
            scratch.extend_from_slice(&header);
            if queued.payload.len() <= COPY_BYTES_MAX {
                scratch.extend_from_slice(&queued.payload);
            } else {
                cuts.push((scratch.len(), &queued.payload));
            }
            let padded = queued.padded_len();
            scratch.extend_from_slice(&PADDING[..padded - HEADER_LEN - queued.payload.len()]);
            bytes += padded;
        }
        // A page is written whole when it is first used. In a recycled segment that has left the page cache, the kernel
        // would otherwise read it first, and every stream would wait for that read. Recovery also relies on these zeros
        // (`tail.rs`).
        let end = active.end + bytes as u64;
        let page_end = end.next_multiple_of(PAGE_BYTES);
        if active.end + PAGE_BYTES <= page_end {
            scratch.extend_from_slice(&PADDING[..(page_end.min(active.capacity) - end) as usize]);
        }
        let mut slices = Vec::with_capacity(2 * cuts.len() + 1);
        let mut from = 0;
        for (to, payload) in cuts {
            slices.push(IoSlice::new(&scratch[from..to]));
            slices.push(IoSlice::new(payload));
            from = to;
        }
        if from < scratch.len() {
            slices.push(IoSlice::new(&scratch[from..]));
        }
        let written = if active.may_bypass_cache {
            active.file.write_uncached_at(active.end, &slices).map(drop)
        } else {
            active.file.write_vectored_at(active.end, &slices)
        };
        written.map_err(|error| WalFailure::io("write", &self.path(active.seq), &error))?;

        let mut state = self.state.lock();
        assert!(
            state.is_active(active.seq) && state.active_end == active.end,
            "one writer appends at the end of the active segment"
        );
        // The watermark stands for all records up to it (I-3).
        assert!(
            run.first().is_some_and(|first| first.lsn.0 == state.written.0 + 1),
            "records are written in queue order, without a gap"
        );
        let (synced, mut now, mut delay) = (state.synced, None, Duration::MAX);
        for queued in run {
            state.place(queued, Place { segment: active.seq, offset: at });
            at += queued.padded_len() as u64;
            if let Some(log) = state.groups.get_mut(&queued.head.group)
                && let Some(interval) = log.interval
            {
                let now = *now.get_or_insert_with(Instant::now);
                delay = delay.min(interval);
                if queued.head.record.is_entry() && !queued.head.rewritten {
                    log.deadlines.add(queued.lsn, now, interval, synced);
                }
            }
        }
        state.active_end = at;
        state.active_stated = active.synced;
        state.counters.writes += 1;
        state.counters.written_bytes += bytes as u64;
        let last = run.last().map_or(state.written, |queued| queued.lsn);
        let deadline = state.interval_deadline;
        if let Some(now) = now {
            state.start_timer(now, delay);
        }
        let ready = state.note_written(last, run.iter().map(Queued::queued_len).sum(), now);
        if state.wants_sync() || state.interval_deadline != deadline {
            self.sync.notify_one();
        }
        if state.segments.len() > self.options.segments_target || state.erasure.is_replacing() {
            self.nudge_keeper(&mut state);
        }
        Ok(ready)
    }

    // ---- sync ----

    /// Syncs everything that is written. Returns whether there was anything.
    pub(crate) fn sync_written(&self) -> bool {
        let has_synced = self.sync_step(true);
        while self.sync_step(true) {}
        has_synced
    }

    /// Syncs the oldest segment that has unsynced records, if a sync is due or `force` is set. Returns whether it did.
    pub(crate) fn sync_step(&self, force: bool) -> bool {
        // Syncs end in the order in which they began.
        let earlier = self.begun_sync.lock().take();
        earlier.or_else(|| self.begin_sync(force)).map(|sync| self.end_sync(sync)).is_some()
    }

    pub(super) fn begin_sync(&self, force: bool) -> Option<BegunSync> {
        let (seq, file, target, end, is_sealed, links) = {
            let mut state = self.state.lock();
            let forced = force && state.failure.is_none() && state.written > state.synced;
            if !forced && !state.wants_sync() {
                return None;
            }
            let sealed = state.unsynced_seal;
            if sealed.is_none() {
                state.syncing_deadline = state.interval_deadline.take();
            }
            let segment = state.segments.iter().nth_back(usize::from(sealed.is_some()))?;
            // The sync is certain to cover only what is written before it starts, so note that now.
            let (target, end) = sealed.unwrap_or((state.written, state.active_end));
            (segment.header.seq, Arc::clone(&segment.file), target, end, sealed.is_some(), state.links.begin_sync())
        };
        Some(BegunSync { seq, file, target, end, is_sealed, links, begun: Instant::now() })
    }

    /// Makes the fsync calls, and reports what they cover.
    pub(super) fn end_sync(&self, BegunSync { seq, file, target, end, is_sealed, links, begun }: BegunSync) {
        let sync_segment = |()| file.sync_data().map_err(|error| WalFailure::io("sync", &self.path(seq), &error));
        if let Err(failure) = self.sync_links(links).and_then(sync_segment) {
            return self.fail(failure);
        }
        let mut state = self.state.lock();
        if state.failure.is_some() {
            return;
        }
        (state.syncing_deadline, state.links.syncing_bytes) = (None, 0);
        state.counters.syncs += 1;
        state.counters.syncing += begun.elapsed();
        if end > HEADER_PAGE {
            state.synced_end = Some(LogEnd { segment: seq.get(), offset: end });
        }
        if is_sealed {
            assert!(state.is_active(seq.next()), "the writer does not roll again before this sync is reported");
            (state.unsynced_seal, state.active_synced) = (None, HEADER_PAGE);
        } else if state.is_active(seq) {
            // Otherwise the writer has rolled meanwhile, and the next step syncs the rest of this segment.
            state.active_synced = state.active_synced.max(end);
        }
        let ready = state.note_synced(target);
        if state.oldest_is_dead() || state.rolls_early() || state.links.unused().is_some() {
            self.nudge_keeper(&mut state);
        }
        if state.writer_sleeps {
            // If no record follows, the writer has to state the new synced offset in an empty one, a `Mark`.
            self.work.notify_one();
        }
        drop(state);
        self.progress.notify_all();
        ready.run();
    }
}
