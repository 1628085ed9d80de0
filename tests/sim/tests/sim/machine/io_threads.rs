//! Tasks in place of the threads that wait for the disk: the WAL's, the flusher's lanes and the read pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use headwater_sim::{Process, random, sleep_ms};
use headwater_storage::flusher::{ManualLanes, Round};
use headwater_storage::resources::ReadPool;
use headwater_storage::wal::{Wal, drive_during};
use parking_lot::Mutex;
use tokio::sim::OnThread;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::invariants::{PROMPT_FSYNC_MS, check_synced_logs};
use crate::world::World;

/// The `syncInterval` of every stream, and the period of the simulated WAL's timer.
pub(crate) const SYNC_INTERVAL_MS: u64 = 1000;
/// Copying a disk is too slow to do after every fsync.
const CHECKED_FSYNC_EVERY: usize = 32;

pub(super) struct IoThreads {
    world: Arc<World>,
    process: Process,
    /// A node that repairs its store or waits for space opens several, one after the other.
    wal: Mutex<Option<Wal>>,
    wal_queued: Notify,
    wal_written: Notify,
    wal_changed: Notify,
    lanes: Mutex<Vec<ManualLanes>>,
    write_queued: Notify,
    commit_queued: Notify,
    checkpoint_queued: Notify,
    /// The running fsyncs that began on a slow disk. They take their time even if it has become fast since.
    slow_fsyncs: AtomicUsize,
}

impl IoThreads {
    pub(super) fn new(world: &Arc<World>, process: &Process) -> Arc<Self> {
        let this = Arc::new(Self {
            world: Arc::clone(world),
            process: process.clone(),
            wal: Mutex::default(),
            wal_queued: Notify::new(),
            wal_written: Notify::new(),
            wal_changed: Notify::new(),
            lanes: Mutex::default(),
            write_queued: Notify::new(),
            commit_queued: Notify::new(),
            checkpoint_queued: Notify::new(),
            slow_fsyncs: AtomicUsize::new(0),
        });
        process.spawn(Arc::clone(&this).write_wal());
        process.spawn(Arc::clone(&this).sync_wal());
        process.spawn(Arc::clone(&this).keep_wal());
        process.spawn(Arc::clone(&this).run_write_lanes());
        process.spawn(Arc::clone(&this).run_commit_lanes());
        process.spawn(Arc::clone(&this).run_checkpoint_lanes());
        this
    }

    pub(super) fn drive_wal(&self, wal: &Wal) {
        *self.wal.lock() = Some(wal.clone());
    }

    pub(super) fn drive_flusher(&self, lanes: ManualLanes) {
        self.lanes.lock().push(lanes);
    }

    /// Reads continue while the disk hangs, as on a frozen file system.
    pub(super) fn read_pool(&self) -> ReadPool {
        let process = self.process.clone();
        ReadPool::with(move |job| {
            let _pool = OnThread::enter(None);
            process.spawn(async move {
                sleep_ms(random::below(if random::one_in(20) { 100 } else { 5 })).await;
                drive_during(job);
            });
        })
    }

    pub(super) fn after_turn(&self) {
        if self.wal.lock().as_ref().is_some_and(|wal| wal.queued_bytes() > 0) {
            self.wal_queued.notify_one();
        }
    }

    pub(super) fn on_flush(&self) {
        self.write_queued.notify_one();
        self.commit_queued.notify_one();
    }

    pub(super) fn wal(&self) -> Option<Wal> {
        self.wal.lock().clone()
    }

    async fn wait_for_disk(&self, ms: u64) {
        sleep_ms(ms).await;
        self.process.until_disk_responds().await;
    }

    fn sync_ms(&self) -> u64 {
        self.world.host(self.process.host()).sync_ms + random::below(6)
    }

    /// An fsync that starts now and takes `ms`. `end` makes its calls, which cover only what the disk has now.
    async fn fsync(&self, ms: u64, end: impl FnOnce()) {
        let disk = self.world.host(self.process.host()).disk.clone();
        let start = disk.ops();
        let slow = usize::from(self.world.host(self.process.host()).sync_ms > PROMPT_FSYNC_MS);
        self.slow_fsyncs.fetch_add(slow, Ordering::Relaxed);
        self.wait_for_disk(ms).await;
        self.slow_fsyncs.fetch_sub(slow, Ordering::Relaxed);
        disk.syncing_since(start, end);
    }

