//! Writes that continue while an earlier job syncs, and rolls that do not wait for their fsyncs.

use headwater_core::memory::MemoryBudget;

use super::super::roll::DEFERRED_MAX;
use super::*;
use crate::resources::ReadPool;

/// Lets the store's jobs overlap, on a node at this format level.
pub(super) fn allow(store: &mut StreamStore, level: FormatLevel) {
    let resources = Resources::new(MemoryBudget::unlimited(), 64, ReadPool::with(|job| job()));
    resources.allow_formats(level);
    store.attach(&resources);
    store.set_ack_need(Need::Stored);
}

/// Does the work of the write lane. Returns the job if it has yet to sync.
pub(super) fn write(store: &mut StreamStore, disk: &SimDisk, mut job: FlushJob) -> Option<FlushJob> {
    let written = job.write(disk);
    store.complete(written.clone().map_or_else(|error| job.failed(error), |()| job.written()));
    (written.is_ok() && job.sync).then_some(job)
}

pub(super) fn temporary_files(disk: &SimDisk) -> Vec<String> {
    let names = disk.list(&dir().join("blocks")).unwrap_or_default().into_iter().map(|entry| entry.name);
    names.filter(|name| format::parse_temporary_name(name).is_some()).collect()
}

/// Two of these messages fill a block.
const LEN: usize = 3000;

/// Pushes and writes the next message. False if the store has to wait for a sync.
fn append(store: &mut StreamStore, disk: &SimDisk) -> bool {
    let op = store.accepted().map_or(1, |last| last.get() + 1);
    store.push(index(op), messages(op, op, 1, LEN));
    store.take_job(FlushWant::Write, None).map(|job| write(store, disk, job)).is_some()
}

/// A store with one written message, and the job that has yet to sync it.
fn syncing(log: StoreLog, level: FormatLevel) -> (SimDisk, StreamStore, FlushJob) {
    let disk = SimDisk::new();
    let (mut store, ..) = open(&disk, options(log)).unwrap();
    allow(&mut store, level);
    append(&mut store, &disk);
    let job = store.take_job(FlushWant::Sync, None).unwrap();
    let job = write(&mut store, &disk, job).unwrap();
    (disk, store, job)
}

/// An R1 stream's disk with five messages, of which the first is synced and three are in blocks with temporary names.
fn killed_with_two_rolls() -> SimDisk {
    let (disk, mut store, job) = syncing(StoreLog::Own, FormatLevel::FOUR);
    (2..=5).for_each(|_| assert!(append(&mut store, &disk)));
    finish(&mut store, &disk, job);
    assert_eq!(temporary_files(&disk), ["0000000002.blk.new", "0000000003.blk.new"]);
    disk.kill();
    disk
}

fn after(last_stop: LastStop) -> StoreOptions {
    StoreOptions { last_stop, ..options(StoreLog::Own) }
}

#[test]
fn a_store_writes_rolls_and_reads_while_it_syncs() {
    for log in [StoreLog::Wal, StoreLog::Own] {
        let (disk, mut store, job) = syncing(log, FormatLevel::FOUR);
        (2..=5).for_each(|_| assert!(append(&mut store, &disk)));
        assert_eq!((store.stored(), store.synced()), (Some(index(5)), None));
        assert!(store.take_job(FlushWant::Sync, None).is_none(), "one job syncs at a time");
        assert_eq!(contents(&store), expected(1..=5, LEN));
        assert!(store.cold_reads() >= 5);

        finish(&mut store, &disk, job);
        assert_eq!((store.stored(), store.synced()), (Some(index(5)), Some(index(1))));
        assert!(store.pipeline.has_unsynced_writes);
        run(&mut store, &disk, FlushWant::Checkpoint, Some(image(5)));
        assert!(temporary_files(&disk).is_empty());
        assert_eq!(store.reader.resources.stats().open_files, 3 + 1, "the three that were read, and the newest");
        disk.crash(0);
        assert_eq!(contents(&open(&disk, options(log)).unwrap().0), expected(1..=5, LEN));
    }
}

#[test]
fn the_first_message_of_a_replicated_stream_waits_for_no_fsync() {
    let (disk, mut store, job) = syncing(StoreLog::Wal, FormatLevel::FOUR);
    assert_eq!((store.stored(), temporary_files(&disk)), (Some(index(1)), vec!["0000000001.blk.new".to_owned()]));
    finish(&mut store, &disk, job);
    assert!(temporary_files(&disk).is_empty());
}

