//! A roll that does not wait for the fsync of the sealed segment.

use super::*;
use crate::disk::read_file;

const A: SegmentSeq = SegmentSeq::FIRST;
const B: SegmentSeq = A.next();
/// The entries of group 1 that are synced before the roll, and those that are written. Four fill a segment.
const SYNCED: u64 = 2;
const WRITTEN: u64 = 6;
const ENTRY_BYTES: usize = 3000;

fn entries(indexes: std::ops::RangeInclusive<u64>) -> Vec<WalEntry> {
    indexes.map(|raw| entry(1, raw, 1, ENTRY_BYTES)).collect()
}

/// A WAL that has just rolled from `A` to `B`. Group 2 has one entry, the last in `B`.
fn rolled(level: FormatLevel) -> (SimDisk, Wal) {
    let disk = SimDisk::new();
    let options = WalOptions { segment_bytes: 17 << 10, ..small() };
    let (wal, _) = Wal::open_inline(Arc::new(disk.clone()), &dir(), options).unwrap();
    wal.allow_formats(level);
    append(&wal, 1, entries(1..=SYNCED), Need::Synced);
    wal.drive();
    append(&wal, 1, entries(SYNCED + 1..=WRITTEN), Need::Written);
    append(&wal, 2, vec![entry(2, 1, 1, 40)], Need::Written);
    wal.drive_write();
    assert_eq!((wal.newest_segment(), wal.watermarks(group(1)).written), (B, Some(index(WRITTEN))));
    (disk, wal)
}

/// Loses power after the kernel has written back `B`, and none of what is unsynced in `A`.
fn keep_only_the_new_segment(disk: &SimDisk) {
    disk.open(&segment::path(&dir(), B)).unwrap().sync_data().unwrap();
    disk.crash(0);
}

/// A copy with a flipped bit in the last entry of `A`.
fn with_flipped_bit(disk: &SimDisk) -> SimDisk {
    let end = Wal::scan(disk, &dir(), LastStop::PowerLost).unwrap().segments[0].end;
    let flipped = disk.fork();
    flipped.flip_bit(&segment::path(&dir(), A), end - 100, 3);
    flipped
}

#[test]
fn a_record_is_reported_as_synced_only_after_both_segments_are() {
    let (disk, wal) = rolled(FormatLevel::FOUR);
    let synced = || wal.watermarks(group(1)).synced.map(LogIndex::get);
    let acked = append(&wal, 2, vec![entry(2, 2, 1, 40)], Need::Synced);
    wal.drive_write();
    assert_eq!(synced(), Some(SYNCED));
    wal.shared.sync_step(false);
    assert_eq!((synced(), acked.lock().clone()), (Some(4), None));
    let offset = Wal::scan(&disk, &dir(), LastStop::PowerLost).unwrap().segments[0].end;
    assert_eq!(wal.synced_end(), Some(LogEnd { segment: A.get(), offset }));
    wal.shared.sync_step(false);
    assert_eq!((synced(), acked.lock().clone()), (Some(WRITTEN), Some(Ok(()))));
    disk.crash(0);
    assert_eq!(read_all(&open(&disk).0, 1), entries(1..=WRITTEN));
}

#[test]
fn the_fsync_of_the_sealed_segment_leaves_the_interval_running() {
    let (_disk, wal) = rolled(FormatLevel::FOUR);
    wal.set_interval(group(1), Some(Duration::from_secs(60)));
    wal.drive();
    assert_eq!(wal.watermarks(group(1)).synced, Some(index(4)));
    assert!(wal.shared.state.lock().interval_deadline.is_some());
}

#[test]
fn the_next_roll_waits_for_the_fsync_of_the_first_segment() {
    let (disk, wal) = rolled(FormatLevel::FOUR);
    append(&wal, 1, entries(WRITTEN + 1..=9), Need::Written);
    wal.drive_write();
    assert_eq!(wal.newest_segment(), B.next());
    disk.crash(0);
    assert_eq!(read_all(&open(&disk).0, 1), entries(1..=4));
}

#[test]
fn below_format_level_4_a_segment_is_synced_before_the_next_gets_a_record() {
    let (disk, _wal) = rolled(FormatLevel::STREAM_FEATURES);
    keep_only_the_new_segment(&disk);
    let (wal, scan) = open(&disk);
    assert_eq!((scan.end, read_all(&wal, 1)), (ScanEnd::Clean, entries(1..=WRITTEN)));
}

#[test]
fn a_tail_that_begins_in_the_sealed_segment_takes_the_new_one_with_it() {
    let (disk, _wal) = rolled(FormatLevel::FOUR);
    keep_only_the_new_segment(&disk);
    let (wal, scan) = open(&disk);
    let offset = scan.segments[0].end;
    assert_eq!(scan.end, ScanEnd::TornTail { segment: A, offset, later_records: true });
    assert_eq!(scan.end_of_records(), Some(LogEnd { segment: A.get(), offset }));
    assert_eq!((read_all(&wal, 1), wal.groups()), (entries(1..=SYNCED), vec![group(1)]));
    assert_eq!(wal.doubt(group(1)), None);
}

