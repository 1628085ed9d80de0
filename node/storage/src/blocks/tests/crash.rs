//! A crash at every disk operation: acknowledged frames survive, and no frame survives in part.

use super::*;

/// The last operations that a run saw reported as written, synced and persisted.
#[derive(Debug, Default, Clone, Copy)]
struct Acked {
    written: u64,
    synced: u64,
    persisted: u64,
    /// Messages before this may be gone.
    dropped: u64,
}

const STEPS: u64 = 36;

type Script = fn(&SimDisk, StoreLog) -> Acked;
const SCRIPTS: [Script; 2] = [jobs_in_turn, overlapping_jobs];

impl Acked {
    fn observe(&mut self, store: &StreamStore) {
        let reached = |at: Option<LogIndex>| at.map_or(0, LogIndex::get);
        self.written = reached(store.stored());
        self.synced = reached(store.synced());
        self.persisted = reached(store.persisted());
        assert!(self.persisted <= self.synced && self.synced <= self.written);
    }
}

fn message(op: u64) -> Frame {
    messages(op, op, 1, 700 + (op as usize * 37) % 900)
}

/// Pushes one message per operation, varies the kind of flush, and drops old messages along the way.
fn jobs_in_turn(disk: &SimDisk, log: StoreLog) -> Acked {
    let mut acked = Acked::default();
    let Ok((mut store, _, _)) = open(disk, options(log)) else {
        return acked;
    };
    for op in 1..=STEPS {
        store.push(index(op), message(op));
        if op == 20 {
            acked.dropped = 12;
        }
        let (want, image) = match op % 6 {
            0 => (FlushWant::Checkpoint, Some(image(op))),
            3 | 5 => (FlushWant::Sync, None),
            _ => (FlushWant::Write, None),
        };
        run_with(&mut store, disk, want, image, &from(acked.dropped));
        acked.observe(&store);
        if store.failure().is_some() {
            break;
        }
    }
    acked
}

/// As [`jobs_in_turn`], but each sync ends only after later jobs have written, and have rolled up to twice.
fn overlapping_jobs(disk: &SimDisk, log: StoreLog) -> Acked {
    let mut acked = Acked::default();
    let Ok((mut store, _, _)) = open(disk, options(log)) else {
        return acked;
    };
    overlap::allow(&mut store, FormatLevel::FOUR);
    let mut syncing = None;
    for op in 1..=STEPS {
        store.push(index(op), message(op));
        let (want, image) = match op {
            3 | 25 => (FlushWant::Sync, None),
            18 | STEPS => (FlushWant::Checkpoint, Some(image(op))),
            _ => (FlushWant::Write, None),
        };
        if op == 18 {
            acked.dropped = 12;
        }
        let live = from(acked.dropped);
        let job = store.take_job(want, image.map(|image| (image, &live as &dyn Live))).unwrap();
        syncing = overlap::write(&mut store, disk, job).or(syncing);
        if let Some(job) = syncing.take_if(|_| matches!(op, 17 | 24 | 35 | STEPS)) {
            finish(&mut store, disk, job);
        }
        acked.observe(&store);
        if store.failure().is_some() {
            break;
        }
    }
    acked
}

fn check(disk: &SimDisk, log: StoreLog, acked: Acked, power_lost: bool, context: &str) {
    let last_stop = if power_lost { LastStop::PowerLost } else { LastStop::PageCacheKept };
    let opened = open(disk, StoreOptions { last_stop, ..options(log) });
    let (store, scan, covered) = opened.unwrap_or_else(|error| panic!("{context}: {error}"));
    let at = store.accepted().map_or(0, LogIndex::get);
    let persisted = store.persisted().map_or(0, LogIndex::get);
    assert!(persisted >= acked.persisted, "{context}: checkpoint {persisted}, acked {acked:?}");
    let floor = match log {
        StoreLog::Wal => persisted,
        StoreLog::Own if power_lost => acked.synced,
        StoreLog::Own => acked.written,
    };
    assert!(at >= floor && at <= STEPS, "{context}: found {at}, acked {acked:?}");
    if log == StoreLog::Wal {
        assert_eq!(at, persisted, "{context}: nothing beyond the checkpoint");
    }
    let ordinals: Vec<u64> = covered
        .iter()
        .chain(scan.replay.iter().map(|replay| &replay.frame))
        .map(|frame| frame.header().ordinal.get())
        .collect();
    let first = ordinals.first().copied().unwrap_or(at + 1);
    assert!(first <= acked.dropped.max(1), "{context}: starts at {first}, {acked:?}");
    assert_eq!(ordinals, (first..=at).collect::<Vec<u64>>(), "{context}: a hole or a wrong order");
    for raw in first..=at {
        let record = store.record(seq(raw)).unwrap().unwrap_or_else(|| panic!("{context}: message {raw} is missing"));
        assert_eq!(record.payload(), payload(raw, 700 + (raw as usize * 37) % 900), "{context}");
    }
    // Continuing from here, and then losing power again, loses nothing either.
    let mut store = store;
    let next = at + 1;
    store.push(index(next), messages(next, next, 1, 300));
    run(&mut store, disk, FlushWant::Checkpoint, Some(image(next)));
    assert_eq!(store.persisted(), Some(index(next)), "{context}: {:?}", store.failure());
    let before = contents(&store);
    disk.crash(3);
    let (store, _) = open_by_index(disk, options(log)).unwrap_or_else(|error| panic!("{context}: again: {error}"));
    assert_eq!(contents(&store), before, "{context}: second crash");
}

