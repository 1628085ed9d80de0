//! A simulated disk: bytes and names are volatile until synced, and every operation can be the last.
//!
//! A simulated power loss may do whatever POSIX allows, not only what one file system happens to do: unsynced writes
//! are kept or lost per 512-byte sector, in any combination, and so are unsynced names. A failed sync drops the dirty
//! bytes permanently, as Linux does, which catches code that retries it. Each handle that was open then reports it once.
//!
//! A sync takes no time, unless its caller gives it an earlier start with [`SimDisk::syncing_since`].

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::{Disk, DiskEntry, DiskFile, LockGuard};

/// Unit of a torn write, in bytes.
const SECTOR_BYTES: usize = 512;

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

#[derive(Clone, Default)]
struct Inode {
    content: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<Pending<ByteOp>>,
    failed_syncs: u64,
    preallocated: u64,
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

#[derive(Clone)]
enum ByteOp {
    Write { offset: usize, bytes: Vec<u8> },
    SetLen(usize),
}

#[derive(Clone)]
enum NameOp {
    Create {
        path: PathBuf,
        inode: u64,
    },
    Rename {
        from: PathBuf,
        to: PathBuf,
        inode: u64,
    },
    Remove {
        path: PathBuf,
    },
    /// `gone` holds the tree's inodes, so that files created later under the same path are not affected.
    RemoveTree {
        path: PathBuf,
        gone: BTreeSet<u64>,
    },
}

impl NameOp {
    fn dir(&self) -> Option<&Path> {
        match self {
            Self::Create { path, .. } | Self::Remove { path } | Self::RemoveTree { path, .. } => path.parent(),
            Self::Rename { to, .. } => to.parent(),
        }
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Create { path, inode } => {
                names.insert(path.clone(), *inode);
            }
            Self::Rename { from, to, inode } => {
                // The source may have a newer owner if an earlier rename was lost; leave that one alone.
                if names.get(from) == Some(inode) {
                    names.remove(from);
                }
                names.insert(to.clone(), *inode);
            }
            Self::Remove { path } => {
                names.remove(path);
            }
            Self::RemoveTree { gone, .. } => names.retain(|_, inode| !gone.contains(inode)),
        }
    }
}

impl ByteOp {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Write { offset, bytes: new } => put(bytes, *offset, new),
            Self::SetLen(len) => bytes.resize(*len, 0),
        }
    }
}

fn put(bytes: &mut Vec<u8>, offset: usize, new: &[u8]) {
    let end = offset + new.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[offset..end].copy_from_slice(new);
}

/// SplitMix64: enough randomness for choosing what a crash keeps, and the same on every machine.
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn coin(&mut self) -> bool {
        self.next() & 1 == 1
    }
}

/// Which unsynced changes survive a crash.
#[derive(Clone, Copy)]
enum Keep {
    Nothing,
    Everything,
    /// A prefix of the operations, the last one torn.
    Prefix,
    /// Each sector and each name is kept or lost independently.
    Random,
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

    /// Power loss: unsynced bytes and names are kept or lost as `seed` decides, open handles die, locks and
    /// injected faults are gone.
    pub fn crash(&self, seed: u64) {
        let mut rng = Rng(seed);
        let keep = match seed % 4 {
            0 => Keep::Nothing,
            1 => Keep::Everything,
            2 => Keep::Prefix,
            _ => Keep::Random,
        };
        let mut inner = self.inner.lock();
        for inode in inner.inodes.values_mut() {
            inode.crash(keep, &mut rng);
        }
        let mut names = std::mem::take(&mut inner.durable_names);
        let ops = std::mem::take(&mut inner.pending_names);
        let cut = match keep {
            Keep::Prefix => (rng.next() % (ops.len() as u64 + 1)) as usize,
            _ => ops.len(),
        };
        for (_, op) in &ops[..cut] {
            let kept = match keep {
                Keep::Nothing => false,
                Keep::Everything | Keep::Prefix => true,
                Keep::Random => rng.coin(),
            };
            if kept {
                op.apply(&mut names);
            }
        }
        inner.names.clone_from(&names);
        inner.durable_names = names;
        let renames = inner.pending_dir_renames.len();
        let undone = match keep {
            Keep::Nothing => renames,
            Keep::Everything => 0,
            Keep::Prefix | Keep::Random => (rng.next() % (renames as u64 + 1)) as usize,
        };
        for _ in 0..undone {
            let Some((from, to)) = inner.pending_dir_renames.pop() else { break };
            inner.move_tree(&to, &from);
        }
        inner.pending_dir_renames.clear();
        inner.restart();
    }

