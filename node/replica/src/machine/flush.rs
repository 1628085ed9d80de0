//! Decides when the store is written, synced and checkpointed, and tracks the jobs that do it.
//!
//! Applying an entry changes only memory. [`flush_policy`] picks a job, and a flusher thread runs it:
//!
//! - A *write* job passes the applied entries to the kernel. `stored` is the index of the last one written.
//! - A *sync* job also fsyncs the block files. Write jobs continue meanwhile, unless acks wait for fsyncs.
//! - A *checkpoint* job does both. In a second stage it waits until the WAL, if the stream has a Raft log, has fsynced
//!   the same entries, and saves the state. Only then does `persisted` advance to that index. A restart replays from
//!   there, so the Raft log is never purged further (I-4).
//!
//! Only a checkpoint frees disk space: it drops empty blocks and *compacts* others, which rewrites them without their
//! removed messages. A store for which that is worthwhile is *sparse*, and gets a checkpoint even without new entries.
//! A *survey* of an idle store's blocks can make it sparse. So does an *erasure*, the secure deletion of a message.
//!
//! Two small files have similar names. The *snapshot mark* holds a digest of the state, against which a restart
//! verifies its replay (`files::snapshot`). The *install marker* says that the checkpoint came from a peer, so the
//! local log may end before it (`files::log_check`). The next checkpoint removes the marker, and so must not start
//! until the log has caught up: a restart would take the short log for one that has lost entries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use headwater_core::durability::{FlushMode, SyncMode};
use headwater_core::flush_policy::{self, FlushWant, IDLE_POLL_NS, IdleWatch};
use headwater_core::frame::FrameKind;
use headwater_core::ids::LogIndex;
use headwater_core::memory::{Charge, Pool, Pressure};
use headwater_core::recovery::Phase;
use headwater_core::replica::ack_gate::Need;
use headwater_core::replica::lifecycle::Failure;
use headwater_core::replica::overload::UNFLUSHED_EXEMPT_BYTES;
use headwater_core::stream::{Live, StorageKind};
use headwater_raft::SnapshotHead;
use headwater_storage::blocks::{self, FlushDone, FlushJob, FlushStage, Replaced};
use headwater_storage::checkpoint::CheckpointImage;
use headwater_storage::sync_waits::SyncWaits;
use headwater_storage::wal::{self, Sideloads, Wal, WalEntry};
use tokio::time::Instant;

use super::sync_timer::SyncTimer;
use super::{Effect, Effects, Log, Machine};
use crate::files::snapshot::SnapshotMark;

/// No job starts while this many results of [`FlushState::use_files`] are held, which bounds the flusher's queues
/// (I-14: every queue has a limit). It allows for one job each that writes, syncs and checkpoints, and one that has
/// reported its last stage but is not dropped yet. Other holders count too, such as a write of the member file, and can
/// delay a job.
pub(super) const JOBS_MAX: usize = 4;
/// Idle stores are not surveyed with less free space than this. Compaction writes a block and a checkpoint before it
/// frees anything, and a full disk would stop a stream that can still serve reads.
const COMPACTION_FREE_BYTES: u64 = 16 << 20;
/// An erasure in the store waits for this much free space, because it may copy a full block while the WAL takes two new
/// segments.
const ERASURE_FREE_BYTES: u64 = 256 << 20;

/// Held by background work on a replica's files. That work opens files by path, so whatever replaces, reopens or
/// removes them first waits until every clone is dropped.
#[derive(Clone, Default)]
pub(crate) struct FileUse(Arc<()>);