#[test]
fn async_flush_creates_the_first_block_without_an_fsync_unless_descriptors_are_scarce() {
    for (taken_permits, is_deferred) in [(0, true), (20, false)] {
        let disk = SimDisk::new();
        let (mut store, ..) = open(&disk, options(StoreLog::Wal)).unwrap();
        allow(&mut store, FormatLevel::FOUR);
        store.set_ack_need(Need::Applied);
        let _taken: Vec<_> = (0..taken_permits).map(|_| store.reader.resources.files.permit().unwrap()).collect();
        store.push(index(1), messages(1, 1, 1, LEN));
        let job = store.take_job(FlushWant::Write, None).unwrap();
        assert_eq!(job.overlaps, is_deferred);
        finish(&mut store, &disk, job);
        assert_eq!(temporary_files(&disk).len(), usize::from(is_deferred));
    }
}

#[test]
fn below_level_four_a_roll_waits_for_the_sync_and_uses_no_temporary_name() {
    let (disk, mut store, job) = syncing(StoreLog::Own, FormatLevel::STREAM_FEATURES);
    assert!(append(&mut store, &disk));
    assert!(!append(&mut store, &disk));
    finish(&mut store, &disk, job);
    let job = store.take_job(FlushWant::Write, None).unwrap();
    assert!(!job.overlaps && !job.is_write_urgent, "its fsyncs would hold up the write lane");
    finish(&mut store, &disk, job);
    assert!(temporary_files(&disk).is_empty());
    assert_eq!(store.stored(), Some(index(3)));
}

#[test]
fn a_store_with_too_many_deferred_rolls_finishes_them_before_the_next() {
    let (disk, mut store, job) = syncing(StoreLog::Own, FormatLevel::FOUR);
    while append(&mut store, &disk) {}
    assert_eq!(temporary_files(&disk).len(), DEFERRED_MAX);
    finish(&mut store, &disk, job);
    let stored = store.stored().unwrap().get();
    assert!(run(&mut store, &disk, FlushWant::Write, None));
    assert!(temporary_files(&disk).is_empty());
    disk.crash(0);
    assert_eq!(contents(&open(&disk, options(StoreLog::Own)).unwrap().0), expected(1..=stored, LEN));
}

#[test]
fn an_r1_store_defers_only_as_many_rolls_as_a_restart_can_replay_in_memory() {
    for (log, deferred) in [(StoreLog::Own, 3), (StoreLog::Wal, DEFERRED_MAX)] {
        let (disk, mut store, _job) = syncing(log, FormatLevel::FOUR);
        store.reader.resources.budget.set_limit(4 * 3 * store.options.block_bytes_max);
        while append(&mut store, &disk) {}
        assert_eq!(temporary_files(&disk).len(), deferred);
    }
}

#[test]
fn a_sync_in_a_stricter_mode_covers_the_rolls_that_were_deferred_before() {
    let (disk, mut store, job) = syncing(StoreLog::Own, FormatLevel::FOUR);
    (2..=3).for_each(|_| assert!(append(&mut store, &disk)));
    store.set_ack_need(Need::StoreSynced);
    assert!(!append(&mut store, &disk), "a job that does not overlap waits for the sync");
    finish(&mut store, &disk, job);
    assert!(run(&mut store, &disk, FlushWant::Sync, None));
    disk.crash(0);
    assert_eq!(contents(&open(&disk, options(StoreLog::Own)).unwrap().0), expected(1..=4, LEN));
}

#[test]
fn intact_temporary_blocks_are_kept_even_if_power_may_have_been_lost() {
    let disk = killed_with_two_rolls();
    assert_eq!(contents(&open(&disk, after(LastStop::PowerLost)).unwrap().0), expected(1..=5, LEN));
}

#[test]
fn a_block_that_lost_its_last_frame_ends_the_stream_after_a_power_loss() {
    let disk = killed_with_two_rolls();
    let first = disk.open(&dir().join(BlockNumber::FIRST.file_name())).unwrap();
    first.set_len(HEADER_PAGE + messages(1, 1, 1, LEN).bytes().len() as u64).unwrap();
    let error = open(&disk, after(LastStop::PageCacheKept)).err().unwrap().to_string();
    assert!(error.contains("0000000001.blk") && error.contains("block 2 follows"), "{error}");
    let (store, scan, _) = open(&disk, after(LastStop::PowerLost)).unwrap();
    assert_eq!(contents(&store), expected(1..=1, LEN));
    assert_eq!(scan.torn.unwrap().bytes / LEN as u64, 3);
    assert!(temporary_files(&disk).is_empty());
}

