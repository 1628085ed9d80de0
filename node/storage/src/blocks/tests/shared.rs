//! Stores that share a node's read pool, cache budget and open files.

use std::task::{Context, Waker};

use headwater_core::memory::{Limits, MemoryBudget, Pool};
use parking_lot::Mutex;

use super::*;
use crate::disk::NonBlocking;
use crate::resources::{ReadJob, ReadPool};

struct Node {
    resources: Arc<Resources>,
    jobs: Arc<Mutex<Vec<ReadJob>>>,
}

impl Node {
    fn new(cache_bytes: u64, files_max: usize) -> Self {
        let jobs = Arc::new(Mutex::new(Vec::new()));
        let queue = Arc::clone(&jobs);
        let pool = ReadPool::with(move |job| queue.lock().push(job));
        Self { resources: Resources::new(MemoryBudget::new(8 * cache_bytes, Limits::default()), files_max, pool), jobs }
    }

    /// A store with 1,000 messages of 256 bytes.
    fn store(&self, want: FlushWant) -> (SimDisk, StreamStore) {
        let disk = SimDisk::new();
        let (mut store, ..) = open(&disk, StoreOptions::new(StoreLog::Own)).unwrap();
        store.attach(&self.resources);
        (0..50).for_each(|n| store.push(index(n + 1), messages(n, n * 20 + 1, 20, 256)));
        assert!(run(&mut store, &disk, want, None));
        (disk, store)
    }

    fn idle(&self) {
        (0..=IDLE_TICKS).for_each(|_| self.resources.tick());
    }

    fn cached(&self) -> usize {
        self.resources.budget.charged(Pool::ReadCache)
    }

    /// Reads as the data thread does.
    fn read(&self, disk: &SimDisk, store: &StreamStore, raw: u64) -> Option<Vec<u8>> {
        let _guard = NonBlocking::begin();
        let before = disk.bytes_read();
        if !store.is_ready(seq(raw)) {
            assert!(!store.is_ready(seq(raw)));
            assert_eq!((disk.bytes_read(), self.jobs.lock().len()), (before, 1));
            let mut pending = std::pin::pin!(store.take_pending_read().unwrap());
            let context = &mut Context::from_waker(Waker::noop());
            assert!(pending.as_mut().poll(context).is_pending());
            self.jobs.lock().pop().unwrap()();
            assert!(pending.poll(context).is_ready() && store.is_ready(seq(raw)));
        }
        store.record(seq(raw)).ok().map(|record| record.unwrap().payload().to_vec())
    }
}

#[test]
fn a_cold_scan_is_read_ahead_by_the_pool() {
    let node = Node::new(4 << 20, 8);
    let (disk, store) = node.store(FlushWant::Sync);
    node.idle();
    (1..=1000).for_each(|raw| assert_eq!(node.read(&disk, &store, raw), Some(payload(raw, 256))));
    let stats = node.resources.stats();
    assert_eq!((stats.pool_reads, stats.fallback_reads), (8 + 2, 0), "single records, then two windows");
}

#[test]
fn a_reader_advances_although_the_cache_keeps_nothing() {
    let node = Node::new(16, 8);
    let (disk, store) = node.store(FlushWant::Sync);
    (1..=50).for_each(|raw| assert_eq!(node.read(&disk, &store, raw), Some(payload(raw, 256))));
    assert_eq!((node.cached(), node.resources.stats().fallback_reads), (0, 50));
}

#[test]
fn a_scan_reads_each_byte_about_once_although_indexes_fill_the_cache() {
    for per_frame in [4, 20, 1000] {
        let node = Node::new(4 << 20, 64);
        let disk = SimDisk::new();
        let (mut store, ..) = open(&disk, StoreOptions::new(StoreLog::Own)).unwrap();
        store.attach(&node.resources);
        for n in 0..2000 / per_frame {
            store.push(index(n + 1), messages(n, n * per_frame + 1, per_frame, 1000));
        }
        assert!(run(&mut store, &disk, FlushWant::Sync, None));
        let mut indexes = node.resources.budget.charge(Pool::ReadCache);
        indexes.set(4 << 20);
        node.idle();
        let _others: Vec<_> = (0..40).map(|_| node.store(FlushWant::Sync)).collect();
        let (before, cached) = (disk.bytes_read(), node.cached());
        (1..=2000).for_each(|raw| assert_eq!(node.read(&disk, &store, raw), Some(payload(raw, 1000))));
        let read = disk.bytes_read() - before;
        assert!(read < 2500 * 1000, "{read} bytes read from frames of {per_frame} messages");
        assert!(node.cached() <= cached + (512 << 10), "{}", node.cached());
    }
}

