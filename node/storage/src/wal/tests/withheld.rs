//! Withheld payloads are readable until they are removed or the process ends, and reach no file.

use super::*;
use crate::disk::read_file;
use crate::wal::erasure::GRACE_TICKS;

const SECRET: &[u8] = b"a secret";
/// The kind that is written all the same.
const MEMBERS: u8 = 2;

fn secret(raw: u64, term: u64) -> WalEntry {
    let entry = entry(1, raw, term, 100);
    WalEntry { payload: [SECRET, &entry.payload[..]].concat().into(), ..entry }
}

fn stub(raw: u64, term: u64) -> WalEntry {
    WalEntry { index: index(raw), term: Term::new(term), kind: 0x81, payload: Bytes::new() }
}

fn sized(raw: u64, len: usize) -> WalEntry {
    WalEntry { payload: vec![7; len].into(), ..entry(1, raw, 1, 0) }
}

fn is_on_disk(disk: &SimDisk, marker: &[u8]) -> bool {
    let mut files = disk.list(&dir()).unwrap().into_iter().map(|file| read_file(disk, &dir().join(file.name)).unwrap());
    files.any(|bytes| bytes.windows(marker.len()).any(|window| window == marker))
}

/// For each group that is beyond the limit: its id, its bytes and its release index.
fn beyond(wal: &Wal, bytes_max: usize) -> Vec<(u64, u64, u64)> {
    let numbers = |pinned: PinnedGroup| (pinned.group.get(), pinned.bytes, pinned.release_index.unwrap().get());
    wal.withheld_beyond(bytes_max).into_iter().map(numbers).collect()
}

fn run_ticks(wal: &Wal, seconds: u64) {
    for _ in 0..seconds {
        wal.resources().tick();
        wal.release_idle();
        wal.drive();
    }
}

#[test]
fn only_the_withholding_handle_keeps_payloads_off_the_disk_and_both_read_them() {
    let disk = SimDisk::new();
    let (wal, _) = open(&disk);
    let memory = wal.withholding(MEMBERS);
    assert!(memory.withholds() && !wal.withholds());
    let entries: Vec<WalEntry> = (1..=5).map(|raw| secret(raw, 1)).collect();
    let done = append(&memory, 1, entries.clone(), Need::Synced);
    assert_eq!(read_all(&wal, 1), entries, "before they are written");
    run_ticks(&wal, 20);
    assert_eq!(*done.lock(), Some(Ok(())));

    let bytes_read = disk.bytes_read();
    assert_eq!(read_all(&memory, 1), entries, "after the cache has evicted the stubs");
    assert_eq!(wal.read(group(1), index(2)..index(6), entries[1].payload.len() + 1).unwrap(), entries[1..3]);
    assert_eq!(disk.bytes_read(), bytes_read);
    assert!(!is_on_disk(&disk, SECRET));

    append(&wal, 2, entries, Need::Synced);
    wal.drive();
    assert!(is_on_disk(&disk, SECRET));
}

#[test]
fn a_replaced_entry_is_read_in_its_new_form() {
    let (wal, _) = open(&SimDisk::new());
    let memory = wal.withholding(MEMBERS);
    append(&memory, 1, (1..=5).map(|raw| secret(raw, 1)).collect(), Need::Memory);
    wal.truncate_after(group(1), Some(index(2))).unwrap();
    let blank = WalEntry { kind: 0, payload: Bytes::new(), ..entry(1, 3, 2, 0) };
    append(&memory, 1, vec![blank.clone(), secret(4, 2)], Need::Memory);
    wal.purge(group(1), at(1, 1)).unwrap();
    assert_eq!(read_all(&wal, 1), [secret(2, 1), blank, secret(4, 2)]);
}

#[test]
fn truncating_purging_and_dropping_free_the_payloads() {
    let (wal, _) = open(&SimDisk::new());
    // Payloads of this size are shared with the caller.
    let entries: Vec<WalEntry> = (1..=4).map(|raw| sized(raw, 1 << 20)).collect();
    let freed = || entries.iter().map(|entry| entry.payload.is_unique()).collect::<Vec<_>>();
    append(&wal.withholding(MEMBERS), 1, entries.clone(), Need::Memory);
    assert_eq!(freed(), [false, false, false, false]);
    wal.truncate_after(group(1), Some(index(3))).unwrap();
    assert_eq!(freed(), [false, false, false, true]);
    wal.purge(group(1), at(1, 1)).unwrap();
    assert_eq!(freed(), [true, false, false, true]);
    assert_eq!(beyond(&wal, 0), [(1, 2 << 20, 3)]);
    wal.drop_group(group(1)).unwrap();
    assert_eq!(freed(), [true, true, true, true]);
}

