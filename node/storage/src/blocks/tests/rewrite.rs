//! Compaction of blocks with few live messages.

use super::*;

fn files(disk: &SimDisk) -> Vec<String> {
    let entries = disk.list(&dir().join("blocks")).unwrap();
    entries.into_iter().map(|entry| entry.name).filter(|name| name.ends_with(".blk")).collect()
}

fn bytes(disk: &SimDisk) -> u64 {
    let len = |name: &String| disk.open_read(&dir().join("blocks").join(name)).unwrap().len().unwrap();
    files(disk).iter().map(len).sum()
}

/// Sixty frames of four messages, and all but every tenth message removed.
fn thinned(log: StoreLog) -> (SimDisk, StreamStore, SeqSet) {
    let disk = SimDisk::new();
    let (mut store, _, _) = open(&disk, options(log)).unwrap();
    for n in 1..=60 {
        store.push(index(n), messages(n, n * 4 - 3, 4, 200));
    }
    assert!(run(&mut store, &disk, FlushWant::Checkpoint, Some(image(60))));
    let mut live = SeqSet::Empty;
    (10..=240).step_by(10).for_each(|raw| live.push_back(seq(raw)));
    (disk, store, live)
}

fn only(live: &SeqSet) -> BTreeMap<u64, Vec<u8>> {
    live.iter().map(|seq| (seq.get(), payload(seq.get(), 200))).collect()
}

#[test]
fn compaction_frees_the_space_of_removed_messages() {
    for log in [StoreLog::Wal, StoreLog::Own] {
        let (disk, mut store, live) = thinned(log);
        let before = bytes(&disk);
        let blocks = store.blocks.len();
        assert!(blocks > 5);
        let mut op = 60;
        while op == 60 || store.is_sparse() {
            op += 1;
            assert!(op < 90, "{:?}", files(&disk));
            store.push(index(op), purge(op, 241));
            assert!(run_with(&mut store, &disk, FlushWant::Checkpoint, Some(image(op)), &live));
            let mut found = contents(&store);
            found.retain(|raw, _| live.contains(seq(*raw)));
            assert_eq!(found, only(&live));
        }
        assert_eq!(files(&disk).len(), blocks);
        assert!(files(&disk).iter().rev().skip(1).all(|name| name.contains('-')), "{:?}", files(&disk));
        assert!(bytes(&disk) < before / 2, "{} of {before} bytes", bytes(&disk));
        for from_index in [false, true] {
            disk.crash(0);
            let store = if from_index {
                open_by_index(&disk, options(log)).unwrap().0
            } else {
                open(&disk, options(log)).unwrap().0
            };
            let mut found = contents(&store);
            found.retain(|raw, _| live.contains(seq(*raw)));
            assert_eq!(found, only(&live));
            assert_eq!(store.record(seq(50)).unwrap().unwrap().payload(), payload(50, 200));
            assert!(store.record(seq(51)).unwrap().is_none());
            assert!(store.take_damage().is_none());
        }
    }
}

/// Blocks without live messages, including the newest, are neither indexed nor compacted.
#[test]
fn the_blocks_of_an_emptied_stream_are_deleted_whole() {
    for log in [StoreLog::Wal, StoreLog::Own] {
        let (disk, mut store, _) = thinned(log);
        store.push(index(61), purge(61, 241));
        store.emptied();
        for n in 62..=64 {
            store.push(index(n), messages(n, (n - 62) * 4 + 241, 4, 200));
        }
        assert!(run_with(&mut store, &disk, FlushWant::Checkpoint, Some(image(64)), &from(241)));
        assert!(!store.is_sparse());
        assert_eq!(files(&disk).len(), 1, "{:?}", files(&disk));
        assert_eq!(contents(&store), expected(241..=252, 200));
    }
    // A small block stays in use, however often the stream is emptied.
    let large = StoreOptions { block_bytes_max: 1 << 20, ..options(StoreLog::Wal) };
    let (mut store, ..) = open(&SimDisk::new(), large).unwrap();
    for n in 1..=9 {
        store.push(index(n), messages(n, n, 1, 200));
        store.emptied();
    }
    assert_eq!(store.blocks.len(), 1);
}

/// A crash at any point of a compaction leaves either the old file or the new one.
#[test]
fn a_crash_at_every_operation_of_a_compaction_loses_nothing() {
    for log in [StoreLog::Wal, StoreLog::Own] {
        for power in [false, true] {
            for nth in 0.. {
                let (disk, mut store, live) = thinned(log);
                disk.stop_after(nth);
                for op in 61..=63 {
                    store.push(index(op), purge(op, 241));
                    run_with(&mut store, &disk, FlushWant::Checkpoint, Some(image(op)), &live);
                }
                let ended = !disk.stopped();
                if power {
                    disk.crash(nth)
                } else {
                    disk.kill()
                }
                let (store, ..) = open(&disk, options(log)).unwrap_or_else(|error| panic!("{log:?} {nth}: {error}"));
                let mut found = contents(&store);
                found.retain(|raw, _| live.contains(seq(*raw)));
                assert_eq!(found, only(&live), "{log:?}, operation {nth}");
                assert!(store.take_damage().is_none());
                if ended {
                    break;
                }
            }
        }
    }
}

/// A corrupt block is not compacted, so that the corruption stays detectable.
#[test]
fn a_damaged_block_stays_as_it_is() {
    let (disk, mut store, live) = thinned(StoreLog::Wal);
    let first = dir().join("blocks/0000000001.blk");
    disk.flip_bit(&first, 4096 + 300, 0);
    for op in 61..=64 {
        store.push(index(op), purge(op, 241));
        assert!(run_with(&mut store, &disk, FlushWant::Checkpoint, Some(image(op)), &live));
    }
    assert!(disk.open_read(&first).is_ok());
    assert!(files(&disk).iter().any(|name| name.contains('-')), "the others do not wait for it");
}

/// When a restart removes the old file, the rename of the checkpoint that lists the new one may not be durable yet.
#[test]
fn a_kill_during_a_compaction_and_a_power_loss_after_the_restart_lose_nothing() {
    for nth in 0.. {
        let (disk, mut store, live) = thinned(StoreLog::Own);
        disk.stop_after(nth);
        store.push(index(61), purge(61, 241));
        run_with(&mut store, &disk, FlushWant::Checkpoint, Some(image(61)), &live);
        let ended = !disk.stopped();
        disk.kill();
        open(&disk, options(StoreLog::Own)).unwrap();
        disk.crash(nth);
        let (store, ..) = open(&disk, options(StoreLog::Own)).unwrap_or_else(|error| panic!("{nth}: {error}"));
        let mut found = contents(&store);
        found.retain(|raw, _| live.contains(seq(*raw)));
        assert_eq!(found, only(&live), "operation {nth}");
        if ended {
            break;
        }
    }
}
