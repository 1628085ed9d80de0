//! The *summary* of consecutive closed blocks: the totals of their live messages, and the count, first and last of them
//! for each subject. Its size does not depend on the number of messages.
//!
//! Startup reads a summary instead of the blocks' indexes. A removed message never returns, so a summary is *current*
//! exactly while its range has as many live messages as it counts. It is derived data (I-11).

use std::ops::RangeInclusive;

use super::block_index::{BlockIndex, Subjects};
use super::digest::Digest;
use super::limits::{StorageKind, stored_len};
use super::{Live, StreamState};
use crate::codec::{DecodeError, Reader, Writer};
use crate::crc::crc32c;
use crate::ids::{StreamId, StreamSeq, Timestamp};
use crate::table::{KeyHash, Numbers};

const MAGIC: &[u8; 4] = b"HWBS";
const VERSION: u8 = 1;
/// A summary of more subjects would save little, and take long to search.
const SUBJECTS_MAX: usize = 1 << 17;
/// Nor may their text be longer than that of one full block, because a summary is built and loaded whole.
const SUBJECT_BYTES_MAX: usize = 8 << 20;

/// One of a summary's blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SummarizedBlock {
    /// Its number.
    pub block: u64,
    /// The length of its file.
    pub valid_bytes: u64,
    /// Its first and last message, removed ones included.
    pub seqs: Option<RangeInclusive<StreamSeq>>,
    /// How many messages it holds, removed ones included.
    pub held: u64,
    /// The bytes of their frames.
    pub frame_bytes: u64,
}

/// The live messages of one subject. There is at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SubjectSpan {
    pub(super) count: u64,
    pub(super) first: StreamSeq,
    pub(super) last: StreamSeq,
}

/// The live messages of some closed blocks, counted by subject (`docs/formats/block-summary.md`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockSummary {
    stream: StreamId,
    blocks: Vec<SummarizedBlock>,
    messages: u64,
    /// The size of the live messages as limits count it, with file storage and with memory storage.
    bytes: [u64; 2],
    digest: u64,
    /// Time of the newest message with an id.
    newest_id: Option<Timestamp>,
    subjects: Subjects,
    /// One for each of `subjects`.
    spans: Vec<SubjectSpan>,
}

impl BlockSummary {
    /// The summary of one block. `None` if it has TTLs or schedules, which a summary does not hold.
    pub fn of(index: &BlockIndex, live: &dyn Live) -> Option<Self> {
        if index.has_timers() {
            return None;
        }
        let ((stream, block), seqs, held) = (index.block(), index.seqs(), index.message_count() as u64);
        let is_all_live = seqs.clone().is_some_and(|seqs| live.live_count(seqs) == held);
        let frame_bytes = index.frames().iter().map(|frame| u64::from(frame.len)).sum();
        let blocks = vec![SummarizedBlock { block, valid_bytes: index.valid_bytes(), seqs, held, frame_bytes }];
        let mut summary = Self { stream, blocks, newest_id: index.newest_id(), ..Self::default() };
        let mut spans: Vec<Option<SubjectSpan>> = vec![None; index.subject_count()];
        let mut digest = Digest::default();
        index.records_from(StreamSeq::ZERO).filter(|(seq, _)| is_all_live || live.includes(*seq)).for_each(
            |(seq, record)| {
                let span =
                    spans[record.subject as usize].get_or_insert(SubjectSpan { count: 0, first: seq, last: seq });
                (span.count, span.last) = (span.count + 1, seq);
                summary.messages += 1;
                for (bytes, storage) in summary.bytes.iter_mut().zip([StorageKind::File, StorageKind::Memory]) {
                    let subject_len = index.subject(record.subject).len();
                    *bytes +=
                        stored_len(storage, subject_len, record.headers_len as usize, record.payload_len as usize);
                }
                digest.add(seq, record.crc);
            },
        );
        let kept = || (0..).zip(&spans).filter(|(_, span)| span.is_some()).map(|(number, _)| index.subject(number));
        summary.subjects = Subjects::with_capacity(kept().count(), kept().map(<[u8]>::len).sum());
        for (number, span) in (0..).zip(spans).filter_map(|(number, span)| Some((number, span?))) {
            summary.subjects.push(index.subject(number));
            summary.spans.push(span);
        }
        Some(Self { digest: digest.raw(), ..summary })
    }

