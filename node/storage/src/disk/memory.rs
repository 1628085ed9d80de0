//! A disk with one directory tree in RAM, for streams that are kept in memory.
//!
//! A path decides where its file is, once, when the file is created or opened. Other files are the underlying disk's
//! own, so their reads and writes do not pass through here.

use std::io;
use std::path::Path;
use std::sync::Arc;

use headwater_core::memory::MemoryBudget;

use self::tree::MemoryDisk;
use super::{Disk, DiskEntry, DiskFile, LockGuard, SyncDir};

mod file;
#[cfg(test)]
mod tests;
mod tree;

/// The directory that is in RAM. No real file can have such a path, so using the wrong disk fails instead of writing.
pub const MEMORY_ROOT: &str = "/dev/null/memory";

/// Adds the empty directory [`MEMORY_ROOT`] to `real`. A file in it lasts until its last name and handle are gone.
///
/// While the `budget`'s pressure is critical, a snapshot cannot be staged there: that fails as on a full volume.
#[must_use]
pub fn with_memory(real: Arc<dyn Disk>, budget: Arc<MemoryBudget>) -> Arc<dyn Disk> {
    Arc::new(WithMemory { real, memory: MemoryDisk::new(budget) })
}

struct WithMemory {
    real: Arc<dyn Disk>,
    memory: MemoryDisk,
}

impl WithMemory {
    fn disk_of(&self, path: &Path) -> &dyn Disk {
        if path.starts_with(MEMORY_ROOT) { &self.memory } else { &*self.real }
    }

    fn disk_of_both(&self, from: &Path, to: &Path) -> io::Result<&dyn Disk> {
        if from.starts_with(MEMORY_ROOT) == to.starts_with(MEMORY_ROOT) {
            return Ok(self.disk_of(from));
        }
        let why = format!("only one of {} and {} is in memory", from.display(), to.display());
        Err(io::Error::new(io::ErrorKind::Unsupported, why))
    }
}

// A method that is left to its default would turn an optimization off for the streams on the real disk.
#[warn(clippy::missing_trait_methods)]
impl Disk for WithMemory {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk_of(path).create(path)
    }

    fn create_preallocated(&self, path: &Path, len: u64) -> io::Result<()> {
        self.disk_of(path).create_preallocated(path, len)
    }

    fn trim(&self, path: &Path) -> io::Result<()> {
        self.disk_of(path).trim(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk_of(path).open(path)
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk_of(path).open_read(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk_of_both(from, to)?.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk_of_both(from, to)?.hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk_of(path).remove(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk_of(path).remove_dir_all(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk_of(path).create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        self.disk_of(dir).list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk_of(dir).sync_dir(dir)
    }

    fn hold_dir(&self, dir: &Path) -> io::Result<Option<SyncDir>> {
        self.disk_of(dir).hold_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        self.disk_of(path).lock(path)
    }

    fn available_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk_of(path).available_bytes(path)
    }

    fn is_syncing(&self) -> bool {
        self.real.is_syncing()
    }
}
