//! Fault injection for process tests, in debug builds: a disk that fails, stalls or kills the process according to a
//! file of rules.
//!
//! The file holds one rule per line, and may change or be removed at any time:
//!
//! ```text
//! sync wal/      delay 50     every sync of a file under a path with "wal/" in it takes 50 ms longer
//! read blocks/   hang         such operations wait until the rule is removed
//! write blocks/  fail EIO     also ENOSPC and EROFS
//! any streams/   kill 7       the process kills itself just before the seventh such operation from now
//! ```
//!
//! Operations are `write` (content and length of files), `sync` (of files), `name` (create, link, rename, remove),
//! `syncdir`, `read` and `any`, which is all but `read`. A file under a `read` rule is never in the page cache. A write
//! that may bypass the page cache also matches `direct`.
//!
//! A sync stalls after the real one, so it does not cover what is written meanwhile. Other operations stall first.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;

use super::{Disk, DiskEntry, DiskFile, LockGuard};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Op {
    Write,
    Direct,
    Sync,
    Name,
    SyncDir,
    Read,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Act {
    Delay(Duration),
    Hang,
    Fail(Errno),
    /// Holds the number of matching operations that are left.
    Kill(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    /// `None` matches every operation except reads.
    op: Option<Op>,
    part: String,
    act: Act,
}

impl Rule {
    fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (op, part, act, value) = match words[..] {
            [op, part, act] => (op, part, act, ""),
            [op, part, act, value] => (op, part, act, value),
            _ => return None,
        };
        let op = match op {
            "write" => Some(Op::Write),
            "direct" => Some(Op::Direct),
            "sync" => Some(Op::Sync),
            "name" => Some(Op::Name),
            "syncdir" => Some(Op::SyncDir),
            "read" => Some(Op::Read),
            "any" => None,
            _ => return None,
        };
        let act = match (act, value) {
            ("delay", ms) => Act::Delay(Duration::from_millis(ms.parse().ok()?)),
            ("hang", "") => Act::Hang,
            ("fail", "EIO") => Act::Fail(Errno::IO),
            ("fail", "ENOSPC") => Act::Fail(Errno::NOSPC),
            ("fail", "EROFS") => Act::Fail(Errno::ROFS),
            ("kill", nth) => Act::Kill(nth.parse().ok()?),
            _ => return None,
        };
        Some(Self { op, part: part.to_owned(), act })
    }

    fn applies_to(&self, op: Op, path: &str) -> bool {
        self.op.map_or(!matches!(op, Op::Read | Op::Direct), |own| own == op) && path.contains(&self.part)
    }
}

#[derive(Debug, Default)]
struct Rules {
    written: Option<SystemTime>,
    rules: Vec<Rule>,
}

#[derive(Debug)]
struct Faults {
    file: PathBuf,
    rules: Mutex<Rules>,
}

impl Faults {
    fn current(&self) -> MutexGuard<'_, Rules> {
        let written = std::fs::metadata(&self.file).and_then(|meta| meta.modified()).ok();
        let mut rules = self.rules.lock();
        if rules.written != written {
            #[expect(clippy::disallowed_methods, reason = "the rules are not a store file")]
            let text = std::fs::read_to_string(&self.file).unwrap_or_default();
            *rules = Rules { written, rules: text.lines().filter_map(Rule::parse).collect() };
        }
        rules
    }

    fn sync(&self, op: Op, path: &Path, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let stalls = |rule: &Rule| matches!(rule.act, Act::Delay(_) | Act::Hang);
        if self.current().rules.iter().any(|rule| stalls(rule) && rule.applies_to(op, &path.to_string_lossy())) {
            sync().and_then(|()| self.apply(op, path))
        } else {
            self.apply(op, path).and_then(|()| sync())
        }
    }

    /// Applies the rules that match an operation.
    fn apply(&self, op: Op, path: &Path) -> io::Result<()> {
        let path = path.to_string_lossy();
        let mut rules = self.current();
        while rules.rules.iter().any(|rule| rule.act == Act::Hang && rule.applies_to(op, &path)) {
            drop(rules);
            std::thread::sleep(Duration::from_millis(10));
            rules = self.current();
        }
        let mut delay = Duration::ZERO;
        for rule in rules.rules.iter_mut().filter(|rule| rule.applies_to(op, &path)) {
            match &mut rule.act {
                Act::Delay(time) => delay += *time,
                Act::Hang => {}
                Act::Fail(errno) => return Err((*errno).into()),
                Act::Kill(left) => {
                    *left = left.saturating_sub(1);
                    if *left == 0 {
                        let own = rustix::process::getpid();
                        let _sent = rustix::process::kill_process(own, rustix::process::Signal::KILL);
                    }
                }
            }
        }
        drop(rules);
        if !delay.is_zero() {
            std::thread::sleep(delay);
        }
        Ok(())
    }
}

/// A disk that follows a file of fault rules.
pub(crate) struct FaultyDisk {
    disk: Arc<dyn Disk>,
    faults: Arc<Faults>,
}

struct FaultyFile {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    faults: Arc<Faults>,
}

impl FaultyDisk {
    pub(crate) fn new(disk: Arc<dyn Disk>, file: PathBuf) -> Self {
        Self { disk, faults: Arc::new(Faults { file, rules: Mutex::default() }) }
    }

    fn wrap(&self, file: Arc<dyn DiskFile>, path: &Path) -> Arc<dyn DiskFile> {
        Arc::new(FaultyFile { file, path: path.to_owned(), faults: Arc::clone(&self.faults) })
    }
}

