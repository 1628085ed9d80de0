//! The index of a *sealed* block file, one that is no longer appended to: its frames and the metadata of its messages,
//! without their bodies.
//!
//! Startup reads the index instead of the block, which is much faster. The index is derived from the block, so losing
//! it costs time but no data (I-11).

use std::ops::{Range, RangeInclusive};

pub(super) use self::subjects::Subjects;
use super::schedule;
use super::state::StreamState;
use super::{BlockSummary, Live, Outline, headers};
use crate::codec::{DecodeError, Reader, Writer};
use crate::crc::{crc32c, crc32c_append};
use crate::frame::{Frame, FrameKind, RecordFlags};
use crate::ids::{StreamId, StreamSeq, Timestamp};
use crate::table::{KeyHash, Numbers};

mod messages;
mod subjects;

pub use messages::FrameMessages;

const MAGIC: &[u8; 4] = b"HWBI";
const VERSION: u8 = 1;
/// The version of an index with schedules, which need format level 3.
const VERSION_WITH_SCHEDULES: u8 = 2;

/// Receives a store's contents in log order, to rebuild a stream's state at startup. The state's serialized image omits
/// what can be derived from the messages, such as the subject index.
pub trait Rebuild {
    /// Adds a frame that was read from a block.
    fn frame(&mut self, frame: &Frame);
    /// Adds a whole block from its index. Returns false if the index is not enough, and the caller must read the
    /// block's frames instead. `readable` is false for a corrupt block, whose index is used even though it lacks
    /// message ids.
    fn block(&mut self, index: &BlockIndex, readable: bool) -> bool;
    /// Adds the message ids in an intact frame of the corrupt block that was just added from its index.
    #[doc(hidden)]
    fn ids(&mut self, _frame: &Frame) {}
    /// Reports a *hole*: unreadable frames in an R1 stream. Live messages that the rebuild does not receive are then
    /// treated as lost.
    fn hole(&mut self);
    /// Whether holes are reported for a stream with a Raft group too, because that group has no other member.
    #[doc(hidden)]
    fn accepts_holes(&self) -> bool {
        false
    }
    /// Which messages are live, if the rebuild takes summaries.
    #[doc(hidden)]
    fn live(&self) -> Option<&dyn Live> {
        None
    }
    /// Adds whole blocks from their summary. Returns false if that is not enough, and the caller must pass their
    /// indexes instead.
    #[doc(hidden)]
    fn summary(&mut self, _summary: &BlockSummary) -> bool {
        false
    }
}

/// A frame with messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameEntry {
    /// Its offset in the file.
    pub offset: u32,
    /// Its length in bytes.
    pub len: u32,
    /// Its first message.
    pub base_seq: StreamSeq,
    /// How many messages it has, at least one.
    pub count: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordEntry {
    /// The number of its subject in the index.
    pub(super) subject: u32,
    pub(super) headers_len: u32,
    pub(super) payload_len: u32,
    pub(super) crc: u32,
}

/// The index of one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockIndex {
    stream: StreamId,
    block: u64,
    /// The length of the file's valid data, all of which the index covers.
    valid_bytes: u64,
    frames: Vec<FrameEntry>,
    /// The number of each frame's first record.
    firsts: Vec<u32>,
    subjects: Subjects,
    /// The records of all frames, in order.
    records: Vec<RecordEntry>,
    /// Messages with a TTL: number of the record, and when it is due.
    deadlines: Vec<(u32, Timestamp)>,
    /// Schedules: number of the record, and when it first fires.
    schedules: Vec<(u32, Timestamp)>,
    /// Time of the newest message with an id.
    newest_id: Option<Timestamp>,
}

/// Builds a block's index while its frames are written or read.
#[derive(Debug)]
pub struct BlockIndexBuilder {
    index: BlockIndex,
    /// Positions in `index.subjects`.
    numbers: Numbers,
    /// The subject of the last record: publishers send runs of one subject.
    latest: Option<u32>,
    /// Whether sequences have only ascended. The format cannot represent any other order.
    ordered: bool,
}

impl BlockIndexBuilder {
    /// Starts an empty index for the block with this number.
    pub fn new(stream: StreamId, block: u64) -> Self {
        let index = BlockIndex {
            stream,
            block,
            valid_bytes: 0,
            frames: Vec::new(),
            firsts: Vec::new(),
            subjects: Subjects::default(),
            records: Vec::new(),
            deadlines: Vec::new(),
            schedules: Vec::new(),
            newest_id: None,
        };
        Self { index, numbers: Numbers::default(), latest: None, ordered: true }
    }

