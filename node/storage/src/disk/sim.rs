//! A simulated disk: bytes and names are volatile until synced, and every operation can be the last.
//!
//! A simulated power loss may do whatever POSIX allows, not only what one file system happens to do: unsynced writes
//! are kept or lost per 512-byte sector, in any combination, and so are unsynced names. A failed sync drops the dirty
//! bytes permanently, as Linux does, which catches code that retries it. Each handle that was open then reports it once.
//!
//! A sync takes no time, unless its caller gives it an earlier start with [`SimDisk::syncing_since`].

mod crash;
mod file;
mod names;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use self::file::Inode;
use self::names::NameOp;

/// What an injected fault returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The device failed.
    Eio,
    /// The volume is full.
    Enospc,
}

impl Fault {
    fn error(self) -> io::Error {
        match self {
            Self::Eio => io::Error::from_raw_os_error(rustix::io::Errno::IO.raw_os_error()),
            Self::Enospc => io::Error::from_raw_os_error(rustix::io::Errno::NOSPC.raw_os_error()),
        }
    }
}

/// The simulated disk. Cloning the handle shares the disk; [`SimDisk::fork`] copies it.
#[derive(Clone, Default)]
pub struct SimDisk {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Clone, Default)]
struct Inner {
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    /// A hard link has a number of its own, so that operations on names can tell it from its source. This maps it to
    /// the inode.
    links: BTreeMap<u64, u64>,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    pending_names: Vec<Pending<NameOp>>,
    /// Renames of directories that are not durable, oldest first. A power loss may undo the newest ones.
    pending_dir_renames: Vec<(PathBuf, PathBuf)>,
    dirs: BTreeSet<PathBuf>,
    locks: BTreeSet<PathBuf>,
    /// Mutating operations so far.
    ops: u64,
    /// The operations that came after the start of the syncs that are ending now.
    during_sync: Range<u64>,
    bytes_read: u64,
    bytes_written: u64,
    writebacks: u64,
    stop_at: Option<u64>,
    faults: BTreeMap<u64, Fault>,
    full: bool,
    /// Incremented by a crash, which invalidates all earlier handles.
    epoch: u64,
}

/// An unsynced change, and the number of the operation that made it.
type Pending<Op> = (u64, Op);

/// How many of the `pending` changes a sync makes durable. One that the syncing thread has made itself needs a sync that
/// starts after it, and so after all earlier ones.
fn covered<Op>(pending: &[Pending<Op>], during_sync: &Range<u64>, is_concerned: impl Fn(&Op) -> bool) -> usize {
    pending
        .iter()
        .rposition(|(number, op)| is_concerned(op) && !during_sync.contains(number))
        .map_or(0, |last| last + 1)
}

