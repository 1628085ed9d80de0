//! The bytes of a simulated file: what a reader sees, what is durable, and the writes in between.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{Fault, Inner, Pass, Pending, SimDisk, covered, done, stopped};
use crate::disk::DiskFile;

#[derive(Clone, Default)]
pub(super) struct Inode {
    pub(super) content: Vec<u8>,
    pub(super) durable: Vec<u8>,
    pub(super) pending: Vec<Pending<ByteOp>>,
    failed_syncs: u64,
    pub(super) preallocated: u64,
    /// Reads that touch these bytes fail.
    pub(super) unreadable: Range<u64>,
}

#[derive(Clone)]
pub(super) enum ByteOp {
    Write { offset: usize, bytes: Vec<u8> },
    SetLen(usize),
}

impl ByteOp {
    pub(super) fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Write { offset, bytes: new } => put(bytes, *offset, new),
            Self::SetLen(len) => bytes.resize(*len, 0),
        }
    }
}

pub(super) fn put(bytes: &mut Vec<u8>, offset: usize, new: &[u8]) {
    let end = offset + new.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[offset..end].copy_from_slice(new);
}

impl SimDisk {
    pub(super) fn file(&self, inner: &Inner, inode: u64) -> Arc<dyn DiskFile> {
        let inode = inner.resolve(inode);
        let failed_syncs = AtomicU64::new(inner.inodes.get(&inode).map_or(0, |inode| inode.failed_syncs));
        Arc::new(SimFile { disk: self.clone(), inode, epoch: inner.epoch, failed_syncs })
    }
}

struct SimFile {
    disk: SimDisk,
    inode: u64,
    epoch: u64,
    /// The inode's failed syncs that this handle knows of.
    failed_syncs: AtomicU64,
}

impl SimFile {
    fn change(&self, op: ByteOp) -> io::Result<()> {
        let mut inner = self.disk.inner.lock();
        let pass = inner.begin()?;
        let (full, number) = (inner.full, inner.ops - 1);
        let inode = inner.inode(self.inode, self.epoch)?;
        let end = match &op {
            ByteOp::Write { offset, bytes } => offset + bytes.len(),
            ByteOp::SetLen(len) => *len,
        };
        if full && end > inode.content.len() {
            return Err(Fault::Enospc.error());
        }
        let written = if let ByteOp::Write { bytes, .. } = &op { bytes.len() as u64 } else { 0 };
        op.apply(&mut inode.content);
        inode.pending.push((number, op));
        inner.bytes_written += written;
        done(&pass)
    }
}

impl DiskFile for SimFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(ByteOp::Write { offset: offset as usize, bytes: bytes.to_vec() })
    }

    fn write_vectored_at(&self, offset: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        let bytes = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        self.change(ByteOp::Write { offset: offset as usize, bytes })
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let mut inner = self.disk.inner.lock();
        let inode = inner.inode(self.inode, self.epoch)?;
        let Some(rest) = inode.content.get(offset as usize..) else {
            return Ok(0);
        };
        let got = rest.len().min(buf.len());
        if offset.max(inode.unreadable.start) < (offset + got as u64).min(inode.unreadable.end) {
            return Err(Fault::Eio.error());
        }
        buf[..got].copy_from_slice(&rest[..got]);
        inner.bytes_read += got as u64;
        Ok(got)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut inner = self.disk.inner.lock();
        let (pass, during_sync) = (inner.begin(), inner.during_sync.clone());
        let inode = inner.inode(self.inode, self.epoch)?;
        match pass {
            Ok(Pass::Go) => {
                let count = covered(&inode.pending, &during_sync, |_| true);
                for (_, op) in inode.pending.drain(..count) {
                    op.apply(&mut inode.durable);
                }
                let known = self.failed_syncs.swap(inode.failed_syncs, Ordering::Relaxed);
                if known == inode.failed_syncs { Ok(()) } else { Err(Fault::Eio.error()) }
            }
            Ok(Pass::Last) => Err(stopped()),
            Err(error) => {
                if error.raw_os_error().is_some() {
                    // The pages count as clean now, though they never reached the device.
                    inode.pending.clear();
                    inode.failed_syncs += 1;
                    self.failed_syncs.store(inode.failed_syncs, Ordering::Relaxed);
                }
                Err(error)
            }
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.inner.lock().inode(self.inode, self.epoch)?.content.len() as u64)
    }

    fn begin_writeback(&self, _offset: u64, _len: u64) {
        self.disk.inner.lock().writebacks += 1;
    }

    fn name_count(&self) -> io::Result<u64> {
        let inner = self.disk.inner.lock();
        Ok(inner.names.values().filter(|number| inner.resolve(**number) == self.inode).count() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(ByteOp::SetLen(len as usize))
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        if self.len()? < len { self.set_len(len) } else { Ok(()) }
    }
}
