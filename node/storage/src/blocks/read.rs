//! Reading messages: single records for random access, whole frames with read-ahead for sequential access.
//!
//! The data thread, which must not wait for the disk, calls [`Records::is_ready`] before it reads a message. On a cache
//! miss, that call reads from the page cache if it can. Otherwise it submits the read to the node's pool of read
//! threads, and leaves a [`PendingRead`] to wait for.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use headwater_core::frame::{OwnedRecord, StoredRecord};
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::stream::{BlockIndex, Damaged, Load, Outline, Records, Unavailable};

use super::cache::FrameCache;
use super::closed::LoadedIndex;
use super::damage::{Hole, seqs_of};
use super::reader::{Loaded, Read, Scope};
use super::{FramePlace, IndexedFrame, PendingRead, READ_AHEAD_BYTES, StreamStore, index};
use crate::checkpoint::BlockNumber;
use crate::disk::{allow_blocking, may_block};
use crate::envelope::FileError;

/// A smaller message is cheap to read again, and is usually cached.
const REMEMBERED_TIME_BYTES_MIN: usize = 64 << 10;

/// A message's location.
struct Address {
    frame: IndexedFrame,
    /// The index of its block, if that is cold.
    cold: Option<Arc<LoadedIndex>>,
    /// The position of its frame in that index, or else in the store's.
    position: usize,
    place: FramePlace,
    nth: u32,
}

