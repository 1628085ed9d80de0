//! The *image*, a stream's serialized state as a checkpoint stores it.
//!
//! An image holds everything that cannot be derived from the *live* (stored and not removed) messages. The subject
//! index, the TTLs and the ids of live messages are rebuilt from the block files or their [indexes](super::BlockIndex).
//! The result is verified against the image's counts and its *digest*, a checksum over the live messages' sequences and
//! CRCs.
//!
//! | part | encoding |
//! |---|---|
//! | magic | `HWST` |
//! | version | u8: 1, or 2 with timers |
//! | head | length, JSON |
//! | last message id | tag u8, then length and bytes if 1 |
//! | deleted runs | count, then (gap, length) pairs as varints |
//! | ids of removed messages | count, then (id, seq, ts) |
//! | consumers | length, bytes |
//! | timers (version 2) | where the age limit resumes; count, then (schedule, due time) |
//! | crc | CRC32C of all before, u32 |

mod contents;
mod nats;
mod outline;
mod rebuild;
mod restore;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};

pub use self::contents::Span;
pub use self::nats::{NatsExport, NatsExportError, NatsImport, NatsImported, NatsOutput};
pub(super) use self::outline::{Outline, outline};
use self::rebuild::IdEntry;
pub(super) use self::rebuild::RebuildCounts;
pub use self::rebuild::{Lost, Mismatch};
pub(super) use self::restore::is_deliverable_subject;
pub use self::restore::{Restoration, RestorePoint};
use super::consumers::ConsumerSet;
use super::dead_letters::Received;
use super::dedup::{DedupWindow, IdQueue};
use super::digest::Digest;
use super::history::HistoryReader;
use super::limits::Settings;
use super::origin::{Cursor, OriginId};
use super::schedule::Schedules;
use super::state::StreamState;
use crate::codec::{DecodeError, Reader, Writer};
use crate::crc::{crc32c, crc32c_append};
use crate::durability::DurabilityState;
use crate::ids::{Generation, LogPosition, Ordinal, StreamId, StreamSeq, Term, Timestamp};
use crate::memory::STREAM_COPIES;
use crate::runs;
use crate::subject_index::SubjectIndex;

/// The version of an image without timers.
pub const IMAGE_VERSION: u8 = 1;
/// Only streams with TTLs or schedules, which need format level 3, have timers.
const VERSION_WITH_TIMERS: u8 = 2;
const MAGIC: &[u8; 4] = b"HWST";

/// An image keeps the ids of at most this many removed messages, the newest ones. Their blocks may have been deleted,
/// and without the ids a publisher's retry after a restart could be stored twice. 65 536 ids take a few MiB.
const REMOVED_IDS_MAX: usize = 65_536;
/// The longest encoding of a number.
const VARINT_BYTES_MAX: usize = 10;

/// The headroom that the copies of long ids need. Any message may be removed, so the ids of live ones count too.
pub(super) fn id_copy_bytes(ids: &DedupWindow) -> u64 {
    STREAM_COPIES * ids.excess_bytes(REMOVED_IDS_MAX)
}

/// The most removed messages that an image may list between its first and last sequence. This bounds what a corrupt
/// image can allocate, since a run takes a few dozen bytes of memory per 65 536 sequences. A stream that keeps one old
/// message and overwrites 10 000 messages a second reaches the limit in 3 years.
const DELETED_MAX: u64 = 1 << 40;
/// Runs of removed messages from this length on are listed before they are inserted.
const LONG_RUN: u64 = 32;

#[derive(Debug, Serialize, Deserialize)]
struct Head {
    id: StreamId,
    settings: Settings,
    config_json: String,
    generation: Generation,
    created: Timestamp,
    durability: DurabilityState,
    first_seq: StreamSeq,
    last_seq: StreamSeq,
    messages: u64,
    bytes: u64,
    last_ts: Timestamp,
    log_time: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rewound_at: Option<StreamSeq>,
    digest: u64,
    term: Term,
    ordinal: Ordinal,
    applied: LogPosition,
    removed: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    cursors: BTreeMap<OriginId, Cursor>,
    #[serde(default, skip_serializing_if = "Received::is_empty")]
    received: Received,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restored_from: Option<Cursor>,
}

