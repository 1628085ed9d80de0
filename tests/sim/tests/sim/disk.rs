//! One process's view of its host's disk. It injects targeted faults, and rejects writes once the process is dead.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::anyhow;
use headwater_sim::Process;
use headwater_storage::disk::{Disk, DiskEntry, DiskFile, Fault, LockGuard, SimDisk};
use parking_lot::Mutex;

use crate::journal::Journal;

/// Every message of an in-memory stream has this in its subject, its id and its payload. No write may have it (I-16).
pub(crate) const MARKER: &str = "IN-MEMORY-";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Any,
    Write,
    Sync,
    /// Creating, renaming or removing.
    Name,
    SyncDir,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The process dies inside the operation that follows this many matching ones.
    KillAfter(u64),
    /// Every matching operation fails.
    Fail(Fault),
}

/// Applies to one kind of operation below a directory of the store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule(pub(crate) Op, pub(crate) &'static str, pub(crate) Effect);

pub(crate) fn store_path(relative: &str) -> PathBuf {
    Path::new("/store").join(relative)
}

#[derive(Clone)]
pub(crate) struct Mount {
    disk: SimDisk,
    process: Process,
    rule: Arc<Mutex<Option<Rule>>>,
    links: Links,
    journal: Arc<Journal>,
}

/// What becomes of the WAL's links to blocks.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Links {
    Work,
    /// The node may have sideloaded into a new block before it finds out.
    CannotBeShared,
    /// The node sideloads nothing.
    CannotBeCreated,
}

impl Mount {
    pub(crate) fn new(disk: SimDisk, process: Process, links: Links, journal: Arc<Journal>) -> Self {
        Self { disk, process, rule: Arc::default(), links, journal }
    }

    pub(crate) fn set_rule(&self, rule: Option<Rule>) {
        *self.rule.lock() = rule;
    }

    fn change<T>(&self, op: Op, path: &Path, change: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if self.process.is_killed() {
            return Err(io::Error::other("the process is dead"));
        }
        if let Some(Rule(target, dir, effect)) = &mut *self.rule.lock()
            && [Op::Any, op].contains(target)
            && path.starts_with(store_path(dir))
        {
            match effect {
                Effect::KillAfter(0) => self.disk.stop_after(0),
                Effect::KillAfter(left) => *left -= 1,
                Effect::Fail(fault) => self.disk.fail_op(0, *fault),
            }
        }
        let result = change();
        if self.disk.stopped() {
            self.process.kill();
        }
        result
    }

    /// Ends the run at the next poll if `bytes` have the [`MARKER`].
    fn check_unmarked(&self, path: &Path, bytes: &[u8]) {
        if let Some(at) = bytes.windows(MARKER.len()).position(|window| window == MARKER.as_bytes()) {
            let (host, seen) = (self.process.host(), bytes[at..bytes.len().min(at + 40)].escape_ascii());
            self.journal
                .check(Err(anyhow!("n{host} writes data of an in-memory stream to {}: {seen}", path.display())));
        }
    }

    fn file(&self, path: &Path, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(File { mount: self.clone(), path: path.to_owned(), file })
    }
}

impl Disk for Mount {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        if self.links == Links::CannotBeCreated && path.extension().is_some_and(|extension| extension == "link") {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(self.file(path, self.change(Op::Name, path, || self.disk.create(path))?))
    }

    fn create_preallocated(&self, path: &Path, _: u64) -> io::Result<()> {
        self.create(path).map(drop)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(path, self.disk.open(path)?))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open_read(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(Op::Name, to, || self.disk.rename(from, to))
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        if self.links != Links::Work && [from, to].iter().any(|path| path.starts_with(store_path("wal"))) {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        self.change(Op::Name, to, || self.disk.hard_link(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.change(Op::Name, path, || self.disk.remove(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.change(Op::Name, path, || self.disk.remove_dir_all(path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.change(Op::Name, path, || self.disk.create_dir_all(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        self.disk.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.change(Op::SyncDir, dir, || self.disk.sync_dir(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        self.disk.lock(path)
    }

    fn available_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.available_bytes(path)
    }
}

struct File {
    mount: Mount,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
}

impl DiskFile for File {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.mount.check_unmarked(&self.path, bytes);
        self.mount.change(Op::Write, &self.path, || self.file.write_at(offset, bytes))
    }

    fn write_vectored_at(&self, offset: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.write_at(offset, &slices.iter().map(|slice| &**slice).collect::<Vec<_>>().concat())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buf)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.mount.change(Op::Sync, &self.path, || self.file.sync_data())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn name_count(&self) -> io::Result<u64> {
        self.file.name_count()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.mount.change(Op::Write, &self.path, || self.file.set_len(len))
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        self.mount.change(Op::Write, &self.path, || self.file.reserve(len))
    }
}