impl IndexedFrame {
    pub(super) fn end(&self) -> u32 {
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

impl Loaded {
    fn seqs(&self) -> Range<u64> {
        match self {
            Self::Record(record) => {
                let seq = record.as_record().seq.get();
                seq..seq + 1
            }
            Self::Frame(frame) => seqs_of(frame),
        }
    }

    fn find(&self, seq: StreamSeq) -> Option<Found> {
        let seqs = Some(self.seqs()).filter(|seqs| seqs.contains(&seq.get()))?;
        let record = match self {
            Self::Record(record) => record.clone(),
            Self::Frame(frame) => frame.stored_record((seq.get() - seqs.start) as u32)?,
        };
        Some((record, StreamSeq::new(seqs.end - 1)))
    }
}

impl StreamStore {
    /// What to wait for, if [`Records::is_ready`] has returned false since the last call.
    pub fn take_pending_read(&self) -> Option<PendingRead> {
        let after = self.read_state.missed_after.take().into_iter().chain(self.closed.take_missed()).min()?;
        Some(PendingRead { loads: Arc::clone(&self.reader.loads), after })
    }

    fn remembered_time(&self, seq: StreamSeq) -> Option<Timestamp> {
        self.read_state.first_time.get().filter(|(first, _)| *first == seq).map(|(_, time)| time)
    }

    /// The position in `frames` of the frame that has a message.
    fn position_of(&self, seq: StreamSeq) -> Option<usize> {
        let position = self.frames.partition_point(|frame| frame.base_seq.get() + u64::from(frame.count) <= seq.get());
        (self.frames.get(position)?.base_seq <= seq).then_some(position)
    }

    pub(super) fn frame_of(&self, seq: StreamSeq) -> Option<&IndexedFrame> {
        self.frames.get(self.position_of(seq)?)
    }

    /// A frame's location in the current file of its block, which compaction may have replaced.
    fn locate(&self, indexed: &IndexedFrame) -> FramePlace {
        let number = self.block_at(indexed.block).map_or(BlockNumber::new(u64::from(indexed.block)), |b| b.number);
        FramePlace { block: number, offset: indexed.offset }
    }

    /// `None` if no block holds the message.
    fn address_of(&self, seq: StreamSeq, load: Load) -> Result<Option<Address>, Unavailable> {
        let (frame, cold, position) = if let Some(position) = self.position_of(seq) {
            (self.frames[position], None, position)
        } else if let Some(block) = self.cold_block(seq) {
            let (loaded, _) = self.closed.index_at(seq, load)?;
            let Some(position) = loaded.index.position_of(seq) else {
                self.closed.report(&loaded);
                return if loaded.damage.is_some() { Err(Unavailable::Failed) } else { Ok(None) };
            };
            (IndexedFrame::new(block.number.place(), &loaded.index.frames()[position]), Some(loaded), position)
        } else {
            return Ok(None);
        };
        let nth = (seq.get() - frame.base_seq.get()) as u32;
        Ok(Some(Address { frame, cold, position, place: self.locate(&frame), nth }))
    }

    fn find(&self, seq: StreamSeq) -> Result<Option<Found>, Damaged> {
        if let Some(found) = self.read_state.current.borrow().as_ref().and_then(|loaded| loaded.find(seq)) {
            return Ok(Some(found));
        }
        let Ok(address) = self.address_of(seq, Load::Wait) else {
            self.read_state.failed_for_now.set(self.closed.has_error(may_pass).then_some(seq));
            return Err(Damaged { seq });
        };
        let Some(address) = &address else { return Ok(None) };
        let loaded = self.in_memory(address).or_else(|| self.or_report(address, seq, || self.read_now(address, seq)));
        let loaded = loaded.ok_or(Damaged { seq })?;
        let found = loaded.find(seq).ok_or(Damaged { seq })?;
        self.set_current(address, loaded);
        Ok(Some(found))
    }

    /// The outline of a message in a cold block, which is about to be removed.
    fn cold_outline(&self, seq: StreamSeq, load: Load) -> Option<Outline> {
        let block = self.cold_block(seq)?;
        let (loaded, _) = self.closed.index_at(seq, load).ok()?;
        block.keep_samples(&loaded.summary);
        loaded.index.outline(seq)
    }

    fn is_cacheable(&self, frame_len: u32) -> bool {
        frame_len as usize + FrameCache::ENTRY_BYTES <= self.options.cache_bytes_max
    }

    /// Remembers the frame or record that was used last. The node cannot evict it, so it is kept only while memory is
    /// plentiful.
    fn set_current(&self, address: &Address, loaded: Loaded) {
        let keeps = self.is_cacheable(address.frame.len) && !self.reader.resources.is_cache_crowded();
        self.read_state.current.replace(keeps.then_some(loaded));
    }

    fn in_memory(&self, &Address { place, nth, .. }: &Address) -> Option<Loaded> {
        let pending = self.pipeline.pending_frame(place).cloned();
        pending.map(Loaded::Frame).or_else(|| self.reader.cached(place, nth))
    }

    /// The smallest read that yields a message.
    fn plan_single(&self, &Address { frame, ref cold, place, nth, .. }: &Address) -> Read {
        let summary = cold.as_ref().map(|loaded| &loaded.summary).or_else(|| Some(&self.block(place.block)?.summary));
        let crc = summary.and_then(|summary| summary.records_crc(place.offset));
        Read { place, frame, scope: crc.map_or(Scope::Frame, |crc| Scope::Record(nth, crc)) }
    }

    /// The read for a cache miss, with read-ahead if it continues a scan.
    fn plan(&self, address: &Address) -> Read {
        let (first, mut scans) = (address.frame, self.read_state.scans.borrow_mut());
        let cacheable = self.reader.resources.cacheable_bytes();
        let stays_cached = self.is_cacheable(first.len) && first.len as usize + FrameCache::ENTRY_BYTES <= cacheable;
        if !scans.note(first.block, first.approximate_span(address.nth)) || !stays_cached {
            return self.plan_single(address);
        }
        let written = self.block(address.place.block).map_or(0, |block| block.written);
        let window = READ_AHEAD_BYTES.min(self.options.cache_bytes_max / 4).min(cacheable / 2) as u64;
        let limit = written.min(u64::from(first.offset) + window).max(u64::from(first.end()));
        let is_within = |frame: &IndexedFrame| frame.block == first.block && u64::from(frame.end()) <= limit;
        let frames: Vec<IndexedFrame> = match &address.cold {
            Some(loaded) => {
                let entries = loaded.index.frames()[address.position..].iter();
                entries.map(|entry| IndexedFrame::new(first.block, entry)).take_while(is_within).collect()
            }
            None => self.frames.range(address.position..).copied().take_while(is_within).collect(),
        };
        scans.extend(frames.last().unwrap_or(&first).end());
        Read { place: address.place, frame: first, scope: Scope::Ahead(frames) }
    }

    /// Serves a miss for a caller that cannot try again later.
    fn read_now(&self, address: &Address, seq: StreamSeq) -> Result<Loaded, FileError> {
        let read = self.plan(address);
        if may_block() {
            return self.reader.read(&read);
        }
        if let Some(loaded) = self.reader.try_read(&read) {
            return Ok(loaded);
        }
        // Callers read the neighbors of an unreadable message without calling `is_ready` first.
        debug_assert!(
            self.read_state.is_announced(seq) || self.reader.loads.lock().has_failed(),
            "message {seq} of stream {} is read from disk on the data thread without `is_ready`",
            self.stream,
        );
        self.reader.resources.fallback_reads.fetch_add(1, Ordering::Relaxed);
        // It was in memory a moment ago, so the page cache almost certainly has it.
        allow_blocking(|| self.reader.read(&self.plan_single(address)))
    }

    /// `None` if message `seq` cannot be read, and [`take_damage`](Self::take_damage) says why. The corruption of its
    /// frame is reported even if the message is intact.
    fn or_report(
        &self,
        &Address { place, frame, .. }: &Address,
        seq: StreamSeq,
        read: impl FnOnce() -> Result<Loaded, FileError>,
    ) -> Option<Loaded> {
        let report = |error: FileError| {
            self.read_state.failed_for_now.set(may_pass(&error).then_some(seq));
            self.read_state.report(error);
        };
        // A frame of thousands of messages is not read again for each of them.
        if self.read_state.hole_at(place).is_none() {
            let known = self.reader.loads.lock().take_error(place);
            let error = match known.map_or_else(read, Err) {
                Ok(loaded) => return Some(loaded),
                Err(error) => error,
            };
            let Some(copy) = error.clone_if_permanent() else {
                if let Some(part) = self.part_beside_errors(place, seq) {
                    return Some(Loaded::Frame(part));
                }
                report(error);
                return None;
            };
            let intact = self.read_intact(place, frame.len).map_err(report).ok()?;
            self.read_state.set_hole(Hole { place, error: copy, intact });
            report(error);
        }
        let hole = self.read_state.hole_at(place)?;
        let part = hole.part_with(seq).cloned();
        if part.is_none() {
            report(hole.error.clone_if_permanent()?);
        }
        part.map(Loaded::Frame)
    }

    /// The message whose read has last failed for a reason that may pass.
    #[doc(hidden)]
    pub fn failed_for_now(&self) -> Option<StreamSeq> {
        self.read_state.failed_for_now.get()
    }

    /// Calls `read` with the index file of a block in which corruption was found.
    pub(super) fn with_index<T>(&self, block: BlockNumber, read: impl FnOnce(Option<&BlockIndex>) -> T) -> T {
        // The pool read this file when it found the damage.
        let load = || allow_blocking(|| index::load_any(self.disk.as_ref(), &self.blocks_dir, self.stream, block));
        self.read_state.with_index(block, load, read)
    }

    /// As [`Records::is_ready`].
    fn make_ready(&self, seq: StreamSeq) -> bool {
        if self.read_state.current.borrow().as_ref().is_some_and(|loaded| loaded.seqs().contains(&seq.get())) {
            return true;
        }
        let address = match self.address_of(seq, Load::Start) {
            Ok(Some(address)) => address,
            Err(Unavailable::Loading) => return false,
            // The read reports the error.
            Ok(None) | Err(_) => return true,
        };
        let address = &address;
        let Some(loaded) = self.in_memory(address) else { return self.prefetch(address) };
        self.set_current(address, loaded);
        true
    }

    /// Brings a message into memory without waiting, or starts to. Returns whether it can be read now.
    fn prefetch(&self, address: &Address) -> bool {
        let Address { place, nth, .. } = *address;
        let loads = self.reader.loads.lock();
        let (finished_count, is_running) = (loads.finished_count(), loads.is_running(place, nth));
        if loads.has_just_finished(place, nth) || self.read_state.hole_at(place).is_some() {
            return true;
        }
        drop(loads);
        if !is_running {
            let read = self.plan(address);
            if let Some(loaded) = self.reader.try_read(&read) {
                self.set_current(address, loaded);
                return true;
            }
            self.reader.start(read);
        }
        self.read_state.missed_after.set(self.read_state.missed_after.get().or(Some(finished_count)));
        false
    }

    /// A whole frame.
    #[cfg(test)]
    pub(super) fn load(&self, frame: &IndexedFrame) -> Option<headwater_core::frame::Frame> {
        let address = &self.address_of(frame.base_seq, Load::Wait).ok()??;
        let read = Read { place: address.place, frame: *frame, scope: Scope::Frame };
        let whole = |loaded| if let Some(Loaded::Frame(frame)) = loaded { Some(frame) } else { None };
        let from_disk = || self.or_report(address, frame.base_seq, || self.reader.read(&read));
        whole(self.in_memory(address)).or_else(|| whole(from_disk()))
    }
}

/// Whether a read that failed in this way may succeed later.
fn may_pass(error: &FileError) -> bool {
    error.is_failed_read() || matches!(error, FileError::Io { source, .. } if super::passes(source))
}

impl Records for StreamStore {
    fn is_ready(&self, seq: StreamSeq) -> bool {
        let is_ready = self.make_ready(seq);
        if cfg!(debug_assertions)
            && let Ok(Some(Address { frame, .. })) = self.address_of(seq, Load::Never)
        {
            self.read_state.announce(&frame);
        }
        is_ready
    }

    fn record(&self, seq: StreamSeq) -> Result<Option<OwnedRecord>, Damaged> {
        let Some(stored) = self.stored_record(seq)? else { return Ok(None) };
        stored.published().map(Some).ok_or(Damaged { seq })
    }

    fn stored_record(&self, seq: StreamSeq) -> Result<Option<StoredRecord>, Damaged> {
        let record = self.find(seq)?.map(|(record, _)| record);
        let len = record.as_ref().map_or(0, |record| record.as_record().bytes().len() as u64);
        self.read_state.note_read(len);
        Ok(record)
    }

    fn readable_up_to(&self, seq: StreamSeq) -> Result<StreamSeq, Damaged> {
        self.read_state.failed_for_now.set(None);
        Ok(self.find(seq)?.map_or(seq, |(_, last)| last))
    }

    fn may_become_readable(&self, seq: StreamSeq) -> bool {
        self.read_state.failed_for_now.get() == Some(seq)
    }

    fn is_damaged(&self, seq: StreamSeq) -> bool {
        match self.address_of(seq, Load::Never) {
            Ok(address) => address
                .and_then(|address| self.read_state.hole_at(address.place))
                .is_some_and(|hole| hole.part_with(seq).is_none()),
            Err(why) => why == Unavailable::Failed,
        }
    }

    fn resident_outline(&self, seq: StreamSeq) -> Option<Outline> {
        let large = || self.block_at(self.frame_of(seq)?.block)?.summary.outline(seq);
        self.cold_outline(seq, Load::Never).or_else(|| self.has_large_messages.then(large)?)
    }

    fn known_lens(&self, seq: StreamSeq) -> Option<(usize, usize)> {
        let current = self.read_state.current.borrow();
        let record = match &*current {
            Some(Loaded::Frame(frame)) => frame.by_seq(seq),
            Some(Loaded::Record(record)) => Some(record.as_record()).filter(|record| record.seq == seq),
            None => None,
        };
        match record {
            Some(record) => Some((record.subject().len() + record.headers().len(), record.payload_len())),
            None => self.resident_outline(seq).map(|it| (it.subject.len() + it.headers_len, it.payload_len)),
        }
    }

    fn first_time(&self, seq: StreamSeq) -> Option<Timestamp> {
        self.remembered_time(seq).or_else(|| {
            let stored = self.stored_record(seq).ok()??;
            let record = stored.as_record();
            self.read_state
                .first_time
                .set((record.bytes().len() >= REMEMBERED_TIME_BYTES_MIN).then_some((seq, record.ts)));
            Some(record.ts)
        })
    }

    fn is_first_time_ready(&self, seq: StreamSeq) -> bool {
        self.remembered_time(seq).is_some() || self.is_ready(seq)
    }

    fn first_outline(&self, seq: StreamSeq) -> Option<Outline> {
        self.resident_outline(seq).or_else(|| self.cold_block(seq).is_none().then(|| self.front_outline(seq))?)
    }

    fn outline(&self, seq: StreamSeq) -> Option<Outline> {
        let Some(frame) = self.frame_of(seq) else { return self.cold_outline(seq, Load::Wait) };
        self.with_index(self.locate(frame).block, |index| index?.outline(seq))
    }
}