impl FileUse {
    fn users(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

pub(crate) struct Job {
    pub(crate) job: FlushJob,
    /// The position of its checkpoint, if it has one.
    pub(crate) head: Option<SnapshotHead>,
    pub(crate) in_use: FileUse,
}

/// What flushing needs to know about the node.
#[derive(Clone, Copy)]
pub(crate) struct FlushFacts<'a> {
    pub(crate) now: Instant,
    /// A stopping node starts no checkpoint just to free space. The call takes a lock, so it is made only for a sparse
    /// store.
    pub(crate) is_stopping: &'a dyn Fn() -> bool,
}

/// Work on the current store. Installing a snapshot resets it.
#[derive(Default)]
struct Backlog {
    /// A snapshot is about to replace the files.
    is_suspended: bool,
    is_checkpointing: bool,
    unwritten_bytes: u64,
    unpersisted_bytes: u64,
    /// The bytes that the running checkpoint covers. A crash replays them as well as `unpersisted_bytes`.
    checkpointing_bytes: u64,
    /// Bytes of the messages removed since the last checkpoint started.
    removed_bytes: u64,
    unpersisted_since: Option<Instant>,
}

pub(crate) struct FlushState {
    jobs: FileUse,
    /// Counted apart from `jobs`, so that one snapshot mark is written at a time and delays no job.
    mark_writes: FileUse,
    backlog: Backlog,
    /// The stream's limit on [`replay_bytes`](Self::replay_bytes).
    pub(crate) max_replay_bytes: Option<u64>,
    /// The last checkpoint.
    head: Option<SnapshotHead>,
    /// The index of the peer's snapshot, for as long as the install marker exists.
    installed_at: Option<LogIndex>,
    /// The highest index that a caller waits to see persisted. It stays until a checkpoint covers it, which one that is
    /// already running may not.
    barrier: Option<LogIndex>,
    /// Requests a checkpoint. Any job clears it, even one that runs in place of a deferred checkpoint. That is
    /// harmless: the node repeats the request every second while this stream pins WAL segments.
    has_wal_pressure: bool,
    sync_timer: SyncTimer,
    sync_waits: SyncWaits,
    /// The last entry that a job has taken, or that was counted as waiting for an overdue sync.
    counted: LogIndex,
    /// The size of the last checkpoint's state image.
    image_bytes: Arc<AtomicU64>,
    idle: IdleWatch,
    last_idle_poll: Instant,
    /// This replica's share of the node's memory budget for unwritten data.
    unflushed: Charge,
    /// That budget is full, and this replica's share is not negligible. Its publishers wait, and it writes early.
    is_over_budget: bool,
}

impl FlushState {
    /// `replayed_bytes` is what the store holds beyond its checkpoint.
    pub(super) fn new(
        head: Option<SnapshotHead>,
        is_installed: bool,
        replayed_bytes: u64,
        unflushed: Charge,
        now: Instant,
    ) -> Self {
        Self {
            jobs: FileUse::default(),
            mark_writes: FileUse::default(),
            backlog: Backlog { unpersisted_bytes: replayed_bytes, ..Backlog::default() },
            max_replay_bytes: None,
            installed_at: is_installed.then(|| head.as_ref().map(|head| head.at.index).unwrap_or_default()),
            head,
            barrier: None,
            has_wal_pressure: false,
            sync_timer: SyncTimer::new(now),
            sync_waits: SyncWaits::default(),
            counted: LogIndex::default(),
            image_bytes: Arc::default(),
            idle: IdleWatch::default(),
            last_idle_poll: now,
            unflushed,
            is_over_budget: false,
        }
    }

    pub(crate) fn head(&self) -> Option<&SnapshotHead> {
        self.head.as_ref()
    }

    pub(crate) fn persisted(&self) -> LogIndex {
        self.head().map(|head| head.at.index).unwrap_or_default()
    }

    /// Bytes of the applied entries that a restart would replay.
    pub(crate) fn replay_bytes(&self) -> u64 {
        self.backlog.unpersisted_bytes + self.backlog.checkpointing_bytes
    }

    pub(crate) fn installed_at(&self) -> Option<LogIndex> {
        self.installed_at
    }

    pub(crate) fn use_files(&self) -> FileUse {
        self.jobs.clone()
    }

    pub(crate) fn are_files_in_use(&self) -> bool {
        self.jobs.users() + self.mark_writes.users() > 0
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.backlog.is_suspended
    }

    pub(super) fn is_over_budget(&self) -> bool {
        self.is_over_budget
    }

