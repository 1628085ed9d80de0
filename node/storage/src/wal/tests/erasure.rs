//! Erased entries leave every file, and all others stay.

use super::*;
use crate::disk::read_file;
use crate::resources::ERASURE_TICKS;
use crate::wal::erasure::GRACE_TICKS;

const SECRET: &[u8] = b"a secret";

fn copies(disk: &SimDisk) -> usize {
    let files = disk.list(&dir()).unwrap().into_iter().map(|file| read_file(disk, &dir().join(file.name)).unwrap());
    files.filter(|bytes| bytes.windows(SECRET.len()).any(|window| window == SECRET)).count()
}

fn run_ticks(wal: &Wal, seconds: u64) {
    for _ in 0..seconds {
        wal.resources().tick();
        wal.release_idle();
        wal.drive();
    }
}

fn append_secret(wal: &Wal, raw: u64) {
    append(wal, 1, vec![WalEntry { payload: SECRET.repeat(300).into(), ..entry(1, raw, 1, 0) }], Need::Synced);
    wal.drive();
}

/// Group 1 has secrets up to entry 60, also in recycled files. Group 2 has more than a segment of live entries.
fn filled(disk: &SimDisk) -> (Wal, Vec<WalEntry>) {
    let (wal, _) = open(disk);
    (1..=60).for_each(|raw| append_secret(&wal, raw));
    wal.purge(group(1), at(58, 1)).unwrap();
    let kept: Vec<_> = (1..=20).map(|raw| entry(2, raw, 1, 900)).collect();
    append(&wal, 2, kept.clone(), Need::Synced);
    wal.drive();
    assert!(disk.list(&dir()).unwrap().iter().any(|file| file.name.ends_with(".spare")));
    (wal, kept)
}

#[test]
fn erased_entries_leave_live_and_recycled_files() {
    let disk = SimDisk::new();
    let (wal, kept) = filled(&disk);
    wal.erase(group(1), index(60));
    run_ticks(&wal, 1 + GRACE_TICKS);
    assert!(wal.is_erasing() && copies(&disk) > 1);
    let asked = wal.pinned_groups().into_iter().find(|pinned| pinned.group == group(1));
    assert_eq!(asked.unwrap().release_index, Some(index(60)));
    wal.purge(group(1), at(60, 1)).unwrap();
    run_ticks(&wal, 1);
    assert!(!wal.is_erasing());
    disk.crash(0);
    let (wal, _) = open(&disk);
    assert_eq!((copies(&disk), read_all(&wal, 2)), (0, kept));
    wal.erase(group(1), index(60));
    assert!(!wal.is_erasing(), "a restart repeats no round");
}

#[test]
fn no_group_is_spared_during_a_round() {
    let disk = SimDisk::new();
    let (wal, _) = open(&disk);
    for raw in 1..=400 {
        append(&wal, 2, vec![entry(2, raw, 1, 700)], Need::Synced);
        wal.drive();
    }
    append_secret(&wal, 1);
    let is_listed = |spared| {
        let listed = wal.pinned_groups_except(&[group(spared)].into());
        listed.iter().any(|pinned| pinned.group == group(2))
    };
    assert!(is_listed(3) && !is_listed(2));
    wal.erase(group(1), index(1));
    run_ticks(&wal, 2);
    assert!(is_listed(2));
}

#[test]
fn frequent_erasures_share_a_round() {
    let disk = SimDisk::new();
    let (wal, _) = open(&disk);
    for raw in 1..=4 {
        append_secret(&wal, raw);
        wal.purge(group(1), at(raw, 1)).unwrap();
        wal.erase(group(1), index(raw));
        run_ticks(&wal, 1 + GRACE_TICKS);
        assert_eq!(copies(&disk) == 0, raw == 1);
    }
    run_ticks(&wal, ERASURE_TICKS);
    assert_eq!((copies(&disk), wal.is_erasing()), (0, false));
}

#[test]
fn a_group_that_cannot_purge_does_not_hold_up_the_others() {
    let disk = SimDisk::new();
    let (wal, kept) = filled(&disk);
    wal.purge(group(1), at(60, 1)).unwrap();
    wal.erase(group(1), index(60));
    wal.erase(group(2), index(5));
    run_ticks(&wal, ERASURE_TICKS);
    assert_eq!((copies(&disk), wal.is_erasing(), read_all(&wal, 2)), (0, true, kept));
}

#[test]
fn an_erasure_continues_after_its_group_is_dropped_and_the_node_crashes() {
    let disk = SimDisk::new();
    let (wal, _) = filled(&disk);
    wal.erase(group(1), index(60));
    wal.drive();
    wal.drop_group(group(1)).unwrap();
    wal.drive_write();
    wal.drive_sync();
    disk.crash(0);
    let (wal, _) = open(&disk);
    assert!(copies(&disk) > 0);
    run_ticks(&wal, 1 + GRACE_TICKS);
    assert_eq!((copies(&disk), wal.is_erasing()), (0, false));
}
