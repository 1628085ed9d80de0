//! The file system interface: one trait for directories and names, and one for files.
//!
//! Everything above this module is written against [`Disk`] and [`DiskFile`], so that the very code which
//! runs in production also runs on [`SimDisk`], where a crash may happen after every single operation.
//!
//! # Contract
//!
//! * Bytes written with `write_at` survive a *process* crash once the call returned, and a *power* loss only
//!   after [`DiskFile::sync_data`] returned.
//! * A name (create, rename, remove) survives a power loss only after [`Disk::sync_dir`] of its directory.
//! * A sync promises nothing for a change that was made after its start.
//! * After a failed `sync_data` the content of the file on the device is unknown. Callers MUST NOT retry it:
//!   the kernel may have dropped the dirty pages, and a second sync would then succeed without them.
//! * `write_at` and `write_vectored_at` write everything or return an error.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

#[cfg(debug_assertions)]
pub(crate) mod faulty;
mod guard;
#[doc(hidden)]
pub mod memory;
mod real;
#[cfg(any(test, feature = "sim"))]
mod sim;
mod uncached;

pub(crate) use guard::allow_blocking;
pub use guard::{NonBlocking, may_block};
pub use real::{NoSyncs, RealDisk};
#[cfg(any(test, feature = "sim"))]
pub use sim::{Fault, SimDisk};
pub(crate) use uncached::UNCACHED_BYTES_MIN;

/// One directory entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskEntry {
    /// File name without the directory.
    pub name: String,
    /// Whether the entry is a directory.
    pub is_dir: bool,
    /// Length in bytes; zero for directories.
    pub len: u64,
}

/// Holds the lock of a store directory until dropped.
pub trait LockGuard: Send + Sync {}

/// Syncs a directory that is kept open.
#[doc(hidden)]
pub type SyncDir = Box<dyn Fn() -> io::Result<()> + Send + Sync>;