    /// Whether `index` is persisted. If not, requests a checkpoint. A poll starts it once a job can start, no other
    /// checkpoint or sync runs and no entry is partly applied.
    pub(super) fn require_persisted(&mut self, index: LogIndex) -> bool {
        let is_persisted = self.persisted() >= index;
        if !is_persisted {
            self.barrier = self.barrier.max(Some(index));
        }
        is_persisted
    }

    pub(super) fn pushed(&mut self, bytes: usize) {
        self.backlog.unwritten_bytes += bytes as u64;
        self.backlog.unpersisted_bytes += bytes as u64;
        self.idle.applied(bytes as u64);
    }

    pub(super) fn removed(&mut self, bytes: u64) {
        self.backlog.removed_bytes += bytes;
    }

    pub(super) fn removed_bytes(&self) -> u64 {
        self.backlog.removed_bytes
    }

    /// No job starts until a snapshot is [`installed`](Self::installed).
    pub(super) fn suspend(&mut self) {
        self.backlog.is_suspended = true;
    }

    pub(super) fn installed(&mut self, head: SnapshotHead) {
        debug_assert!(self.backlog.is_suspended, "no job starts while a snapshot replaces the files");
        self.installed_at = Some(head.at.index);
        self.head = Some(head);
        self.backlog = Backlog::default();
    }
}

impl Machine {
    /// Charges the node's memory budget for what is in flight or unwritten.
    pub(super) fn charge_unflushed(&mut self, fx: &mut Effects) {
        let in_flight = self.leader.as_ref().map_or(0, |leader| leader.admission.in_flight_bytes());
        // A stopped replica never flushes, and must not keep the others under backpressure.
        let bytes = if self.lifecycle.has_ended() {
            0
        } else {
            in_flight + self.cold_reads.deferred_bytes + self.store.dirty_bytes() as usize
        };
        self.flush.unflushed.set(bytes);
        let is_over = bytes > UNFLUSHED_EXEMPT_BYTES && self.flush.unflushed.budget().is_full(Pool::Unflushed);
        if std::mem::replace(&mut self.flush.is_over_budget, is_over) && !is_over {
            fx.push(Effect::WakeWaiters);
        }
    }

    /// False while the node lacks memory for this replica's unwritten entries, and a job will write them.
    pub(crate) fn unflushed_fits(&self) -> bool {
        !self.flush.is_over_budget
            || self.store.dirty_bytes() <= UNFLUSHED_EXEMPT_BYTES as u64
            || self.flush.is_suspended()
            || self.lifecycle.has_ended()
    }

    /// Starts a job, and the write of a snapshot mark, if they are due. A job that cannot start is considered again
    /// when a stage of another ends, and on each tick.
    pub(crate) fn poll_flush(&mut self, facts: FlushFacts<'_>, fx: &mut Effects) {
        self.charge_unflushed(fx);
        let FlushState { backlog, mark_writes, .. } = &mut self.flush;
        if backlog.unpersisted_bytes > 0 {
            backlog.unpersisted_since.get_or_insert(facts.now);
        }
        if let Log::Raft(log) = &self.log
            && log.marks.is_due()
            && !backlog.is_suspended
            && mark_writes.users() == 0
        {
            fx.push(Effect::WriteMark);
        }
        self.count_overdue(facts.now, fx);
        if self.can_start_job() {
            let mut want = self.wanted_job(facts, true);
            let is_due = want == FlushWant::Checkpoint;
            if !self.prepare_letters(is_due, fx) && is_due {
                // In `noWait`, an R1 stream relies on its checkpoints to bound what a power cut loses.
                want = if self.has_unsynced_own_log() { FlushWant::Sync } else { self.wanted_job(facts, false) };
            }
            self.start_job(want, facts.now, fx);
        }
        // Ticks are too far apart for a short interval, and no further write may come.
        if let Some(interval) = self.interval_of_next_sync()
            && let Some(at) = self.flush.sync_timer.set_alarm(interval, facts.now)
        {
            fx.push(Effect::PollFlushAt(at));
        }
    }