    /// Adds the next frame, which is at `offset` in the file.
    pub fn add(&mut self, offset: u32, frame: &Frame) {
        self.add_part(offset, frame.header().len, frame);
    }

    /// Adds a part of the corrupt frame of `len` bytes at `offset`. An index with several parts of one frame cannot be
    /// encoded.
    #[doc(hidden)]
    pub fn add_part(&mut self, offset: u32, len: u32, frame: &Frame) {
        let header = frame.header();
        if header.kind != FrameKind::Messages || header.count == 0 {
            return;
        }
        let entry = FrameEntry { offset, len, base_seq: header.base_seq, count: header.count };
        self.ordered &= self.index.frames.last().is_none_or(|last| entry.base_seq >= last.end());
        self.index.frames.push(entry);
        self.index.firsts.push(self.index.records.len() as u32);
        for record in frame.records() {
            let number = self.index.records.len() as u32;
            if let Some(due) = headers::deadline(&record) {
                self.index.deadlines.push((number, due));
            }
            if let Some(due) = schedule::first_due(&record) {
                self.index.schedules.push((number, due));
            }
            if record.flags.has(RecordFlags::HAS_MSG_ID) {
                self.index.newest_id = self.index.newest_id.max(Some(record.ts));
            }
            let subject = self.subject(record.subject());
            self.index.records.push(RecordEntry {
                subject,
                headers_len: record.headers().len() as u32,
                payload_len: record.payload_len() as u32,
                crc: record.crc,
            });
        }
    }

    /// The heap memory in use, in bytes.
    pub fn heap_bytes(&self) -> usize {
        // A table entry is a number and a part of its hash, and half of the entries may be free.
        self.index.heap_bytes() + 16 * self.index.subjects.len()
    }

    fn subject(&mut self, subject: &[u8]) -> u32 {
        let subjects = &mut self.index.subjects;
        if let Some(latest) = self.latest.filter(|&latest| subjects.get(latest) == subject) {
            return latest;
        }
        let hash = KeyHash::of(subject);
        let number = self.numbers.find(hash, |known| subjects.get(known) == subject).unwrap_or_else(|| {
            let new = subjects.push(subject);
            self.numbers.insert(hash, new);
            new
        });
        *self.latest.insert(number)
    }

    /// The index of a block of `valid_bytes` bytes. `None` if its sequences do not ascend, in which case the block must
    /// always be read in full.
    pub fn finish(mut self, valid_bytes: u64) -> Option<BlockIndex> {
        self.index.valid_bytes = valid_bytes;
        self.ordered.then_some(self.index)
    }
}

impl FrameEntry {
    fn end(&self) -> StreamSeq {
        StreamSeq::new(self.base_seq.get().saturating_add(u64::from(self.count)))
    }
}

impl BlockIndex {
    /// Whether this is the index of the given block at the given length.
    pub fn is_of(&self, stream: StreamId, block: u64, valid_bytes: u64) -> bool {
        (self.stream, self.block, self.valid_bytes) == (stream, block, valid_bytes)
    }

    /// The frames with messages, ascending.
    pub fn frames(&self) -> &[FrameEntry] {
        &self.frames
    }

    /// The number of messages in the block, including removed ones.
    pub fn message_count(&self) -> usize {
        self.records.len()
    }

    /// The heap memory in use, in bytes.
    pub fn heap_bytes(&self) -> usize {
        let times = self.deadlines.capacity() + self.schedules.capacity();
        self.frames.capacity() * size_of::<FrameEntry>()
            + self.firsts.capacity() * size_of::<u32>()
            + self.records.capacity() * size_of::<RecordEntry>()
            + times * size_of::<(u32, Timestamp)>()
            + self.subjects.heap_bytes()
    }

    /// The number of distinct subjects in the block.
    pub fn subject_count(&self) -> usize {
        self.subjects.len()
    }

    /// The total length of the distinct subjects.
    #[doc(hidden)]
    pub fn subject_bytes(&self) -> usize {
        self.subjects.text_len()
    }

    /// The outline of a message, if the block holds it.
    pub fn outline(&self, seq: StreamSeq) -> Option<Outline> {
        self.number_of(seq).map(|number| self.outline_at(number))
    }

