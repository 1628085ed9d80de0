//! The bytes of a file in RAM.

use std::io::{self, IoSlice};
use std::sync::Arc;

use headwater_core::memory::{MemoryBudget, Pressure};
use parking_lot::RwLock;

use crate::disk::DiskFile;

/// A file is a list of pages, because one growing buffer would waste up to half of its memory. A power of two.
pub(super) const PAGE_BYTES: usize = 64 << 10;

/// What the names and the handles of one file share.
#[derive(Default)]
pub(super) struct Content(RwLock<Pages>);

impl Content {
    pub(super) fn size(&self) -> u64 {
        self.0.read().size() as u64
    }
}

/// All but the last are full.
#[derive(Default)]
struct Pages(Vec<Vec<u8>>);

impl Pages {
    fn size(&self) -> usize {
        self.0.last().map_or(0, |last| (self.0.len() - 1) * PAGE_BYTES + last.len())
    }

    /// The page that holds the offset `at`, with memory for the next `len` bytes or as many as fit, and their number.
    /// The offset must not be beyond the end.
    fn page_for(&mut self, at: usize, len: usize) -> (&mut Vec<u8>, usize) {
        let (nth, within) = (at / PAGE_BYTES, at % PAGE_BYTES);
        if nth == self.0.len() {
            self.0.push(Vec::new());
        }
        let (page, len) = (&mut self.0[nth], len.min(PAGE_BYTES - within));
        if page.capacity() < within + len {
            page.reserve_exact((within + len).next_power_of_two() - page.len());
        }
        (page, len)
    }

    fn resize(&mut self, size: usize) {
        if size < self.size() {
            self.0.truncate(size.div_ceil(PAGE_BYTES));
            if let Some(last) = self.0.get_mut(size / PAGE_BYTES) {
                last.truncate(size % PAGE_BYTES);
            }
        }
        while self.size() < size {
            let end = self.size();
            let (page, len) = self.page_for(end, size - end);
            page.resize(page.len() + len, 0);
        }
    }

    fn write(&mut self, mut at: usize, mut bytes: &[u8]) {
        if at > self.size() && !bytes.is_empty() {
            self.resize(at);
        }
        while !bytes.is_empty() {
            let (page, len) = self.page_for(at, bytes.len());
            let within = at % PAGE_BYTES;
            let overwritten = len.min(page.len() - within);
            page[within..within + overwritten].copy_from_slice(&bytes[..overwritten]);
            page.extend_from_slice(&bytes[overwritten..len]);
            (at, bytes) = (at + len, &bytes[len..]);
        }
    }

    fn read(&self, from: usize, buf: &mut [u8]) -> usize {
        let (total, mut filled) = (buf.len().min(self.size().saturating_sub(from)), 0);
        while filled < total {
            let at = from + filled;
            let rest = &self.0[at / PAGE_BYTES][at % PAGE_BYTES..];
            let len = rest.len().min(total - filled);
            buf[filled..filled + len].copy_from_slice(&rest[..len]);
            filled += len;
        }
        total
    }
}

/// No leader limits a snapshot to what its receiver can hold. Failing the transfer lets the replica try again later,
/// whereas running out of memory would end the node, with all of its streams.
pub(super) fn admit_staging(budget: &MemoryBudget) -> io::Result<()> {
    if budget.pressure() < Pressure::Critical {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::StorageFull, "the stream is kept in memory, and the node is near its limit"))
}

pub(super) struct MemoryFile {
    pub(super) content: Arc<Content>,
    /// Set for the handle through which a file of a snapshot is received.
    pub(super) staging_budget: Option<Arc<MemoryBudget>>,
}

impl DiskFile for MemoryFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_vectored_at(offset, &[IoSlice::new(bytes)])
    }

    fn write_vectored_at(&self, offset: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        if let Some(budget) = &self.staging_budget {
            admit_staging(budget)?;
        }
        let (mut pages, mut at) = (self.content.0.write(), offset as usize);
        for slice in slices {
            pages.write(at, slice);
            at += slice.len();
        }
        Ok(())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        Ok(self.content.0.read().read(offset as usize, buf))
    }

    /// A data thread does not wait for a write, which may be large or come from a thread of low priority.
    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> bool {
        let len = buf.len();
        self.content.0.try_read().is_some_and(|pages| pages.read(offset as usize, buf) == len)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.content.size())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.content.0.write().resize(len as usize);
        Ok(())
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        let mut pages = self.content.0.write();
        let size = pages.size().max(len as usize);
        pages.resize(size);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_growing_file_wastes_less_than_its_size_and_less_than_a_page() {
        let mut pages = Pages::default();
        for _ in 0..300 {
            let end = pages.size();
            pages.write(end, &[7; 1001]);
            let unused = pages.0.iter().map(Vec::capacity).sum::<usize>() - pages.size();
            assert!(unused < pages.size().min(PAGE_BYTES), "{unused} bytes beyond {}", pages.size());
        }
    }
}