#[test]
fn a_payload_does_not_keep_the_buffer_that_it_arrived_in() {
    let (wal, _) = open(&SimDisk::new());
    let buffer = Bytes::from(vec![7; 256 << 10]);
    let part = WalEntry { payload: buffer.slice(..40_000), ..entry(1, 1, 1, 0) };
    append(&wal.withholding(MEMBERS), 1, vec![part], Need::Memory);
    assert!(buffer.is_unique());
    assert_eq!(read_all(&wal, 1), [sized(1, 40_000)]);
}

#[test]
fn a_crash_leaves_the_vote_the_membership_and_stubs() {
    let disk = SimDisk::new();
    let memory = open(&disk).0.withholding(MEMBERS);
    let members = WalEntry { kind: MEMBERS, ..entry(1, 2, 1, 30) };
    memory.vote(group(1), Bytes::from_static(b"vote"), Box::new(|_| {}));
    append(&memory, 1, vec![secret(1, 1), members.clone(), secret(3, 1)], Need::Synced);
    memory.drive();
    disk.crash(0);

    let (wal, scan) = open(&disk);
    assert_eq!((scan.end, wal.doubt(group(1))), (ScanEnd::Clean, None));
    assert_eq!(wal.group(group(1)).unwrap().vote, Some(Bytes::from_static(b"vote")));
    let memory = wal.withholding(MEMBERS);
    append(&memory, 1, vec![secret(4, 2)], Need::Synced);
    let found = read_all(&memory, 1);
    assert_eq!(found, [stub(1, 1), members, stub(3, 1), secret(4, 2)]);
    assert_eq!(found.iter().map(WalEntry::is_stub).collect::<Vec<_>>(), [true, false, true, false]);
}

#[test]
fn the_keeper_and_an_erasure_copy_only_stubs_also_after_a_restart() {
    let disk = SimDisk::new();
    let (mut expected, mut next) = (Vec::new(), 1);
    for raw in 1..=2 {
        let (wal, _) = open(&disk);
        append(&wal.withholding(MEMBERS), 1, vec![secret(raw, 1)], Need::Synced);
        expected.push(secret(raw, 1));
        for _ in 0..150 {
            append(&wal, 3, vec![entry(3, next, 1, 700)], Need::Synced);
            wal.drive();
            wal.purge(group(3), at(next, 1)).unwrap();
            next += 1;
        }
        wal.drive();
        assert!(wal.stats().rewritten_record_count >= raw && !is_on_disk(&disk, SECRET));
        wal.erase(group(3), index(next - 1));
        run_ticks(&wal, 2 + GRACE_TICKS);
        assert!(!wal.is_erasing() && !is_on_disk(&disk, SECRET));
        assert_eq!((read_all(&wal, 1), wal.stats().damage), (expected.clone(), None));
        wal.shutdown().unwrap();
        expected = vec![stub(1, 1)];
    }
}

#[test]
fn beyond_the_limit_only_the_largest_groups_shrink_and_to_the_same_size() {
    let (wal, _) = open(&SimDisk::new());
    let memory = wal.withholding(MEMBERS);
    for (id, count) in [(1, 1), (2, 50), (3, 1), (4, 70)] {
        append(&memory, id, (1..=count).map(|raw| sized(raw, 100)).collect(), Need::Memory);
    }
    append(&wal, 5, vec![sized(1, 5000)], Need::Memory);
    assert!(beyond(&wal, 12_200).is_empty());
    // Of 9,000 bytes, the small groups need 200.
    assert_eq!(beyond(&wal, 12_000), [(4, 7000, 26), (2, 5000, 6)]);
    wal.purge(group(4), at(26, 1)).unwrap();
    wal.purge(group(2), at(6, 1)).unwrap();
    assert!(beyond(&wal, 9000).is_empty());
    assert_eq!(beyond(&wal, 0), [(2, 4400, 50), (4, 4400, 70), (1, 100, 1), (3, 100, 1)]);
}

#[test]
fn an_ordinary_entry_may_have_any_kind() {
    let disk = SimDisk::new();
    let (wal, _) = open(&disk);
    let entries = vec![WalEntry { kind: 0x81, ..entry(1, 1, 1, 10) }];
    append(&wal, 1, entries.clone(), Need::Synced);
    wal.shutdown().unwrap();
    assert_eq!(read_all(&open(&disk).0, 1), entries);
}
