//! Replacing the corrupt blocks of an R1 stream.

use headwater_core::hash::mix64;

use super::damage::{files, filled};
use super::*;

const FRAME_MESSAGES: u64 = 300;
const MESSAGES: u64 = 5 * FRAME_MESSAGES;

fn batched_options() -> StoreOptions {
    StoreOptions { block_bytes_max: 56 << 10, cache_bytes_max: 1 << 20, ..options(StoreLog::Own) }
}

/// Two closed blocks of two large frames each, and one more frame.
fn batched() -> SimDisk {
    let disk = SimDisk::new();
    let (mut store, ..) = open(&disk, batched_options()).unwrap();
    for nth in 0..5 {
        store.push(index(nth + 1), messages(nth, nth * FRAME_MESSAGES + 1, FRAME_MESSAGES, 20));
    }
    assert!(run(&mut store, &disk, FlushWant::Checkpoint, Some(image(5))));
    assert_eq!(store.blocks.len(), 3);
    disk
}

fn examine(disk: &SimDisk, nth: usize) -> [CorruptBlock; 1] {
    let extent = Checkpoint::load(disk, &dir()).unwrap().unwrap().blocks[nth];
    [CorruptBlock::examine(disk, &dir(), STREAM, extent).unwrap()]
}

/// The messages of a [`batched`] store that cannot be read. The others must be unchanged.
fn unreadable(store: &StreamStore) -> Vec<u64> {
    let is_unreadable = |raw: &u64| {
        let Ok(Some(record)) = store.record(seq(*raw)) else { return true };
        let time = Timestamp::new(1_000_000 + (raw - 1) / FRAME_MESSAGES);
        assert_eq!((record.ts(), record.payload()), (time, &payload(*raw, 20)[..]));
        false
    };
    (1..=MESSAGES).filter(is_unreadable).collect()
}

fn listed(ranges: &[(StreamSeq, StreamSeq)]) -> Vec<u64> {
    ranges.iter().flat_map(|(first, last)| first.get()..=last.get()).collect()
}

/// Salvages a [`batched`] store, which must lose these messages and no others.
fn assert_salvage_loses(disk: &SimDisk, corrupt: &[CorruptBlock], lost: &[u64]) {
    prepare_salvage(disk, &dir(), corrupt).unwrap();
    let (mut store, _) = open_by_index(disk, batched_options()).unwrap();
    assert_eq!(unreadable(&store), lost);
    let mut live = EVERY.live_seqs(seq(1)..=seq(MESSAGES));
    lost.iter().for_each(|raw| assert!(live.remove(seq(*raw))));
    store.salvage(corrupt);
    for _ in 0..3 {
        run_with(&mut store, disk, FlushWant::Checkpoint, Some(image(5)), &live);
    }
    // This open verifies every frame.
    let (store, ..) = open(disk, batched_options()).unwrap();
    assert_eq!(unreadable(&store), lost);
    assert!(store.take_damage().is_none());
}

#[test]
fn a_flipped_bit_in_a_large_frame_costs_at_most_its_message_in_reads_reports_and_a_salvage() {
    let whole = batched();
    let (original, ..) = open(&whole, batched_options()).unwrap();
    for seed in 0..40 {
        let (nth_frame, kind) = (seed as usize % 5, seed as usize / 5);
        let indexed = original.frames[nth_frame];
        let frame = original.load(&indexed).unwrap();
        let (header, random) = (frame.header(), mix64(seed, 1) as usize);
        let record = frame.record([0, header.count - 1, random as u32 % header.count][seed as usize % 3]);
        let start = record.bytes().as_ptr().addr() - frame.bytes().as_ptr().addr();
        let body = start + 4..start + record.bytes().len();
        // The frame's length and CRC, the rest of its header, its count and its table. The record's CRC, length, other
        // fields and content.
        let table = header.table as usize..header.len as usize;
        let fields = [
            0..8,
            8..56,
            56..64,
            table,
            start..start + 4,
            start + 4..start + 8,
            start + 8..start + 24,
            start + 24..body.end,
        ];
        let at = fields[kind].start + (random >> 8) % fields[kind].len();
        let lost = Vec::from_iter(body.contains(&at).then_some(record.seq.get()));

        let (disk, extent) = (whole.fork(), original.block_at(indexed.block).unwrap().extent());
        let (store, _) = open_by_index(&disk, batched_options()).unwrap();
        disk.flip_bit(&dir().join(extent.block.file_name()), u64::from(indexed.offset) + at as u64, seed as u8 % 8);
        let scrubbed = scrub_block(&disk, &dir(), STREAM, extent, &mut |_| true).unwrap_err();
        assert_eq!(listed(&store.ranges_at(&scrubbed)), lost, "seed {seed}");
        assert_eq!(unreadable(&store), lost, "seed {seed}");
        assert_eq!(listed(&store.ranges_at(&store.take_damage().expect("reported"))), lost, "seed {seed}");
        let corrupt = examine(&disk, nth_frame / 2);
        assert_eq!(listed(&store.ranges_missing(&corrupt[0])), lost, "seed {seed}");
        assert_salvage_loses(&disk, &corrupt, &lost);
    }
}

