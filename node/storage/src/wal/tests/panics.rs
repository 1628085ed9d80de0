//! A panic that the process survives stops the WAL, and leaves no caller waiting.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::time::Duration;

use super::*;

#[test]
fn a_panic_on_the_sync_thread_fails_later_callers() {
    let (wal, _) = Wal::open(Arc::new(SimDisk::new()), &dir(), small()).unwrap();
    let (sender, results) = mpsc::channel();
    let first = sender.clone();
    let panics = move |result| {
        first.send(result).unwrap();
        panic!("in a callback");
    };
    wal.vote(group(1), Bytes::new(), Box::new(panics));
    assert_eq!(results.recv_timeout(Duration::from_secs(30)), Ok(Ok(())));

    wal.vote(group(2), Bytes::new(), Box::new(move |result| sender.send(result).unwrap()));
    assert!(matches!(results.recv_timeout(Duration::from_secs(30)), Ok(Err(WalFailure::Io { .. }))));
}

#[test]
fn a_lost_pin_stops_the_wal_and_fails_the_waiters_of_other_groups() {
    let (wal, _) = open(&SimDisk::new());
    append(&wal, 1, vec![entry(1, 1, 1, 10)], Need::Synced);
    wal.drive();
    let waiting = append(&wal, 2, vec![entry(2, 1, 1, 10)], Need::Synced);
    wal.shared.state.lock().segments[0].live.clear();

    assert!(catch_unwind(AssertUnwindSafe(|| wal.drop_group(group(1)))).is_err());
    assert!(wal.failure().is_some_and(|failure| failure.may_have_cost_written()));
    assert!(matches!(*waiting.lock(), Some(Err(WalFailure::Io { .. }))));
}