/// The content of an image. It shares message ids and pending messages with the state, which copies them on write.
#[derive(Debug)]
pub struct ImageCapture {
    head: Head,
    last_msg_id: Option<Box<[u8]>>,
    deleted: RoaringTreemap,
    ids: IdQueue,
    consumers: ConsumerSet,
    age_from: StreamSeq,
    schedules: Vec<(StreamSeq, Timestamp)>,
}

impl ImageCapture {
    /// The image of the state as it was captured.
    pub fn encode(self) -> Vec<u8> {
        let (mut image, rest) = self.encode_in_parts();
        image.reserve_exact(rest.iter().map(Bytes::len).sum());
        rest.iter().for_each(|part| image.extend_from_slice(part));
        image
    }

    /// The start of the image, and the parts that follow it. They share the memory of the dead letters' messages.
    #[doc(hidden)]
    pub fn encode_in_parts(self) -> (Vec<u8>, Vec<Bytes>) {
        let mut out = Writer::new();
        out.raw(MAGIC);
        let has_timers = self.age_from > StreamSeq::ZERO || !self.schedules.is_empty();
        out.u8(if has_timers { VERSION_WITH_TIMERS } else { IMAGE_VERSION });
        out.bytes(&serde_json::to_vec(&self.head).expect("numbers, strings and maps with number keys serialize"));
        match &self.last_msg_id {
            None => out.u8(0),
            Some(id) => {
                out.u8(1);
                out.bytes(id);
            }
        }
        write_runs(&self.deleted, &mut out);
        let is_removed = |seq: StreamSeq| seq < self.head.first_seq || self.deleted.contains(seq.get());
        let ids = self.ids.below(self.deleted.max().map_or(self.head.first_seq, |last| StreamSeq::new(last + 1)));
        let mut removed: Vec<_> = ids.rev().filter(|(_, entry)| is_removed(entry.seq)).take(REMOVED_IDS_MAX).collect();
        removed.reverse();
        // A buffer that grows is held twice for a moment.
        let id_bytes: usize = removed.iter().map(|(id, _)| id.len() + 3 * VARINT_BYTES_MAX).sum();
        out.reserve_exact(VARINT_BYTES_MAX + id_bytes);
        out.varint(removed.len() as u64);
        for (id, entry) in removed {
            out.bytes(id);
            out.varint(entry.seq.get());
            out.varint(entry.ts.get());
        }
        let mut rest = self.consumers.letters.image_parts();
        // The consumers are a part of their own, so that they never make the buffer of the ids grow.
        let mut consumers = Writer::new();
        consumers.bytes_in_place(rest.iter().map(Bytes::len).sum(), |out| self.consumers.append_image_start(out));
        rest.insert(0, consumers.finish().into());
        let (start, mut out) = (out.finish(), Writer::new());
        if has_timers {
            out.varint(self.age_from.get());
            out.varint(self.schedules.len() as u64);
            for (seq, due) in self.schedules {
                out.varint(seq.get());
                out.varint(due.get());
            }
        }
        let crc = rest.iter().fold(crc32c(&start), |crc, part| crc32c_append(crc, part));
        let crc = crc32c_append(crc, out.written());
        out.raw(&crc.to_le_bytes());
        rest.push(out.finish().into());
        (start, rest)
    }
}

/// Checks the CRC and the magic. Returns a reader at the head, and the version.
fn unseal(image: &[u8]) -> Result<(Reader<'_>, u8), DecodeError> {
    let (content, crc) = image.split_last_chunk::<4>().ok_or(DecodeError::Truncated(image.len()))?;
    if crc32c(content) != u32::from_le_bytes(*crc) {
        return Err(DecodeError::Unknown("state image: crc mismatch"));
    }
    let mut read = Reader::new(content);
    if read.raw(4)? != MAGIC {
        return Err(DecodeError::Unknown("state image: magic"));
    }
    let version = read.u8()?;
    if !matches!(version, IMAGE_VERSION | VERSION_WITH_TIMERS) {
        return Err(DecodeError::Unknown("state image: version"));
    }
    Ok((read, version))
}

impl StreamState {
    /// The image. Equal states have equal images.
    pub fn image(&self) -> Vec<u8> {
        self.capture_image().encode()
    }

    /// The [headroom](crate::memory::Headroom) that the copies of its long ids and large consumer configurations need.
    #[doc(hidden)]
    pub fn copy_bytes(&self) -> u64 {
        id_copy_bytes(&self.dedup) + self.consumers.config_copy_bytes()
    }