    pub(super) fn is_in_slow_fsync(&self) -> bool {
        self.slow_fsyncs.load(Ordering::Relaxed) > 0
    }

    async fn write_wal(self: Arc<Self>) {
        loop {
            self.wal_queued.notified().await;
            if let Some(wal) = self.wal().filter(|wal| wal.queued_bytes() > 0) {
                self.wait_for_disk(random::pick(&[0, 1, 1, 5, 20])).await;
                wal.drive_write();
                self.wal_written.notify_one();
            }
        }
    }

    /// Fsyncs as soon as an append needs it, and otherwise once per interval. Wakes the keeper in between.
    async fn sync_wal(self: Arc<Self>) {
        let mut interval_end = self.world.now_ms() + SYNC_INTERVAL_MS;
        loop {
            let _written_or_idle = timeout(Duration::from_millis(200), self.wal_written.notified()).await;
            self.process.until_disk_responds().await;
            let Some(wal) = self.wal() else { continue };
            let mut is_interval_over = || {
                let is_over = self.world.now_ms() >= interval_end;
                if is_over {
                    interval_end = self.world.now_ms() + SYNC_INTERVAL_MS;
                }
                is_over
            };
            self.wal_changed.notify_one();
            while wal.begin_sync(false) || (is_interval_over() && wal.begin_sync(true)) {
                let writes = wal.stats().write_count;
                self.fsync(self.sync_ms(), || wal.end_sync()).await;
                if wal.stats().write_count > writes {
                    self.after_overlapped_wal_fsync();
                }
                self.wal_changed.notify_one();
            }
        }
    }

    async fn keep_wal(self: Arc<Self>) {
        loop {
            self.wal_changed.notified().await;
            self.process.until_disk_responds().await;
            while let Some(wal) = self.wal().filter(Wal::begin_keeper_sync) {
                self.fsync(self.sync_ms(), || wal.end_keeper_sync()).await;
            }
        }
    }

    /// Sometimes checks what a power cut would leave now, on a copy of the disk.
    fn after_overlapped_wal_fsync(&self) {
        let (journal, host) = (&self.world.journal, self.process.host());
        journal.count("written-during-fsync", 1);
        let is_due = journal.count_of("written-during-fsync") % CHECKED_FSYNC_EVERY == 1;
        if let Some(node) = self.world.node(host).filter(|_| is_due && self.world.host(host).has_intact_disk()) {
            let copy = self.world.host(host).disk.fork();
            copy.crash(0);
            journal.check(check_synced_logs(&node, &copy));
        }
    }

    /// These lanes keep writing while the others wait for an fsync.
    async fn run_write_lanes(self: Arc<Self>) {
        loop {
            self.write_queued.notified().await;
            self.wait_for_disk(random::below(3)).await;
            for lanes in self.lanes.lock().iter() {
                lanes.step_write();
            }
            self.commit_queued.notify_one();
            self.checkpoint_queued.notify_one();
        }
    }

    async fn run_commit_lanes(self: Arc<Self>) {
        loop {
            self.commit_queued.notified().await;
            self.wait_for_disk(random::below(3)).await;
            let rounds = Vec::from_iter(self.lanes.lock().iter().filter_map(ManualLanes::begin_commit));
            if !rounds.is_empty() {
                self.finish(rounds, self.sync_ms()).await;
                self.checkpoint_queued.notify_one();
            }
        }
    }

    async fn run_checkpoint_lanes(self: Arc<Self>) {
        loop {
            self.process.until_disk_responds().await;
            let rounds = Vec::from_iter(self.lanes.lock().iter().filter_map(ManualLanes::begin_checkpoint));
            if rounds.is_empty() {
                self.checkpoint_queued.notified().await;
            } else {
                self.finish(rounds, self.sync_ms() + random::below(100)).await;
            }
        }
    }

    async fn finish(&self, mut rounds: Vec<Round>, sync_ms: u64) {
        self.fsync(sync_ms, || rounds.iter_mut().for_each(Round::sync)).await;
        rounds.into_iter().for_each(Round::finish);
    }
}