    /// As [`poll_flush`](Self::poll_flush), with the work that only a tick starts.
    pub(crate) fn tick_flush(&mut self, facts: FlushFacts<'_>, free_bytes: Option<u64>, fx: &mut Effects) {
        if free_bytes.is_none_or(|free| free >= COMPACTION_FREE_BYTES) {
            self.survey_if_idle(facts.now);
        }
        self.poll_flush(facts, fx);
        // No WAL holds what an R1 stream acknowledged with `noWait`, so even a few bytes are written on each tick.
        if matches!(self.log, Log::Local(_)) && self.can_start_job() && self.flush.backlog.unwritten_bytes > 0 {
            self.start_job(FlushWant::Write, facts.now, fx);
        }
        // An idle store gives back its file descriptor, which takes a sync, and the memory of unwritten entries.
        if self.store.wants_idle_sync() && self.can_start_job() {
            self.start_job(FlushWant::Sync, facts.now, fx);
        } else if self.store.wants_idle_write() && self.can_start_job() {
            self.start_job(FlushWant::Write, facts.now, fx);
        }
    }

    /// Continues erasures in the WAL and in the store, including those from before a restart or a snapshot. `wal_end`
    /// gives the last index in this replica's log.
    pub(crate) fn tick_erasure(
        &mut self,
        wal_end: impl FnOnce() -> Option<LogIndex>,
        free_bytes: Option<u64>,
        fx: &mut Effects,
    ) {
        if self.store.erased_at().is_none() {
            return;
        }
        fx.push(Effect::EraseLog);
        // An erasure causes a checkpoint, which must not remove the install marker while the log is still short.
        let is_ahead_of_log = self.flush.installed_at >= Some(self.applied()) && wal_end() < self.flush.installed_at;
        if !is_ahead_of_log && free_bytes.is_none_or(|free| free >= ERASURE_FREE_BYTES) {
            self.store.poll_erasure();
        }
    }

    /// Lets the store of an idle stream search for disk space to free. At critical pressure, so does any store in RAM:
    /// an in-memory target has only the node's reserve then, so sources must give back the dead letters they have sent.
    fn survey_if_idle(&mut self, now: Instant) {
        let node = self.budget.node();
        let is_tight = self.is_in_memory && node.pressure() == Pressure::Critical;
        // A block exists twice while it is compacted, and the previous one may not be deleted yet.
        let copy_bytes_max = node.limit().saturating_sub(node.used()) / 2;
        let Self { flush, state, store, health, .. } = self;
        // Until a later entry is applied, the log may end before an installed snapshot. The checkpoint that follows a
        // survey would then remove the install marker too early.
        let is_ahead_of_log = flush.installed_at >= Some(state.applied().index);
        let can_checkpoint = !state.is_applying()
            && !flush.backlog.is_checkpointing
            && !flush.backlog.is_suspended
            && !is_ahead_of_log
            && *health.phase.phase() == Phase::Recovered;
        if can_checkpoint && now - flush.last_idle_poll >= Duration::from_nanos(IDLE_POLL_NS) {
            flush.last_idle_poll = now;
            if is_tight {
                store.survey_tightly(&*state, copy_bytes_max);
            } else if flush.idle.poll() {
                store.survey_idle(&*state);
            }
        }
    }

    fn can_start_job(&self) -> bool {
        let FlushState { backlog, jobs, .. } = &self.flush;
        !self.store.is_writing() && !backlog.is_suspended && !self.lifecycle.has_ended() && jobs.users() < JOBS_MAX
    }