#[test]
fn every_corrupt_message_of_a_block_is_reported_by_itself() {
    let disk = batched();
    let (store, _) = open_by_index(&disk, batched_options()).unwrap();
    let bytes = crate::disk::read_file(&disk, &corrupt_path()).unwrap();
    let lost = [7, 9, 400];
    for text in lost.map(|raw| format!("message {raw} ")) {
        let at = bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap();
        disk.flip_bit(&corrupt_path(), at as u64, 0);
    }
    let corrupt = examine(&disk, 0);
    assert_eq!(listed(&store.ranges_missing(&corrupt[0])), lost);
    assert_salvage_loses(&disk, &corrupt, &lost);
}

#[test]
fn an_unreadable_index_leaves_a_loss_in_doubt_and_does_not_hold_up_its_salvage() {
    let disk = batched();
    disk.flip_bit(&corrupt_path(), HEADER_PAGE + 100, 0);
    disk.fail_reads(&format::index_path(&dir().join("blocks"), BlockNumber::FIRST), 0..1);
    let corrupt = examine(&disk, 0);
    assert_eq!(corrupt[0].unreadable, [u64::MAX]);
    assert_salvage_loses(&disk, &corrupt, &[1]);
}

#[test]
fn an_index_that_fails_only_after_the_search_is_waited_for() {
    for fails_before_preparing in [true, false] {
        let (disk, index) = (batched(), format::index_path(&dir().join("blocks"), BlockNumber::FIRST));
        disk.flip_bit(&corrupt_path(), HEADER_PAGE + 100, 0);
        let corrupt = examine(&disk, 0);
        disk.fail_reads(&index, 0..u64::from(fails_before_preparing));
        prepare_salvage(&disk, &dir(), &corrupt).unwrap();
        disk.fail_reads(&index, 0..1);
        let error = open_by_index(&disk, batched_options()).map(drop).unwrap_err();
        assert_eq!(CorruptBlock::failing_open(&disk, &dir(), &error).unwrap().unreadable, [u64::MAX]);
        disk.fail_reads(&index, 0..0);
        assert_salvage_loses(&disk, &corrupt, &[1]);
    }
}

#[test]
fn an_unreadable_page_of_the_newest_block_can_be_given_up_unless_it_may_hide_later_frames() {
    for has_later_frame in [false, true] {
        let disk = batched();
        let (mut store, ..) = open(&disk, batched_options()).unwrap();
        let extent = store.blocks.back().unwrap().extent();
        if has_later_frame {
            store.push(index(6), messages(5, MESSAGES + 1, 1, 20));
            assert!(run(&mut store, &disk, FlushWant::Sync, None));
        }
        disk.fail_reads(&dir().join(extent.block.file_name()), extent.valid_bytes - 1..extent.valid_bytes + 1);
        let error = open_by_index(&disk, batched_options()).map(drop).unwrap_err();
        assert_eq!(CorruptBlock::failing_open(&disk, &dir(), &error).is_none(), has_later_frame);
        prepare_salvage(&disk, &dir(), &examine(&disk, 2)).unwrap();
        assert_eq!(open_by_index(&disk, batched_options()).is_err(), has_later_frame);
    }
}

#[test]
fn the_messages_of_an_unreadable_block_are_bounded_by_its_neighbors_with_or_without_an_index() {
    for has_indexes in [true, false] {
        let disk = batched();
        let checkpoint = Checkpoint::load(&disk, &dir()).unwrap().unwrap();
        if !has_indexes {
            disk.remove(&format::index_path(&dir().join("blocks"), BlockNumber::FIRST)).unwrap();
        }
        disk.fail_reads(&dir().join(checkpoint.blocks[1].block.file_name()), 0..u64::MAX);
        let gaps = examine(&disk, 1)[0].gaps(&disk, &dir(), &checkpoint);
        assert_eq!(gaps, std::slice::from_ref(&(2 * FRAME_MESSAGES + 1..4 * FRAME_MESSAGES + 1)));
    }
}

