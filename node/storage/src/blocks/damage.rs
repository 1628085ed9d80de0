//! Says which messages corruption has made unreadable.

use std::io;
use std::ops::Range;

use headwater_core::frame::Frame;
use headwater_core::ids::StreamSeq;
use headwater_core::stream::Load;

use super::salvage::CorruptBlock;
use super::{Block, FramePlace, IndexedFrame, StoreLog, StreamStore, format, intact, roll};
use crate::checkpoint::{BlockExtent, BlockNumber};
use crate::disk::allow_blocking;
use crate::envelope::FileError;

/// The first and the last sequence of each range, ascending.
type Ranges = Vec<(StreamSeq, StreamSeq)>;

/// A corrupt frame.
pub(super) struct Hole {
    pub(super) place: FramePlace,
    pub(super) error: FileError,
    pub(super) intact: Vec<Frame>,
}

impl Hole {
    /// The verified part that has this message.
    pub(super) fn part_with(&self, seq: StreamSeq) -> Option<&Frame> {
        self.intact.iter().find(|part| seqs_of(part).contains(&seq.get()))
    }
}

pub(super) fn seqs_of(frame: &Frame) -> Range<u64> {
    let header = frame.header();
    header.base_seq.get()..header.base_seq.get() + u64::from(header.count)
}

impl IndexedFrame {
    fn seqs(&self) -> Range<u64> {
        self.base_seq.get()..self.base_seq.get() + u64::from(self.count)
    }
}

/// What the ascending ranges `found` leave out of `all`.
fn gaps(all: Range<u64>, found: impl Iterator<Item = Range<u64>>) -> Ranges {
    let (mut gaps, mut next) = (Vec::new(), all.start);
    for Range { start, end } in found.chain(std::iter::once(all.end..all.end)) {
        if next < start.min(all.end) {
            gaps.push((StreamSeq::new(next), StreamSeq::new(start.min(all.end) - 1)));
        }
        next = next.max(end);
    }
    gaps
}

impl StreamStore {
    /// The first and last message that `damage` makes unreadable, if any: the corrupt ones of its frame, or all from
    /// there to the end of the block if the file is truncated or missing. May read that frame.
    #[must_use]
    pub fn messages_at(&self, damage: &FileError) -> Option<(StreamSeq, StreamSeq)> {
        self.ranges_at(damage).into_iter().reduce(|(first, last), (from, to)| (first.min(from), last.max(to)))
    }

    /// As [`messages_at`](Self::messages_at), without the intact messages in between.
    #[doc(hidden)]
    #[must_use]
    pub fn ranges_at(&self, damage: &FileError) -> Vec<(StreamSeq, StreamSeq)> {
        let (path, offset) = match damage {
            FileError::Damaged { path, offset, .. } => (path, *offset),
            FileError::Io { path, source, .. } if source.kind() == io::ErrorKind::NotFound => (path, 0),
            FileError::Io { .. } | FileError::Newer { .. } => return Vec::new(),
        };
        let number = path.file_name().and_then(|name| format::parse_name(&name.to_string_lossy()));
        number.and_then(|number| self.ranges_in(self.block_in_file(number)?, offset)).unwrap_or_default()
    }

    /// All messages of a block that were not found in it.
    #[doc(hidden)]
    #[must_use]
    pub fn ranges_missing(&self, corrupt: &CorruptBlock) -> Vec<(StreamSeq, StreamSeq)> {
        let BlockExtent { block: number, valid_bytes } = corrupt.extent;
        let Some((first, last)) = self.block_in_file(number).and_then(|block| block.messages) else {
            return Vec::new();
        };
        // The newest block may have grown since.
        let later = self.hot_frames_of(number).find(|frame| u64::from(frame.offset) >= valid_bytes);
        gaps(first.get()..later.map_or(last.next(), |frame| frame.base_seq).get(), corrupt.intact.iter().cloned())
    }

    /// `None` if the block has been compacted since, so that the offsets in this file are unknown.
    fn block_in_file(&self, number: BlockNumber) -> Option<&Block> {
        self.block(number).filter(|known| known.number == number)
    }

    fn hot_frames_of(&self, number: BlockNumber) -> impl Iterator<Item = &IndexedFrame> {
        let first = self.frames.partition_point(|frame| frame.block < number.place());
        self.frames.range(first..).take_while(move |frame| frame.block == number.place())
    }

    fn ranges_in(&self, block: &Block, offset: u64) -> Option<Ranges> {
        let (number, (first, last)) = (block.number, block.messages?);
        // The read that found the damage has just cached the inode.
        let file_len = allow_blocking(|| roll::open_read(&*self.disk, &self.blocks_dir, number)?.len()).unwrap_or(0);
        let is_cut = file_len < block.written;
        let at = if is_cut { file_len } else { offset };
        let mut ranges = Vec::new();
        let frames: Vec<IndexedFrame> = if block.is_cold {
            let loaded = self.closed.index(block.extent(), Load::Wait).ok()?;
            let frames = loaded.index.frames().iter().map(|entry| IndexedFrame::new(number.place(), entry));
            if loaded.damage.is_some() {
                // The index was rebuilt without the corrupt messages.
                ranges = gaps(first.get()..last.get() + 1, frames.clone().map(|frame| frame.seqs()));
            }
            frames.collect()
        } else {
            self.hot_frames_of(number).copied().collect()
        };
        // A frame that was corrupt when it was indexed has an entry for each of its parts.
        let rest = &frames[frames.partition_point(|frame| u64::from(frame.end()) <= at)..];
        let affected = &rest[..rest.partition_point(|frame| is_cut || u64::from(frame.offset) <= at)];
        if let Some((frame, end)) = affected.first().zip(affected.last().map(|frame| frame.seqs().end)) {
            let place = FramePlace { block: number, offset: frame.offset };
            let known = self.read_state.hole_at(place).map(|hole| hole.intact.clone());
            let intact = if file_len <= u64::from(frame.offset) { Some(Vec::new()) } else { known };
            let intact = intact.or_else(|| self.read_intact(place, frame.len).ok())?;
            ranges.extend(gaps(frame.base_seq.get()..end, intact.iter().map(seqs_of)));
        }
        Some(ranges)
    }

    /// The verified parts of a corrupt frame of `len` bytes.
    pub(super) fn read_intact(&self, place: FramePlace, len: u32) -> Result<Vec<Frame>, FileError> {
        // The read that found the corruption has left the frame in the page cache.
        let mut bytes = Vec::from(allow_blocking(|| self.reader.read_unverified(place, len))?);
        bytes.resize(len as usize, 0);
        Ok(self.verified_parts(place, &bytes))
    }

    /// For an R1 stream: the part with this message of a frame that the device has just failed to read as a whole. No
    /// search reports such a message as lost, so consumers would wait for it.
    pub(super) fn part_beside_errors(&self, place: FramePlace, seq: StreamSeq) -> Option<Frame> {
        let bytes = self.reader.take_partly_read(place).filter(|_| self.options.log == StoreLog::Own)?;
        self.verified_parts(place, &bytes).into_iter().find(|part| seqs_of(part).contains(&seq.get()))
    }

    fn verified_parts(&self, place: FramePlace, bytes: &[u8]) -> Vec<Frame> {
        let parts = self.with_index(place.block, |index| {
            let listed = index.and_then(|index| index.frame_messages().find(|it| it.entry().offset == place.offset));
            intact::parts(bytes, self.stream, listed)
        });
        parts.map(|(_, parts)| parts).unwrap_or_default()
    }
}
