//! The implementation of [`Disk`] on the operating system's files.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::marker::PhantomData;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use headwater_platform::platform;
use rustix::fs::{FlockOperation, flock, statvfs};
use rustix::io::Errno;

use super::{Disk, DiskEntry, DiskFile, LockGuard, SyncDir, guard, uncached};

/// Slices per `pwritev` call: the kernel's `IOV_MAX`.
const SLICES_MAX: usize = 1024;
/// A file may take less than this beyond its length for the file system's own metadata.
const TRIM_BYTES_MIN: u64 = 64 << 10;

/// Syncs under way in this process.
static SYNCS: AtomicUsize = AtomicUsize::new(0);

#[cfg(debug_assertions)]
thread_local! {
    static FORBIDDEN: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Marks a section during which other threads wait for this one, so it must not sync. In a debug build a sync on this
/// thread then panics. The guard costs nothing in other builds.
#[derive(Debug)]
pub struct NoSyncs(PhantomData<*const ()>);

impl NoSyncs {
    /// Applies to the calling thread until the guard is dropped.
    #[must_use]
    pub fn begin() -> Self {
        #[cfg(debug_assertions)]
        FORBIDDEN.set(FORBIDDEN.get() + 1);
        Self(PhantomData)
    }
}

impl Drop for NoSyncs {
    fn drop(&mut self) {
        #[cfg(debug_assertions)]
        FORBIDDEN.set(FORBIDDEN.get() - 1);
    }
}

/// Runs a sync and counts it as in progress. There is no retry on `EINTR`: these calls do not return it, and a failed
/// sync is never repeated (I-6).
fn counted(sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    #[cfg(debug_assertions)]
    assert!(FORBIDDEN.get() == 0, "fsync while other threads wait for this one");
    SYNCS.fetch_add(1, Ordering::Relaxed);
    let result = sync();
    SYNCS.fetch_sub(1, Ordering::Relaxed);
    result
}

/// The operating system's files.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

/// `None` only while it is dropped.
struct RealFile(Option<File>);

impl Drop for RealFile {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(guard::close);
    }
}

struct FileLock {
    /// The lock lives as long as this descriptor.
    _file: File,
}

impl LockGuard for FileLock {}

fn create_new(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create_new(true).mode(0o640).open(path)
}

