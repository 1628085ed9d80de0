//! Reading messages: single records for random access, whole frames with read-ahead for sequential access.
//!
//! Every byte is verified before it is used. If a record fails that, its whole frame is read, which reports the corruption.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::frame::{Frame, FrameLayout, OwnedRecord, RecordsCrc, StoredRecord};
use headwater_core::ids::StreamSeq;
use headwater_core::stream::{Damaged, Outline, Records};

use super::cache::Cache;
use super::scans::Scans;
use super::{FramePlace, IndexedFrame, READ_AHEAD_BYTES, StreamStore, format, index};
use crate::checkpoint::BlockNumber;
use crate::disk::DiskFile;
use crate::envelope::FileError;

/// Block files kept open for reading.
const OPEN_FILES_MAX: usize = 32;
/// A frame below this size is copied into the cache, because it arrives in a buffer that can be many times larger.
const COPY_BELOW_BYTES: usize = 512;

/// What the store remembers of recent reads and writes.
pub(super) struct Caches {
    /// The frame used last, which a sequential reader finds without a search.
    current: Option<Frame>,
    frames: Cache<FramePlace, Frame>,
    layouts: Cache<FramePlace, Arc<FrameLayout>>,
    /// Records read singly. A consumer asks for each to check it, to deliver it and perhaps to remove it.
    records: Cache<(FramePlace, u32), StoredRecord>,
    scans: Scans,
    files: VecDeque<(BlockNumber, Arc<dyn DiskFile>)>,
}

impl Caches {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            current: None,
            frames: Cache::new(bytes_max),
            layouts: Cache::new(bytes_max),
            records: Cache::new(bytes_max / 8),
            scans: Scans::default(),
            files: VecDeque::new(),
        }
    }

    /// Keeps a frame that was just written, for consumers at the tail.
    pub(super) fn keep_written(&mut self, place: FramePlace, mut frame: Frame) {
        let len = frame.bytes().len();
        if len < COPY_BELOW_BYTES {
            frame = Frame::parse_trusted(Bytes::copy_from_slice(frame.bytes())).unwrap_or(frame);
        }
        self.frames.insert(place, frame, len);
    }

    /// Forgets these blocks, given in ascending order.
    pub(super) fn forget(&mut self, blocks: &[BlockNumber]) {
        let is_gone = |block| blocks.binary_search(&block).is_ok();
        self.current = None;
        self.frames.forget(|place| is_gone(place.block));
        self.layouts.forget(|place| is_gone(place.block));
        self.records.forget(|(place, _)| is_gone(place.block));
        self.files.retain(|(block, _)| !is_gone(*block));
    }
}

impl IndexedFrame {
    fn end(&self) -> u32 {
        self.offset + self.len
    }

    /// Where record `nth` would lie in the block if all records were equally long.
    fn approximate_span(&self, nth: u32) -> Range<u32> {
        let at = |nth: u32| self.offset + (u64::from(self.len) * u64::from(nth) / u64::from(self.count)) as u32;
        at(nth)..at(nth + 1)
    }
}

/// A verified message, and the last one that was verified with it.
type Found = (StoredRecord, StreamSeq);

fn find_in(frame: &Frame, seq: StreamSeq) -> Option<Found> {
    let header = frame.header();
    let nth = u32::try_from(seq.get().checked_sub(header.base_seq.get())?).ok()?;
    Some((frame.stored_record(nth)?, StreamSeq::new(header.base_seq.get() + u64::from(header.count) - 1)))
}

impl StreamStore {
    /// The position in `frames` of the frame that has a message.
    fn position_of(&self, seq: StreamSeq) -> Option<usize> {
        let position = self.frames.partition_point(|frame| frame.base_seq.get() + u64::from(frame.count) <= seq.get());
        (self.frames.get(position)?.base_seq <= seq).then_some(position)
    }

    fn frame_of(&self, seq: StreamSeq) -> Option<&IndexedFrame> {
        self.frames.get(self.position_of(seq)?)
    }

    /// Where a frame lies, by the file its block has now.
    fn locate(&self, indexed: &IndexedFrame) -> FramePlace {
        let number = self.block_at(indexed.block).map_or(BlockNumber::new(u64::from(indexed.block)), |b| b.number);
        FramePlace { block: number, offset: indexed.offset }
    }

    fn is_hole(&self, place: FramePlace) -> bool {
        self.hole.borrow().as_ref().is_some_and(|(hole, _)| *hole == place)
    }