    /// Captures what the image holds, so that another thread can encode it.
    ///
    /// # Panics
    /// If an entry [is partly applied](Self::is_applying).
    pub fn capture_image(&self) -> ImageCapture {
        assert!(!self.is_applying(), "image within the entry after {}", self.applied.index);
        let head = Head {
            id: self.id,
            settings: self.settings.clone(),
            config_json: self.config_json.clone(),
            generation: self.generation,
            created: self.created,
            durability: self.durability.clone(),
            first_seq: self.first_seq,
            last_seq: self.last_seq,
            messages: self.messages,
            bytes: self.bytes,
            last_ts: self.last_ts,
            log_time: self.log_time,
            rewound_at: Some(self.rewound_at).filter(|seq| *seq > StreamSeq::ZERO),
            digest: self.digest.raw(),
            term: self.term,
            ordinal: self.ordinal,
            applied: self.applied,
            removed: self.removed,
            cursors: self.cursors.clone(),
            received: self.received.clone(),
            restored_from: self.restored_from,
        };
        ImageCapture {
            head,
            last_msg_id: self.last_msg_id.clone(),
            deleted: self.deleted.clone(),
            ids: self.dedup.ids().clone(),
            consumers: self.consumers.clone_for_image(),
            age_from: self.age_from,
            schedules: self.schedules.moved(),
        }
    }

    /// Decodes an image. Pass every message frame of the blocks to [`StreamState::rebuild`], oldest first, and then
    /// call [`StreamState::finish_rebuild`].
    pub fn from_image(image: &[u8]) -> Result<Self, DecodeError> {
        Self::from_image_within(image, u64::MAX, None)
    }

    /// As [`from_image`](Self::from_image). If the image holds many copies of dead letters, the state shares its
    /// memory. The ids of removed messages share it until the rebuild ends.
    #[doc(hidden)]
    pub fn from_shared_image(image: &Bytes) -> Result<Self, DecodeError> {
        Self::from_image_within(image, u64::MAX, Some(image))
    }

    /// `exhausted_max` bounds the sequences in the consumers' exhausted and backfill sets, which a forged image could
    /// otherwise expand to any size.
    fn from_image_within(image: &[u8], exhausted_max: u64, owner: Option<&Bytes>) -> Result<Self, DecodeError> {
        let (mut read, version) = unseal(image)?;
        let head: Head =
            serde_json::from_slice(read.bytes()?).map_err(|_| DecodeError::Unknown("state image: head"))?;
        let last_msg_id = match read.u8()? {
            0 => None,
            1 => Some(read.bytes()?.into()),
            _ => return Err(DecodeError::Unknown("state image: last message id")),
        };
        let deleted = read_runs(&mut read, head.first_seq, head.last_seq)?;
        let mut ids = Vec::new();
        for _ in 0..read.count()? {
            let id = read.bytes()?;
            let id = owner.map_or_else(|| Bytes::copy_from_slice(id), |owner| owner.slice_ref(id));
            let (seq, ts) = (StreamSeq::new(read.varint()?), Timestamp::new(read.varint()?));
            ids.push(IdEntry { id, seq, ts });
        }
        ids.sort_by_key(|entry| entry.seq);
        ids.dedup_by_key(|entry| entry.seq);
        let consumers = ConsumerSet::from_image_within(read.bytes()?, exhausted_max, owner)
            .map_err(|_| DecodeError::Unknown("state image: consumers"))?;
        let (age_from, schedules) = match version {
            VERSION_WITH_TIMERS => (StreamSeq::new(read.varint()?), Schedules::read(&mut read)?),
            _ => (StreamSeq::ZERO, Schedules::default()),
        };
        read.end()?;
        let state = Self {
            id: head.id,
            settings: head.settings,
            config_json: head.config_json,
            generation: head.generation,
            created: head.created,
            durability: head.durability,
            first_seq: head.first_seq,
            last_seq: head.last_seq,
            messages: head.messages,
            bytes: head.bytes,
            last_ts: head.last_ts,
            log_time: head.log_time,
            rewound_at: head.rewound_at.unwrap_or(StreamSeq::ZERO),
            last_msg_id,
            deleted,
            digest: Digest::from_raw(head.digest),
            subjects: SubjectIndex::new(),
            history: HistoryReader::default(),
            dedup: DedupWindow::default(),
            ttls: BTreeSet::new(),
            age_from,
            schedules,
            consumers,
            term: head.term,
            ordinal: head.ordinal,
            applied: head.applied,
            removed: head.removed,
            cursors: head.cursors,
            received: head.received,
            restored_from: head.restored_from,
            damaged: None,
            rebuild: Some(Box::new(RebuildCounts::with_ids(ids))),
            applying: None,
            garbage: Vec::new(),
        };
        state.check_counters()?;
        debug_assert!(Self::decoded_bytes(image).is_ok(), "a restore can measure every image");
        Ok(state)
    }