impl SimDisk {
    /// An empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A deep copy, to try several crashes from one point.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self { inner: Arc::new(Mutex::new(self.inner.lock().clone())) }
    }

    /// Mutating operations so far: writes, syncs, names, length changes.
    #[must_use]
    pub fn ops(&self) -> u64 {
        self.inner.lock().ops
    }

    /// Runs `syncs` as if its syncs had started when [`ops`](Self::ops) was `start`. They leave out what other threads
    /// have written and named since. Until this call they have no effect, so a crash meanwhile can lose everything.
    #[doc(hidden)]
    pub fn syncing_since<T>(&self, start: u64, syncs: impl FnOnce() -> T) -> T {
        struct End<'a>(&'a SimDisk);
        impl Drop for End<'_> {
            fn drop(&mut self) {
                self.0.inner.lock().during_sync = 0..0;
            }
        }
        let end = self.ops();
        self.inner.lock().during_sync = start..end;
        // A simulated process exits by unwinding.
        let _end = End(self);
        syncs()
    }

    /// Bytes read from files so far.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.inner.lock().bytes_read
    }

    /// Bytes written to files so far.
    #[doc(hidden)]
    #[must_use]
    pub fn bytes_written(&self) -> u64 {
        self.inner.lock().bytes_written
    }

    /// How often writeback was started.
    #[doc(hidden)]
    #[must_use]
    pub fn writebacks(&self) -> u64 {
        self.inner.lock().writebacks
    }

    /// The files below `dir` in the order of their names, each with the bytes that a power loss can take from its end.
    #[doc(hidden)]
    #[must_use]
    pub fn unsynced_tails(&self, dir: &Path) -> Vec<(PathBuf, usize)> {
        let inner = self.inner.lock();
        let tail = |number: &u64| {
            let inode = inner.inodes.get(&inner.resolve(*number));
            inode.map_or(0, |inode| inode.content.len().saturating_sub(inode.durable.len()))
        };
        let below = inner.names.range(dir.to_owned()..).take_while(|(path, _)| path.starts_with(dir));
        below.map(|(path, number)| (path.clone(), tail(number))).collect()
    }

    /// The space that a file has beyond its end.
    #[cfg(test)]
    pub(crate) fn unused_bytes(&self, path: &Path) -> u64 {
        let mut inner = self.inner.lock();
        let inode = inner.named(path).expect("the file exists");
        inode.preallocated.saturating_sub(inode.content.len() as u64)
    }

    /// Lets `count` more operations pass; the next one is cut short and everything after it fails, as if the
    /// process had been killed inside that call.
    pub fn stop_after(&self, count: u64) {
        let mut inner = self.inner.lock();
        inner.stop_at = Some(inner.ops + count);
    }

    /// Whether the stop point was passed.
    #[must_use]
    pub fn stopped(&self) -> bool {
        let inner = self.inner.lock();
        inner.stop_at.is_some_and(|at| inner.ops > at)
    }

    /// Lets the `nth` mutating operation from now (0 = the next one) fail once.
    pub fn fail_op(&self, nth: u64, fault: Fault) {
        let mut inner = self.inner.lock();
        let at = inner.ops + nth;
        inner.faults.insert(at, fault);
    }

    /// While full, every write that needs new space fails with `ENOSPC`.
    pub fn set_full(&self, full: bool) {
        self.inner.lock().full = full;
    }

    /// Flips one bit in the content and in the durable bytes of a file, as a decaying medium does.
    ///
    /// # Panics
    /// If the file or the byte does not exist.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) {
        let mut inner = self.inner.lock();
        let inode = inner.resolve(*inner.names.get(path).expect("file to damage exists"));
        let inode = inner.inodes.get_mut(&inode).expect("every name has an inode");
        let at = offset as usize;
        inode.content[at] ^= 1 << bit;
        if let Some(byte) = inode.durable.get_mut(at) {
            *byte ^= 1 << bit;
        }
    }

    /// Makes the reads of a file that touch `bytes` fail with `EIO`, also after a crash. An empty range ends that.
    ///
    /// # Panics
    /// If the file does not exist.
    #[doc(hidden)]
    pub fn fail_reads(&self, path: &Path, bytes: Range<u64>) {
        let mut inner = self.inner.lock();
        let inode = inner.resolve(*inner.names.get(path).expect("file to damage exists"));
        inner.inodes.get_mut(&inode).expect("every name has an inode").unreadable = bytes;
    }
}

/// What an operation about to be performed may do.
enum Pass {
    /// Perform it.
    Go,
    /// Perform its effect on volatile state, then report the stop: the caller died inside the call.
    Last,
}

impl Inner {
    fn named(&mut self, path: &Path) -> io::Result<&mut Inode> {
        let inode = self.resolve(*self.names.get(path).ok_or_else(|| not_found(path))?);
        self.inode(inode, self.epoch)
    }

    fn resolve(&self, number: u64) -> u64 {
        self.links.get(&number).copied().unwrap_or(number)
    }

    fn begin(&mut self) -> io::Result<Pass> {
        let now = self.ops;
        self.ops += 1;
        if let Some(stop) = self.stop_at {
            if now == stop {
                return Ok(Pass::Last);
            }
            if now > stop {
                return Err(stopped());
            }
        }
        if let Some(fault) = self.faults.remove(&now) {
            return Err(fault.error());
        }
        Ok(Pass::Go)
    }

    fn inode(&mut self, inode: u64, epoch: u64) -> io::Result<&mut Inode> {
        if epoch != self.epoch {
            return Err(io::Error::other("file handle from before the crash"));
        }
        self.inodes.get_mut(&inode).ok_or_else(|| io::Error::other("inode is gone"))
    }
}

fn stopped() -> io::Error {
    io::Error::other("the simulated process was stopped")
}

fn done(pass: &Pass) -> io::Result<()> {
    match pass {
        Pass::Go => Ok(()),
        Pass::Last => Err(stopped()),
    }
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("no such file: {}", path.display()))
}
