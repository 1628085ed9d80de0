//! Reads from a store's block files into its cache, on the data thread or on the pool.
//!
//! Every byte is verified before it is used. If a single record fails verification, its whole frame is read, which
//! reports the corruption.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use bytes::Bytes;
use headwater_core::frame::{Frame, FrameLayout, RecordsCrc, StoredRecord};
use headwater_core::ids::StreamSeq;
use headwater_core::memory::Pool;
use parking_lot::Mutex;

use super::cache::Caches;
use super::intact::PAGE_BYTES;
use super::loads::{Loads, Target};
use super::{FramePlace, IndexedFrame, format, roll};
use crate::checkpoint::BlockNumber;
use crate::disk::{Disk, read_file};
use crate::envelope::FileError;
use crate::resources::Resources;

/// A frame below this size is copied into the cache, because it arrives in a buffer that can be many times larger.
const COPY_BELOW_BYTES: usize = 4 << 10;

/// The part of a store that the pool shares. No lock is held during I/O.
pub(crate) struct Reader {
    id: u64,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) blocks_dir: PathBuf,
    pub(super) resources: Arc<Resources>,
    caches: Mutex<Caches>,
    pub(super) loads: Arc<Mutex<Loads>>,
    pub(super) reads: AtomicU64,
    /// The last frame that had unreadable pages, with zeros in their place.
    partly_read: Mutex<Option<(FramePlace, Vec<u8>)>>,
}

/// How to serve a cache miss.
pub(super) struct Read {
    pub(super) place: FramePlace,
    pub(super) frame: IndexedFrame,
    pub(super) scope: Scope,
}

pub(super) enum Scope {
    /// The nth record of the frame.
    Record(u32, RecordsCrc),
    Frame,
    /// The frame and the next ones of its block.
    Ahead(Vec<IndexedFrame>),
}

pub(super) enum Loaded {
    Record(StoredRecord),
    Frame(Frame),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    Never,
    ForDisk,
}

