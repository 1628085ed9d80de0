//! A busy stream without readers writes its blocks, indexes them and evicts from them without reading a message.

use headwater_core::memory::{Limits, MemoryBudget, Pool};

use super::*;
use crate::disk::read_file;
use crate::resources::ReadPool;

const FRAMES: u64 = 400;
const PER_FRAME: u64 = 10;

fn resources(memory: u64) -> Arc<Resources> {
    Resources::new(MemoryBudget::new(memory, Limits::default()), 8, ReadPool::with(|job| job()))
}

/// A replicated stream of 4,000 messages of 1 KiB in five blocks, and the bytes that were read meanwhile.
fn filled(resources: &Arc<Resources>, ticks_per_write: u64) -> (SimDisk, StreamStore, u64) {
    let disk = SimDisk::new();
    let (mut store, ..) = open(&disk, StoreOptions { block_bytes_max: 1 << 20, ..options(StoreLog::Wal) }).unwrap();
    store.attach(resources);
    let before = disk.bytes_read();
    for n in 1..=FRAMES {
        store.push(index(n), messages(n, (n - 1) * PER_FRAME + 1, PER_FRAME, 1024));
        if n % 25 == 0 {
            assert!(run(&mut store, &disk, FlushWant::Write, None));
            (0..ticks_per_write).for_each(|_| resources.tick());
            store.release_idle();
        }
    }
    assert!(run(&mut store, &disk, FlushWant::Checkpoint, Some(image(FRAMES))));
    let read = disk.bytes_read() - before;
    (disk, store, read)
}

fn index_files(disk: &SimDisk, store: &StreamStore) -> Vec<Vec<u8>> {
    let read = |block: &Block| read_file(disk, &format::index_path(&store.blocks_dir, block.number)).ok();
    store.blocks.iter().filter_map(read).collect()
}

#[test]
fn an_index_built_while_writing_equals_one_that_is_read_back() {
    let (disk, store, read) = filled(&resources(1 << 30), 0);
    let built = index_files(&disk, &store);
    assert_eq!((built.len(), read), (4, 0));
    for (why, memory, ticks) in [("memory is short", 8 << 10, 0), ("the blocks fill slowly", 1 << 30, 30)] {
        let (disk, store, read) = filled(&resources(memory), ticks);
        assert!(read > 3 << 20 && index_files(&disk, &store) == built, "{why}: read {read} bytes");
    }
}

#[test]
fn fast_eviction_takes_its_outlines_from_the_indexes_and_then_frees_them() {
    let resources = resources(1 << 30);
    let (disk, mut store, _) = filled(&resources, 0);
    let (before, charged) = (disk.bytes_read(), resources.budget.charged(Pool::ReadCache));
    let outlines: Vec<_> = (1..=3000).map(|raw| store.first_outline(seq(raw))).collect();
    assert!(disk.bytes_read() - before < 50_000);
    assert_eq!(outlines.iter().position(Option::is_some), Some(255));
    assert!(resources.budget.charged(Pool::ReadCache) > charged);
    for _ in 0..2 {
        resources.tick();
        store.release_idle();
    }
    assert!(resources.budget.charged(Pool::ReadCache) <= charged);
    for (raw, outline) in (1..).zip(outlines).skip(255) {
        let (outline, stored) = (outline.unwrap(), store.stored_record(seq(raw)).unwrap().unwrap());
        let record = stored.as_record();
        assert_eq!(
            (&*outline.subject, outline.payload_len, outline.crc),
            (record.subject(), record.payload_len(), record.crc)
        );
    }
}

#[test]
fn a_damaged_index_leaves_eviction_to_the_messages() {
    let (disk, store, _) = filled(&resources(1 << 30), 0);
    disk.flip_bit(&format::index_path(&store.blocks_dir, store.blocks[0].number), 100, 1);
    let (_, last) = store.blocks[0].messages.unwrap();
    let first_known = (1..=3000).find(|raw| store.first_outline(seq(*raw)).is_some());
    assert_eq!(first_known, Some(last.get() + 1));
}

#[test]
fn only_a_stream_that_is_not_read_bypasses_the_page_cache() {
    let (disk, mut store, _) = filled(&resources(1 << 30), 0);
    let mut next = FRAMES;
    let mut write = |store: &mut StreamStore| {
        next += 1;
        store.push(index(next), messages(next, 10_000 + next * 100, 100, 1024));
        let job = store.take_job(FlushWant::Write, None).unwrap();
        let is_uncached = job.is_uncached;
        job.run(&disk, &|_, _| Ok(()), &mut |done| store.complete(done));
        is_uncached
    };
    assert!(write(&mut store));
    (1..=10).for_each(|raw| assert!(store.record(seq(raw)).is_ok()));
    assert_eq!([(); 3].map(|()| write(&mut store)), [false, false, true]);
}