    fn find(&self, seq: StreamSeq) -> Result<Option<Found>, Damaged> {
        if let Some(found) = self.caches.borrow().current.as_ref().and_then(|frame| find_in(frame, seq)) {
            return Ok(Some(found));
        }
        let Some(position) = self.position_of(seq) else { return Ok(None) };
        let indexed = &self.frames[position];
        let place = self.locate(indexed);
        let frame = self.in_memory(place);
        if frame.is_none()
            && !self.is_hole(place)
            && let Some(record) = self.read_singly_or_ahead(position, place, seq)
        {
            return Ok(Some((record, seq)));
        }
        let frame = frame.or_else(|| self.load(indexed)).ok_or(Damaged { seq })?;
        let found = find_in(&frame, seq).ok_or(Damaged { seq })?;
        let mut caches = self.caches.borrow_mut();
        caches.current = caches.frames.admits(indexed.len as usize).then_some(frame);
        Ok(Some(found))
    }

    fn in_memory(&self, place: FramePlace) -> Option<Frame> {
        match self.pending.binary_search_by_key(&place, |pending| pending.place) {
            Ok(nth) => Some(self.pending[nth].frame.clone()),
            Err(_) => self.caches.borrow().frames.get(place).cloned(),
        }
    }

    /// Serves a cache miss. `None` leaves it to [`load`](Self::load): the frame is small, was read ahead, or is suspect.
    fn read_singly_or_ahead(&self, position: usize, place: FramePlace, seq: StreamSeq) -> Option<StoredRecord> {
        let indexed = &self.frames[position];
        let nth = (seq.get() - indexed.base_seq.get()) as u32;
        let caches = &mut *self.caches.borrow_mut();
        if let Some(record) = caches.records.get((place, nth)) {
            return Some(record.clone());
        }
        let block = self.block(place.block)?;
        let is_sequential = caches.scans.note(indexed.block, indexed.approximate_span(nth));
        if is_sequential && caches.frames.admits(indexed.len as usize) {
            self.read_ahead(caches, position, place, block.written);
            return None;
        }
        let layout = match caches.layouts.get(place) {
            Some(layout) => Arc::clone(layout),
            None => self.read_layout(caches, indexed, place, block.summary.records_crc(place.offset)?)?,
        };
        let span = layout.span(nth)?;
        let bytes = self.read_bytes(caches, place.block, place.offset + span.start, span.len()).ok()?;
        let record = layout.record(seq, bytes.into()).ok()?;
        caches.records.insert((place, nth), record.clone(), span.len());
        Some(record)
    }

    fn read_layout(
        &self,
        caches: &mut Caches,
        indexed: &IndexedFrame,
        place: FramePlace,
        records: RecordsCrc,
    ) -> Option<Arc<FrameLayout>> {
        let table_len = FrameLayout::table_len(indexed.count);
        let table_at = indexed.end().checked_sub(u32::try_from(table_len).ok()?)?;
        let head = self.read_bytes(caches, place.block, place.offset, FrameLayout::HEAD_LEN).ok()?;
        let table = self.read_bytes(caches, place.block, table_at, table_len).ok()?;
        let layout = Arc::new(FrameLayout::parse(&head, table.into(), records).ok()?);
        caches.layouts.insert(place, Arc::clone(&layout), size_of::<FrameLayout>() + table_len);
        Some(layout)
    }

    /// Caches a frame and the next ones of its block, with one read. A bad frame is reported when it is asked for.
    fn read_ahead(&self, caches: &mut Caches, position: usize, place: FramePlace, written: u64) {
        let first = &self.frames[position];
        let window = READ_AHEAD_BYTES.min(self.options.cache_bytes_max / 4) as u64;
        let limit = written.min(u64::from(first.offset) + window).max(u64::from(first.end()));
        let is_within = |frame: &&IndexedFrame| frame.block == first.block && u64::from(frame.end()) <= limit;
        let frames = self.frames.range(position..).take_while(is_within);
        let end = frames.clone().last().unwrap_or(first).end();
        caches.scans.extend(end);
        let Ok(bytes) = self.read_bytes(caches, place.block, first.offset, (end - first.offset) as usize) else {
            return;
        };
        let bytes = Bytes::from(bytes);
        let mut charged = 0;
        for indexed in frames {
            let (start, end) = ((indexed.offset - first.offset) as usize, (indexed.end() - first.offset) as usize);
            if end <= bytes.len()
                && let Ok(frame) = Frame::parse(bytes.slice(start..end))
            {
                // The frames share the buffer, so each is also charged for the gap before it.
                caches.frames.insert(FramePlace { offset: indexed.offset, ..place }, frame, end - charged);
                charged = end;
            }
        }
    }