#[test]
fn a_crash_at_every_operation_of_that_recovery_revives_no_record() {
    let (torn, wal) = rolled(FormatLevel::FOUR);
    // A third segment, which is only prepared.
    wal.shared.prepare_step();
    keep_only_the_new_segment(&torn);
    for stop in 0.. {
        let disk = torn.fork();
        disk.stop_after(stop);
        let is_open = Wal::open_inline(Arc::new(disk.clone()), &dir(), small()).is_ok();
        for seed in 0..16 {
            let crashed = disk.fork();
            crashed.crash(seed);
            let (wal, _) = open(&crashed);
            let found = (read_all(&wal, 1), wal.groups());
            assert_eq!(found, (entries(1..=SYNCED), vec![group(1)]), "stop {stop}, seed {seed}");
        }
        if is_open {
            break;
        }
    }
}

#[test]
fn an_open_makes_both_segments_durable_after_a_kill_or_a_failed_fsync() {
    for has_failed in [false, true] {
        let (disk, wal) = rolled(FormatLevel::FOUR);
        if has_failed {
            disk.fail_op(0, Fault::Eio);
            wal.drive_sync();
            assert!(wal.failure().is_some());
        }
        disk.kill();
        open(&disk);
        disk.crash(0);
        assert_eq!(read_all(&open(&disk).0, 1), entries(1..=WRITTEN), "failed: {has_failed}");
    }
}

#[test]
fn a_power_loss_at_every_operation_of_an_open_after_a_kill_leaves_a_prefix() {
    let (killed, _wal) = rolled(FormatLevel::FOUR);
    killed.kill();
    for stop in 0.. {
        let disk = killed.fork();
        disk.stop_after(stop);
        let is_open = Wal::open_inline(Arc::new(disk.clone()), &dir(), small()).is_ok();
        for seed in 0..64 {
            let crashed = disk.fork();
            crashed.crash(seed);
            let (wal, _) = open(&crashed);
            let found = read_all(&wal, 1);
            let least = if is_open || wal.group(group(2)).is_some() { WRITTEN } else { SYNCED };
            assert_eq!(found, entries(1..=least.max(found.len() as u64)), "stop {stop}, seed {seed}");
        }
        if is_open {
            break;
        }
    }
}

#[test]
fn an_invalid_record_in_the_sealed_segment_is_corruption_if_no_power_loss_explains_it() {
    let (disk, wal) = rolled(FormatLevel::FOUR);
    let is_corrupt = |last_stop| {
        let end = Wal::scan(&with_flipped_bit(&disk), &dir(), last_stop).unwrap().end;
        matches!(end, ScanEnd::Corrupt(damage) if damage.segment == A)
    };
    assert!(is_corrupt(LastStop::PageCacheKept));
    assert!(!is_corrupt(LastStop::PowerLost));
    // The first record after the fsync proves it, and an idle writer adds one.
    assert!(!wal.shared.state.lock().needs_mark());
    wal.drive();
    assert!(wal.shared.state.lock().needs_mark());
    append(&wal, 2, vec![entry(2, 2, 1, 40)], Need::Written);
    wal.drive_write();
    assert!(is_corrupt(LastStop::PowerLost));
}

#[test]
fn a_corrupt_record_in_the_sealed_segment_puts_the_groups_of_the_new_one_in_doubt() {
    let (disk, wal) = rolled(FormatLevel::FOUR);
    // All of it may have been acknowledged, and no record says so.
    wal.drive_sync();
    let flipped = with_flipped_bit(&disk);
    flipped.crash(0);
    let (wal, _) = open(&flipped);
    assert_eq!(read_all(&wal, 1), entries(1..=3));
    assert_eq!([1, 2].map(|id| wal.doubt(group(id))), [at(WRITTEN, 1), at(1, 1)].map(|upto| Some(Doubt::Upto(upto))));
}

#[test]
fn that_doubt_ends_where_a_write_to_the_new_segment_was_interrupted() {
    let (disk, wal) = rolled(FormatLevel::FOUR);
    wal.drive_sync();
    let flipped = with_flipped_bit(&disk);
    // One sector of entry 6.
    flipped.open(&segment::path(&dir(), B)).unwrap().write_at(8192, &[0; 512]).unwrap();
    flipped.crash(1);
    let (wal, _) = open(&flipped);
    assert_eq!([1, 2].map(|id| wal.doubt(group(id))), [Some(Doubt::Upto(at(5, 1))), None]);
}

#[test]
fn a_sealed_segment_is_not_recycled_before_its_fsync() {
    let disk = SimDisk::new();
    let (wal, _) = open(&disk);
    // Entries that are dropped while they are queued never pin a segment.
    append(&wal, 1, entries(1..=WRITTEN), Need::Memory);
    wal.drop_group(group(1)).unwrap();
    wal.drive_write();
    let exists = || read_file(&disk, &segment::path(&dir(), A)).is_ok();
    while wal.shared.keep_step() {}
    assert!(exists());
    wal.drive();
    assert!(!exists());
}
