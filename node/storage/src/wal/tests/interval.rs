//! Appends of groups that sync on an interval. An interval of zero has always passed, and one of an hour never does.

use super::*;

const HOUR: Option<Duration> = Some(Duration::from_secs(3600));
const DONE: Option<Result<(), WalFailure>> = Some(Ok(()));

#[test]
fn only_the_appends_of_an_overdue_group_wait_for_their_fsync() {
    let (wal, _) = open(&SimDisk::new());
    wal.set_interval(group(1), Some(Duration::ZERO));
    wal.set_interval(group(2), HOUR);
    let appends = [1, 2, 3].map(|id| append(&wal, id, vec![entry(id, 1, 1, 40)], Need::Written));
    wal.drive_write();
    let empty = append(&wal, 1, Vec::new(), Need::Written);
    let results = || [&appends[0], &empty, &appends[1], &appends[2]].map(|result| result.lock().clone());
    assert_eq!(results(), [None, None, DONE, DONE]);
    assert_eq!([1, 2, 3].map(|id| wal.overdue(group(id)).is_some()), [true, false, false]);
    assert_eq!(wal.overdue_append_count(), 1);
    wal.drive();
    assert_eq!(results(), [DONE; 4]);
    assert_eq!(wal.overdue(group(1)), None);
}

#[test]
fn a_new_interval_covers_the_entries_that_are_written_already() {
    for before in [None, HOUR] {
        let (wal, _) = open(&SimDisk::new());
        wal.set_interval(group(1), before);
        append(&wal, 1, vec![entry(1, 1, 1, 40)], Need::Memory);
        wal.drive_write();
        [1, 2].into_iter().for_each(|id| wal.set_interval(group(id), Some(Duration::ZERO)));
        assert_eq!([1, 2].map(|id| wal.overdue(group(id)).is_some()), [true, false], "the second is idle");
    }
}

/// The entry is still queued when the mode changes, and its callback would stand for the overdue one.
#[test]
fn an_append_keeps_the_interval_that_it_was_made_under() {
    let (wal, _) = open(&SimDisk::new());
    wal.set_interval(group(1), Some(Duration::ZERO));
    append(&wal, 1, vec![entry(1, 1, 1, 40)], Need::Written);
    wal.drive_write();
    let queued = append(&wal, 1, vec![entry(1, 2, 1, 40)], Need::Written);
    wal.set_interval(group(1), None);
    wal.drive_write();
    assert_eq!(*queued.lock(), None);
    wal.drive();
    assert_eq!(*queued.lock(), DONE);
}
