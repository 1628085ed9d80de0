//! A *link* is the WAL's own name for a stream's block file, and a *reference* is a record that names an entry's payload
//! in that file instead of holding it (ADR 68).
//!
//! The name is a hard link, so the payloads stay readable when the store deletes, compacts or replaces the block.
//!
//! A reference's payload, little endian:
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | `link`: the number in the file's name, above 0 |
//! | 8 | 8 | `stream` |
//! | 16 | 8 | `block` |
//! | 24 | 4 | `offset` of the entry's payload in the file |
//! | 28 | 4 | `len` of that payload |
//! | 32 | 4 | `crc`: its CRC32C |

use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use headwater_core::codec::{u32_at, u64_at};
use headwater_core::crc::crc32c;
use headwater_core::ids::{GroupId, StreamId};
use parking_lot::Mutex;

use super::failure::Damage;
use super::record::RECORD_LEN_MAX;
use crate::block_number::BlockNumber;
use crate::disk::{Disk, DiskFile, ignore_missing, read_exact_at};

const REFERENCE_LEN: usize = 36;

/// The number in a link's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkId(NonZeroU64);

impl LinkId {
    pub(super) const FIRST: Self = Self(NonZeroU64::MIN);

    /// `None` for a number that no WAL reaches.
    fn new(raw: u64) -> Option<Self> {
        NonZeroU64::new(raw).filter(|_| raw <= u64::MAX / 2).map(Self)
    }

    pub(super) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    pub(crate) fn file_name(self) -> String {
        format!("{:010}.link", self.0)
    }

    /// `None` for a file that is not a link.
    pub(crate) fn of_file_name(name: &str) -> Option<Self> {
        Self::new(name.strip_suffix(".link")?.parse().ok()?).filter(|id| id.file_name() == name)
    }
}

/// Where a sideloaded payload is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) link: LinkId,
    pub(crate) offset: u32,
    pub(crate) crc: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reference {
    pub(crate) at: Location,
    pub(crate) len: u32,
    pub(crate) stream: StreamId,
    pub(crate) block: BlockNumber,
}

impl Reference {
    pub(super) fn encode(&self) -> Bytes {
        let Self { at, len, stream, block } = self;
        let mut bytes = Vec::with_capacity(REFERENCE_LEN);
        bytes.extend([at.link.0.get(), stream.get(), block.get()].into_iter().flat_map(u64::to_le_bytes));
        bytes.extend([at.offset, *len, at.crc].into_iter().flat_map(u32::to_le_bytes));
        bytes.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() != REFERENCE_LEN {
            return None;
        }
        let at = Location { link: LinkId::new(u64_at(bytes, 0))?, offset: u32_at(bytes, 24), crc: u32_at(bytes, 32) };
        let (stream, block) = (StreamId::new(u64_at(bytes, 8)), BlockNumber::new(u64_at(bytes, 16)));
        Some(Self { at, len: u32_at(bytes, 28), stream, block }).filter(|found| found.len as usize <= RECORD_LEN_MAX)
    }

    pub(super) fn end(&self) -> u64 {
        u64::from(self.at.offset) + u64::from(self.len)
    }
}

/// A link's file. The WAL's threads and the store's flush jobs share it.
pub(crate) struct Link {
    pub(super) id: LinkId,
    pub(super) group: GroupId,
    pub(super) stream: StreamId,
    pub(super) block: BlockNumber,
    pub(super) path: PathBuf,
    /// Whether the file is created under this name. Otherwise the store's existing block is linked to it.
    pub(super) is_new: bool,
    /// The new file exists already, as a spare block.
    pub(super) is_preallocated: bool,
    /// The header of a file that has yet to be created. The lock is held while the name is created or removed.
    header: Mutex<Option<Vec<u8>>>,
    file: OnceLock<Arc<dyn DiskFile>>,
    /// The end of the last payload written. Payloads arrive in order, and none is written after one that was refused.
    written: AtomicU64,
    /// It takes no more payloads.
    is_closed: AtomicBool,
    /// The store's block is the same file.
    is_shared: AtomicBool,
    /// A live payload that could not be read.
    pub(super) damage: OnceLock<Damage>,
}

impl Link {
    pub(super) fn new(
        dir: &Path,
        id: LinkId,
        (group, stream, block): (GroupId, StreamId, BlockNumber),
        header: Option<Vec<u8>>,
    ) -> Self {
        Self {
            id,
            group,
            stream,
            block,
            path: dir.join(id.file_name()),
            is_new: header.is_some(),
            is_preallocated: false,
            header: Mutex::new(header),
            file: OnceLock::new(),
            written: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            is_shared: AtomicBool::new(false),
            damage: OnceLock::new(),
        }
    }