impl Disk for RealDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        guard::check("create");
        Ok(Arc::new(RealFile::new(create_new(path)?)))
    }

    fn create_preallocated(&self, path: &Path, len: u64) -> io::Result<()> {
        guard::check("create_preallocated");
        platform().preallocate_beyond_end(&create_new(path)?, len)
    }

    fn trim(&self, path: &Path) -> io::Result<()> {
        guard::check("trim");
        let metadata = fs::metadata(path)?;
        if metadata.blocks() * 512 < metadata.len() + TRIM_BYTES_MIN {
            return Ok(());
        }
        OpenOptions::new().write(true).open(path)?.set_len(metadata.len())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        guard::check("open");
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Arc::new(RealFile::new(file)))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        guard::check("open_read");
        Ok(Arc::new(RealFile::new(File::open(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        guard::check("rename");
        #[expect(clippy::disallowed_methods, reason = "this is the one place that renames; callers sync the directory")]
        fs::rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        guard::check("hard_link");
        fs::hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        guard::check("remove");
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        guard::check("remove_dir_all");
        match fs::remove_dir_all(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        guard::check("create_dir_all");
        let mut missing = Vec::new();
        let mut dir = path;
        while !dir.exists() {
            missing.push(dir);
            match dir.parent() {
                Some(parent) if !parent.as_os_str().is_empty() => dir = parent,
                _ => break,
            }
        }
        fs::create_dir_all(path)?;
        // Outermost first: a directory's own name is durable before anything is put into it.
        for dir in missing.into_iter().rev() {
            let parent = match dir.parent() {
                Some(parent) if !parent.as_os_str().is_empty() => parent,
                _ => Path::new("."),
            };
            self.sync_dir(parent)?;
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        guard::check("list");
        let mut entries = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            // Names that are not UTF-8 are not ours.
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            let meta = entry.metadata()?;
            let is_dir = meta.is_dir();
            entries.push(DiskEntry { name, is_dir, len: if is_dir { 0 } else { meta.len() } });
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        guard::check("sync_dir");
        let dir = File::open(dir)?;
        counted(|| platform().sync_dir(&dir))
    }

    fn hold_dir(&self, dir: &Path) -> io::Result<Option<SyncDir>> {
        guard::check("hold_dir");
        let dir = File::open(dir)?;
        Ok(Some(Box::new(move || counted(|| platform().sync_dir(&dir)))))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        guard::check("lock");
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o640).open(path)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(FileLock { _file: file }))
    }

    fn available_bytes(&self, path: &Path) -> io::Result<u64> {
        guard::check("available_bytes");
        let stat = statvfs(path)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn is_syncing(&self) -> bool {
        SYNCS.load(Ordering::Relaxed) > 0
    }
}

impl DiskFile for RealFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        guard::check("write_at");
        self.file().write_all_at(bytes, offset)
    }

    fn write_vectored_at(&self, mut offset: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        guard::check("write_vectored_at");
        for chunk in slices.chunks(SLICES_MAX) {
            let total: usize = chunk.iter().map(|slice| slice.len()).sum();
            let written = loop {
                match rustix::io::pwritev(self.file(), chunk, offset) {
                    Err(Errno::INTR) => {}
                    other => break other?,
                }
            };
            if written < total {
                self.write_rest(offset, chunk, written)?;
            }
            offset += total as u64;
        }
        Ok(())
    }

    fn write_uncached_at(&self, offset: u64, slices: &[IoSlice<'_>]) -> io::Result<bool> {
        guard::check("write_uncached_at");
        if uncached::write(self.file(), offset, slices)? {
            Ok(true)
        } else {
            self.write_vectored_at(offset, slices).map(|()| false)
        }
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        guard::check("read_at");
        let mut filled = 0;
        while filled < buf.len() {
            match self.file().read_at(&mut buf[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(got) => filled += got,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> bool {
        platform().read_cached(self.file(), offset, buf)
    }

    fn sync_data(&self) -> io::Result<()> {
        guard::check("sync_data");
        counted(|| platform().sync_data(self.file()))
    }

    fn begin_writeback(&self, offset: u64, len: u64) {
        guard::check("begin_writeback");
        platform().begin_writeback(self.file(), offset, len);
    }

    fn len(&self) -> io::Result<u64> {
        guard::check("len");
        Ok(self.file().metadata()?.len())
    }

    fn name_count(&self) -> io::Result<u64> {
        guard::check("name_count");
        Ok(self.file().metadata()?.nlink())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        guard::check("set_len");
        self.file().set_len(len)
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        guard::check("reserve");
        platform().preallocate(self.file(), len)
    }
}

impl RealFile {
    fn new(file: File) -> Self {
        // Updating the access time would make a cached read wait for the journal.
        platform().skip_access_time(&file);
        Self(Some(file))
    }

    fn file(&self) -> &File {
        self.0.as_ref().expect("the file is taken only on drop")
    }

    /// Completes a short vectored write, slice by slice.
    fn write_rest(&self, offset: u64, slices: &[IoSlice<'_>], written: usize) -> io::Result<()> {
        let mut skip = written;
        let mut at = offset;
        for slice in slices {
            if skip < slice.len() {
                self.file().write_all_at(&slice[skip..], at + skip as u64)?;
                skip = 0;
            } else {
                skip -= slice.len();
            }
            at += slice.len() as u64;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{publish, read_file};

    #[test]
    fn vectored_writes_beyond_the_slice_limit_arrive_whole_and_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = RealDisk.create(&path).unwrap();
        let parts: Vec<Vec<u8>> = (0..3000u32).map(|n| n.to_le_bytes().to_vec()).collect();
        let slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
        file.write_vectored_at(5, &slices).unwrap();
        file.sync_data().unwrap();
        let mut expected = vec![0; 5];
        expected.extend(parts.concat());
        assert_eq!(read_file(&RealDisk, &path).unwrap(), expected);
    }

    #[test]
    fn a_second_lock_is_refused_until_the_first_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let first = RealDisk.lock(&path).unwrap();
        let second = RealDisk.lock(&path).err().expect("must be refused");
        assert_eq!(second.kind(), io::ErrorKind::WouldBlock);
        drop(first);
        RealDisk.lock(&path).unwrap();
    }

    #[test]
    fn publish_replaces_and_leaves_no_temporary() {
        let dir = tempfile::tempdir().unwrap();
        let nested = dir.path().join("a/b");
        RealDisk.create_dir_all(&nested).unwrap();
        let path = nested.join("file");
        publish(&RealDisk, &path, b"one").unwrap();
        publish(&RealDisk, &path, b"two").unwrap();
        assert_eq!(read_file(&RealDisk, &path).unwrap(), b"two");
        let names: Vec<String> = RealDisk.list(&nested).unwrap().into_iter().map(|entry| entry.name).collect();
        assert_eq!(names, ["file"]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn trimming_frees_preallocated_space_and_keeps_the_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let allocated = || fs::metadata(&path).unwrap().blocks() * 512;
        RealDisk.create_preallocated(&path, 4 << 20).unwrap();
        RealDisk.open(&path).unwrap().write_at(0, &[7; 5000]).unwrap();
        assert!(allocated() >= 4 << 20);
        RealDisk.trim(&path).unwrap();
        assert!(allocated() < TRIM_BYTES_MIN, "{}", allocated());
        assert_eq!(read_file(&RealDisk, &path).unwrap(), [7; 5000]);
    }

    #[test]
    fn reserved_space_reads_as_zeros() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join("file")).unwrap();
        file.write_at(0, &[7; 100]).unwrap();
        file.reserve(5000).unwrap();
        let mut bytes = vec![1; 5000];
        assert_eq!(file.read_at(0, &mut bytes).unwrap(), 5000);
        assert_eq!(&bytes[..100], &[7; 100]);
        assert!(bytes[100..].iter().all(|byte| *byte == 0));
        assert!(RealDisk.available_bytes(dir.path()).unwrap() > 0);
    }

    /// The kernel rejects an fsync of `/dev/null`, which shows that it was asked for one.
    #[test]
    #[cfg(target_os = "linux")]
    fn every_sync_reaches_the_kernel() {
        let null = Path::new("/dev/null");
        let held = RealDisk.hold_dir(null).unwrap().unwrap();
        for result in [RealDisk.open_read(null).unwrap().sync_data(), RealDisk.sync_dir(null), held()] {
            assert_eq!(result.unwrap_err().raw_os_error(), Some(Errno::INVAL.raw_os_error()));
        }
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "fsync while other threads wait")]
    fn creating_a_directory_syncs_its_parent() {
        let dir = tempfile::tempdir().unwrap();
        let _no_syncs = NoSyncs::begin();
        RealDisk.create_dir_all(&dir.path().join("new")).unwrap();
    }
}
