//! Tests of the block store's guarantees: on the simulated disk, and with the flusher's threads on the real one.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::format_level::FormatLevel;
use headwater_core::frame::{Frame, FrameBuilder, FrameKind, RecordFlags};
use headwater_core::ids::{GroupId, LogIndex, LogPosition, Ordinal, StreamId, StreamSeq, Term, Timestamp};
use headwater_core::seq_set::SeqSet;
use headwater_core::stream::{BlockIndex, Live, Rebuild, Records};

use super::*;
use crate::checkpoint::{Checkpoint, CheckpointImage};
use crate::disk::{Fault, SimDisk};
use crate::resources::IDLE_TICKS;

mod behaviour;
mod bulk;
mod cold;
mod crash;
mod damage;
#[cfg(feature = "sim")]
mod during_sync;
mod erasure;
mod in_memory;
mod indexes;
mod long_replay;
mod long_subjects;
mod model;
mod overlap;
mod reads;
mod reclaim;
mod rewrite;
mod salvage;
mod scrub;
mod shared;
mod sideload;
mod threads;
mod write_only;

const STREAM: StreamId = StreamId::new(7);
/// So low that many tests replay both from memory and from the files.
const REPLAY_BYTES_MAX: u64 = 1 << 10;

fn dir() -> PathBuf {
    PathBuf::from("/store/streams/7")
}

fn index(raw: u64) -> LogIndex {
    LogIndex::new(raw)
}

fn seq(raw: u64) -> StreamSeq {
    StreamSeq::new(raw)
}

fn options(log: StoreLog) -> StoreOptions {
    StoreOptions { block_bytes_max: 12 << 10, cache_bytes_max: 2 << 10, ..StoreOptions::new(log) }
}

fn payload(seq: u64, len: usize) -> Vec<u8> {
    let mut text = format!("message {seq} ").into_bytes();
    text.resize(text.len() + len, seq as u8);
    text
}

/// A frame with `count` messages from `base` on, of this payload size.
fn messages(ordinal: u64, base: u64, count: u64, len: usize) -> Frame {
    let ts = Timestamp::new(1_000_000 + ordinal);
    let mut frame = FrameBuilder::new(FrameKind::Messages, STREAM, Term::new(1), Ordinal::new(ordinal), seq(base), ts);
    for raw in base..base + count {
        frame.push_message(ts, b"orders.new", b"", &payload(raw, len), RecordFlags::NONE).unwrap();
    }
    Frame::parse(frame.finish()).unwrap()
}

/// A frame without messages.
fn purge(ordinal: u64, base: u64) -> Frame {
    let ts = Timestamp::new(1_000_000 + ordinal);
    let mut frame = FrameBuilder::new(FrameKind::Purge, STREAM, Term::new(1), Ordinal::new(ordinal), seq(base), ts);
    frame.push_body(b"{}").unwrap();
    Frame::parse(frame.finish()).unwrap()
}

fn image(applied: u64) -> CheckpointImage {
    CheckpointImage {
        group: GroupId::new(9),
        applied: LogPosition { index: index(applied), term: Term::new(1) },
        membership: Bytes::new(),
        snapshot: Bytes::new(),
        image: Bytes::from(format!("state at {applied}")),
        digest: applied,
    }
}

/// What a store's checkpoint covers.
#[derive(Default)]
struct Covered {
    frames: Vec<Frame>,
    /// The blocks that were loaded from their indexes.
    indexes: Vec<BlockIndex>,
    takes_indexes: bool,
}

impl Rebuild for Covered {
    fn frame(&mut self, frame: &Frame) {
        self.frames.push(frame.clone());
    }

    fn block(&mut self, index: &BlockIndex, readable: bool) -> bool {
        let takes = self.takes_indexes || !readable;
        if takes {
            self.indexes.push(index.clone());
        }
        takes
    }

    fn hole(&mut self) {}
}

/// As [`open`], but uses the blocks' indexes. Also returns how many blocks were loaded from an index.
fn open_by_index(disk: &SimDisk, options: StoreOptions) -> Result<(StreamStore, usize), FileError> {
    let checkpoint = Checkpoint::load(disk, &dir())?;
    let mut covered = Covered { takes_indexes: true, ..Covered::default() };
    let shared = Arc::new(disk.clone());
    let (store, _) = StreamStore::open(shared, &dir(), STREAM, options, checkpoint.as_ref(), &mut covered)?;
    Ok((store, covered.indexes.len()))
}

/// Opens the store as its checkpoint says. Returns the frames the checkpoint covers, too.
fn open(disk: &SimDisk, options: StoreOptions) -> Result<(StreamStore, BlockScan, Vec<Frame>), FileError> {
    disk.create_dir_all(&dir()).map_err(|error| FileError::io("create", &dir(), error))?;
    let checkpoint = Checkpoint::load(disk, &dir())?;
    let mut covered = Covered::default();
    let shared = Arc::new(disk.clone());
    let (store, mut scan, later) =
        StreamStore::open_within(shared, &dir(), STREAM, options, checkpoint.as_ref(), &mut covered, REPLAY_BYTES_MAX)?;
    let held: usize = scan.replay.iter().map(|replay| replay.frame.bytes().len()).sum();
    assert!(held as u64 <= REPLAY_BYTES_MAX, "opening holds {held} bytes to replay");
    later.read(&mut |index, frame| scan.replay.push(ReplayFrame { index, frame: frame.clone() }))?;
    Ok((store, scan, covered.frames))
}

/// Every message is live.
static EVERY: SeqSet = SeqSet::Range(1, u64::MAX / 2);

/// Every message from this one on is live.
fn from(raw: u64) -> SeqSet {
    SeqSet::Range(raw, u64::MAX / 2)
}

/// Runs a job to completion on this thread, without a WAL barrier.
fn run(store: &mut StreamStore, disk: &SimDisk, want: FlushWant, image: Option<CheckpointImage>) -> bool {
    run_with(store, disk, want, image, &EVERY)
}

/// As [`run`], with only these messages live.
fn run_with(
    store: &mut StreamStore,
    disk: &SimDisk,
    want: FlushWant,
    image: Option<CheckpointImage>,
    live: &SeqSet,
) -> bool {
    let Some(job) = store.take_job(want, image.map(|image| (image, live as &dyn Live))) else {
        return false;
    };
    finish(store, disk, job);
    true
}

/// Runs what is left of a job.
fn finish(store: &mut StreamStore, disk: &SimDisk, job: FlushJob) {
    let mut stages = Vec::new();
    job.run(disk, &|_, _| Ok(()), &mut |done| stages.push(done));
    for done in stages {
        store.complete(done);
        if let Some(replaced) = store.take_replaced() {
            replaced.remove(disk);
        }
    }
}

/// Every message of the store up to the first damage: sequence and payload.
fn contents(store: &StreamStore) -> BTreeMap<u64, Vec<u8>> {
    let frames = store.frames.iter().map_while(|indexed| store.load(indexed));
    let mut found = BTreeMap::new();
    for frame in frames {
        found.extend(frame.records().map(|record| (record.seq.get(), record.stored_payload().to_vec())));
    }
    found
}

fn expected(range: RangeInclusive<u64>, len: usize) -> BTreeMap<u64, Vec<u8>> {
    range.map(|raw| (raw, payload(raw, len))).collect()
}