fn crash_everywhere(log: StoreLog, script: Script) {
    let whole = SimDisk::new();
    let done = script(&whole, log);
    assert_eq!(done.persisted, STEPS);
    for stop in 0..=whole.ops() {
        let disk = SimDisk::new();
        disk.stop_after(stop);
        let acked = script(&disk, log);
        for seed in 0..9 {
            let crashed = disk.fork();
            let power_lost = seed > 0;
            if power_lost {
                crashed.crash(seed - 1 + stop % 5 * 8);
            } else {
                crashed.kill();
            }
            check(&crashed, log, acked, power_lost, &format!("{log:?}, stop {stop}, seed {seed}"));
        }
    }
}

#[test]
fn a_replicated_store_survives_a_crash_at_every_operation() {
    SCRIPTS.into_iter().for_each(|script| crash_everywhere(StoreLog::Wal, script));
}

#[test]
fn an_r1_store_survives_a_crash_at_every_operation() {
    SCRIPTS.into_iter().for_each(|script| crash_everywhere(StoreLog::Own, script));
}

#[test]
fn an_open_that_finishes_deferred_rolls_survives_a_crash_at_every_operation() {
    let (log, whole, mut rolls_max) = (StoreLog::Own, SimDisk::new(), 0);
    overlapping_jobs(&whole, log);
    let kept = StoreOptions { last_stop: LastStop::PageCacheKept, ..options(log) };
    for stop in 0..=whole.ops() {
        let killed = SimDisk::new();
        killed.stop_after(stop);
        let acked = overlapping_jobs(&killed, log);
        killed.kill();
        let rolls = overlap::temporary_files(&killed).len();
        rolls_max = rolls_max.max(rolls);
        for stop_open in (0..).take_while(|_| rolls > 0) {
            let disk = killed.fork();
            disk.stop_after(stop_open);
            let is_open = open(&disk, kept.clone()).is_ok();
            // A finished open has made everything durable.
            let acked = if is_open { Acked { synced: acked.written, ..acked } } else { acked };
            let context = format!("stop {stop}, then {stop_open}");
            for seed in [0, 2, 3, 7 + 4 * stop] {
                let crashed = disk.fork();
                crashed.crash(seed);
                check(&crashed, log, acked, true, &format!("{context}, seed {seed}"));
            }
            disk.kill();
            check(&disk, log, acked, false, &context);
            if is_open {
                break;
            }
        }
    }
    assert!(rolls_max >= 2, "{rolls_max}");
}

#[test]
fn a_fault_at_every_operation_is_final_and_keeps_acknowledged_frames() {
    for (log, script) in [StoreLog::Wal, StoreLog::Own].into_iter().flat_map(|log| SCRIPTS.map(|script| (log, script)))
    {
        let whole = SimDisk::new();
        script(&whole, log);
        for fault in [Fault::Eio, Fault::Enospc] {
            for at in 0..whole.ops() {
                let disk = SimDisk::new();
                disk.fail_op(at, fault);
                let acked = script(&disk, log);
                disk.crash(at);
                check(&disk, log, acked, true, &format!("{log:?}, {fault:?} at {at}"));
            }
        }
    }
}

/// After a failed sync, the restarted process sees the same page cache. It reads pages that may never have reached the
/// disk, and that the kernel treats as clean. Frames that it acknowledges later must not be lost with those pages.
#[test]
fn frames_that_a_failed_sync_skipped_are_durable_after_the_next_open() {
    let log = StoreLog::Own;
    let disk = SimDisk::new();
    let (mut store, ..) = open(&disk, options(log)).unwrap();
    store.push(index(1), messages(1, 1, 3, 600));
    run(&mut store, &disk, FlushWant::Sync, None);
    store.push(index(2), messages(2, 4, 3, 600));
    run(&mut store, &disk, FlushWant::Write, None);
    // The first operation writes the sync mark, and the second is the sync.
    disk.fail_op(1, Fault::Eio);
    run(&mut store, &disk, FlushWant::Sync, None);
    assert!(store.failure().is_some(), "the fault hit the sync");
    disk.kill();
    let (mut store, scan, _) = open(&disk, options(log)).unwrap();
    assert_eq!(scan.replay.len(), 2, "the page cache has both");
    store.push(index(3), messages(3, 7, 3, 600));
    run(&mut store, &disk, FlushWant::Sync, None);
    assert_eq!(store.synced(), Some(index(3)));
    disk.crash(0);
    let (store, ..) = open(&disk, options(log)).unwrap();
    assert_eq!(contents(&store), expected(1..=9, 600));
}

/// The restarted process cannot tell what a failed operation left only in the page cache, such as a new block's header.
#[test]
fn frames_synced_after_a_fault_and_a_restart_survive_a_power_loss() {
    SCRIPTS.into_iter().for_each(sync_after_every_fault);
}

fn sync_after_every_fault(script: Script) {
    let log = StoreLog::Own;
    let whole = SimDisk::new();
    script(&whole, log);
    for at in 0..whole.ops() {
        let disk = SimDisk::new();
        disk.fail_op(at, Fault::Eio);
        script(&disk, log);
        disk.kill();
        let kept = StoreOptions { last_stop: LastStop::PageCacheKept, ..options(log) };
        let (mut store, ..) = open(&disk, kept).unwrap_or_else(|error| panic!("fault at {at}: {error}"));
        let next = store.accepted().map_or(1, |last| last.get() + 1);
        store.push(index(next), messages(next, next, 1, 300));
        run(&mut store, &disk, FlushWant::Sync, None);
        assert_eq!(store.synced(), Some(index(next)), "fault at {at}");
        let before = contents(&store);
        disk.crash(0);
        let (store, ..) = open(&disk, options(log)).unwrap_or_else(|error| panic!("fault at {at}: again: {error}"));
        assert_eq!(contents(&store), before, "fault at {at}");
    }
}
