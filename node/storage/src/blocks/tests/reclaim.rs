//! Disk use and the number of files under churn, and merging across crashes.

use super::damage::files;
use super::*;

const BLOCK: u64 = 64 << 10;
const LOGS: [StoreLog; 2] = [StoreLog::Wal, StoreLog::Own];

/// A store and the messages that are live in it.
struct Churn {
    disk: SimDisk,
    store: StreamStore,
    /// Payload lengths by sequence.
    live: BTreeMap<u64, usize>,
    next_seq: u64,
}

impl Churn {
    fn new(log: StoreLog) -> Self {
        Self::open(SimDisk::new(), log, BTreeMap::new(), 1)
    }

    fn open(disk: SimDisk, log: StoreLog, live: BTreeMap<u64, usize>, next_seq: u64) -> Self {
        let (store, _) = open_by_index(&disk, StoreOptions { block_bytes_max: BLOCK, ..options(log) }).unwrap();
        Self { disk, store, live, next_seq }
    }

    /// The store that a restart finds on `disk`.
    fn on(&self, disk: SimDisk) -> Self {
        Self::open(disk, self.store.options.log, self.live.clone(), self.next_seq)
    }

    fn op(&self) -> u64 {
        self.store.accepted().map_or(0, LogIndex::get)
    }

    /// One frame with messages of these lengths.
    fn publish(&mut self, lens: &[usize]) {
        let (op, ts) = (self.op() + 1, Timestamp::new(1));
        let mut frame =
            FrameBuilder::new(FrameKind::Messages, STREAM, Term::new(1), Ordinal::new(op), seq(self.next_seq), ts);
        for len in lens {
            frame.push_message(ts, b"jobs", b"", &payload(self.next_seq, *len), RecordFlags::NONE).unwrap();
            self.live.insert(self.next_seq, *len);
            self.next_seq += 1;
        }
        self.store.push(index(op), Frame::parse(frame.finish()).unwrap());
    }

    /// Fills about a block, of which one small message stays.
    fn pin_a_block(&mut self) {
        let kept = self.next_seq + 1;
        (0..4).for_each(|_| self.publish(&[7000, 10, 8000]));
        self.live.retain(|raw, len| *raw <= kept && *len == 10);
    }

    fn live_seqs(&self) -> SeqSet {
        let mut live = SeqSet::Empty;
        self.live.keys().for_each(|raw| live.push_back(seq(*raw)));
        live
    }

    fn checkpoint(&mut self) {
        let (image, live) = (image(self.op()), self.live_seqs());
        run_with(&mut self.store, &self.disk, FlushWant::Checkpoint, Some(image), &live);
    }

    /// Checkpoints for as long as the store asks for it.
    fn settle(&mut self) {
        for _ in 0..100 {
            if !self.store.is_sparse() {
                return;
            }
            self.checkpoint();
        }
        panic!("compaction does not end: {:?}", self.store.blocks);
    }

    fn idle(&mut self) {
        self.store.survey_idle(&self.live_seqs());
        self.settle();
    }

    /// The number of block files, and their bytes without header pages.
    fn usage(&self) -> (usize, u64) {
        let files = files(&self.disk, "blk");
        (files.len(), files.iter().map(|(_, len)| len - HEADER_PAGE).sum())
    }

    fn verify(&self) {
        for (raw, len) in &self.live {
            assert_eq!(self.store.record(seq(*raw)).unwrap().expect("live").payload(), payload(*raw, *len));
        }
        assert!(self.store.take_damage().is_none());
        assert_eq!(self.usage().0, self.store.blocks.len(), "no file is left behind");
        for extent in Checkpoint::load(&self.disk, &dir()).unwrap().unwrap().blocks {
            assert_eq!(scrub_block(&self.disk, &dir(), STREAM, extent, &mut |_| true).unwrap(), Scrubbed::Whole);
        }
    }
}

#[test]
fn one_old_message_in_each_block_does_not_keep_a_file_each() {
    for log in LOGS {
        let mut churn = Churn::new(log);
        for _ in 0..60 {
            churn.pin_a_block();
            churn.checkpoint();
            churn.settle();
            let (files, bytes) = churn.usage();
            assert!(files <= 4 && bytes < 2 * BLOCK, "{files} files of {bytes} bytes");
        }
        churn.verify();
        churn.disk.crash(0);
        churn.on(churn.disk.clone()).verify();
    }
}

#[test]
fn random_overwrites_keep_disk_use_in_proportion() {
    for log in LOGS {
        let mut churn = Churn::new(log);
        let (mut keys, mut random) = ([0; 400], 1_u64);
        for round in 1..=1500 {
            churn.publish(&[500; 4]);
            for new in churn.next_seq - 4..churn.next_seq {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                churn.live.remove(&std::mem::replace(&mut keys[(random >> 33) as usize % 400], new));
            }
            if round % 20 == 0 {
                churn.checkpoint();
                churn.settle();
                let (files, bytes) = churn.usage();
                assert!(files <= 24 && bytes < 2 * 400 * 620 + BLOCK, "{files} files of {bytes} bytes");
            }
            if round % 300 == 0 {
                churn.verify();
                churn.disk.crash(round);
                churn = churn.on(churn.disk.clone());
            }
        }
    }
}

#[test]
fn a_few_large_removed_messages_among_many_small_live_ones_are_reclaimed() {
    for restarts in [false, true] {
        let mut churn = Churn::new(StoreLog::Wal);
        (0..30).for_each(|_| churn.publish(&[5, 5, 9000, 5]));
        churn.checkpoint();
        if restarts {
            churn = churn.on(churn.disk.fork());
        }
        churn.live.retain(|_, len| *len == 5);
        churn.idle();
        assert!(churn.usage().1 < 90 * 120, "{:?}", churn.usage());
        churn.verify();
    }
}

