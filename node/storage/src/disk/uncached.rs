//! Large writes that bypass the page cache with `O_DIRECT`, because allocating and reclaiming its pages is their main
//! CPU cost (ADR 31). They still need an fsync.
//!
//! Only whole pages are written directly. A partial first page and the last page go through the cache, so no write has
//! to read the disk. The parts are written in order, so a killed process still leaves a prefix, which recovery relies
//! on.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::{Duration, Instant};

use headwater_platform::{Journal, platform};
use rustix::io::Errno;

/// Below this size, waiting for the device costs more than the pages of the cache do.
pub(crate) const UNCACHED_BYTES_MIN: usize = 96 << 10;
/// The most that one system call writes.
const BUFFER_BYTES: usize = 1 << 20;
/// A write is slow if it takes longer than this, plus as long again for each MiB.
const SLOW: Duration = Duration::from_millis(10);
/// After a slow write, the thread uses the page cache for this multiple of the excess time.
const BACKOFF_FACTOR: u32 = 10;
const BACKOFF_MAX: Duration = Duration::from_secs(10);

thread_local! {
    static WRITER: RefCell<Writer> = RefCell::default();
}

#[derive(Default)]
struct Writer {
    /// Holds an aligned part of [`BUFFER_BYTES`].
    buffer: Vec<u8>,
    /// Until this time, writes use the page cache. While the device is the bottleneck, the cache's buffering matters
    /// more than its CPU cost.
    cached_until: Option<Instant>,
    /// The device that was written last, and whether its file system has a journal.
    journal: Option<(u64, Journal)>,
}

impl Writer {
    /// Whether a direct write is safe here. Direct writes between cached pages split a file's extents, and ext4 without
    /// a journal can lose a whole file whose extent tree grows just before a power loss. Overwriting splits none.
    fn is_safe(&mut self, file: &File, offset: u64, len: usize) -> io::Result<bool> {
        let device = file.metadata()?.dev();
        if self.journal.is_none_or(|(known, _)| known != device) {
            self.journal = Some((device, platform().journal(file)?));
        }
        Ok(self.journal == Some((device, Journal::Present)) || platform().is_written(file, offset, len as u64))
    }
}