#[test]
fn an_unreadable_page_costs_its_messages_and_only_if_it_was_given_up() {
    let disk = batched();
    disk.fail_reads(&corrupt_path(), 8192..8193);
    let corrupt = examine(&disk, 0);
    assert_eq!(corrupt[0].unreadable, [8192]);
    // This open would read the block, and makes do with its index.
    let (store, ..) = open(&disk, batched_options()).unwrap();
    let lost = listed(&store.ranges_missing(&corrupt[0]));
    assert!((58..=63).contains(&lost.len()), "a page holds about 60 messages: {lost:?}");

    let recovered = disk.fork();
    recovered.fail_reads(&corrupt_path(), 0..0);
    assert_salvage_loses(&recovered, &corrupt, &[]);

    let worse = disk.fork();
    worse.fail_reads(&corrupt_path(), 8192..16_384);
    prepare_salvage(&worse, &dir(), &corrupt).unwrap();
    worse.fail_reads(&corrupt_path(), 0..0);
    assert!(unreadable(&open_by_index(&worse, batched_options()).unwrap().0).is_empty());

    assert_salvage_loses(&disk, &corrupt, &lost);
}

/// The first page of a frame has its header, without which no single record can be read.
#[test]
fn reads_fail_only_for_the_messages_that_a_search_finds_unreadable() {
    for page in [HEADER_PAGE, 8192] {
        let disk = batched();
        let (store, _) = open_by_index(&disk, batched_options()).unwrap();
        disk.fail_reads(&corrupt_path(), page..page + 4096);
        let lost = listed(&store.ranges_missing(&examine(&disk, 0)[0]));
        assert_eq!(unreadable(&store), lost, "page {page}");
        assert!(store.readable_up_to(seq(lost[0])).is_err() && store.may_become_readable(seq(lost[0])));
        disk.fail_reads(&corrupt_path(), 0..0);
        assert!(unreadable(&store).is_empty());
    }
}

fn corrupt_path() -> PathBuf {
    format::path(&dir().join("blocks"), BlockNumber::FIRST)
}

/// The second message is the corrupt one.
#[test]
fn a_corrupt_block_is_replaced_only_if_every_live_message_is_readable() {
    for (first_live, is_replaced) in [(3, true), (1, false)] {
        let disk = filled(StoreLog::Own);
        disk.flip_bit(&corrupt_path(), HEADER_PAGE + 1000, 0);
        let corrupt = examine(&disk, 0);
        prepare_salvage(&disk, &dir(), &corrupt).unwrap();
        let (mut store, _, _) = open(&disk, options(StoreLog::Own)).unwrap();
        store.salvage(&corrupt);
        assert!(store.is_salvaging() && store.is_sparse());
        assert!(run_with(&mut store, &disk, FlushWant::Checkpoint, Some(image(40)), &from(first_live)));
        assert!(!store.is_salvaging());
        let (store, _, _) = open(&disk, options(StoreLog::Own)).unwrap();
        assert_eq!(store.take_damage().is_none(), is_replaced);
        assert_eq!(disk.open_read(&corrupt_path()).is_err(), is_replaced);
        assert_eq!(contents(&store).split_off(&3), expected(3..=40, 600));
    }
}

#[test]
fn a_power_loss_keeps_the_index_of_a_missing_block_or_its_empty_file() {
    let disk = filled(StoreLog::Own);
    disk.remove(&corrupt_path()).unwrap();
    // This seed makes everything durable.
    disk.crash(1);
    let (corrupt, finished) = (examine(&disk, 0), disk.fork());
    prepare_salvage(&finished, &dir(), &corrupt).unwrap();
    for nth in 0..=finished.ops() - disk.ops() {
        for seed in 0..64 {
            let disk = disk.fork();
            disk.stop_after(nth);
            let _stopped = prepare_salvage(&disk, &dir(), &corrupt);
            disk.crash(seed);
            let (store, _, _) = open(&disk, options(StoreLog::Own)).unwrap();
            assert!(store.take_damage().is_some() && files(&disk, "tmp").is_empty(), "operation {nth}, seed {seed}");
        }
    }
}
