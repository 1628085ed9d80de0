//! Records that are written while an fsync is under way.

use super::*;

fn after_power_loss(disk: &SimDisk) -> usize {
    let crashed = disk.fork();
    crashed.crash(0);
    read_all(&open(&crashed).0, 1).len()
}

/// The longer entries make the writer roll during the fsync.
#[test]
fn an_fsync_acknowledges_only_what_was_written_before_its_start() {
    for (len, segment) in [(100, SegmentSeq::FIRST), (7000, SegmentSeq::FIRST.next())] {
        let disk = SimDisk::new();
        let (wal, _) = open(&disk);
        wal.drive();
        let early = append(&wal, 1, vec![entry(1, 1, 1, len)], Need::Synced);
        wal.drive_write();
        assert!(wal.begin_sync(false));
        let start = disk.ops();
        let late = append(&wal, 1, vec![entry(1, 2, 1, len)], Need::Synced);
        wal.drive_write();
        assert_eq!((early.lock().clone(), after_power_loss(&disk), wal.newest_segment()), (None, 0, segment));

        disk.syncing_since(start, || wal.end_sync());
        assert_eq!((early.lock().clone(), late.lock().clone()), (Some(Ok(())), None));
        assert_eq!((wal.watermarks(group(1)).synced, after_power_loss(&disk)), (Some(index(1)), 1));

        wal.drive();
        assert_eq!((late.lock().clone(), after_power_loss(&disk)), (Some(Ok(())), 2));
    }
}

/// Otherwise the next record would state that the late one is synced, and its loss would look like corruption.
#[test]
fn a_record_that_was_written_during_an_fsync_may_be_torn() {
    let disk = SimDisk::new();
    let (wal, _) = open(&disk);
    let write = |raw| {
        append(&wal, 1, vec![entry(1, raw, 1, 1500)], Need::Written);
        wal.drive_write();
    };
    write(1);
    assert!(wal.begin_sync(true));
    let start = disk.ops();
    write(2);
    disk.syncing_since(start, || wal.end_sync());
    write(3);
    for seed in 0..256 {
        let crashed = disk.fork();
        crashed.crash(seed);
        assert!(!read_all(&open(&crashed).0, 1).is_empty(), "seed {seed}");
    }
}

/// The entries fill many segments, so the keeper prepares and retires files throughout.
#[test]
fn records_that_are_synced_during_an_fsync_of_the_keeper_survive_a_power_loss() {
    let disk = SimDisk::new();
    let (wal, _) = open(&disk);
    let mut overlaps = 0;
    for raw in 1..=40 {
        overlaps += usize::from(wal.begin_keeper_sync());
        let start = disk.ops();
        append(&wal, 1, vec![entry(1, raw, 1, 2000)], Need::Synced);
        assert!(wal.drive_write() && wal.drive_sync());
        for seed in 0..16 {
            let crashed = disk.fork();
            crashed.crash(seed);
            assert_eq!(read_all(&open(&crashed).0, 1).pop(), Some(entry(1, raw, 1, 2000)), "seed {seed}");
        }
        disk.syncing_since(start, || wal.end_keeper_sync());
        wal.purge(group(1), at(raw, 1)).unwrap();
    }
    assert!(overlaps >= 15, "only {overlaps} entries were written during an fsync of the keeper");
}