impl Disk for FaultyDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.faults.apply(Op::Name, path)?;
        Ok(self.wrap(self.disk.create(path)?, path))
    }

    fn create_preallocated(&self, path: &Path, len: u64) -> io::Result<()> {
        self.faults.apply(Op::Name, path)?;
        self.disk.create_preallocated(path, len)
    }

    fn trim(&self, path: &Path) -> io::Result<()> {
        self.disk.trim(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(self.disk.open(path)?, path))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.faults.apply(Op::Read, path)?;
        Ok(self.wrap(self.disk.open_read(path)?, path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.faults.apply(Op::Name, to)?;
        self.disk.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.faults.apply(Op::Name, to)?;
        self.disk.hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.faults.apply(Op::Name, path)?;
        self.disk.remove(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.faults.apply(Op::Name, path)?;
        self.disk.remove_dir_all(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.faults.apply(Op::Name, path)?;
        self.disk.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        self.disk.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.faults.sync(Op::SyncDir, dir, || self.disk.sync_dir(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        self.disk.lock(path)
    }

    fn available_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.available_bytes(path)
    }

    fn is_syncing(&self) -> bool {
        self.disk.is_syncing()
    }
}

impl DiskFile for FaultyFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.faults.apply(Op::Write, &self.path)?;
        self.file.write_at(offset, bytes)
    }

    fn write_vectored_at(&self, offset: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.faults.apply(Op::Write, &self.path)?;
        self.file.write_vectored_at(offset, slices)
    }

    fn write_uncached_at(&self, offset: u64, slices: &[IoSlice<'_>]) -> io::Result<bool> {
        self.faults.apply(Op::Write, &self.path)?;
        self.faults.apply(Op::Direct, &self.path)?;
        self.file.write_uncached_at(offset, slices)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.faults.apply(Op::Read, &self.path)?;
        self.file.read_at(offset, buf)
    }

    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> bool {
        let path = self.path.to_string_lossy();
        let has_rule = self.faults.current().rules.iter().any(|rule| rule.applies_to(Op::Read, &path));
        !has_rule && self.file.try_read_at(offset, buf)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.faults.sync(Op::Sync, &self.path, || self.file.sync_data())
    }

    fn begin_writeback(&self, offset: u64, len: u64) {
        self.file.begin_writeback(offset, len);
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn name_count(&self) -> io::Result<u64> {
        self.file.name_count()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.faults.apply(Op::Write, &self.path)?;
        self.file.set_len(len)
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        self.faults.apply(Op::Write, &self.path)?;
        self.file.reserve(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{RealDisk, SimDisk, publish, read_file};

    #[test]
    fn rules_apply_only_while_their_file_exists() {
        let dir = tempfile::tempdir().unwrap();
        let rules = dir.path().join("faults");
        let disk = FaultyDisk::new(Arc::new(SimDisk::new()), rules.clone());
        let blocks = Path::new("/store/blocks");
        disk.create_dir_all(blocks).unwrap();
        let file = disk.create(&blocks.join("1.blk")).unwrap();
        file.write_at(0, b"x").unwrap();
        RealDisk
            .create(&rules)
            .unwrap()
            .write_at(0, b"sync blocks/ fail EIO\nwrite wal/ fail ENOSPC\nnonsense\n")
            .unwrap();
        file.write_at(0, b"y").unwrap();
        assert_eq!(file.sync_data().unwrap_err().raw_os_error(), Some(Errno::IO.raw_os_error()));
        disk.remove(&blocks.join("1.blk")).unwrap();
        RealDisk.remove(&rules).unwrap();
        file.sync_data().unwrap();
    }

    #[test]
    fn a_stalled_sync_does_not_cover_what_is_written_meanwhile() {
        let temp = tempfile::tempdir().unwrap();
        let (sim, rules) = (SimDisk::new(), temp.path().join("faults"));
        let (dir, path, late) = (Path::new("/d"), Path::new("/d/f"), Path::new("/d/late"));
        let disk = FaultyDisk::new(Arc::new(sim.clone()), rules.clone());
        disk.create_dir_all(dir).unwrap();
        let file = disk.create(path).unwrap();
        file.write_at(0, b"early").unwrap();
        publish(&RealDisk, &rules, b"sync /d hang\nsyncdir /d hang").unwrap();
        let (before, deadline) = (sim.ops(), std::time::Instant::now() + Duration::from_secs(60));
        std::thread::scope(|scope| {
            scope.spawn(|| file.sync_data().unwrap());
            scope.spawn(|| disk.sync_dir(dir).unwrap());
            while sim.ops() < before + 2 && std::time::Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(1));
            }
            file.write_at(5, b" late").unwrap();
            disk.create(late).unwrap();
            RealDisk.remove(&rules).unwrap();
        });
        sim.crash(0);
        assert_eq!((read_file(&sim, path).unwrap(), sim.open(late).is_ok()), (b"early".to_vec(), false));
    }

    #[test]
    fn any_matches_every_operation_except_reads() {
        let rule = Rule::parse("any streams/ kill 3").unwrap();
        assert_eq!(rule.act, Act::Kill(3));
        for (op, about) in
            [(Op::Write, true), (Op::Sync, true), (Op::Name, true), (Op::SyncDir, true), (Op::Read, false)]
        {
            assert_eq!(rule.applies_to(op, "/s/streams/1/blocks"), about);
        }
        assert!(!rule.applies_to(Op::Write, "/s/wal/1"));
        assert_eq!(Rule::parse("sync wal/ delay ten"), None);
    }
}