    fn wanted_job(&self, FlushFacts { now, is_stopping }: FlushFacts<'_>, may_checkpoint: bool) -> FlushWant {
        let (flush, backlog) = (&self.flush, &self.flush.backlog);
        let (mode, progress, applied) = (self.acting_mode(), self.store_progress(), self.applied());
        let waiting = |need| self.gate.last_waiting(need).filter(|index| !progress.meets(*index, need));
        let is_syncing = self.store.is_syncing();
        let age = backlog.unpersisted_since.map_or(Duration::ZERO, |since| now - since);
        let facts = flush_policy::FlushFacts {
            unwritten_bytes: backlog.unwritten_bytes,
            since_checkpoint_bytes: backlog.unpersisted_bytes,
            removed_bytes: backlog.removed_bytes,
            // The policy spaces checkpoints out for a large image, and 0 turns that off. With `noWait`, checkpoints
            // bound what a power cut loses, so they must stay frequent.
            image_bytes: if mode.sync == SyncMode::NoWait { 0 } else { flush.image_bytes.load(Ordering::Relaxed) },
            max_replay_bytes: flush.max_replay_bytes,
            applied,
            stored: progress.stored,
            persisted: flush.persisted(),
            barrier: flush.barrier.filter(|barrier| *barrier > flush.persisted()).map(|barrier| barrier.min(applied)),
            wait_stored: waiting(Need::Stored),
            wait_stored_synced: waiting(Need::StoreSynced).filter(|_| !is_syncing),
            flush_sync: self.log.has_peers()
                && mode.flush == FlushMode::Sync
                && self.state.settings().storage == StorageKind::File,
            log_pressure: flush.has_wal_pressure,
            oldest_unpersisted_ns: u64::try_from(age.as_nanos()).unwrap_or(u64::MAX),
            sparse: self.store.is_sparse() && !is_stopping(),
            // The caller has checked `can_start_job`.
            busy: false,
        };
        let mut want = flush_policy::decide(&facts);
        let is_busy = backlog.is_checkpointing || is_syncing || self.state.is_applying();
        if want == FlushWant::Checkpoint && (is_busy || !may_checkpoint) {
            // Checkpoints run one at a time, between entries and between syncs. Other jobs continue meanwhile.
            want = flush_policy::decide(&flush_policy::FlushFacts {
                since_checkpoint_bytes: 0,
                removed_bytes: 0,
                sparse: false,
                barrier: None,
                log_pressure: false,
                oldest_unpersisted_ns: 0,
                ..facts
            });
        }
        match want {
            FlushWant::Nothing | FlushWant::Write if self.is_sync_due(now) => FlushWant::Sync,
            FlushWant::Nothing if flush.is_over_budget && backlog.unwritten_bytes > 0 => FlushWant::Write,
            _ => want,
        }
    }

    /// Whether it is an R1 stream with applied entries that are not fsynced.
    fn has_unsynced_own_log(&self) -> bool {
        matches!(self.log, Log::Local(_)) && self.store_progress().synced < self.applied()
    }

    fn is_sync_due(&self, now: Instant) -> bool {
        self.interval_of_next_sync().is_some_and(|interval| self.flush.sync_timer.is_due(interval, now))
    }

    /// The interval of an R1 stream that has something to sync, and no sync running.
    fn interval_of_next_sync(&self) -> Option<Duration> {
        self.store_sync_interval().filter(|_| !self.store.is_syncing() && self.store_progress().synced < self.applied())
    }

    /// Whether the acks of an R1 stream in `interval` have lately waited for syncs long enough to report it.
    pub(crate) fn has_slow_store_syncs(&self, now: Instant) -> bool {
        self.store_sync_interval().is_some() && self.flush.sync_waits.are_notable(now.into_std())
    }

    /// Reports the new entries of an R1 stream that will wait for an overdue sync. The WAL counts those of a group.
    fn count_overdue(&mut self, now: Instant, fx: &mut Effects) {
        let (applied, synced) = (self.applied(), self.store_progress().synced);
        self.flush.sync_waits.synced(synced.get(), now.into_std());
        if applied > self.flush.counted.max(synced)
            && self.store_sync_interval().is_some_and(|interval| self.flush.sync_timer.is_overdue(interval, now))
        {
            self.flush.sync_waits.wait_for(applied.get(), now.into_std());
            let counted = std::mem::replace(&mut self.flush.counted, applied);
            fx.push(Effect::CountOverdue(applied.get() - counted.get()));
        }
    }

