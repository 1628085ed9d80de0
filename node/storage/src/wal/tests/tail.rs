use super::*;
use crate::disk::{read_exact_at, read_file};
use crate::wal::segment;

const STOPS: [LastStop; 2] = [LastStop::PageCacheKept, LastStop::PowerLost];

/// The WAL of a killed process, with two groups. No record says that its last write is synced.
struct Killed {
    disk: SimDisk,
    path: PathBuf,
    last_write: std::ops::Range<u64>,
}

impl Killed {
    fn after(is_recycled: bool, write: impl Fn(&Wal)) -> Self {
        let disk = SimDisk::new();
        let (wal, _) = open(&disk);
        let path = segment::path(&dir(), SegmentSeq::FIRST);
        if is_recycled {
            let stale: Vec<u8> = (0..12 << 10).map(|n: u32| (n % 239) as u8 + 1).collect();
            disk.open(&path).unwrap().write_at(4096, &stale).unwrap();
        }
        let end = || Wal::scan(&disk, &dir(), LastStop::PowerLost).unwrap().segments[0].end;
        for id in [1, 2] {
            append(&wal, id, vec![entry(id, 1, 1, 40)], Need::Synced);
        }
        wal.drive();
        let start = end();
        write(&wal);
        wal.drive_write();
        let last_write = start..end();
        Self { disk, path, last_write }
    }

    fn appending(is_recycled: bool, len: usize) -> Self {
        Self::after(is_recycled, |wal| drop(append(wal, 1, vec![entry(1, 2, 1, len)], Need::Synced)))
    }

    /// A copy in which the last write is complete, and then these bytes of it are XORed.
    fn changed(&self, at: u64, bits: &[u8]) -> SimDisk {
        let disk = self.disk.fork();
        disk.kill();
        let (file, mut bytes) = (disk.open(&self.path).unwrap(), vec![0; bits.len()]);
        read_exact_at(&*file, self.last_write.start + at, &mut bytes).unwrap();
        bytes.iter_mut().zip(bits).for_each(|(byte, bits)| *byte ^= bits);
        file.write_at(self.last_write.start + at, &bytes).unwrap();
        file.sync_data().unwrap();
        disk
    }
}

fn doubts(disk: &SimDisk, last_stop: LastStop) -> [Option<Doubt>; 2] {
    let (wal, _) = Wal::open_inline(Arc::new(disk.clone()), &dir(), WalOptions { last_stop, ..small() }).unwrap();
    [1, 2].map(|id| wal.doubt(group(id)))
}

fn only_entry_two() -> [Option<Doubt>; 2] {
    [Some(Doubt::Upto(at(2, 1))), None]
}

#[test]
fn the_doubts_account_for_a_corrupt_record_but_not_for_an_erased_one() {
    let killed = Killed::appending(false, 50);
    let end_of = |disk: &SimDisk| open(disk).0.doubted_end().map(|end| end.offset);
    assert_eq!(end_of(&killed.changed(60, &[4])), Some(killed.last_write.end));
    assert_eq!(end_of(&killed.changed(24, b"garbled!")), Some(u64::MAX));
    let erased = killed.changed(0, &[]);
    let zeros = vec![0; (killed.last_write.end - killed.last_write.start) as usize];
    erased.open(&killed.path).unwrap().write_at(killed.last_write.start, &zeros).unwrap();
    assert_eq!(end_of(&erased), None);
}

#[test]
fn a_flipped_bit_anywhere_in_the_last_record_leaves_its_group_in_doubt() {
    for (is_recycled, len) in [(false, 50), (true, 5002)] {
        let killed = Killed::appending(is_recycled, len);
        for at in (0..56).chain((56..len as u64).step_by(701)) {
            let disk = killed.changed(at, &[1 << (at % 8)]);
            assert_eq!(doubts(&disk, STOPS[at as usize % 2]), only_entry_two(), "byte {at} of {len}");
        }
    }
}

#[test]
fn a_payload_of_zeros_does_not_hide_a_flipped_bit() {
    let zeros = WalEntry { payload: vec![0; 3000].into(), ..entry(1, 2, 1, 0) };
    let killed = Killed::after(false, |wal| drop(append(wal, 1, vec![zeros.clone()], Need::Synced)));
    assert_eq!(doubts(&killed.changed(1500, &[4]), LastStop::PowerLost), only_entry_two());
}

#[test]
fn wider_corruption_puts_every_possibly_affected_group_in_doubt() {
    for last_stop in STOPS {
        for (is_recycled, len) in [(false, 5000), (true, 900)] {
            let killed = Killed::appending(is_recycled, len);
            assert_eq!(doubts(&killed.changed(700, &[0x5a; 16]), last_stop), only_entry_two(), "the payload");
            assert_eq!(doubts(&killed.changed(4, &[0x5a; 8]), last_stop), only_entry_two(), "checksum and salt");
            assert_eq!(doubts(&killed.changed(24, &[0x5a; 4]), last_stop), [Some(Doubt::Anything); 2], "the group");
            assert_eq!(doubts(&killed.changed(0, &[0x5a; 4]), last_stop), [Some(Doubt::Anything); 2], "the length");
        }
    }
}

