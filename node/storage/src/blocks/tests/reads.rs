//! How much is read to find a message, and that none of it is used unverified.

use super::*;

fn large_blocks() -> StoreOptions {
    StoreOptions { block_bytes_max: 2 << 20, ..StoreOptions::new(StoreLog::Wal) }
}

fn written(options: StoreOptions, frames: u64, count: u64, len: usize) -> (SimDisk, StreamStore) {
    let disk = SimDisk::new();
    let (mut store, ..) = open(&disk, options).unwrap();
    for n in 0..frames {
        store.push(index(n + 1), messages(n, n * count + 1, count, len));
    }
    assert!(run(&mut store, &disk, FlushWant::Checkpoint, Some(image(frames))));
    (disk, store)
}

/// Asks for each message as a work queue does. Returns the bytes read and the number of reads.
fn cost(disk: &SimDisk, store: &StreamStore, len: usize, seqs: impl Iterator<Item = u64>) -> (u64, u64) {
    let before = (disk.bytes_read(), store.cold_reads());
    for raw in seqs {
        assert!(store.readable_up_to(seq(raw)).unwrap() >= seq(raw));
        assert_eq!(store.record(seq(raw)).unwrap().unwrap().payload(), payload(raw, len));
        assert_eq!(store.stored_record(seq(raw)).unwrap().unwrap().as_record().seq, seq(raw));
    }
    (disk.bytes_read() - before.0, store.cold_reads() - before.1)
}

#[test]
fn random_and_sparse_access_reads_about_one_record_per_message() {
    for count in [1, 800] {
        let (disk, running) = written(large_blocks(), 16_000 / count, count, 256);
        let (restarted, by_index) = open_by_index(&disk, large_blocks()).unwrap();
        assert!(by_index >= 2);
        for store in [running, restarted] {
            let (bytes, _) = cost(&disk, &store, 256, (0..1000).map(|n| n * 9887 % 16_000 + 1));
            assert!(bytes < 1000 * 400, "{bytes} bytes at random from frames of {count}");
            let (bytes, _) = cost(&disk, &store, 256, (1..=16_000).step_by(50));
            assert!(bytes < 320 * 400, "{bytes} bytes in order from frames of {count}");
        }
    }
}

#[test]
fn interleaved_sequential_readers_read_whole_frames_once() {
    for count in [1, 20, 800] {
        let (disk, _) = written(large_blocks(), 16_000 / count, count, 256);
        let (store, _) = open_by_index(&disk, StoreOptions { cache_bytes_max: 2 << 20, ..large_blocks() }).unwrap();
        let stored: u64 = store.blocks.iter().map(|block| block.len).sum();
        let (bytes, reads) = cost(&disk, &store, 256, (1..=8000).flat_map(|raw| [raw, raw + 8000]));
        assert!(bytes < stored * 11 / 10 && reads < 80, "frames of {count}: {bytes} of {stored} in {reads} reads");
    }
}

#[test]
fn a_frame_larger_than_the_cache_is_not_read_again_for_each_message() {
    let (disk, store) = written(large_blocks(), 1, 200, 8000);
    let (bytes, _) = cost(&disk, &store, 8000, 1..=200);
    assert!(bytes < 200 * 8100, "{bytes}");
}

#[test]
fn the_time_of_a_large_first_message_is_read_once() {
    let (disk, store) = written(large_blocks(), 3, 1, 4 << 20);
    for raw in 1..=2 {
        let time = Some(Timestamp::new(1_000_000 + raw - 1));
        assert_eq!(store.first_time(seq(raw)), time);
        assert!(store.record(seq(3)).unwrap().is_some());
        let before = disk.bytes_read();
        assert!(store.is_first_time_ready(seq(raw)));
        assert_eq!((store.first_time(seq(raw)), disk.bytes_read()), (time, before));
    }
}

#[test]
fn large_messages_are_outlined_without_a_read() {
    let check = |disk: &SimDisk, store: &StreamStore, live: &SeqSet| {
        for seq in live.iter() {
            let before = disk.bytes_read();
            let outline = store.resident_outline(seq).expect("it is large");
            assert_eq!(disk.bytes_read(), before);
            let record = store.record(seq).unwrap().unwrap();
            let read = (record.subject(), record.payload().len(), record.crc());
            assert_eq!((&*outline.subject, outline.payload_len, outline.crc), read);
        }
    };
    let (disk, store) = written(large_blocks(), 20, 2, 128 << 10);
    let mut live = EVERY.live_seqs(seq(1)..=seq(40));
    check(&disk, &store, &live);
    let (mut store, _) = open_by_index(&disk, large_blocks()).unwrap();
    check(&disk, &store, &live);
    (3..=13).for_each(|raw| assert!(live.remove(seq(raw))));
    assert!(run_with(&mut store, &disk, FlushWant::Checkpoint, Some(image(20)), &live));
    assert_eq!(store.blocks[0].number, BlockNumber::FIRST.rewritten());
    check(&disk, &store, &live);
    assert_eq!(written(large_blocks(), 1, 800, 256).1.resident_outline(seq(1)), None, "small ones cost no memory");
}

#[test]
fn a_flipped_bit_in_header_table_or_record_is_reported_by_a_single_read() {
    // The second time, compaction has left a part of the frame.
    for is_part in [false, true] {
        let options = options(StoreLog::Wal);
        let (disk, mut store) = written(options.clone(), 6, 14, 125);
        if is_part {
            let live = EVERY.live_seqs(seq(3)..=seq(14));
            assert!(run_with(&mut store, &disk, FlushWant::Checkpoint, Some(image(6)), &live));
        }
        let frame = store.load(&store.frames[0]).unwrap();
        let (header, wanted) = (frame.header(), frame.by_seq(seq(7)).unwrap());
        assert_eq!(header.count, if is_part { 12 } else { 14 });
        let start = wanted.bytes().as_ptr().addr() - frame.bytes().as_ptr().addr();
        let path = dir().join(store.blocks[0].number.file_name());
        for at in 0..frame.bytes().len() {
            let flipped = disk.fork();
            flipped.flip_bit(&path, HEADER_PAGE + at as u64, (at % 8) as u8);
            let (store, _) = open_by_index(&flipped, options.clone()).unwrap();
            let found = store.record(seq(7));
            let end = start + wanted.bytes().len();
            let lost = store.take_damage().map(|damage| store.messages_at(&damage));
            assert!(
                lost.is_some() || (64..start).contains(&at) || (end..header.table as usize).contains(&at),
                "byte {at}"
            );
            if (start + 4..end).contains(&at) {
                assert!(found.is_err() && store.is_damaged(seq(7)), "byte {at}");
                assert_eq!(lost, Some(Some((seq(7), seq(7)))));
            } else {
                assert!(!store.is_damaged(seq(7)) && lost.flatten().is_none_or(|(_, last)| last < seq(7)), "byte {at}");
                let found = found.unwrap().unwrap();
                assert_eq!((found.ts(), found.payload()), (wanted.ts, wanted.stored_payload()), "byte {at}");
            }
        }
    }
}