    /// Opens the file of an earlier process. If it is missing, its payloads read as corrupt.
    pub(super) fn reopen(&self, disk: &dyn Disk) -> io::Result<()> {
        self.close();
        // An inspection must work on a read-only mount.
        match disk.open(&self.path).or_else(|_| disk.open_read(&self.path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            opened => opened.map(|file| drop(self.file.set(file))),
        }
    }

    pub(super) fn file(&self) -> Option<&Arc<dyn DiskFile>> {
        self.file.get()
    }

    pub(super) fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    pub(super) fn note_written(&self, end: u64) {
        self.written.fetch_max(end, Ordering::AcqRel);
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    pub(super) fn is_shared(&self) -> bool {
        self.is_shared.load(Ordering::Acquire)
    }

    /// The file, which the first caller creates. There is no second attempt.
    fn create(&self, disk: &dyn Disk) -> io::Result<&Arc<dyn DiskFile>> {
        let mut header = self.header.lock();
        if let Some(file) = self.file() {
            return Ok(file);
        }
        let header = header.take().ok_or(io::ErrorKind::NotFound)?;
        let file = if self.is_preallocated { disk.open(&self.path) } else { disk.create(&self.path) }?;
        file.write_at(0, &header)?;
        Ok(self.file.get_or_init(|| file))
    }

    /// Gives a new file the store's name `to`. With `is_synced`, its header is durable first.
    pub(super) fn link_to(&self, disk: &dyn Disk, to: &Path, is_synced: bool) -> io::Result<()> {
        self.create(disk)?;
        if is_synced {
            // A descriptor reports a failed writeback once, and the WAL's must still see it (I-6).
            disk.open(&self.path)?.sync_data()?;
        }
        disk.hard_link(&self.path, to)?;
        self.is_shared.store(true, Ordering::Release);
        Ok(())
    }

    /// Gives the store's file `from` this name.
    pub(super) fn link_from(&self, disk: &dyn Disk, from: &Path) -> io::Result<()> {
        let _excludes_removal = self.header.lock();
        if !self.is_closed() {
            disk.hard_link(from, &self.path)?;
            let file = disk.open(&self.path)?;
            self.file.get_or_init(|| file);
            self.is_shared.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Writes consecutive payloads, and returns whether it did. After a failure the link is closed.
    pub(super) fn write(&self, disk: &dyn Disk, offset: u64, payloads: &[IoSlice<'_>], is_uncached: bool) -> bool {
        let write = || match self.create(disk)? {
            file if is_uncached => file.write_uncached_at(offset, payloads).map(drop),
            file => file.write_vectored_at(offset, payloads),
        };
        if self.is_closed() || write().is_err() {
            self.close();
            return false;
        }
        self.note_written(offset + payloads.iter().map(|payload| payload.len() as u64).sum::<u64>());
        true
    }

    /// The bytes where a payload should be, unchecked.
    pub(super) fn read_raw(&self, offset: u32, len: u32) -> io::Result<Vec<u8>> {
        let file = self.file().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no file"))?;
        let mut bytes = vec![0; len as usize];
        read_exact_at(&**file, offset.into(), &mut bytes).map(|()| bytes)
    }

    /// A payload. The error says what was found instead.
    pub(super) fn read(&self, at: Location, len: u32) -> Result<Bytes, String> {
        let bytes = self.read_raw(at.offset, len).map_err(|error| error.to_string())?;
        match crc32c(&bytes) {
            crc if crc == at.crc => Ok(bytes.into()),
            crc => Err(format!("crc {:08x} over bytes with {crc:08x}", at.crc)),
        }
    }

    /// A payload, if it is intact and in the page cache.
    pub(super) fn try_read(&self, at: Location, len: u32) -> Option<Bytes> {
        let mut bytes = vec![0; len as usize];
        (self.file()?.try_read_at(at.offset.into(), &mut bytes) && crc32c(&bytes) == at.crc).then(|| bytes.into())
    }

    /// Removes the name, and keeps it from being created later.
    pub(super) fn remove(&self, disk: &dyn Disk) -> io::Result<()> {
        let mut header = self.header.lock();
        header.take();
        self.close();
        ignore_missing(disk.remove(&self.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_reference() {
        let at = Location { link: LinkId::FIRST.next(), offset: 4096, crc: 0xaabb_ccdd };
        let reference = Reference { at, len: 300, stream: StreamId::new(7), block: BlockNumber::new(3) };
        let bytes = reference.encode();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = ["0200000000000000", "0700000000000000", "0300000000000000", "00100000", "2c010000", "ddccbbaa"];
        assert_eq!(hex, expected.concat());
        assert_eq!(Reference::decode(&bytes), Some(reference));
        assert_eq!(Reference::decode(&bytes[1..]), None);
        assert_eq!(Reference::decode(&[&[0; 8], &bytes[8..]].concat()), None, "no link has the number 0");
    }

    #[test]
    fn a_link_has_one_name() {
        assert_eq!(LinkId::of_file_name("0000000001.link"), Some(LinkId::FIRST));
        for other in ["1.link", "+000000001.link", "0000000000.link", "0000000001.wal", "18446744073709551615.link"] {
            assert_eq!(LinkId::of_file_name(other), None, "{other}");
        }
    }
}