    /// The stream.
    pub fn stream(&self) -> StreamId {
        self.stream
    }

    /// Its blocks, ascending.
    pub fn blocks(&self) -> &[SummarizedBlock] {
        &self.blocks
    }

    /// From the first to the last message of its blocks, if they have any.
    pub fn seqs(&self) -> Option<RangeInclusive<StreamSeq>> {
        let ranges = || self.blocks.iter().filter_map(|block| block.seqs.as_ref());
        Some(*ranges().next()?.start()..=*ranges().next_back()?.end())
    }

    /// How many live messages it counts.
    pub fn messages(&self) -> u64 {
        self.messages
    }

    /// How many subjects they have.
    pub fn subject_count(&self) -> usize {
        self.spans.len()
    }

    /// Whether none of its messages was removed since it was made.
    pub fn is_current(&self, live: &dyn Live) -> bool {
        self.seqs().map_or(0, |seqs| live.live_count(seqs)) == self.messages
    }

    /// The heap memory in use, in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.subjects.heap_bytes()
            + self.spans.capacity() * size_of::<SubjectSpan>()
            + self.blocks.capacity() * size_of::<SummarizedBlock>()
    }

    pub(super) fn subjects(&self) -> impl Iterator<Item = (&[u8], &SubjectSpan)> {
        self.subjects.iter().zip(&self.spans)
    }

    /// Encodes the summary; see `docs/formats/block-summary.md`.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        out.raw(MAGIC);
        out.u8(VERSION);
        out.u64(self.stream.get());
        out.u64(self.digest);
        out.varint(self.newest_id.map_or(0, |ts| ts.get().saturating_add(1)));
        self.bytes.into_iter().for_each(|bytes| out.varint(bytes));
        out.varint(self.blocks.len() as u64);
        for SummarizedBlock { block, valid_bytes, seqs, held, frame_bytes } in &self.blocks {
            [*block, *valid_bytes, *held].into_iter().for_each(|number| out.varint(number));
            if let Some(seqs) = seqs {
                let (first, last) = (seqs.start().get(), seqs.end().get());
                [*frame_bytes, first, last - first].into_iter().for_each(|number| out.varint(number));
            }
        }
        let start = self.seqs().map_or(0, |seqs| seqs.start().get());
        out.varint(self.spans.len() as u64);
        for (subject, SubjectSpan { count, first, last }) in self.subjects() {
            out.bytes(subject);
            [*count, first.get() - start, last.get() - first.get()].into_iter().for_each(|number| out.varint(number));
        }
        let crc = crc32c(out.written());
        out.raw(&crc.to_le_bytes());
        out.finish()
    }

    /// Reads what [`encode`](Self::encode) wrote.
    ///
    /// # Errors
    /// If the summary is torn, corrupt or of an unknown version. The caller must then read the indexes.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        const CRC: DecodeError = DecodeError::Unknown("block summary: crc");
        const BLOCK: DecodeError = DecodeError::Unknown("block summary: block");
        const SUBJECT: DecodeError = DecodeError::Unknown("block summary: subject");
        let (body, crc) = bytes.split_last_chunk::<4>().ok_or(CRC)?;
        if crc32c(body) != u32::from_le_bytes(*crc) {
            return Err(CRC);
        }
        let mut read = Reader::new(body);
        if read.raw(4)? != MAGIC || read.u8()? != VERSION {
            return Err(DecodeError::Unknown("block summary: magic or version"));
        }
        let mut summary = Self { stream: StreamId::new(read.u64()?), digest: read.u64()?, ..Self::default() };
        summary.newest_id = read.varint()?.checked_sub(1).map(Timestamp::new);
        summary.bytes = [read.varint()?, read.varint()?];
        let mut previous = StreamSeq::ZERO;
        for _ in 0..read.count()? {
            let (block, valid_bytes, held) = (read.varint()?, read.varint()?, read.varint()?);
            let (mut frame_bytes, mut seqs) = (0, None);
            if held > 0 {
                frame_bytes = read.varint()?;
                let (first, width) = (StreamSeq::new(read.varint()?), read.varint()?);
                let last = StreamSeq::new(first.get().saturating_add(width));
                if first <= previous || !last.is_countable() || held - 1 > width || frame_bytes > valid_bytes {
                    return Err(BLOCK);
                }
                (seqs, previous) = (Some(first..=last), last);
            }
            summary.blocks.push(SummarizedBlock { block, valid_bytes, seqs, held, frame_bytes });
        }
        let seqs = summary.seqs();
        for _ in 0..read.count()? {
            let seqs = seqs.as_ref().ok_or(SUBJECT)?;
            summary.subjects.push(read.bytes()?);
            let (count, first) = (read.varint()?, seqs.start().get().saturating_add(read.varint()?));
            let last = first.saturating_add(read.varint()?);
            if last > seqs.end().get() || !(1..=last - first + 1).contains(&count) {
                return Err(SUBJECT);
            }
            summary.messages = summary.messages.checked_add(count).ok_or(SUBJECT)?;
            summary.spans.push(SubjectSpan { count, first: StreamSeq::new(first), last: StreamSeq::new(last) });
        }
        read.end()?;
        Ok(summary)
    }
}

