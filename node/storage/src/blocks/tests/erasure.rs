//! Erased messages leave the block files, and their neighbors stay.

use super::*;
use crate::disk::read_file;
use crate::resources::ERASURE_TICKS;

const LAST: u64 = 80;

fn is_on_disk(disk: &SimDisk, raw: u64) -> bool {
    let (blocks, text) = (dir().join("blocks"), payload(raw, 200));
    let mut files =
        disk.list(&blocks).unwrap().into_iter().map(|file| read_file(disk, &blocks.join(file.name)).unwrap());
    files.any(|bytes| bytes.windows(text.len()).any(|window| window == text))
}

fn without(erased: &[u64]) -> SeqSet {
    let mut live = SeqSet::Empty;
    (1..=LAST).filter(|raw| !erased.contains(raw)).for_each(|raw| live.push_back(seq(raw)));
    live
}

/// Three blocks, and a checkpoint at entry 21 that covers the removal of these messages.
fn erasing(log: StoreLog, erased: &[u64]) -> (SimDisk, StreamStore) {
    let disk = SimDisk::new();
    let (mut store, _, _) = open(&disk, options(log)).unwrap();
    (1..=20).for_each(|n| store.push(index(n), messages(n, n * 4 - 3, 4, 200)));
    store.push(index(21), purge(21, LAST + 1));
    erased.iter().for_each(|raw| store.erase(index(21), seq(*raw)));
    assert!(run_with(&mut store, &disk, FlushWant::Checkpoint, Some(image(21)), &without(erased)));
    assert!(erased.iter().all(|raw| is_on_disk(&disk, *raw)));
    (disk, store)
}

fn round(store: &mut StreamStore, disk: &SimDisk, erased: &[u64]) {
    store.poll_erasure();
    while store.is_sparse() && !disk.stopped() {
        store.survey_idle(&without(erased));
        assert!(run_with(store, disk, FlushWant::Checkpoint, Some(image(21)), &without(erased)));
    }
}

fn assert_erased(store: &StreamStore, disk: &SimDisk, erased: &[u64]) {
    assert!(!store.is_erasing() && erased.iter().all(|raw| !is_on_disk(disk, *raw)));
    let mut kept = expected(1..=LAST, 200);
    kept.retain(|raw, _| !erased.contains(raw));
    assert_eq!(contents(store), kept);
}

#[test]
fn an_erasure_continues_after_a_crash_at_any_operation() {
    let erased = [1, 6, LAST];
    for log in [StoreLog::Wal, StoreLog::Own] {
        for operations in 0.. {
            let (disk, mut store) = erasing(log, &erased);
            disk.stop_after(disk.ops() + operations);
            round(&mut store, &disk, &erased);
            let was_interrupted = disk.stopped();
            disk.crash(operations);
            let (mut store, _) = open_by_index(&disk, options(log)).unwrap();
            assert_eq!(store.erased_at(), Some(index(21)));
            assert!(was_interrupted || !store.is_erasing());
            round(&mut store, &disk, &erased);
            assert_erased(&store, &disk, &erased);
            if !was_interrupted {
                break;
            }
        }
    }
}

#[test]
fn a_message_that_is_erased_during_a_compaction_leaves_in_the_next_round() {
    let (disk, mut store) = erasing(StoreLog::Wal, &[6]);
    store.poll_erasure();
    let job = store.take_job(FlushWant::Checkpoint, Some((image(21), &without(&[6])))).unwrap();
    store.erase(index(21), seq(2));
    job.run(&disk, &|_, _| Ok(()), &mut |done| store.complete(done));
    store.take_replaced().unwrap().remove(&disk);
    round(&mut store, &disk, &[2, 6]);
    assert!(store.is_erasing() && is_on_disk(&disk, 2) && !is_on_disk(&disk, 6));
    (0..ERASURE_TICKS).for_each(|_| store.reader.resources.tick());
    round(&mut store, &disk, &[2, 6]);
    assert_erased(&store, &disk, &[2, 6]);
}