/// Directories and names.
pub trait Disk: Send + Sync {
    /// Creates `path` for reading and writing. Fails with `AlreadyExists` if it is there.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Creates an empty file with space for `len` bytes, so that appends need not wait for the file system's allocator.
    /// After an error the file may exist. `Unsupported` by default.
    #[doc(hidden)]
    fn create_preallocated(&self, _path: &Path, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Frees the space that a file has beyond its end. Nothing may append to it meanwhile.
    #[doc(hidden)]
    fn trim(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file for reading only; works on a read-only mount.
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Atomically gives the file or directory `from` the name `to`, replacing what was there. Both MUST be in one
    /// directory.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Gives the file `from` the additional name `to`. `Unsupported` by default.
    fn hard_link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Removes a file name.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory with everything in it. Missing is not an error.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Creates a directory and its parents, and makes the names of those that it created durable.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// The entries of a directory, sorted by name. A missing directory is `NotFound`.
    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>>;

    /// Makes the names in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// As [`sync_dir`](Self::sync_dir), for a caller that must not fail when the process has run out of descriptors.
    /// `None` if the disk needs none.
    #[doc(hidden)]
    fn hold_dir(&self, _dir: &Path) -> io::Result<Option<SyncDir>> {
        Ok(None)
    }

    /// Takes the exclusive lock `path`, creating the file. `WouldBlock` if it is already held.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>>;

    /// Bytes still available to us on the file system that holds `path`.
    fn available_bytes(&self, path: &Path) -> io::Result<u64>;

    /// Whether any file is being synced. Writes may then have to wait.
    fn is_syncing(&self) -> bool {
        false
    }
}

/// An open file. Shared between threads; every call names its offset.
pub trait DiskFile: Send + Sync {
    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Writes all slices consecutively, from `offset` on.
    fn write_vectored_at(&self, offset: u64, slices: &[IoSlice<'_>]) -> io::Result<()>;

    /// As [`write_vectored_at`](Self::write_vectored_at), for bytes that are unlikely to be read soon. A large write
    /// may bypass the page cache and wait for the device, which does not make it durable. Returns whether it bypassed
    /// the cache.
    fn write_uncached_at(&self, offset: u64, slices: &[IoSlice<'_>]) -> io::Result<bool> {
        self.write_vectored_at(offset, slices).map(|()| false)
    }

    /// Fills `buf` from `offset`; returns fewer bytes only at the end of the file.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;

    /// Fills all of `buf` from `offset` if that needs no wait for the device, and returns whether it did. A caller that
    /// gets `false` uses [`read_at`](Self::read_at) on another thread, which also reports any error.
    fn try_read_at(&self, _offset: u64, _buf: &mut [u8]) -> bool {
        false
    }

    /// Makes the content, and as much metadata as is needed to read it, durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Hints that the kernel should start writing this range to the device, and does not wait. A later sync then has
    /// less to do, and delays other syncs less.
    fn begin_writeback(&self, _offset: u64, _len: u64) {}

    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// How many names the file has. `Unsupported` by default.
    #[doc(hidden)]
    fn name_count(&self) -> io::Result<u64> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether the file holds no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Cuts or extends (with zeros) the file.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Reserves space for `len` bytes, so that `ENOSPC` shows now and not later. The new part reads as zeros.
    fn reserve(&self, len: u64) -> io::Result<()>;
}

/// The operating system's disk. In a debug build, `HEADWATER_DISK_FAULTS` may name a file of fault rules, with which
/// process tests make the disk fail, stall or kill the process.
#[must_use]
pub fn real_disk() -> Arc<dyn Disk> {
    #[cfg(debug_assertions)]
    if let Some(rules) = std::env::var_os("HEADWATER_DISK_FAULTS") {
        return Arc::new(faulty::FaultyDisk::new(Arc::new(RealDisk), rules.into()));
    }
    Arc::new(RealDisk)
}

/// Reads a whole file.
///
/// # Errors
/// Whatever the disk reports; `UnexpectedEof` if the file shrank meanwhile.
pub fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open_read(path)?;
    let len = usize::try_from(file.len()?).map_err(|_| io::Error::other("file is larger than memory"))?;
    let mut bytes = vec![0; len];
    read_exact_at(file.as_ref(), 0, &mut bytes)?;
    Ok(bytes)
}

/// Fills `buf` or fails with `UnexpectedEof`.
///
/// # Errors
/// Whatever the disk reports.
pub fn read_exact_at(file: &dyn DiskFile, offset: u64, buf: &mut [u8]) -> io::Result<()> {
    let got = file.read_at(offset, buf)?;
    if got < buf.len() {
        return Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            format!("wanted {} bytes at {offset}, file ends after {got}", buf.len()),
        ));
    }
    Ok(())
}

/// Replaces `path` with `bytes` so that a crash leaves either the old file or the new one, never a mixture:
/// temporary file, sync, rename, directory sync.
///
/// # Errors
/// Whatever the disk reports. After an error either version may be the one on disk.
pub fn publish(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    publish_with(disk, path, |file| file.write_at(0, bytes))
}

/// Durably removes a published file, and the temporary file that a failed [`publish`] may have left. Either may be
/// missing.
pub(crate) fn unpublish(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    ignore_missing(disk.remove(&temp_of(path)))?;
    remove_durably(disk, path)
}

/// Removes a file and syncs its directory. Either may be missing.
///
/// The directory is synced even if the file is missing, because an earlier call may have removed it and then failed or
/// been killed before the sync.
pub(crate) fn remove_durably(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    ignore_missing(disk.remove(path))?;
    path.parent().map_or(Ok(()), |dir| ignore_missing(disk.sync_dir(dir)))
}

/// Tries an operation on each path in turn, for as long as it fails with `NotFound`.
pub(crate) fn first_found<T>(
    paths: impl Iterator<Item = std::path::PathBuf>,
    operation: impl Fn(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let mut result = Err(io::ErrorKind::NotFound.into());
    for path in paths {
        result = operation(&path);
        if !result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            break;
        }
    }
    result
}

pub(crate) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn temp_of(path: &Path) -> std::path::PathBuf {
    let mut temp = path.as_os_str().to_owned();
    temp.push(".tmp");
    temp.into()
}

/// As [`publish`], with the content that `write` gives the new file.
pub(crate) fn publish_with(
    disk: &dyn Disk,
    path: &Path,
    write: impl FnOnce(&dyn DiskFile) -> io::Result<()>,
) -> io::Result<()> {
    let dir = path.parent().ok_or_else(|| io::Error::other("a published file needs a directory"))?;
    let temp = &temp_of(path);
    // A crash between create and rename may have left this file, which was never valid.
    ignore_missing(disk.remove(temp))?;
    let file = disk.create(temp)?;
    write(&*file)?;
    file.sync_data()?;
    disk.rename(temp, path)?;
    disk.sync_dir(dir)
}