/// Joins the summaries of consecutive blocks.
#[derive(Debug, Default)]
pub struct BlockSummaryBuilder {
    summary: BlockSummary,
    /// Positions in `summary.subjects`.
    numbers: Numbers,
}

impl BlockSummaryBuilder {
    /// Appends the blocks that follow. `None` if the result has too many subjects, or too much subject text.
    #[must_use]
    pub fn with(mut self, next: &BlockSummary) -> Option<Self> {
        let Self { summary, numbers } = &mut self;
        summary.stream = next.stream;
        summary.blocks.extend_from_slice(&next.blocks);
        summary.messages += next.messages;
        summary.bytes = [0, 1].map(|kind| summary.bytes[kind] + next.bytes[kind]);
        summary.digest = summary.digest.wrapping_add(next.digest);
        summary.newest_id = summary.newest_id.max(next.newest_id);
        for (subject, span) in next.subjects() {
            let hash = KeyHash::of(subject);
            if let Some(known) = numbers.find(hash, |known| summary.subjects.get(known) == subject) {
                let known = &mut summary.spans[known as usize];
                (known.count, known.last) = (known.count + span.count, span.last);
            } else if summary.subjects.text_len() + subject.len() > SUBJECT_BYTES_MAX {
                return None;
            } else {
                numbers.insert(hash, summary.subjects.push(subject));
                summary.spans.push(*span);
            }
        }
        (summary.spans.len() <= SUBJECTS_MAX).then_some(self)
    }

    /// The summary of all blocks that were added.
    pub fn finish(self) -> BlockSummary {
        self.summary
    }
}

impl StreamState {
    /// Adds blocks to the rebuild from their summary, which makes their messages and all older ones cold. Returns false
    /// if the summary is not enough, and the caller must pass the blocks' indexes instead. The state needs a
    /// [history](Self::set_history) before it is used.
    #[doc(hidden)]
    pub fn rebuild_cold(&mut self, summary: &BlockSummary) -> bool {
        let Some(counts) = self.rebuild.as_ref() else { return false };
        let Some((first, last)) = summary.seqs().map(RangeInclusive::into_inner) else { return true };
        let subjects = self.subjects.subject_count().max(summary.subject_count() as u64);
        if summary.stream != self.id
            || first < counts.next
            || last > self.last_seq
            || self.needs_ids_from(summary.newest_id)
            || !summary.is_current(self)
            || !self.is_worth_cooling(counts.messages + summary.messages, subjects)
        {
            return false;
        }
        let bytes = summary.bytes[usize::from(self.settings.storage == StorageKind::Memory)];
        if let Some(counts) = &mut self.rebuild {
            counts.skip_to(first);
            counts.next = last.next();
            counts.messages += summary.messages;
            counts.bytes = counts.bytes.saturating_add(bytes);
            counts.digest = Digest::from_raw(counts.digest.raw().wrapping_add(summary.digest));
        }
        self.subjects.cool(last.next());
        for (subject, span) in summary.subjects() {
            self.subjects.push_cold(subject, span.count, span.first, span.last);
        }
        self.subjects.starts_at(self.first_seq);
        true
    }
}

#[cfg(test)]
mod tests;