    /// Without a WAL, it is the store that is synced on the interval.
    fn store_sync_interval(&self) -> Option<Duration> {
        let mode = (!self.log.has_peers()).then(|| self.acting_mode())?;
        (mode.sync == SyncMode::Interval).then(|| Duration::from_millis(mode.interval_ms.into()))
    }

    /// Whether blocks are written through the page cache, because consumers are about to read the data, or acks wait for
    /// the write.
    fn needs_page_cache(&self) -> bool {
        (self.leader.is_some() && !self.state.consumers().is_empty()) || self.acting_mode().flush == FlushMode::Sync
    }

    /// Lets the store choose which of these entries, about to be appended, the WAL writes straight to its blocks.
    pub(crate) fn sideload(&mut self, wal: &Wal, entries: &[WalEntry], need: wal::Need) -> Sideloads {
        if self.lifecycle.has_ended() || self.flush.backlog.is_suspended {
            return Sideloads::default();
        }
        let is_cached = self.needs_page_cache();
        self.store.sideload(wal, self.spec.group, entries, need, is_cached)
    }

    pub(crate) fn stop_sideloading(&mut self) {
        self.store.stop_sideloading();
    }

    fn start_job(&mut self, want: FlushWant, now: Instant, fx: &mut Effects) {
        let timer = &self.flush.sync_timer;
        let is_overdue = self.store_sync_interval().is_some_and(|interval| timer.is_overdue(interval, now));
        let want = if is_overdue && want == FlushWant::Write { FlushWant::Sync } else { want };
        let (kind, head) = match want {
            FlushWant::Nothing => return,
            FlushWant::Write => (blocks::FlushWant::Write, None),
            FlushWant::Sync => (blocks::FlushWant::Sync, None),
            FlushWant::Checkpoint => (blocks::FlushWant::Checkpoint, Some(self.head())),
        };
        assert!(
            !self.store.is_writing() && !self.flush.backlog.is_suspended && !self.lifecycle.has_ended(),
            "one job at a time writes, and none after a failure or during an install"
        );
        assert!(
            head.is_none() || !(self.state.is_applying() || self.flush.backlog.is_checkpointing),
            "checkpoints are taken one at a time, and between entries"
        );
        let is_cached = self.needs_page_cache();
        self.store.set_ack_need(if is_overdue { Need::StoreSynced } else { self.need(FrameKind::Messages) });
        self.flush.counted = self.applied();
        let Self { flush, state, store, spec, .. } = self;
        let image = head.as_ref().map(|head| CheckpointImage {
            group: spec.group,
            applied: head.at,
            membership: serde_json::to_vec(&head.members).expect("a membership is plain data").into(),
            snapshot: Bytes::new(),
            image: Bytes::new(),
            digest: state.digest(),
        });
        let live: &dyn Live = state;
        let Some(mut job) = store.take_job(kind, image.map(|image| (image, live))) else { return };
        // A checkpoint that the WAL or a caller waits for skips compaction.
        let is_urgent = std::mem::take(&mut flush.has_wal_pressure) || flush.barrier.is_some();
        if head.is_some() {
            job = job.with_image(state.capture_image(), Arc::clone(&flush.image_bytes));
            // This checkpoint covers everything applied so far, so the counts start again.
            let checkpointing_bytes = flush.backlog.unpersisted_bytes;
            flush.backlog = Backlog { is_checkpointing: true, checkpointing_bytes, ..Backlog::default() };
        }
        flush.backlog.unwritten_bytes = 0;
        flush.sync_timer.job_started(want >= FlushWant::Sync, now);
        let job = if is_urgent { job.at_once() } else { job };
        let job = if is_cached { job.cached() } else { job };
        fx.push(Effect::Flush(Box::new(Job { job, head, in_use: flush.use_files() })));
    }

