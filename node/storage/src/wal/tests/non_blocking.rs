//! The WAL as the data thread uses it, within a node's budget.

use headwater_core::memory::{Limits, MemoryBudget, Pool};

use super::*;
use crate::resources::{IDLE_TICKS, ReadPool};

/// A WAL whose queue and cache may each hold 2 KiB.
fn attached(disk: &SimDisk) -> (Wal, Arc<Resources>) {
    let (wal, _) = open(disk);
    let resources = Resources::new(MemoryBudget::new(64 << 10, Limits::default()), 2, ReadPool::with(|job| job()));
    wal.attach(&resources);
    (wal, resources)
}

#[test]
fn a_prefetched_payload_is_not_used_for_the_entry_that_replaced_it() {
    let disk = SimDisk::new();
    let (wal, _) = attached(&disk);
    let mut prefetched = Prefetched::default();
    for term in [1, 2] {
        let entries = vec![entry(1, 1, term, 3000)];
        wal.truncate_after(group(1), None).unwrap();
        append(&wal, 1, entries.clone(), Need::Synced);
        wal.drive();
        let before = disk.bytes_read();
        assert!(wal.try_read(group(1), index(1)..index(2), 1, &prefetched).unwrap().is_none());
        assert_eq!(disk.bytes_read(), before);
        let (done, result) = std::sync::mpsc::channel();
        wal.prefetch(group(1), index(1)..index(2), 1, move |read| done.send(read).unwrap());
        prefetched = result.recv().unwrap();
        assert_eq!(wal.try_read(group(1), index(1)..index(2), 1, &prefetched).unwrap(), Some(entries));
    }
}

#[test]
fn queue_and_cache_follow_the_budget_and_the_cache_empties_when_idle() {
    let (wal, resources) = attached(&SimDisk::new());
    append(&wal, 1, (1..=10).map(|raw| entry(1, raw, 1, 300)).collect(), Need::Written);
    assert!(!wal.has_room());
    wal.drive();
    wal.release_idle();
    assert!(wal.has_room() && (1500..=2048).contains(&resources.budget.charged(Pool::LogCache)));
    (0..=IDLE_TICKS).for_each(|_| resources.tick());
    wal.release_idle();
    assert_eq!((resources.budget.charged(Pool::LogCache), read_all(&wal, 1).len()), (0, 10));
}
