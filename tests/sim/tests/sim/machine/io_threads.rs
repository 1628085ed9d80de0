//! Tasks in place of the threads that wait for the disk: the WAL's, the flusher's lanes and the read pool.

use std::sync::Arc;
use std::time::Duration;

use headwater_sim::{Process, random, sleep_ms};
use headwater_storage::blocks::FlushJob;
use headwater_storage::flusher::ManualLanes;
use headwater_storage::resources::ReadPool;
use headwater_storage::wal::{Wal, drive_during};
use parking_lot::Mutex;
use tokio::sim::OnThread;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::world::World;

/// The `syncInterval` of every stream, and the period of the simulated WAL's timer.
pub(crate) const SYNC_INTERVAL_MS: u64 = 1000;

pub(super) struct IoThreads {
    world: Arc<World>,
    process: Process,
    /// A node that repairs its store or waits for space opens several, one after the other.
    wal: Mutex<Option<Wal>>,
    wal_queued: Notify,
    wal_written: Notify,
    lanes: Mutex<Vec<ManualLanes>>,
    write_queued: Notify,
    commit_queued: Notify,
    /// Whether the next round of the commit lanes includes an fsync.
    commit_syncs: Mutex<bool>,
    checkpoint_queued: Notify,
}

impl IoThreads {
    pub(super) fn new(world: &Arc<World>, process: &Process) -> Arc<Self> {
        let this = Arc::new(Self {
            world: Arc::clone(world),
            process: process.clone(),
            wal: Mutex::default(),
            wal_queued: Notify::new(),
            wal_written: Notify::new(),
            lanes: Mutex::default(),
            write_queued: Notify::new(),
            commit_queued: Notify::new(),
            commit_syncs: Mutex::new(false),
            checkpoint_queued: Notify::new(),
        });
        process.spawn(Arc::clone(&this).write_wal());
        process.spawn(Arc::clone(&this).sync_wal());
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

    pub(super) fn on_flush(&self, job: &FlushJob) {
        *self.commit_syncs.lock() |= ManualLanes::syncs_on_commit_lane(job);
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

    /// Fsyncs after a delay: as soon as an append needs it, and otherwise once per interval.
    async fn sync_wal(self: Arc<Self>) {
        let mut interval_end = self.world.now_ms() + SYNC_INTERVAL_MS;
        loop {
            let _written_or_idle = timeout(Duration::from_millis(200), self.wal_written.notified()).await;
            let is_awaited = || self.wal().is_some_and(|wal| matches!(wal.outstanding(), [_, Some(_)]));
            let until_awaited = async {
                while !is_awaited() {
                    self.wal_written.notified().await;
                }
            };
            // A caller gains nothing from the time that passed before it began to wait.
            let sync_ms = self.sync_ms();
            let has_caller = timeout(Duration::from_millis(sync_ms), until_awaited).await.is_ok();
            self.wait_for_disk(if has_caller { sync_ms } else { 0 }).await;
            let Some(wal) = self.wal() else { continue };
            wal.drive();
            if self.world.now_ms() >= interval_end {
                interval_end = self.world.now_ms() + SYNC_INTERVAL_MS;
                wal.drive_sync();
            }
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
            if *self.commit_syncs.lock() {
                self.wait_for_disk(self.sync_ms()).await;
            }
            *self.commit_syncs.lock() = false;
            for lanes in self.lanes.lock().iter() {
                lanes.step_commit();
            }
            self.checkpoint_queued.notify_one();
        }
    }

    async fn run_checkpoint_lanes(self: Arc<Self>) {
        loop {
            self.wait_for_disk(self.sync_ms() + random::below(100)).await;
            if self.lanes.lock().iter().filter(|lanes| lanes.step_checkpoint()).count() == 0 {
                self.checkpoint_queued.notified().await;
            }
        }
    }
}