    /// Checks that the sequences, the removed set and the message count agree, and that no counter is about to
    /// overflow.
    fn check_counters(&self) -> Result<(), DecodeError> {
        let span = self.last_seq.get().checked_add(1).and_then(|end| end.checked_sub(self.first_seq.get()));
        let inside = |seq: u64| seq > self.first_seq.get() && seq <= self.last_seq.get();
        let was_removed = |seq| (StreamSeq::FIRST..=self.last_seq).contains(&seq) && !self.is_live(seq);
        let fits = span.and_then(|span| span.checked_sub(self.deleted.len())) == Some(self.messages)
            && self.deleted.min().is_none_or(inside)
            && self.deleted.max().is_none_or(inside)
            && self.consumers.letters.retained_from(StreamSeq::ZERO).all(|(seq, _)| was_removed(seq))
            && self.last_seq.is_countable()
            && self.ordinal.is_countable()
            && self.applied.is_countable();
        if fits { Ok(()) } else { Err(DecodeError::Unknown("state image: counters")) }
    }
}

/// Writes runs instead of the bitmap's own serialization, so that equal sets have equal encodings whatever their
/// history.
fn write_runs(set: &RoaringTreemap, out: &mut Writer) {
    out.varint(runs::of(set).count() as u64);
    let mut end = 0;
    for (first, len) in runs::of(set) {
        out.varint(first - end);
        out.varint(len);
        end = first + len;
    }
}