#[test]
fn records_after_a_corrupt_one_put_their_groups_in_doubt_too() {
    let killed = Killed::after(false, |wal| {
        append(wal, 1, vec![entry(1, 2, 1, 40), entry(1, 3, 2, 40)], Need::Synced);
        wal.vote(group(2), Bytes::from_static(b"vote"), Box::new(|_| {}));
    });
    let expected = [at(3, 2), LogPosition::default()].map(|upto| Some(Doubt::Upto(upto)));
    assert_eq!(doubts(&killed.changed(60, &[1]), LastStop::PowerLost), expected);
    let mut in_each = [0; 200];
    (in_each[0], in_each[96], in_each[182]) = (1, 1, 1);
    assert_eq!(doubts(&killed.changed(60, &in_each), LastStop::PageCacheKept), expected);
}

#[test]
fn a_write_that_was_interrupted_leaves_no_doubt() {
    for (is_recycled, len) in [(false, 300), (false, 9000), (true, 300), (true, 9000)] {
        let killed = Killed::after(is_recycled, |wal| {
            append(wal, 1, vec![entry(1, 2, 1, len), entry(1, 3, 1, 700)], Need::Synced);
        });
        let mut torn = 0;
        for seed in 0..60 {
            let disk = killed.disk.fork();
            disk.crash(seed);
            torn += usize::from(Wal::scan(&disk, &dir(), LastStop::PowerLost).unwrap().end != ScanEnd::Clean);
            assert_eq!(doubts(&disk, LastStop::PowerLost), [None; 2], "{len} bytes, seed {seed}");
        }
        assert!(torn > 3, "{torn}");
        // A killed process has written whole pages.
        let (disk, before) = (killed.disk.fork(), killed.disk.fork());
        before.crash(0);
        disk.kill();
        let rest = &read_file(&before, &killed.path).unwrap()[8192..];
        disk.open(&killed.path).unwrap().write_at(8192, rest).unwrap();
        assert_eq!(doubts(&disk, LastStop::PageCacheKept), [None; 2], "{len} bytes");
    }
}

/// The file's previous segment ended early, so nothing stale is left after the interrupted write. Records of every
/// length end at every distance from a sector's start.
#[test]
fn a_sector_that_kept_the_bytes_of_a_recycled_file_leaves_no_doubt() {
    let recycled = SimDisk::new();
    let (wal, _) = open(&recycled);
    append(&wal, 1, vec![entry(1, 1, 1, 2000)], Need::Synced);
    wal.purge(group(1), at(1, 1)).unwrap();
    wal.shutdown().unwrap();
    // Each start begins a segment, and the idle group's records move along until a file is used again.
    let is_recycled = |wal: &Wal| {
        let bytes = read_file(&recycled, &segment::path(&dir(), wal.newest_segment())).unwrap();
        bytes[4096..].windows(6).any(|bytes| bytes == b"1/1/1:")
    };
    let starts = std::iter::repeat_with(|| open(&recycled).0).take(20);
    let mut used = starts.filter(|wal| {
        let is_recycled = is_recycled(wal);
        if !is_recycled {
            wal.vote(group(2), Bytes::from_static(b"vote"), Box::new(|_| {}));
            wal.drive();
        }
        is_recycled
    });
    let path = segment::path(&dir(), used.next().expect("the first file is used again").newest_segment());
    let stale = read_file(&recycled, &path).unwrap();
    for len in (455..475).chain([1500]) {
        let disk = recycled.fork();
        let (wal, _) = open(&disk);
        append(&wal, 1, vec![entry(1, 2, 1, len)], Need::Synced);
        wal.drive_write();
        disk.open(&path).unwrap().write_at(4608, &stale[4608..5120]).unwrap();
        disk.crash(1);
        assert_eq!(doubts(&disk, LastStop::PowerLost), [None; 2], "{len} bytes");
    }
}

#[test]
fn a_doubt_survives_every_crash_until_it_is_settled() {
    let killed = Killed::appending(false, 50);
    for operations in 0..12 {
        let disk = killed.changed(60, &[1]);
        disk.stop_after(operations);
        drop(Wal::open_inline(Arc::new(disk.clone()), &dir(), small()));
        disk.crash(operations);
        assert_eq!(doubts(&disk, LastStop::PowerLost), only_entry_two(), "after {operations}");
        open(&disk).0.settle_doubt(group(1)).unwrap();
        disk.crash(0);
        assert_eq!(doubts(&disk, LastStop::PowerLost), [None; 2]);
    }
}

#[test]
fn a_corrupt_record_of_doubts_puts_every_group_in_doubt() {
    let disk = Killed::appending(false, 50).changed(60, &[1]);
    open(&disk);
    disk.flip_bit(&dir().join("doubts"), 40, 0);
    assert_eq!(doubts(&disk, LastStop::PowerLost), [Some(Doubt::Anything); 2]);
}