impl Reader {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        blocks_dir: PathBuf,
        bytes_max: usize,
        resources: Arc<Resources>,
    ) -> Arc<Self> {
        let caches = Mutex::new(Caches::new(bytes_max, resources.budget.charge(Pool::ReadCache)));
        let id = resources.next_store_id();
        let (loads, reads, partly_read) = (Arc::default(), AtomicU64::new(0), Mutex::new(None));
        Arc::new(Self { id, disk, blocks_dir, resources, caches, loads, reads, partly_read })
    }

    pub(super) fn cached(&self, place: FramePlace, nth: u32) -> Option<Loaded> {
        let mut caches = self.caches.lock();
        caches.used_at = self.resources.now();
        let frame = caches.frames.get(place).cloned().map(Loaded::Frame);
        frame.or_else(|| caches.records.get((place, nth)).cloned().map(Loaded::Record))
    }

    /// Keeps a frame that was just written, for consumers at the tail.
    pub(super) fn keep_written(self: &Arc<Self>, place: FramePlace, mut frame: Frame) {
        let len = frame.bytes().len();
        if len < COPY_BELOW_BYTES {
            frame = Frame::parse_trusted(Bytes::copy_from_slice(frame.bytes())).unwrap_or(frame);
        }
        self.insert(|caches| caches.frames.insert(place, frame, len));
        self.resources.trim_caches(None);
    }

    /// Forgets these blocks, given in ascending order.
    pub(super) fn forget(&self, blocks: &[BlockNumber]) {
        let is_gone = |block| blocks.binary_search(&block).is_ok();
        self.caches.lock().forget(is_gone);
        self.resources.files.close(self.id, is_gone);
    }

    /// Evicts down to `bytes`. Returns the bytes left; if there are none, the caller unregisters the cache.
    pub(crate) fn trim(&self, bytes: usize) -> usize {
        let mut caches = self.caches.lock();
        let left = caches.trim(bytes);
        caches.is_registered = left > 0;
        left
    }

    /// Evicts everything if the last use was before the tick `since`. Returns whether anything is left.
    pub(crate) fn keep_if_used(&self, since: u64) -> bool {
        let is_used = self.caches.lock().used_at >= since;
        is_used || self.trim(0) > 0
    }

    /// Reads only what the page cache has, from a file that is open.
    pub(super) fn try_read(self: &Arc<Self>, read: &Read) -> Option<Loaded> {
        match read.scope {
            Scope::Frame => self.read_frame(read, Wait::Never).ok(),
            _ => self.read_scope(read, Wait::Never),
        }
    }

    /// Waits for the disk.
    pub(super) fn read(self: &Arc<Self>, read: &Read) -> Result<Loaded, FileError> {
        let loaded = self.read_scope(read, Wait::ForDisk).map_or_else(|| self.read_frame(read, Wait::ForDisk), Ok);
        if loaded.as_ref().is_err_and(FileError::is_failed_read)
            && let Some(bytes) = self.read_by_page(read)
        {
            *self.partly_read.lock() = Some((read.place, bytes));
        }
        loaded
    }

    /// A frame with zeros for the pages that the device fails to read. `None` if there are none, or after another
    /// error.
    fn read_by_page(&self, read: &Read) -> Option<Vec<u8>> {
        let (start, end) = (read.place.offset as usize, read.frame.end() as usize);
        let (mut bytes, mut has_gap) = (Vec::new(), false);
        while start + bytes.len() < end {
            let at = start + bytes.len();
            let next = end.min((at + 1).next_multiple_of(PAGE_BYTES));
            match self.read_bytes(read.place.block, at as u32, next - at, Wait::ForDisk) {
                Ok(page) => bytes.extend_from_slice(&page),
                Err(error) if error.is_failed_read() => has_gap = true,
                Err(_) => return None,
            }
            bytes.resize(next - start, 0);
        }
        has_gap.then_some(bytes)
    }

    /// What a [`read`](Self::read) that has just failed could get of this frame, unverified.
    pub(super) fn take_partly_read(&self, place: FramePlace) -> Option<Vec<u8>> {
        self.partly_read.lock().take_if(|(of, _)| *of == place).map(|(_, bytes)| bytes)
    }

    /// The bytes of a corrupt frame, or as many as the file has. Waits for the disk.
    pub(super) fn read_unverified(&self, place: FramePlace, len: u32) -> Result<Bytes, FileError> {
        self.read_bytes(place.block, place.offset, len as usize, Wait::ForDisk)
    }

    /// Submits the read to the pool, unless the store already has too many there.
    pub(super) fn start(self: &Arc<Self>, read: Read) {
        let nth = if let Scope::Record(nth, _) = read.scope { Some(nth) } else { None };
        let target = Target { place: read.place, nth };
        if !self.loads.lock().start(target) {
            return;
        }
        let this = Arc::clone(self);
        self.resources.pool.submit(move || {
            let error = this.read(&read).err();
            if error.is_some() {
                // The index helps to find the intact messages, and has the outlines of the others.
                let _now_in_page_cache =
                    read_file(&*this.disk, &format::index_path(&this.blocks_dir, read.place.block));
            }
            let waiting = this.loads.lock().finish(target, error, this.resources.now());
            waiting.into_iter().for_each(Waker::wake);
        });
    }

    /// Keeps what was just read.
    fn cache(self: &Arc<Self>, insert: impl FnOnce(&mut Caches)) {
        self.insert(insert);
        self.resources.trim_caches(Some(self));
    }

    fn insert(self: &Arc<Self>, insert: impl FnOnce(&mut Caches)) {
        let mut caches = self.caches.lock();
        insert(&mut caches);
        caches.update_charge();
        caches.used_at = self.resources.now();
        let was_registered = std::mem::replace(&mut caches.is_registered, true);
        drop(caches);
        if !was_registered {
            self.resources.register_cache(self);
        }
    }

    fn read_scope(self: &Arc<Self>, read: &Read, wait: Wait) -> Option<Loaded> {
        match &read.scope {
            Scope::Record(nth, crc) => self.read_record(read, *nth, *crc, wait).map(Loaded::Record),
            Scope::Ahead(frames) => self.read_ahead(read.place, frames, wait).map(Loaded::Frame),
            Scope::Frame => None,
        }
    }

    fn read_record(self: &Arc<Self>, read: &Read, nth: u32, crc: RecordsCrc, wait: Wait) -> Option<StoredRecord> {
        let place = read.place;
        let layout = self.caches.lock().layouts.get(place).cloned();
        let layout = layout.or_else(|| self.read_layout(read, crc, wait))?;
        let span = layout.span(nth)?;
        let bytes = self.read_bytes(place.block, place.offset + span.start, span.len(), wait).ok()?;
        let record = layout.record(StreamSeq::new(read.frame.base_seq.get() + u64::from(nth)), bytes).ok()?;
        self.cache(|caches| caches.records.insert((place, nth), record.clone(), span.len()));
        Some(record)
    }

    fn read_layout(self: &Arc<Self>, read: &Read, crc: RecordsCrc, wait: Wait) -> Option<Arc<FrameLayout>> {
        let place = read.place;
        let table_len = FrameLayout::table_len(read.frame.count);
        let table_at = read.frame.end().checked_sub(u32::try_from(table_len).ok()?)?;
        let head = self.read_bytes(place.block, place.offset, FrameLayout::HEAD_LEN, wait).ok()?;
        let table = self.read_bytes(place.block, table_at, table_len, wait).ok()?;
        let layout = Arc::new(FrameLayout::parse(&head, Vec::from(table).into(), crc).ok()?);
        self.cache(|caches| caches.layouts.insert(place, Arc::clone(&layout), size_of::<FrameLayout>() + table_len));
        Some(layout)
    }

    /// Caches `frames` with one read and returns the first. A bad frame is reported when it is asked for.
    fn read_ahead(self: &Arc<Self>, place: FramePlace, frames: &[IndexedFrame], wait: Wait) -> Option<Frame> {
        let within = |offset: u32| (offset - place.offset) as usize;
        let bytes = self.read_bytes(place.block, place.offset, within(frames.last()?.end()), wait).ok()?;
        let parse = |frame: &IndexedFrame| {
            let span = Some(within(frame.offset)..within(frame.end())).filter(|span| span.end <= bytes.len())?;
            Frame::parse(bytes.slice(span)).ok()
        };
        let parsed: Vec<Option<Frame>> = frames.iter().map(parse).collect();
        let first = parsed.first()?.clone();
        self.cache(|caches| {
            let mut charged = 0;
            for (indexed, frame) in frames.iter().zip(parsed) {
                let Some(frame) = frame else { continue };
                // The frames share the buffer, so each is also charged for the gap before it.
                let end = within(indexed.end());
                caches.frames.insert(FramePlace { offset: indexed.offset, ..place }, frame, end - charged);
                charged = end;
            }
        });
        first
    }

    fn read_frame(self: &Arc<Self>, read: &Read, wait: Wait) -> Result<Loaded, FileError> {
        let (place, len) = (read.place, read.frame.len as usize);
        let damaged = |expected: String, found: String| {
            FileError::damaged(&format::path(&self.blocks_dir, place.block), u64::from(place.offset), expected, found)
        };
        let bytes = self.read_bytes(place.block, place.offset, len, wait)?;
        if bytes.len() < len {
            return Err(damaged(format!("a frame of {len} bytes"), format!("{} bytes", bytes.len())));
        }
        let frame = Frame::parse(bytes)
            .map_err(|error| damaged("the frame that was written".into(), format!("an invalid frame ({error})")))?;
        self.cache(|caches| caches.frames.insert(place, frame.clone(), len));
        Ok(Loaded::Frame(frame))
    }

    /// Returns fewer bytes only at the end of the file.
    fn read_bytes(&self, block: BlockNumber, at: u32, len: usize, wait: Wait) -> Result<Bytes, FileError> {
        let path = || format::path(&self.blocks_dir, block);
        let would_block = || FileError::io("read", &path(), std::io::ErrorKind::WouldBlock.into());
        let (files, now) = (&self.resources.files, self.resources.now());
        let file = match files.get((self.id, block), now) {
            Some(file) => file,
            None if wait == Wait::Never => return Err(would_block()),
            None => {
                let file = roll::open_read(&*self.disk, &self.blocks_dir, block);
                let file = file.map_err(|error| FileError::io("open", &path(), error))?;
                files.insert((self.id, block), Arc::clone(&file), now);
                file
            }
        };
        let mut bytes = vec![0; len];
        if wait == Wait::ForDisk {
            let read = file.read_at(u64::from(at), &mut bytes);
            bytes.truncate(read.map_err(|error| FileError::io("read", &path(), error))?);
        } else if !file.try_read_at(u64::from(at), &mut bytes) {
            return Err(would_block());
        }
        self.reads.fetch_add(1, Ordering::Relaxed);
        Ok(bytes.into())
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        // The last reference may be dropped while the list of caches is locked.
        let _guard = crate::disk::NonBlocking::begin();
        self.resources.files.close(self.id, |_| true);
    }
}