/// Reads the removed runs of a stream whose messages are `first..=last`. Every run must start after `first`.
fn read_runs(read: &mut Reader<'_>, first: StreamSeq, last: StreamSeq) -> Result<RoaringTreemap, DecodeError> {
    const BAD: DecodeError = DecodeError::Unknown("state image: deleted runs");
    let (mut set, mut long_runs) = (RoaringTreemap::new(), Vec::new());
    let (mut end, mut total) = (0u64, 0u64);
    for _ in 0..read.count()? {
        let start = end.checked_add(read.varint()?).ok_or(BAD)?;
        let len = read.varint()?;
        end = start.checked_add(len).ok_or(BAD)?;
        total = total.saturating_add(len);
        if len == 0 || start <= first.get() || end - 1 > last.get() || total > DELETED_MAX {
            return Err(BAD);
        }
        if len < LONG_RUN { set.extend(start..end) } else { long_runs.push(start..end) }
    }
    // Long runs are inserted only after all runs are validated, because a few bytes can describe a run that takes much
    // memory.
    for run in long_runs {
        set.insert_range(run);
    }
    Ok(set)
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::limits::Limits;
    use super::*;
    use crate::consumer::{
        AckPolicy, ConsumerConfig, ConsumerEffects, ConsumerOp, CreateConsumer, DeliveredRun, SeqRun, StartAt,
        encode_ops,
    };
    use crate::durability::Durability;
    use crate::ids::{ConsumerSeq, LogIndex};

    /// The bytes of the example under `heading` in a documentation page. Each line is either JSON, or hex bytes
    /// followed by two spaces and a description.
    pub(in crate::stream) fn example(page: &str, heading: &str) -> Vec<u8> {
        let (_, rest) = page.split_once(&format!("## {heading}\n")).expect("the page has this heading");
        let (_, rest) = rest.split_once("```text\n").expect("an example follows it");
        let (block, _) = rest.split_once("```").expect("the example's code block is closed");
        let byte = |digits: &str| u8::from_str_radix(digits, 16).expect("hex digits");
        let bytes = block.lines().map(|line| match line.starts_with('{') {
            true => line.as_bytes().to_vec(),
            false => line.split("  ").next().unwrap_or_default().split(' ').map(byte).collect(),
        });
        bytes.collect::<Vec<_>>().concat()
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Messages 5, 6 and 9 are live; 7, with an id, and 8 are deleted.
    fn sample() -> StreamState {
        let settings = Settings {
            name: "ORDERS".into(),
            subjects: vec!["orders.>".into()],
            limits: Limits { max_msgs: Some(1000), ..Limits::default() },
            ..Settings::default()
        };
        let generation = Generation::new(2);
        let created = Timestamp::new(1_000);
        let mut state =
            StreamState::new(StreamId::new(7), settings, "{}".into(), generation, Durability::default(), created, None);
        (state.first_seq, state.last_seq) = (StreamSeq::new(5), StreamSeq::new(9));
        (state.messages, state.bytes) = (3, 135);
        (state.last_ts, state.log_time) = (Timestamp::new(9_000), Timestamp::new(9_500));
        state.last_msg_id = Some(Box::from(&b"m9"[..]));
        state.deleted.insert_range(7..=8);
        state.digest = Digest::from_raw(0xfeed);
        state.dedup.insert(b"m7", StreamSeq::new(7), Timestamp::new(7_000));
        (state.term, state.ordinal) = (Term::new(3), Ordinal::new(12));
        state.applied = LogPosition { term: Term::new(3), index: LogIndex::new(42) };
        state
    }

    #[test]
    fn the_image_matches_the_documented_example() {
        let page = include_str!("../../../../docs/formats/stream-image.md");
        let written = example(page, "Example");
        assert_eq!(hex(&sample().image()), hex(&written), "{}", String::from_utf8_lossy(&sample().image()));
        let read = StreamState::from_image(&written).unwrap();
        assert_eq!((read.first_seq, read.messages, read.deleted.len()), (StreamSeq::new(5), 3, 2));
    }

    #[test]
    fn a_corrupt_or_truncated_image_is_detected() {
        let good = sample().image();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(StreamState::from_image(&bad).is_err(), "byte {at}");
            assert!(StreamState::from_image(&good[..at]).is_err(), "cut at {at}");
        }
    }

    fn with_long_removed_ids() -> StreamState {
        let mut state = sample();
        state.dedup.clear();
        for seq in [1, 2, 3, 4, 7] {
            state.dedup.insert(&[seq; 3000], StreamSeq::new(seq.into()), Timestamp::new(7_000));
        }
        state
    }

    #[test]
    fn removed_ids_are_encoded_into_a_buffer_of_their_size() {
        let (start, _) = with_long_removed_ids().capture_image().encode_in_parts();
        assert!(start.len() > 15_000 && start.capacity() < start.len() + 200, "{}", start.capacity());
    }

    #[test]
    fn removed_ids_are_not_copied_out_of_a_shared_image() {
        let image = Bytes::from(with_long_removed_ids().image());
        let ids = StreamState::from_shared_image(&image).unwrap().rebuild.unwrap().ids;
        assert_eq!(ids.len(), 5);
        assert!(ids.iter().all(|entry| image.as_ptr_range().contains(&entry.id.as_ptr())));
    }

    #[test]
    fn large_consumer_configurations_need_headroom_until_they_shrink_or_go() {
        let (mut state, id) = (sample(), crate::consumer::ConsumerId::new(1));
        let config = ConsumerConfig { name: "worker".into(), durable: true, ..ConsumerConfig::default() };
        let json = |excess: usize| "x".repeat(crate::memory::ORDINARY_CONSUMER_BYTES + excess);
        let create = CreateConsumer { config: config.clone(), config_json: json(9000), start: StartAt::AfterLast };
        let update = crate::consumer::UpdateConsumer { config, config_json: json(100) };
        for (op, expected) in [
            (ConsumerOp::Create { ts: Timestamp::new(1_500), create: Box::new(create) }, 18_000),
            (ConsumerOp::Update { id, update: Box::new(update) }, 200),
            (ConsumerOp::Delete { id }, 0),
        ] {
            let mut body = Vec::new();
            encode_ops(&[op], &mut body);
            state.consumers.apply_body(&body, &sample(), &mut ConsumerEffects::default()).unwrap();
            assert_eq!(state.copy_bytes(), expected);
            assert_eq!(StreamState::from_image(&state.image()).unwrap().copy_bytes(), expected);
        }
    }

    #[test]
    fn the_decoded_size_counts_ids_and_long_runs() {
        let growth = |change: &dyn Fn(&mut StreamState)| {
            let mut state = sample();
            change(&mut state);
            let [before, after] = [sample(), state].map(|it| StreamState::decoded_bytes(&it.image()).unwrap());
            (after - before) / 1000
        };
        let runs = |len: u64| {
            move |state: &mut StreamState| {
                (1..=1000).for_each(|nth| _ = state.deleted.insert_range(100 * nth..100 * nth + len))
            }
        };
        assert_eq!([growth(&runs(1)), growth(&runs(50))], [2, 26]);
        let ids = |state: &mut StreamState| {
            state.first_seq = StreamSeq::new(5000);
            state.deleted.clear();
            (1000..2000_u64)
                .for_each(|seq| state.dedup.insert(&seq.to_le_bytes(), StreamSeq::new(seq), Timestamp::new(7_000)));
        };
        assert_eq!(growth(&ids), 93);
    }

    /// A small image must not cause a large allocation.
    #[test]
    fn an_image_with_impossible_runs_or_counters_is_refused() {
        let with = |change: &dyn Fn(&mut StreamState)| {
            let mut state = sample();
            change(&mut state);
            StreamState::from_image(&state.image()).map(|state| state.deleted.len())
        };
        assert_eq!(with(&|_| {}), Ok(2));
        assert_eq!(with(&|state| state.deleted = (6..=7).collect()), Ok(2));
        assert_eq!(with(&|state| state.deleted = (8..=9).collect()), Ok(2), "the last message may be removed");
        assert!(with(&|state| state.deleted = (5..=6).collect()).is_err(), "the first is live");
        assert!(with(&|state| state.deleted = (9..=10).collect()).is_err());
        let far = |len: u64| {
            move |state: &mut StreamState| {
                state.last_seq = StreamSeq::new(7 + len);
                state.deleted.insert_range(8..7 + len);
                state.messages = 3;
            }
        };
        assert_eq!(with(&far(1 << 30)), Ok(1 << 30), "a run is cheap, however long");
        assert!(with(&|state| state.last_seq = StreamSeq::new(u64::MAX)).is_err());
        assert!(with(&|state| state.ordinal = Ordinal::new(u64::MAX)).is_err());
        assert!(with(&|state| state.applied.index = LogIndex::new(u64::MAX)).is_err());
    }

    /// One consumer that received messages 5 and 6, acknowledged 5 and sent a delayed nak for 6.
    fn consumer_ops() -> Vec<ConsumerOp> {
        let config = ConsumerConfig {
            name: "worker".into(),
            durable: true,
            ack_policy: AckPolicy::Explicit,
            ack_wait_ns: 30_000,
            ..ConsumerConfig::default()
        };
        let create = CreateConsumer { config, config_json: "{}".into(), start: StartAt::Next(StreamSeq::new(5)) };
        let id = crate::consumer::ConsumerId::new(1);
        let run = |seq| vec![SeqRun { seq: StreamSeq::new(seq), len: 1 }];
        let delivered = DeliveredRun { seq: StreamSeq::new(5), cseq: ConsumerSeq::new(1), len: 2 };
        vec![
            ConsumerOp::Create { ts: Timestamp::new(1_500), create: Box::new(create) },
            ConsumerOp::Delivered { id, ts: Timestamp::new(2_000), runs: vec![delivered] },
            ConsumerOp::Ack { id, runs: run(5) },
            ConsumerOp::Nak { id, due: Timestamp::new(4_000), runs: run(6) },
        ]
    }

    #[test]
    fn consumers_and_their_operations_match_the_documented_examples() {
        let page = include_str!("../../../../docs/formats/consumers.md");
        let mut ops = Vec::new();
        encode_ops(&consumer_ops(), &mut ops);
        let documented = example(page, "Example of operations");
        assert_eq!(hex(&ops), hex(&documented), "{}", String::from_utf8_lossy(&ops));
        let mut set = ConsumerSet::default();
        set.apply_body(&documented, &sample(), &mut ConsumerEffects::default()).unwrap();
        let documented = example(page, "Example of an image");
        assert_eq!(hex(&set.image()), hex(&documented), "{}", String::from_utf8_lossy(&set.image()));
        assert_eq!(ConsumerSet::from_image(&documented), Ok(set));
    }
}