/// Writes all slices from `offset` on. Returns false, having written nothing, if the caller is to use the cache
/// instead.
pub(super) fn write(file: &File, offset: u64, slices: &[IoSlice<'_>]) -> io::Result<bool> {
    let len: usize = slices.iter().map(|slice| slice.len()).sum();
    WRITER.with_borrow_mut(|writer| {
        let begun = Instant::now();
        if len < UNCACHED_BYTES_MIN || writer.cached_until.is_some_and(|until| begun < until) {
            return Ok(false);
        }
        if !writer.is_safe(file, offset, len).unwrap_or(false) {
            return Ok(false);
        }
        // `O_DIRECT` applies to a whole descriptor, and readers share the caller's.
        let Some(direct) = platform().reopen_direct(file) else {
            writer.cached_until = Some(begun + BACKOFF_MAX);
            return Ok(false);
        };
        let is_supported = copy(slices, offset, &mut writer.buffer, file, &direct)?;
        let pause = if is_supported { backoff(len, begun.elapsed()) } else { BACKOFF_MAX };
        writer.cached_until = Some(Instant::now() + pause);
        Ok(true)
    })
}

fn backoff(len: usize, took: Duration) -> Duration {
    let allowed = SLOW.mul_f64(1.0 + len as f64 / f64::from(1 << 20));
    (took.saturating_sub(allowed) * BACKOFF_FACTOR).min(BACKOFF_MAX)
}

/// Returns whether the file system accepted the direct writes. Those that it rejects go through the cache.
fn copy(slices: &[IoSlice<'_>], mut at: u64, buffer: &mut Vec<u8>, cached: &File, direct: &File) -> io::Result<bool> {
    let page = rustix::param::page_size();
    if buffer.is_empty() {
        *buffer = vec![0; BUFFER_BYTES + page];
    }
    let start = buffer.as_ptr().align_offset(page);
    let (mut parts, mut part) = (slices.iter(), &[][..]);
    let (mut left, mut is_supported) = (slices.iter().map(|slice| slice.len()).sum::<usize>(), true);
    while left > 0 {
        let len = match (at % page as u64) as usize {
            0 if left > page => ((left - 1) / page * page).min(BUFFER_BYTES),
            within => left.min(page - within),
        };
        let (chunk, mut filled) = (&mut buffer[start..start + len], 0);
        while filled < len {
            if part.is_empty() {
                part = parts.next().expect("the slices hold the bytes that are left");
            }
            let piece = part.split_off(..part.len().min(len - filled)).expect("within the part");
            chunk[filled..filled + piece.len()].copy_from_slice(piece);
            filled += piece.len();
        }
        match (is_supported && len >= page && len < left).then(|| direct.write_all_at(chunk, at)) {
            Some(Err(error)) if Errno::from_io_error(&error) == Some(Errno::INVAL) => {
                is_supported = false;
                cached.write_all_at(chunk, at)?;
            }
            Some(written) => written?,
            None => cached.write_all_at(chunk, at)?,
        }
        (at, left) = (at + len as u64, left - len);
    }
    Ok(is_supported)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, RealDisk, read_file};

    fn assume(path: &std::path::Path, journal: Journal) {
        WRITER.set(Writer { journal: Some((path.metadata().unwrap().dev(), journal)), ..Writer::default() });
    }

    #[test]
    fn without_a_journal_only_overwrites_are_direct() {
        for journal in [Journal::Missing, Journal::Unknown] {
            let dir = tempfile::tempdir().unwrap();
            let (path, len) = (dir.path().join("file"), UNCACHED_BYTES_MIN as u64);
            let file = File::create(&path).unwrap();
            file.write_all_at(&vec![1; 2 * UNCACHED_BYTES_MIN], 0).unwrap();
            assume(&path, journal);
            let is_direct = |offset| write(&file, offset, &[IoSlice::new(&vec![2; UNCACHED_BYTES_MIN])]).unwrap();
            assert_eq!([2 * len, len + 1, len].map(is_direct), [false, false, true]);
        }
    }

    #[test]
    fn any_offset_and_length_reads_back_between_cached_writes() {
        // The second is usually a tmpfs, which has no device to write to.
        for root in [std::env::temp_dir(), "/dev/shm".into()] {
            let dir = tempfile::tempdir_in(root).unwrap();
            let path = dir.path().join("file");
            let (file, mut expected) = (RealDisk.create(&path).unwrap(), Vec::new());
            let min = UNCACHED_BYTES_MIN;
            for (nth, len) in (0..).zip([min, 1, min - 1, min + 1, 4095, 2 * BUFFER_BYTES + 5, 4091, min + 4096, 77]) {
                let bytes: Vec<u8> = (0..len as u64).map(|n| headwater_core::hash::mix64(n, nth) as u8).collect();
                let slices: Vec<_> = bytes.chunks(5003).flat_map(|part| [part, &[]]).map(IoSlice::new).collect();
                assume(&path, Journal::Present);
                file.write_uncached_at(expected.len() as u64, &slices).unwrap();
                expected.extend(bytes);
                assert!(read_file(&RealDisk, &path).unwrap() == expected, "write {nth} in {}", path.display());
            }
        }
    }

    #[test]
    fn the_last_page_stays_cached_even_if_it_is_whole() {
        let dir = tempfile::tempdir().unwrap();
        let (file, len) = (RealDisk.create(&dir.path().join("file")).unwrap(), 2 * UNCACHED_BYTES_MIN as u64);
        file.write_at(0, b"x").unwrap();
        assume(&dir.path().join("file"), Journal::Present);
        let can_tell = file.try_read_at(0, &mut [0]);
        file.write_uncached_at(0, &[IoSlice::new(&vec![7; len as usize])]).unwrap();
        assert_eq!(file.try_read_at(len - 1, &mut [0]), can_tell);
    }

    #[test]
    fn a_slow_direct_write_pauses_direct_writes_for_ten_times_the_excess() {
        let pause = |ms| backoff(1 << 20, Duration::from_millis(ms)).as_millis();
        assert_eq!([1, 20, 70, 60_000].map(pause), [0, 0, 500, 10_000]);
    }
}
