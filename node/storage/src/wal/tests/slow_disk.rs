//! The WAL's threads on a device that does not answer.

use std::sync::mpsc::{Receiver, channel};

use headwater_core::ids::StreamId;

use super::*;
use crate::checkpoint::BlockNumber;
use crate::disk::RealDisk;
use crate::disk::faulty::FaultyDisk;

const PATIENCE: Duration = Duration::from_secs(60);
const ENTRY_BYTES: usize = 200 << 10;

/// The fault rules are dropped first, or the WAL would wait forever for its threads.
struct Faulty {
    rules: tempfile::TempDir,
    wal: Wal,
}

impl Faulty {
    fn new(rules: &str) -> Self {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("faults");
        let disk = FaultyDisk::new(Arc::new(SimDisk::new()), path.clone());
        let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
        let (wal, _) = Wal::open(Arc::new(disk), &dir(), options).unwrap();
        wal.allow_formats(FormatLevel::FOUR);
        let mut state = wal.shared.state.lock();
        while state.prepared.is_none() {
            assert!(!wal.shared.progress.wait_for(&mut state, PATIENCE).timed_out(), "no segment is prepared");
        }
        drop(state);
        RealDisk.create(&path).unwrap().write_at(0, rules.as_bytes()).unwrap();
        Self { rules: temp, wal }
    }

    fn append(&self, id: u64, raw: u64, need: Need) -> Receiver<Result<(), WalFailure>> {
        let (sender, receiver) = channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        self.wal.append(AppendBatch { group: group(id), entries: vec![entry(id, raw, 1, ENTRY_BYTES)], need, done });
        receiver
    }
}

#[test]
fn a_group_on_an_interval_writes_across_a_roll_while_the_device_hangs() {
    let faulty = Faulty::new("sync wal/ hang\ndirect wal/ hang");
    faulty.wal.set_interval(group(1), Some(PATIENCE * 10));
    // Another group's large write and its fsync are in the way.
    let synced = faulty.append(2, 1, Need::Synced);
    for raw in 1..=8 {
        assert_eq!(faulty.append(1, raw, Need::Written).recv_timeout(PATIENCE), Ok(Ok(())), "entry {raw}");
    }
    assert_eq!(faulty.wal.newest_segment(), SegmentSeq::FIRST.next());
    assert!(synced.try_recv().is_err());
    RealDisk.remove(&faulty.rules.path().join("faults")).unwrap();
    assert_eq!(synced.recv_timeout(PATIENCE), Ok(Ok(())));
    assert_eq!(faulty.append(1, 9, Need::Synced).recv_timeout(PATIENCE), Ok(Ok(())));
}

#[test]
fn sideloading_waits_for_a_hung_fsync_only_beyond_two_segments_and_the_interval() {
    for (interval, waits) in [(PATIENCE * 10, false), (Duration::ZERO, true)] {
        let faulty = Faulty::new("sync wal/ hang\ndirect wal/ hang");
        let wal = &faulty.wal;
        wal.allow_sideloading();
        // The short interval is another group's, or the appends would wait for being overdue.
        wal.set_interval(group(1), Some(PATIENCE * 10));
        wal.set_interval(group(2), Some(interval));
        assert_eq!(faulty.append(2, 1, Need::Memory).recv_timeout(PATIENCE), Ok(Ok(())));
        let lease =
            wal.sideloader(0).unwrap().lease((group(1), StreamId::new(1), BlockNumber::FIRST), Some(Vec::new()), false);
        let append = |raw: u64| {
            let (sender, receiver) = channel();
            let done = Box::new(move |result| drop(sender.send(result)));
            let batch =
                AppendBatch { group: group(1), entries: vec![entry(1, raw, 1, 1 << 20)], need: Need::Written, done };
            let target = Target { lease: Arc::clone(&lease), offset: (raw << 21) as u32, is_uncached: true };
            wal.append_sideloaded(batch, &Sideloads(vec![Some(target)]));
            receiver
        };
        for raw in 1..=2 {
            assert_eq!(append(raw).recv_timeout(PATIENCE), Ok(Ok(())), "entry {raw}");
        }
        let third = append(3);
        if waits {
            assert!(third.recv_timeout(Duration::from_millis(200)).is_err());
            RealDisk.remove(&faulty.rules.path().join("faults")).unwrap();
        }
        assert_eq!(third.recv_timeout(PATIENCE), Ok(Ok(())));
        assert!(wal.sideload_stats().bytes > 3 << 20);
    }
}

#[test]
fn writes_bypass_the_page_cache_again_once_no_group_has_an_interval() {
    let faulty = Faulty::new("direct wal/ fail EIO");
    let (wal, interval) = (&faulty.wal, Some(Duration::from_secs(1)));
    let is_cached = |raw| faulty.append(3, raw, Need::Written).recv_timeout(PATIENCE).unwrap().is_ok();
    [1, 1, 2].into_iter().for_each(|id| wal.set_interval(group(id), interval));
    wal.set_interval(group(1), None);
    assert!(is_cached(1));
    wal.drop_group(group(2)).unwrap();
    assert!(!is_cached(2));
}

#[test]
fn a_disk_test_needs_an_fsync_although_the_wal_is_idle() {
    let (wal, _) = open(&SimDisk::new());
    let (done, results) = channel();
    wal.test_disk(Box::new(move |result| done.send(result).unwrap()));
    wal.drive_write();
    assert!(results.try_recv().is_err());
    wal.drive();
    assert!(matches!(results.try_recv(), Ok(Ok(()))));
}