    /// One stage of a job has ended. Releases the answers that waited for it, and returns the files that compaction has
    /// replaced, for the caller to delete. A failure stops the replica: a failed write or fsync is never retried on the
    /// open file (I-6).
    pub(crate) fn flush_done(
        &mut self,
        done: FlushDone,
        head: Option<&SnapshotHead>,
        fx: &mut Effects,
    ) -> Option<Replaced> {
        match &done.stage {
            FlushStage::Failed(error) => {
                self.fail(Failure { why: format!("flush failed: {error}"), is_transient: error.passes() }, fx);
                return None;
            }
            FlushStage::Stored { synced: true, .. } => self.flush.sync_timer.synced(),
            FlushStage::Stored { .. } => {}
            FlushStage::Persisted { .. } => {
                self.flush.backlog.is_checkpointing = false;
                self.flush.backlog.checkpointing_bytes = 0;
                if let Some(head) = head {
                    assert!(head.at.index >= self.flush.persisted(), "persisted never moves back");
                    // The Raft log may now be purged up to here (I-4).
                    assert!(head.at.index <= self.applied(), "persisted never passes applied");
                    debug_assert!(head.at.index <= self.store_progress().stored, "persisted never passes stored");
                    self.flush.head = Some(head.clone());
                    self.flush.barrier.take_if(|barrier| *barrier <= head.at.index);
                    if let Log::Raft(log) = &mut self.log {
                        log.marks.persisted(head.at.index);
                    }
                }
            }
        }
        self.store.complete(done);
        // The gate releases answers by these two (I-5).
        let progress = self.store_progress();
        assert!(progress.synced <= progress.stored, "the store syncs only what it has written");
        debug_assert!(progress.stored <= self.applied(), "stored never passes applied");
        self.open_gate(fx);
        fx.push(Effect::WakeWaiters);
        fx.push(Effect::WakeLog);
        self.store.take_replaced()
    }

    pub(crate) fn install_marker_cleared(&mut self) {
        self.flush.installed_at = None;
    }

    /// The next snapshot mark to write, at or before `wal_synced`. `None` if there is no newer one.
    pub(crate) fn take_mark(&mut self, wal_synced: LogIndex) -> Option<(SnapshotMark, FileUse)> {
        let Log::Raft(log) = &mut self.log else { return None };
        Some((log.marks.take(wal_synced, self.flush.persisted())?, self.flush.mark_writes.clone()))
    }

    /// Requests a checkpoint, because the WAL wants to recycle segments that hold this stream's entries, or to erase a
    /// message.
    pub(crate) fn note_wal_pressure(&mut self) {
        self.flush.has_wal_pressure = true;
    }

    /// Requests a checkpoint of everything applied. Poll it: true once there is one, or the replica has ended.
    pub(crate) fn persist_applied(&mut self) -> bool {
        self.lifecycle.has_ended()
            || (!self.state.is_applying() && self.flush.require_persisted(self.state.applied().index))
    }

    /// As [`persist_applied`](Self::persist_applied). If held letters keep it from a checkpoint, it is enough that the
    /// next start can replay everything: from an R1 stream's blocks, or from the WAL, which the stop fsyncs.
    pub(crate) fn persist_for_stop(&mut self) -> bool {
        self.persist_applied() || (self.lacks_memory_for_letters() && !self.has_unsynced_own_log())
    }

    /// Requests a checkpoint that covers `index`. True once there is one.
    pub(crate) fn persist_through(&mut self, index: LogIndex) -> bool {
        self.flush.require_persisted(index)
    }

    /// Polled by a leader before it removes all other voters. The first call requests a checkpoint of what is applied,
    /// which exposes a failing disk while other replicas still exist. Returns true once when that is persisted, and the
    /// next call starts over. Always false on a follower or a corrupt replica.
    pub(crate) fn may_be_sole_voter(&mut self) -> bool {
        let (Some(leader), None) = (&mut self.leader, self.health.integrity.corruption()) else { return false };
        leader.sole_voter_barrier.get_or_insert(self.state.applied().index);
        leader.sole_voter_barrier.take_if(|barrier| self.flush.require_persisted(*barrier)).is_some()
    }
}
