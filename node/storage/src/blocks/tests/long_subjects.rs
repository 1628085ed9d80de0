//! Long subjects end a block early, so that its index stays small.

use super::*;
use crate::blocks::bulk::BlockWriter;
use crate::blocks::format::index_path;
use crate::disk::read_file;

const SUBJECT_BYTES: u64 = 2048;
const FRAME_MESSAGES: u64 = 64;
/// The messages and the frames that fill a block.
const FULL: u64 = BLOCK_SUBJECT_BYTES_MAX / SUBJECT_BYTES;
const FULL_FRAMES: u64 = FULL / FRAME_MESSAGES;

/// The nth of a series of frames, with `count` empty messages to distinct subjects of `len` bytes.
fn distinct(nth: u64, count: u64, len: u64) -> Frame {
    let (base, ts) = ((nth - 1) * count + 1, Timestamp::new(1_000_000 + nth));
    let mut frame = FrameBuilder::new(FrameKind::Messages, STREAM, Term::new(1), Ordinal::new(nth), seq(base), ts);
    for raw in base..base + count {
        let mut subject = raw.to_string().into_bytes();
        subject.resize(len as usize, b'x');
        frame.push_message(ts, &subject, b"", b"", RecordFlags::NONE).unwrap();
    }
    Frame::parse(frame.finish()).unwrap()
}

fn long(nth: u64) -> Frame {
    distinct(nth, FRAME_MESSAGES, SUBJECT_BYTES)
}

fn held(store: &StreamStore) -> Vec<u64> {
    store.blocks.iter().map(|block| block.summary.held()).collect()
}

#[test]
fn long_subjects_fill_a_block_at_the_same_frame_after_a_restart() {
    for log in [StoreLog::Wal, StoreLog::Own] {
        let disk = SimDisk::new();
        let (mut store, ..) = open(&disk, StoreOptions::new(log)).unwrap();
        let (stop, last) = (FULL_FRAMES / 2, FULL_FRAMES + 1);
        (1..=stop).for_each(|nth| store.push(index(nth), long(nth)));
        assert!(run(&mut store, &disk, FlushWant::Checkpoint, Some(image(stop))));
        drop(store);
        let (mut store, ..) = open(&disk, StoreOptions::new(log)).unwrap();
        (stop + 1..=last).for_each(|nth| store.push(index(nth), long(nth)));
        assert!(run(&mut store, &disk, FlushWant::Checkpoint, Some(image(last))));
        assert_eq!(held(&store), [FULL, FRAME_MESSAGES]);

        // The index was written in chunks.
        let bytes = read_file(&disk, &index_path(&store.blocks_dir, BlockNumber::FIRST)).unwrap();
        let loaded = BlockIndex::decode(&bytes).unwrap();
        assert_eq!(loaded.subject_bytes() as u64, BLOCK_SUBJECT_BYTES_MAX);
        assert!(loaded.encode() == bytes);
    }
}

#[test]
fn long_subjects_in_small_frames_fill_a_block() {
    let (mut store, ..) = open(&SimDisk::new(), StoreOptions::new(StoreLog::Wal)).unwrap();
    let full = BLOCK_SUBJECT_BYTES_MAX / 1024;
    (1..=full + 1).for_each(|nth| store.push(index(nth), distinct(nth, 1, 1024)));
    assert_eq!(held(&store), [full, 1]);
}

#[test]
fn short_subjects_do_not_end_a_block_early() {
    let (mut store, ..) = open(&SimDisk::new(), StoreOptions::new(StoreLog::Wal)).unwrap();
    for nth in 1..=BLOCK_MESSAGES_MAX / 1024 + 1 {
        store.push(index(nth), distinct(nth, 1024, SHORT_SUBJECT_BYTES));
    }
    assert_eq!(held(&store), [BLOCK_MESSAGES_MAX, 1024]);
}

#[test]
fn merging_blocks_keeps_the_limit_on_their_subjects() {
    let disk = SimDisk::new();
    let (mut store, ..) = open(&disk, StoreOptions::new(StoreLog::Wal)).unwrap();
    // Four closed blocks with three eighths of the limit each, and an open one.
    let block_frames = FULL_FRAMES / 8 * 3;
    let last = 4 * block_frames + 1;
    for nth in 1..=last {
        store.push(index(nth), long(nth));
        store.blocks.back_mut().unwrap().sealed = nth.is_multiple_of(block_frames);
    }
    for applied in last..last + 4 {
        assert!(run(&mut store, &disk, FlushWant::Checkpoint, Some(image(applied))));
    }
    let merged = 2 * block_frames * FRAME_MESSAGES;
    assert_eq!(held(&store), [merged, merged, FRAME_MESSAGES]);
    assert!(!store.is_sparse());
}

#[test]
fn long_subjects_fill_the_blocks_of_a_restore() {
    let mut writer = BlockWriter::create(Arc::new(SimDisk::new()), &dir(), STREAM).unwrap();
    (1..=FULL_FRAMES + 1).for_each(|nth| writer.push(&long(nth)).unwrap());
    assert_eq!(writer.finish().unwrap().len(), 2);
}