    /// The position in [`frames`](Self::frames) of the frame that holds a message.
    #[doc(hidden)]
    pub fn position_of(&self, seq: StreamSeq) -> Option<usize> {
        let nth = self.frames.partition_point(|frame| frame.end() <= seq);
        (self.frames.get(nth)?.base_seq <= seq).then_some(nth)
    }

    fn number_of(&self, seq: StreamSeq) -> Option<usize> {
        let nth = self.position_of(seq)?;
        Some(self.firsts[nth] as usize + (seq.get() - self.frames[nth].base_seq.get()) as usize)
    }

    /// From the first message to the last, if there is any.
    pub(super) fn seqs(&self) -> Option<RangeInclusive<StreamSeq>> {
        Some(self.frames.first()?.base_seq..=StreamSeq::new(self.frames.last()?.end().get() - 1))
    }

    pub(super) fn has_timers(&self) -> bool {
        !self.deadlines.is_empty() || !self.schedules.is_empty()
    }

    pub(super) fn newest_id(&self) -> Option<Timestamp> {
        self.newest_id
    }

    pub(super) fn subject(&self, number: u32) -> &[u8] {
        self.subjects.get(number)
    }

    pub(super) fn subject_of(&self, seq: StreamSeq) -> Option<&[u8]> {
        Some(self.subject(self.records[self.number_of(seq)?].subject))
    }

    /// The messages from `from` on, ascending.
    pub(super) fn records_from(&self, from: StreamSeq) -> impl Iterator<Item = (StreamSeq, &RecordEntry)> {
        let frames = self.frames.partition_point(|frame| frame.end() <= from)..self.frames.len();
        self.records_of(frames).skip_while(move |(seq, _)| *seq < from)
    }

    /// The messages at or below `up_to`, descending.
    pub(super) fn records_up_to(&self, up_to: StreamSeq) -> impl Iterator<Item = (StreamSeq, &RecordEntry)> {
        let frames = 0..self.frames.partition_point(|frame| frame.base_seq <= up_to);
        self.records_of(frames).rev().skip_while(move |(seq, _)| *seq > up_to)
    }

    fn records_of(&self, frames: Range<usize>) -> impl DoubleEndedIterator<Item = (StreamSeq, &RecordEntry)> {
        self.frames[frames.clone()].iter().zip(&self.firsts[frames]).flat_map(|(frame, first)| {
            let records = self.records[*first as usize..][..frame.count as usize].iter().enumerate();
            records.map(|(nth, record)| (StreamSeq::new(frame.base_seq.get() + nth as u64), record))
        })
    }

    /// The outline of the block's nth message. Panics unless `number` is below [`message_count`](Self::message_count).
    pub fn outline_at(&self, number: usize) -> Outline {
        let record = &self.records[number];
        let due = self.deadlines.binary_search_by_key(&number, |(of, _)| *of as usize).ok();
        Outline {
            subject: self.subjects.get(record.subject).into(),
            headers_len: record.headers_len as usize,
            payload_len: record.payload_len as usize,
            crc: record.crc,
            deadline: due.map(|nth| self.deadlines[nth].1),
        }
    }

    /// The length of the block file that the index covers.
    pub fn valid_bytes(&self) -> u64 {
        self.valid_bytes
    }

    /// The same index for another length of the block.
    #[doc(hidden)]
    #[must_use]
    pub fn with_valid_bytes(self, valid_bytes: u64) -> Self {
        Self { valid_bytes, ..self }
    }

    /// The stream and the block's number.
    pub fn block(&self) -> (StreamId, u64) {
        (self.stream, self.block)
    }

    /// A fingerprint of a block, made of its index's checksum and length. The index holds the position of every frame
    /// and the CRC of every record, so blocks with different frames get different fingerprints. `tail` is the end of
    /// the [encoded](Self::encode) index and `len` its full length. `None` if `tail` is too short.
    pub fn identity(tail: &[u8], len: u64) -> Option<u64> {
        let crc = tail.last_chunk::<4>()?;
        Some(u64::from(u32::from_le_bytes(*crc)) << 32 | (len & u64::from(u32::MAX)))
    }