#[test]
fn frames_without_messages_are_reclaimed_although_every_message_is_live() {
    let mut churn = Churn::new(StoreLog::Own);
    for _ in 0..10 {
        churn.publish(&[10]);
        for op in churn.op() + 1..churn.op() + 400 {
            churn.store.push(index(op), purge(op, churn.next_seq));
        }
    }
    churn.idle();
    assert!(matches!(churn.usage(), (2, ..1300)), "{:?}", churn.usage());
    churn.verify();
}

#[test]
fn the_head_of_a_queue_is_copied_only_once_the_queue_is_idle() {
    for log in LOGS {
        let mut churn = Churn::new(log);
        (0..70).for_each(|_| churn.publish(&[1000]));
        churn.live.retain(|raw, _| *raw > 50);
        churn.checkpoint();
        churn.settle();
        assert_eq!(churn.store.blocks[0].number, BlockNumber::FIRST);
        churn.idle();
        assert!(churn.usage().1 < 20 * 1200, "{:?}", churn.usage());
        churn.verify();
        churn.live.clear();
        churn.idle();
        assert_eq!((churn.usage(), files(&churn.disk, "idx").len()), ((1, 0), 0));
        let ops = churn.disk.ops();
        churn.idle();
        assert_eq!(churn.disk.ops(), ops, "nothing is left to do");
    }
}

/// Four pinned blocks, the last of them still open.
fn pinned(log: StoreLog) -> Churn {
    let mut churn = Churn::new(log);
    (0..4).for_each(|_| churn.pin_a_block());
    let image = image(churn.op());
    assert!(run(&mut churn.store, &churn.disk, FlushWant::Checkpoint, Some(image)));
    assert_eq!(churn.usage().0, 4);
    churn
}

#[test]
fn a_crash_or_fault_at_every_operation_of_a_merge_loses_nothing() {
    for log in LOGS {
        let start = pinned(log);
        let mut whole = start.on(start.disk.fork());
        let before = whole.disk.ops();
        whole.idle();
        assert_eq!(whole.usage().0, 2);
        for nth in 0..=whole.disk.ops() - before {
            for how in 0..7 {
                let mut churn = start.on(start.disk.fork());
                match how {
                    5 => churn.disk.fail_op(nth, Fault::Eio),
                    6 => churn.disk.fail_op(nth, Fault::Enospc),
                    _ => churn.disk.stop_after(nth),
                }
                churn.idle();
                if how == 4 {
                    // The power fails only when the next process has begun to write a file.
                    churn.disk.kill();
                    churn = start.on(churn.disk.clone());
                    churn.disk.stop_after(6);
                    churn.idle();
                }
                churn.disk.crash(4 * nth + how);
                let mut churn = start.on(churn.disk.clone());
                assert_eq!(churn.op(), start.op(), "{log:?}, operation {nth}, case {how}");
                churn.verify();
                churn.idle();
                assert_eq!(churn.usage(), whole.usage(), "{log:?}, operation {nth}, case {how}");
                churn.publish(&[10]);
                churn.checkpoint();
                churn.disk.crash(0);
                churn.on(churn.disk.clone()).verify();
            }
        }
    }
}

#[test]
fn a_corrupt_block_is_left_out_of_a_merge_and_reported() {
    // The live message is at 7130. A replica with peers is repaired instead, whichever message is corrupt.
    for (log, at) in [(StoreLog::Own, 7130), (StoreLog::Wal, 30_000)] {
        let mut churn = pinned(log);
        churn.disk.flip_bit(&dir().join("blocks/0000000002.blk"), HEADER_PAGE + at, 0);
        churn.idle();
        let blocks: Vec<_> = churn.store.blocks.iter().map(|block| (block.number.place(), block.len > 8192)).collect();
        assert_eq!(blocks, [(1, false), (2, true), (3, false), (5, false)]);
        assert!(churn.store.take_damage().expect("reported").to_string().contains("0000000002.blk"));
    }
}

#[test]
fn compaction_of_an_r1_stream_leaves_corruption_behind_that_has_hit_no_live_message() {
    // The header of the live message's frame, its neighbors in that frame, and a later frame.
    for at in [48, 1000, 10_000, 30_000] {
        let mut churn = pinned(StoreLog::Own);
        churn.disk.flip_bit(&dir().join("blocks/0000000002.blk"), HEADER_PAGE + at, 0);
        churn.idle();
        assert_eq!(churn.usage().0, 2, "at {at}");
        churn.verify();
    }
}

/// Each of these blocks is far below the size at which neighbors are merged.
#[test]
fn tiny_messages_fill_a_block_by_their_number_and_are_not_merged_again() {
    const FRAME_MESSAGES: u64 = 4096;
    let disk = SimDisk::new();
    let large_blocks = StoreOptions { block_bytes_max: 1 << 30, ..options(StoreLog::Wal) };
    let (mut store, ..) = open(&disk, large_blocks).unwrap();
    let frames = 2 * BLOCK_MESSAGES_MAX / FRAME_MESSAGES + 1;
    for nth in 1..=frames {
        store.push(index(nth), messages(nth, (nth - 1) * FRAME_MESSAGES + 1, FRAME_MESSAGES, 0));
    }
    assert!(run(&mut store, &disk, FlushWant::Checkpoint, Some(image(frames))));
    store.survey_idle(&EVERY);
    assert!(!store.is_sparse());
    let held: Vec<_> = store.blocks.iter().map(|block| block.summary.held()).collect();
    assert_eq!(held, [BLOCK_MESSAGES_MAX, BLOCK_MESSAGES_MAX, FRAME_MESSAGES]);
}
