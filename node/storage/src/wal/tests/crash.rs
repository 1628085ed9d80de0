//! A crash at every single operation on the disk.
//!
//! Each group's log is one sequence of changes. After any crash, the WAL must hold the state after some prefix of them,
//! and that prefix must include every acknowledged change.

use std::collections::BTreeMap;

use super::model::{Call, ModelGroup};
use super::*;

/// One group's state after each change, and the last changes that were acknowledged as synced and as written.
#[derive(Default)]
struct History {
    states: Vec<Option<ModelGroup>>,
    acked_synced: Arc<AtomicUsize>,
    acked_written: Arc<AtomicUsize>,
}

struct Script {
    calls: Vec<Call>,
    level: FormatLevel,
}

impl Script {
    /// A pseudo-random script: busy group 1, slow group 2, short-lived group 3.
    fn new(seed: u64, len: usize) -> Self {
        let mut state = seed;
        let mut next = |bound: u64| {
            state = headwater_core::hash::mix64(state, 77);
            state % bound
        };
        let calls = (0..len)
            .map(|_| match next(20) {
                0..=6 => Call::Append {
                    group: 1,
                    count: 1 + next(3),
                    term: 1 + next(3),
                    len: next(2500) as usize,
                    need: Need::Synced,
                },
                7..=8 => Call::Append { group: 1, count: 1, term: 2, len: next(300) as usize, need: Need::Written },
                9 => Call::Append { group: 2, count: 1, term: 1, len: next(400) as usize, need: Need::Synced },
                10 => Call::Append { group: 3, count: 2, term: 1, len: next(900) as usize, need: Need::Synced },
                11 => Call::Vote { group: 1 + next(3), vote: next(1000) },
                12 => Call::Truncate { group: 1, back: next(4) },
                13..=14 => Call::Purge { group: 1, keep: next(4) },
                15 => Call::Purge { group: 2, keep: 2 },
                16 if next(3) == 0 => Call::Drop { group: 3 },
                16 => Call::Committed { group: 1 },
                17 => Call::Write,
                _ => Call::Drive,
            })
            .collect();
        Self { calls, level: FormatLevel::NEWEST }
    }

    /// Runs the script on a WAL that may stop at any point. Returns each group's history.
    fn run(&self, disk: &SimDisk) -> BTreeMap<u64, History> {
        let mut histories: BTreeMap<u64, History> =
            (1..4).map(|id| (id, History { states: vec![None], ..History::default() })).collect();
        let Ok((wal, _)) = Wal::open_inline(Arc::new(disk.clone()), &dir(), small()) else {
            return histories;
        };
        wal.allow_formats(self.level);
        for call in &self.calls {
            if disk.stopped() || wal.failure().is_some() {
                break;
            }
            let Some(history) = call.group().and_then(|id| histories.get_mut(&id)) else {
                ModelGroup::perform(&mut None, call, &wal, Box::new(|_| {}));
                continue;
            };
            let mut state = history.states.last().cloned().flatten();
            // Each entry is a record of its own, so a part of an unacknowledged batch may survive.
            if let Call::Append { count, term, len, .. } = call {
                let mut part = state.clone().unwrap_or_default();
                for _ in 1..*count {
                    part.push(*term, *len);
                    history.states.push(Some(part.clone()));
                }
            }
            let number = history.states.len();
            let last_acked = match call {
                Call::Append { need: Need::Written, .. } => Arc::clone(&history.acked_written),
                _ => Arc::clone(&history.acked_synced),
            };
            let done: Done = Box::new(move |result| {
                if result.is_ok() {
                    last_acked.fetch_max(number, Ordering::Relaxed);
                }
            });
            ModelGroup::perform(&mut state, call, &wal, done);
            history.states.push(state);
        }
        wal.drive();
        histories
    }
}

/// Checks that each group is in a state that it once had, and no older than its last acknowledged one.
fn check(wal: &Wal, histories: &BTreeMap<u64, History>, power_lost: bool, context: &str) {
    for (id, history) in histories {
        let found = ModelGroup::of(wal, *id);
        let mut acked = history.acked_synced.load(Ordering::Relaxed);
        if !power_lost {
            acked = acked.max(history.acked_written.load(Ordering::Relaxed));
        }
        let allowed = &history.states[acked..];
        let ok = allowed.iter().any(|state| ModelGroup::same(state, &found));
        assert!(
            ok,
            "{context}: group {id} found {found:?}, acked {acked} of {}, e.g. {:?}",
            history.states.len(),
            allowed.first()
        );
    }
}