    /// Encodes the index; see `docs/formats/block-index.md`.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        self.encode_body(&mut out, |_| {});
        let crc = crc32c(out.written());
        out.raw(&crc.to_le_bytes());
        out.finish()
    }

    /// As [`encode`](Self::encode), without holding the result. Passes it to `take` in chunks of about `chunk_bytes`,
    /// except for the checksum at its end, which is returned.
    #[doc(hidden)]
    pub fn encode_in_chunks(&self, chunk_bytes: usize, take: &mut dyn FnMut(&[u8])) -> [u8; 4] {
        let (mut out, mut crc) = (Writer::new(), crc32c(&[]));
        let mut pass_on = |chunk: Writer| {
            crc = crc32c_append(crc, chunk.written());
            take(chunk.written());
        };
        self.encode_body(&mut out, |out| {
            if out.written().len() >= chunk_bytes {
                pass_on(std::mem::take(out));
            }
        });
        pass_on(out);
        crc.to_le_bytes()
    }

    /// Encodes all but the checksum. `drain` may empty `out` after each frame, subject and record.
    fn encode_body(&self, out: &mut Writer, mut drain: impl FnMut(&mut Writer)) {
        out.raw(MAGIC);
        out.u8(if self.schedules.is_empty() { VERSION } else { VERSION_WITH_SCHEDULES });
        out.u64(self.stream.get());
        out.u64(self.block);
        out.u64(self.valid_bytes);
        out.varint(self.newest_id.map_or(0, |ts| ts.get().saturating_add(1)));
        out.varint(self.frames.len() as u64);
        let (mut end, mut next) = (0, StreamSeq::default());
        for frame in &self.frames {
            out.varint(u64::from(frame.offset - end));
            out.varint(u64::from(frame.len));
            out.varint(frame.base_seq.get() - next.get());
            out.varint(u64::from(frame.count));
            (end, next) = (frame.offset + frame.len, frame.end());
            drain(out);
        }
        out.varint(self.subjects.len() as u64);
        for subject in self.subjects.iter() {
            out.bytes(subject);
            drain(out);
        }
        for record in &self.records {
            out.varint(u64::from(record.subject));
            out.varint(u64::from(record.headers_len));
            out.varint(u64::from(record.payload_len));
            out.raw(&record.crc.to_le_bytes());
            drain(out);
        }
        write_times(&self.deadlines, out);
        if !self.schedules.is_empty() {
            write_times(&self.schedules, out);
        }
    }

    /// Reads what [`encode`](Self::encode) wrote.
    ///
    /// # Errors
    /// If the index is torn, corrupt or of an unknown version. The caller must then read the block itself.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::decode_owned(bytes.to_vec())
    }

    /// As [`decode`](Self::decode), but the subjects stay in `bytes`, so that they are never in memory twice.
    #[doc(hidden)]
    pub fn decode_owned(bytes: Vec<u8>) -> Result<Self, DecodeError> {
        const CRC: DecodeError = DecodeError::Unknown("block index: crc");
        let (body, crc) = bytes.split_last_chunk::<4>().ok_or(CRC)?;
        if crc32c(body) != u32::from_le_bytes(*crc) {
            return Err(CRC);
        }
        let mut read = Reader::new(body);
        let (magic, version) = (read.raw(4)?, read.u8()?);
        if magic != MAGIC || !matches!(version, VERSION | VERSION_WITH_SCHEDULES) {
            return Err(DecodeError::Unknown("block index: magic or version"));
        }
        let (stream, block, valid_bytes) = (StreamId::new(read.u64()?), read.u64()?, read.u64()?);
        let newest_id = read.varint()?.checked_sub(1).map(Timestamp::new);
        let mut records_len = 0_usize;
        let mut frames = Vec::with_capacity(read.count()?);
        let mut firsts = Vec::with_capacity(frames.capacity());
        let (mut end, mut next) = (0_u64, 0_u64);
        const FRAME: DecodeError = DecodeError::Unknown("block index: frame");
        for _ in 0..frames.capacity() {
            let offset = end.checked_add(read.varint()?).ok_or(FRAME)?;
            let len = read.varint()?;
            let base_seq = next.checked_add(read.varint()?).ok_or(FRAME)?;
            let count = read.varint()?;
            end = offset.checked_add(len).filter(|end| *end <= u64::from(u32::MAX)).ok_or(FRAME)?;
            next = base_seq.checked_add(count).filter(|_| (1..=u64::from(u32::MAX)).contains(&count)).ok_or(FRAME)?;
            firsts.push(records_len as u32);
            records_len = records_len.saturating_add(count as usize);
            frames.push(FrameEntry {
                offset: offset as u32,
                len: len as u32,
                base_seq: StreamSeq::new(base_seq),
                count: count as u32,
            });
        }
        let (subject_count, subjects_at) = (read.count()?, read.offset());
        for _ in 0..subject_count {
            read.bytes()?;
        }
        const RECORD: DecodeError = DecodeError::Unknown("block index: record");
        let small = |value: u64| u32::try_from(value).map_err(|_| RECORD);
        if records_len > body.len() {
            return Err(RECORD);
        }
        let mut records = Vec::with_capacity(records_len);
        for _ in 0..records_len {
            let subject = small(read.varint()?)?;
            if subject as usize >= subject_count {
                return Err(RECORD);
            }
            let (headers_len, payload_len) = (small(read.varint()?)?, small(read.varint()?)?);
            let crc = read.raw(4)?;
            let crc = u32::from_le_bytes([crc[0], crc[1], crc[2], crc[3]]);
            records.push(RecordEntry { subject, headers_len, payload_len, crc });
        }
        let deadlines = read_times(&mut read, records.len())?;
        let schedules = if version == VERSION { Vec::new() } else { read_times(&mut read, records.len())? };
        read.end()?;
        let subjects = Subjects::decode_in_place(bytes, subjects_at, subject_count)?;
        Ok(Self { stream, block, valid_bytes, frames, firsts, subjects, records, deadlines, schedules, newest_id })
    }
}