    /// A whole frame; `None` if it cannot be read, and [`take_damage`](Self::take_damage) says why.
    pub(super) fn load(&self, indexed: &IndexedFrame) -> Option<Frame> {
        let place = self.locate(indexed);
        if let Some(frame) = self.in_memory(place) {
            return Some(frame);
        }
        let mut hole = self.hole.borrow_mut();
        // A frame of thousands of messages is not read again for each of them.
        let known = hole.as_ref().filter(|(known, _)| *known == place).and_then(|(_, error)| error.again());
        let error = match known {
            Some(error) => error,
            None => match self.read_frame(place, indexed.len as usize) {
                Ok(frame) => return Some(frame),
                Err(error) => error,
            },
        };
        *hole = error.again().map(|error| (place, error));
        self.damage.borrow_mut().get_or_insert(error);
        None
    }

    fn read_frame(&self, place: FramePlace, len: usize) -> Result<Frame, FileError> {
        let caches = &mut *self.caches.borrow_mut();
        let damaged = |expected: String, found: String| {
            FileError::damaged(&format::path(&self.blocks_dir, place.block), u64::from(place.offset), expected, found)
        };
        let bytes = self.read_bytes(caches, place.block, place.offset, len)?;
        if bytes.len() < len {
            return Err(damaged(format!("a frame of {len} bytes"), format!("{} bytes", bytes.len())));
        }
        let frame = Frame::parse(bytes.into())
            .map_err(|error| damaged("the frame that was written".into(), error.to_string()))?;
        caches.frames.insert(place, frame.clone(), len);
        Ok(frame)
    }

    /// Returns fewer bytes only at the end of the file.
    fn read_bytes(&self, caches: &mut Caches, block: BlockNumber, at: u32, len: usize) -> Result<Vec<u8>, FileError> {
        self.cold_reads.set(self.cold_reads.get() + 1);
        let path = || format::path(&self.blocks_dir, block);
        let nth = match caches.files.iter().position(|(open, _)| *open == block) {
            Some(nth) => nth,
            None => {
                caches.files.truncate(OPEN_FILES_MAX - 1);
                let file = self.disk.open_read(&path()).map_err(|error| FileError::io("open", &path(), error))?;
                caches.files.push_front((block, file));
                0
            }
        };
        let mut bytes = vec![0; len];
        let read = caches.files[nth].1.read_at(u64::from(at), &mut bytes);
        bytes.truncate(read.map_err(|error| FileError::io("read", &path(), error))?);
        Ok(bytes)
    }
}

impl Records for StreamStore {
    fn record(&self, seq: StreamSeq) -> Result<Option<OwnedRecord>, Damaged> {
        let Some(stored) = self.stored_record(seq)? else { return Ok(None) };
        stored.published().map(Some).ok_or(Damaged { seq })
    }

    fn stored_record(&self, seq: StreamSeq) -> Result<Option<StoredRecord>, Damaged> {
        Ok(self.find(seq)?.map(|(record, _)| record))
    }

    fn readable_up_to(&self, seq: StreamSeq) -> Result<StreamSeq, Damaged> {
        Ok(self.find(seq)?.map_or(seq, |(_, last)| last))
    }

    fn is_damaged(&self, seq: StreamSeq) -> bool {
        self.frame_of(seq).is_some_and(|indexed| self.is_hole(self.locate(indexed)))
    }

    fn resident_outline(&self, seq: StreamSeq) -> Option<Outline> {
        if !self.has_large_messages {
            return None;
        }
        self.block_at(self.frame_of(seq)?.block)?.summary.outline(seq)
    }

    fn outline(&self, seq: StreamSeq) -> Option<Outline> {
        let block = self.locate(self.frame_of(seq)?).block;
        let mut outlines = self.outlines.borrow_mut();
        if outlines.as_ref().is_none_or(|(known, _)| *known != block) {
            let index = index::load_any(self.disk.as_ref(), &self.blocks_dir, self.stream, block);
            *outlines = Some((block, index));
        }
        outlines.as_ref()?.1.as_ref()?.outline(seq)
    }
}