fn crash_everywhere(seed: u64, len: usize, crash_seeds: u64) {
    crash_everywhere_in(&Script::new(seed, len), seed, crash_seeds);
}

fn crash_everywhere_in(script: &Script, seed: u64, crash_seeds: u64) {
    let whole = SimDisk::new();
    script.run(&whole);
    let total = whole.ops();
    assert!(total > 60, "the script does too little: {total} operations");
    for stop in 0..=total {
        let disk = SimDisk::new();
        disk.stop_after(stop);
        let histories = script.run(&disk);
        for crash in 0..crash_seeds {
            let context = format!("script {seed}, stop {stop}, crash {crash}");
            let crashed = disk.fork();
            let power_lost = crash > 0;
            if power_lost {
                crashed.crash(crash - 1 + (stop % 7) * 4);
            } else {
                crashed.kill();
            }
            let last_stop = if power_lost { LastStop::PowerLost } else { LastStop::PageCacheKept };
            let options = WalOptions { last_stop, ..small() };
            let opened = Wal::open_inline(Arc::new(crashed.clone()), &dir(), options);
            let (wal, _) = opened.unwrap_or_else(|error| panic!("{context}: {error}"));
            check(&wal, &histories, power_lost, &context);
            // A second crash must lose neither the recovered state nor a new append.
            let before: Vec<_> = (1..4).map(|id| ModelGroup::of(&wal, id)).collect();
            let mut group_four = None;
            let call = Call::Append { group: 4, count: 3, term: 9, len: 700, need: Need::Synced };
            ModelGroup::perform(&mut group_four, &call, &wal, Box::new(|result| result.unwrap()));
            wal.drive();
            crashed.crash(crash);
            let (wal, _) = open(&crashed);
            let after: Vec<_> = (1..4).map(|id| ModelGroup::of(&wal, id)).collect();
            assert_eq!(after, before, "{context}: second crash");
            assert!(ModelGroup::same(&ModelGroup::of(&wal, 4), &group_four), "{context}: second crash");
        }
    }
}

#[test]
fn a_crash_at_every_operation_keeps_acknowledged_writes() {
    crash_everywhere(1, 60, 6);
    crash_everywhere(2, 60, 6);
}

#[test]
fn a_crash_at_every_operation_keeps_acknowledged_writes_below_format_level_4() {
    crash_everywhere_in(&Script { level: FormatLevel::STREAM_FEATURES, ..Script::new(1, 60) }, 1, 6);
}

#[test]
fn a_crash_at_every_operation_of_a_long_run_with_recycling_keeps_acknowledged_writes() {
    crash_everywhere(3, 220, 3);
}

#[test]
fn a_crash_at_every_operation_of_an_erasure_keeps_acknowledged_writes() {
    let mut script = Script::new(3, 90);
    for at in [85, 55, 20] {
        script.calls.insert(at, Call::Erase);
    }
    crash_everywhere_in(&script, 3, 4);
}

#[test]
fn a_fault_at_every_operation_is_sticky_and_keeps_acknowledged_writes() {
    let script = Script::new(5, 80);
    let whole = SimDisk::new();
    script.run(&whole);
    for fault in [Fault::Eio, Fault::Enospc] {
        for at in 0..whole.ops() {
            let disk = SimDisk::new();
            disk.fail_op(at, fault);
            let histories = script.run(&disk);
            disk.crash(at);
            let context = format!("{fault:?} at {at}");
            // A fault in the first operations fails the open itself, so nothing was acknowledged.
            let (wal, _) = open(&disk);
            check(&wal, &histories, true, &context);
        }
    }
}