fn write_times(times: &[(u32, Timestamp)], out: &mut Writer) {
    out.varint(times.len() as u64);
    for (number, due) in times {
        out.varint(u64::from(*number));
        out.varint(due.get());
    }
}

fn read_times(read: &mut Reader<'_>, records: usize) -> Result<Vec<(u32, Timestamp)>, DecodeError> {
    let mut times = Vec::new();
    for _ in 0..read.count()? {
        let number = u32::try_from(read.varint()?).ok().filter(|number| (*number as usize) < records);
        times.push((number.ok_or(DecodeError::Unknown("block index: record"))?, Timestamp::new(read.varint()?)));
    }
    Ok(times)
}

impl StreamState {
    /// Whether the duplicate window still has ids of blocks whose newest id has this time. Only the blocks hold them.
    pub(super) fn needs_ids_from(&self, newest: Option<Timestamp>) -> bool {
        newest.is_some_and(|newest| self.log_time.since_ns(newest) < self.settings.duplicate_window_ns)
    }
}

impl Rebuild for StreamState {
    fn frame(&mut self, frame: &Frame) {
        self.rebuild(frame);
    }

    fn block(&mut self, index: &BlockIndex, readable: bool) -> bool {
        let Some(counts) = self.rebuild.as_ref() else {
            return true;
        };
        let (Some(first), Some(last)) = (index.frames.first(), index.frames.last()) else {
            return true;
        };
        if index.stream != self.id
            || first.base_seq < counts.next
            || last.end() > self.last_seq.next()
            || (readable && self.needs_ids_from(index.newest_id))
        {
            return false;
        }
        let Some(mut counts) = self.rebuild.take() else {
            return true;
        };
        counts.skip_to(first.base_seq);
        let mut slots = vec![None; index.subjects.len()];
        let mut deadlines = index.deadlines.iter().peekable();
        let mut schedules = index.schedules.iter().peekable();
        for (number, (seq, record)) in index.records_of(0..index.frames.len()).enumerate() {
            let due = deadlines.next_if(|(of, _)| *of as usize == number);
            let fires = schedules.next_if(|(of, _)| *of as usize == number);
            if !self.is_live(seq) {
                continue;
            }
            let subject = index.subjects.get(record.subject);
            counts.messages += 1;
            counts.bytes += super::stored_len(
                self.settings.storage,
                subject.len(),
                record.headers_len as usize,
                record.payload_len as usize,
            );
            counts.digest.add(seq, record.crc);
            if let Some((_, due)) = fires {
                self.schedules.insert(seq, *due);
            }
            if let Some((_, due)) = due {
                self.ttls.insert((*due, seq));
            }
            match slots[record.subject as usize] {
                Some(slot) => self.subjects.push_at(slot, seq),
                None => slots[record.subject as usize] = Some(self.subjects.push_back(subject, seq)),
            }
        }
        counts.next = last.end();
        self.rebuild = Some(counts);
        true
    }

    fn ids(&mut self, frame: &Frame) {
        self.rebuild_ids(frame);
    }

    fn hole(&mut self) {
        if let Some(counts) = &mut self.rebuild {
            counts.has_holes = true;
        }
    }
}

#[cfg(test)]
mod tests;