    /// Process crash: everything handed to the disk survives, open handles die.
    pub fn kill(&self) {
        self.inner.lock().restart();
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

    fn file(&self, inner: &Inner, inode: u64) -> Arc<dyn DiskFile> {
        let inode = inner.resolve(inode);
        let failed_syncs = AtomicU64::new(inner.inodes.get(&inode).map_or(0, |inode| inode.failed_syncs));
        Arc::new(SimFile { disk: self.clone(), inode, epoch: inner.epoch, failed_syncs })
    }
}

impl Inode {
    fn crash(&mut self, keep: Keep, rng: &mut Rng) {
        let pending = std::mem::take(&mut self.pending);
        let cut = match keep {
            Keep::Prefix => (rng.next() % (pending.len() as u64 + 1)) as usize,
            _ => pending.len(),
        };
        for (nth, (_, op)) in pending.iter().enumerate() {
            match (keep, op) {
                (Keep::Nothing, _) => {}
                (Keep::Everything, op) => op.apply(&mut self.durable),
                (Keep::Prefix, op) if nth < cut => op.apply(&mut self.durable),
                (Keep::Prefix, ByteOp::Write { offset, bytes }) if nth == cut => {
                    let sectors = bytes.len().div_ceil(SECTOR_BYTES) as u64;
                    let kept = (rng.next() % (sectors + 1)) as usize * SECTOR_BYTES;
                    // Sectors are aligned in the file, not in the buffer.
                    let kept = kept.saturating_sub(offset % SECTOR_BYTES).min(bytes.len());
                    put(&mut self.durable, *offset, &bytes[..kept]);
                }
                (Keep::Prefix, _) => {}
                (Keep::Random, ByteOp::SetLen(len)) => {
                    if rng.coin() {
                        self.durable.resize(*len, 0);
                    }
                }
                (Keep::Random, ByteOp::Write { offset, bytes }) => {
                    let mut at = 0;
                    while at < bytes.len() {
                        let to_boundary = SECTOR_BYTES - (offset + at) % SECTOR_BYTES;
                        let end = (at + to_boundary).min(bytes.len());
                        if rng.coin() {
                            put(&mut self.durable, offset + at, &bytes[at..end]);
                        }
                        at = end;
                    }
                }
            }
        }
        self.content.clone_from(&self.durable);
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
    fn restart(&mut self) {
        self.epoch += 1;
        self.locks.clear();
        self.faults.clear();
        self.stop_at = None;
        let used: BTreeSet<u64> = self.names.values().chain(self.durable_names.values()).copied().collect();
        let pending: BTreeSet<u64> = self
            .pending_names
            .iter()
            .filter_map(|(_, op)| match op {
                NameOp::Create { inode, .. } | NameOp::Rename { inode, .. } => Some(*inode),
                NameOp::Remove { .. } | NameOp::RemoveTree { .. } => None,
            })
            .collect();
        let kept: BTreeSet<u64> = used.union(&pending).map(|inode| self.resolve(*inode)).collect();
        self.inodes.retain(|inode, _| kept.contains(inode));
    }

    /// Returns the new name's number.
    fn add_name(&mut self, path: &Path) -> io::Result<u64> {
        let dir = path.parent().unwrap_or(Path::new(""));
        if !self.dirs.contains(dir) {
            return Err(not_found(dir));
        }
        if self.names.contains_key(path) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, path.display().to_string()));
        }
        let inode = self.next_inode;
        self.next_inode += 1;
        self.names.insert(path.to_owned(), inode);
        self.change_name(NameOp::Create { path: path.to_owned(), inode });
        Ok(inode)
    }

    /// Notes the effect of the operation that has begun last.
    fn change_name(&mut self, op: NameOp) {
        self.pending_names.push((self.ops - 1, op));
    }

    fn named(&mut self, path: &Path) -> io::Result<&mut Inode> {
        let inode = self.resolve(*self.names.get(path).ok_or_else(|| not_found(path))?);
        self.inode(inode, self.epoch)
    }

    fn resolve(&self, number: u64) -> u64 {
        self.links.get(&number).copied().unwrap_or(number)
    }

    fn rename_dir(&mut self, from: &Path, to: &Path) {
        // The name is free only after its previous directory is removed, so that removal becomes durable first.
        let (before, pending): (Vec<_>, Vec<_>) = std::mem::take(&mut self.pending_names)
            .into_iter()
            .partition(|(_, op)| matches!(op, NameOp::RemoveTree { path, .. } if path == to));
        self.pending_names = pending;
        before.iter().for_each(|(_, op)| op.apply(&mut self.durable_names));
        self.move_tree(from, to);
        self.pending_dir_renames.push((from.to_owned(), to.to_owned()));
    }

    fn keep_dir_renames(&mut self, parent: Option<&Path>) {
        self.pending_dir_renames.retain(|(_, to)| to.parent() != parent);
    }

    fn move_tree(&mut self, from: &Path, to: &Path) {
        let moved = |path: &Path| path.strip_prefix(from).map_or_else(|_| path.to_owned(), |rest| to.join(rest));
        self.names = std::mem::take(&mut self.names).into_iter().map(|(path, inode)| (moved(&path), inode)).collect();
        self.durable_names =
            std::mem::take(&mut self.durable_names).into_iter().map(|(path, inode)| (moved(&path), inode)).collect();
        self.dirs = std::mem::take(&mut self.dirs).into_iter().map(|path| moved(&path)).collect();
        for (old, new) in &mut self.pending_dir_renames {
            if old.parent().is_some_and(|parent| parent.starts_with(from)) {
                (*old, *new) = (moved(old), moved(new));
            }
        }
        for (_, op) in &mut self.pending_names {
            match op {
                NameOp::Create { path, .. } | NameOp::Remove { path } | NameOp::RemoveTree { path, .. } => {
                    *path = moved(path);
                }
                NameOp::Rename { from, to, .. } => {
                    *from = moved(from);
                    *to = moved(to);
                }
            }
        }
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

impl Disk for SimDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut inner = self.inner.lock();
        let pass = inner.begin()?;
        let inode = inner.add_name(path)?;
        inner.inodes.insert(inode, Inode::default());
        done(&pass)?;
        Ok(self.file(&inner, inode))
    }

    fn create_preallocated(&self, path: &Path, len: u64) -> io::Result<()> {
        self.create(path)?;
        self.inner.lock().named(path)?.preallocated = len;
        Ok(())
    }

    fn trim(&self, path: &Path) -> io::Result<()> {
        self.inner.lock().named(path)?.preallocated = 0;
        Ok(())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let inner = self.inner.lock();
        let inode = *inner.names.get(path).ok_or_else(|| not_found(path))?;
        Ok(self.file(&inner, inode))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let pass = inner.begin()?;
        if from.parent() != to.parent() {
            return Err(io::Error::other("rename across directories is not part of the contract"));
        }
        if inner.dirs.contains(from) {
            inner.rename_dir(from, to);
            return done(&pass);
        }
        let inode = inner.names.remove(from).ok_or_else(|| not_found(from))?;
        inner.names.insert(to.to_owned(), inode);
        inner.change_name(NameOp::Rename { from: from.to_owned(), to: to.to_owned(), inode });
        done(&pass)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let source = inner.resolve(*inner.names.get(from).ok_or_else(|| not_found(from))?);
        let pass = inner.begin()?;
        let number = inner.add_name(to)?;
        inner.links.insert(number, source);
        done(&pass)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        if !inner.names.contains_key(path) {
            return Err(not_found(path));
        }
        let pass = inner.begin()?;
        inner.names.remove(path);
        inner.change_name(NameOp::Remove { path: path.to_owned() });
        done(&pass)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let pass = inner.begin()?;
        let now = inner.names.iter().chain(&inner.durable_names);
        let mut gone: BTreeSet<u64> = now.filter(|(name, _)| name.starts_with(path)).map(|(_, inode)| *inode).collect();
        gone.extend(inner.pending_names.iter().filter_map(|(_, op)| match op {
            NameOp::Create { path: name, inode } | NameOp::Rename { to: name, inode, .. } if name.starts_with(path) => {
                Some(*inode)
            }
            _ => None,
        }));
        inner.names.retain(|name, _| !name.starts_with(path));
        inner.change_name(NameOp::RemoveTree { path: path.to_owned(), gone });
        inner.dirs.retain(|dir| !dir.starts_with(path));
        done(&pass)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        if inner.dirs.contains(path) {
            return Ok(());
        }
        let pass = inner.begin()?;
        for dir in path.ancestors() {
            if inner.dirs.insert(dir.to_owned()) {
                inner.keep_dir_renames(dir.parent());
            }
        }
        done(&pass)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        let inner = self.inner.lock();
        if !inner.dirs.contains(dir) {
            return Err(not_found(dir));
        }
        let mut entries = Vec::new();
        let base_name = |path: &Path| path.file_name().map(|name| name.to_string_lossy().into_owned());
        for (path, inode) in inner.names.iter().filter(|(path, _)| path.parent() == Some(dir)) {
            let len = inner.inodes.get(&inner.resolve(*inode)).map_or(0, |inode| inode.content.len() as u64);
            entries.extend(base_name(path).map(|name| DiskEntry { name, is_dir: false, len }));
        }
        for path in inner.dirs.iter().filter(|path| path.parent() == Some(dir)) {
            entries.extend(base_name(path).map(|name| DiskEntry { name, is_dir: true, len: 0 }));
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let pass = inner.begin()?;
        // An interrupted sync guarantees nothing, so it has no effect here.
        done(&pass)?;
        let Inner { pending_names, durable_names, during_sync, .. } = &mut *inner;
        let is_concerned = |op: &NameOp| op.dir() == Some(dir);
        let count = covered(pending_names, during_sync, is_concerned);
        pending_names.extract_if(..count, |(_, op)| is_concerned(op)).for_each(|(_, op)| op.apply(durable_names));
        inner.keep_dir_renames(Some(dir));
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        let mut inner = self.inner.lock();
        if !inner.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock { disk: self.clone(), path: path.to_owned(), epoch: inner.epoch }))
    }

    fn available_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(if self.inner.lock().full { 0 } else { u64::MAX })
    }
}

struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    epoch: u64,
}

impl LockGuard for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut inner = self.disk.inner.lock();
        if inner.epoch == self.epoch {
            inner.locks.remove(&self.path);
        }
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

#[cfg(test)]
mod tests;