/// After a failed sync, the restarted process sees the same page cache. It reads pages that may never have reached the
/// disk, and that the kernel treats as clean.
#[test]
fn records_that_a_failed_sync_skipped_are_durable_after_the_next_open() {
    for fault_at in [0, 1] {
        let disk = SimDisk::new();
        let (wal, _) = open(&disk);
        append(&wal, 1, (1..=3).map(|i| entry(1, i, 1, 700)).collect(), Need::Synced);
        wal.drive();
        append(&wal, 1, (4..=6).map(|i| entry(1, i, 1, 700)).collect(), Need::Synced);
        wal.drive_write();
        disk.fail_op(0, Fault::Eio);
        wal.drive_sync();
        assert!(wal.failure().is_some());
        disk.kill();
        if fault_at == 1 {
            // The sync during the open fails too. It is the third operation, after the directory sync and the end
            // record.
            disk.fail_op(2, Fault::Eio);
            assert!(Wal::open_inline(Arc::new(disk.clone()), &dir(), small()).is_err());
            disk.kill();
        }
        let (wal, _) = open(&disk);
        append(&wal, 1, vec![entry(1, 7, 1, 700)], Need::Synced);
        wal.drive();
        disk.crash(0);
        let (wal, _) = open(&disk);
        assert_eq!(read_all(&wal, 1), (1..=7).map(|i| entry(1, i, 1, 700)).collect::<Vec<_>>(), "fault {fault_at}");
    }
}

/// The end record that an open writes must not claim that the preceding records are synced before they are.
#[test]
fn a_power_loss_during_open_is_not_corruption() {
    let killed = SimDisk::new();
    let (wal, _) = open(&killed);
    append(&wal, 1, (1..=8).map(|i| entry(1, i, 1, 700)).collect(), Need::Written);
    wal.drive_write();
    killed.kill();
    for stop in 0.. {
        let disk = killed.fork();
        disk.stop_after(stop);
        let is_open = Wal::open_inline(Arc::new(disk.clone()), &dir(), small()).is_ok();
        for seed in 0..64 {
            let crashed = disk.fork();
            crashed.crash(seed);
            let opened = Wal::open_inline(Arc::new(crashed), &dir(), small());
            assert!(opened.is_ok(), "stop {stop}, seed {seed}: {:?}", opened.err());
        }
        if is_open {
            break;
        }
    }
}

/// The process was killed between renaming the next segment and syncing its name.
#[test]
fn a_segment_that_an_open_has_found_survives_a_power_loss() {
    let disk = SimDisk::new();
    let (killed, _) = open(&disk);
    append(&killed, 2, vec![entry(2, 1, 1, 40)], Need::Synced);
    killed.drive();
    disk.kill();
    let next = SegmentSeq::FIRST.next();
    let (path, spare) = (segment::path(&dir(), next), segment::spare_path(&dir(), next));
    disk.rename(&path, &spare).and_then(|()| disk.sync_dir(&dir())).unwrap();
    disk.rename(&spare, &path).unwrap();
    let (wal, _) = open(&disk);
    let acked = append(&wal, 1, vec![entry(1, 1, 1, 700)], Need::Synced);
    wal.drive_write();
    wal.drive_sync();
    assert_eq!((acked.lock().clone(), wal.newest_segment()), (Some(Ok(())), next));
    disk.crash(0);
    assert_eq!(read_all(&open(&disk).0, 1), [entry(1, 1, 1, 700)]);
}

/// Retired segments that returned in any other order would leave a gap, or revive what a later one has removed.
#[test]
fn segments_that_are_retired_together_leave_no_gap_after_a_power_loss() {
    let disk = SimDisk::new();
    let (wal, _) = open(&disk);
    for raw in 1..=12 {
        append(&wal, 1, vec![entry(1, raw, 1, 5000)], Need::Synced);
        wal.drive();
    }
    wal.purge(group(1), at(12, 1)).unwrap();
    append(&wal, 1, vec![entry(1, 13, 1, 100)], Need::Synced);
    let before = wal.stats().segment_count;
    wal.drive();
    assert!(wal.stats().segment_count + 3 <= before);
    for seed in 0..32 {
        let crashed = disk.fork();
        crashed.crash(3 + 4 * seed);
        assert_eq!(read_all(&open(&crashed).0, 1), [entry(1, 13, 1, 100)], "seed {seed}");
    }
}

#[test]
fn a_directory_that_is_held_open_is_synced_through_its_descriptor() {
    let mut shared = Shared::new(Arc::new(SimDisk::new()), &dir(), small(), true, 0);
    shared.held_dir = Some(Box::new(|| Err(std::io::Error::other("held"))));
    assert_eq!(shared.sync_dir().unwrap_err().to_string(), "held");
}