#[test]
fn caches_leave_space_for_the_indexes_that_share_their_pool() {
    let node = Node::new(4 << 20, 64);
    let mut indexes = node.resources.budget.charge(Pool::ReadCache);
    indexes.set(2 << 20);
    let _stores: Vec<_> = (0..40).map(|_| node.store(FlushWant::Sync)).collect();
    assert!((3 << 20..4 << 20).contains(&node.cached()), "{}", node.cached());
}

#[test]
fn corruption_found_by_the_pool_is_reported_to_the_reader() {
    let node = Node::new(4 << 20, 8);
    let (disk, store) = node.store(FlushWant::Sync);
    node.idle();
    disk.flip_bit(&dir().join(BlockNumber::FIRST.file_name()), HEADER_PAGE + 200, 1);
    assert_eq!(node.read(&disk, &store, 1), None);
    assert_eq!(store.messages_at(&store.take_damage().unwrap()), Some((seq(1), seq(1))));
    (2..=20).for_each(|raw| assert_eq!(node.read(&disk, &store, raw), Some(payload(raw, 256))));
    assert_eq!(node.resources.stats().fallback_reads, 0);
}

#[test]
fn a_store_with_hung_reads_takes_half_of_the_pool() {
    let node = Node::new(4 << 20, 8);
    let (_, store) = node.store(FlushWant::Sync);
    node.idle();
    assert!((1..1000).step_by(50).all(|raw| !store.is_ready(seq(raw))));
    assert_eq!(node.jobs.lock().len(), ReadPool::THREADS / 2);
}

#[test]
fn stores_stay_within_the_budgets_and_release_everything_when_idle() {
    let node = Node::new(1 << 20, 8);
    let mut stores: Vec<_> = (0..30).map(|_| node.store(FlushWant::Sync)).collect();
    for (disk, store) in &stores {
        (1..=30).for_each(|raw| assert_eq!(node.read(disk, store, raw), Some(payload(raw, 256))));
        assert!((256 << 10..=1 << 20).contains(&node.cached()), "{}", node.cached());
    }
    assert_eq!(node.resources.stats().open_files, 8);
    node.resources.budget.set_limit(8 * (128 << 10));
    node.resources.tick();
    assert!(node.cached() <= 128 << 10);
    node.idle();
    for (_, store) in &mut stores {
        store.release_idle();
        assert!(
            store.pipeline.pending.capacity() == 0
                && store.read_state.current.borrow().is_none()
                && store.pipeline.write_file.is_none()
        );
    }
    assert_eq!((node.cached(), node.resources.stats().open_files), (0, 0));
}

#[test]
fn a_file_is_never_closed_with_unsynced_writes() {
    let node = Node::new(1 << 20, 2);
    let (disk, mut with_permit) = node.store(FlushWant::Write);
    let (other_disk, without) = node.store(FlushWant::Write);
    assert!(without.pipeline.write_file.is_none());
    other_disk.crash(1);
    assert_eq!(open(&other_disk, StoreOptions::new(StoreLog::Own)).unwrap().1.replay.len(), 50);

    node.idle();
    with_permit.release_idle();
    assert!(with_permit.pipeline.write_file.is_some() && with_permit.wants_idle_sync());
    assert!(run(&mut with_permit, &disk, FlushWant::Sync, None));
    node.idle();
    with_permit.release_idle();
    assert!(with_permit.pipeline.write_file.is_none() && !with_permit.wants_idle_sync());
}