#[test]
fn corruption_before_or_in_a_temporary_block_fails_the_open_and_removes_nothing() {
    let cases = [("0000000001.blk", 8000), ("0000000002.blk.new", 30), ("0000000002.blk.new", 5000)];
    for (name, offset) in cases.into_iter().chain([("0000000003.blk.new", 49)]) {
        let disk = killed_with_two_rolls();
        disk.flip_bit(&dir().join("blocks").join(name), offset, 1);
        let error = open(&disk, after(LastStop::PageCacheKept)).err().unwrap();
        assert!(matches!(error, FileError::Damaged { .. }), "{name} at {offset}: {error}");
        assert_eq!(disk.list(&dir().join("blocks")).unwrap().len(), 3, "{name} at {offset}");
    }
}

#[test]
fn a_missing_block_before_a_temporary_one_is_reported() {
    for name in ["0000000001.blk", "0000000002.blk.new"] {
        let disk = killed_with_two_rolls();
        disk.remove(&dir().join("blocks").join(name)).unwrap();
        let error = open(&disk, after(LastStop::PageCacheKept)).err().unwrap().to_string();
        assert!(error.contains(&name[..14]) && error.contains("no file"), "{error}");
    }
}

#[test]
fn inspect_shows_a_temporary_block_and_takes_no_torn_one_for_corruption() {
    let disk = killed_with_two_rolls();
    disk.open(&dir().join("blocks/0000000003.blk.new")).unwrap().set_len(100).unwrap();
    let dump = crate::dump::inspect(&disk, &dir()).unwrap();
    assert!(!dump.is_damaged, "{}", dump.text);
    for line in ["not yet fsynced; follows a block of", "seq 4..=4", "without a valid header"] {
        assert!(dump.text.contains(line), "{}", dump.text);
    }
}

#[test]
fn what_an_open_has_found_survives_a_power_loss() {
    let (without_rolls, ..) = syncing(StoreLog::Own, FormatLevel::FOUR);
    without_rolls.kill();
    for (disk, last) in [(without_rolls, 1), (killed_with_two_rolls(), 5)] {
        assert_eq!(open(&disk, after(LastStop::PageCacheKept)).unwrap().0.synced(), Some(index(last)));
        disk.crash(0);
        assert_eq!(contents(&open(&disk, after(LastStop::PowerLost)).unwrap().0), expected(1..=last, LEN));
    }
}

/// A block with its final name vouches for all earlier ones.
#[test]
fn a_power_loss_during_an_open_leaves_no_gap_in_the_final_names() {
    let killed = killed_with_two_rolls();
    for (stop, seed) in (0..24).flat_map(|stop| (0..16).map(move |seed| (stop, 3 + 4 * seed))) {
        let disk = killed.fork();
        disk.stop_after(stop);
        let is_open = open(&disk, after(LastStop::PageCacheKept)).is_ok();
        assert!(is_open || stop < 23, "the steps do not cover the whole operation");
        disk.crash(seed);
        let opened = open(&disk, after(LastStop::PowerLost));
        assert!(opened.is_ok(), "stop {stop}, seed {seed}: {:?}", opened.err());
    }
}

#[test]
fn a_store_without_a_file_permit_syncs_what_it_reports_as_synced() {
    let disk = SimDisk::new();
    let (mut store, ..) = open(&disk, options(StoreLog::Own)).unwrap();
    allow(&mut store, FormatLevel::FOUR);
    let _taken = Vec::from_iter(std::iter::from_fn(|| store.reader.resources.files.permit()));
    store.push(index(1), messages(1, 1, 1, LEN));
    let job = store.take_job(FlushWant::Sync, None).unwrap();
    assert!(!job.keeps_file);
    finish(&mut store, &disk, job);
    assert_eq!(store.synced(), Some(index(1)));
    disk.crash(0);
    assert_eq!(contents(&open(&disk, options(StoreLog::Own)).unwrap().0), expected(1..=1, LEN));
}
