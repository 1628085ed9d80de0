//! Scrubbing: rereads a block and verifies its header page and every frame that the checkpoint covers. It needs no open
//! store, and runs concurrently with the thread that owns the files.
//!
//! Meanwhile a block may be removed, or the directory replaced or deleted. So an error counts as corruption only if the
//! reloaded checkpoint still lists the block, and a second read fails too.

use std::io;
use std::path::Path;

use bytes::Bytes;
use headwater_core::frame::{Frame, HEADER_LEN};
use headwater_core::ids::StreamId;

use super::READ_AHEAD_BYTES;
use super::format::{HEADER_PAGE, check_header, path};
use super::open::frame_at;
use crate::checkpoint::{BlockExtent, Checkpoint};
use crate::disk::{Disk, DiskFile};
use crate::envelope::FileError;
use crate::wal::record::u32_at;

/// Called with the size of each read, which is at most 256 KiB or one frame, whichever is larger. It may sleep to limit
/// the rate, and returns `false` to stop the scrub.
pub type Pace<'a> = dyn FnMut(u64) -> bool + 'a;

/// The result of a scrub that found no corruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scrubbed {
    /// The block is intact.
    Whole,
    /// The read failed, but the checkpoint no longer lists this block, or cannot be read itself.
    Gone,
    /// [`Pace`] stopped the scrub.
    Stopped,
}

/// Reads the block `extent`, which the checkpoint in the stream's directory `dir` listed, and checks every checksum.
///
/// # Errors
/// [`FileError::Damaged`] with file, offset, expected and found; [`FileError::Io`] if the disk cannot read.
pub fn scrub_block(
    disk: &dyn Disk,
    dir: &Path,
    stream: StreamId,
    extent: BlockExtent,
    pace: &mut Pace<'_>,
) -> Result<Scrubbed, FileError> {
    let Err(first) = read_back(disk, dir, stream, extent, pace) else { return Ok(Scrubbed::Whole) };
    if matches!(first, ScrubError::Stopped) {
        return Ok(Scrubbed::Stopped);
    }
    // A corrupt checkpoint is not this block's error. It is reported when the stream is opened.
    let listed =
        Checkpoint::load_without_image(disk, dir).ok().flatten().filter(|checkpoint| checkpoint.stream == stream);
    let Some(now) = listed.and_then(|now| now.blocks.into_iter().find(|now| now.block == extent.block)) else {
        return Ok(Scrubbed::Gone);
    };
    match read_back(disk, dir, stream, now, pace) {
        Ok(()) => Ok(Scrubbed::Whole),
        Err(ScrubError::Stopped) => Ok(Scrubbed::Stopped),
        Err(ScrubError::Bad(error)) => Err(error),
    }
}

/// Reads an open block file, called `path`, and checks every checksum up to where `extent` ends.
///
/// # Errors
/// As [`scrub_block`].
pub fn check_block(file: &dyn DiskFile, path: &Path, stream: StreamId, extent: BlockExtent) -> Result<(), FileError> {
    read_frames(file, path, stream, extent, &mut |_, _| {})
}

/// As [`check_block`], and calls `each` with every frame and its offset.
pub(super) fn read_frames(
    file: &dyn DiskFile,
    path: &Path,
    stream: StreamId,
    extent: BlockExtent,
    each: &mut dyn FnMut(u64, &Frame),
) -> Result<(), FileError> {
    read_frames_from(file, path, stream, extent, None, each)
}

/// As [`read_frames`]. With `start`, it begins at the frame with that offset, and does not check the header.
pub(super) fn read_frames_from(
    file: &dyn DiskFile,
    path: &Path,
    stream: StreamId,
    extent: BlockExtent,
    start: Option<u64>,
    each: &mut dyn FnMut(u64, &Frame),
) -> Result<(), FileError> {
    match read_file(file, path, stream, extent, start, &mut |_| true, each) {
        Err(ScrubError::Bad(error)) => Err(error),
        Ok(()) | Err(ScrubError::Stopped) => Ok(()),
    }
}

enum ScrubError {
    Stopped,
    Bad(FileError),
}

fn read_back(
    disk: &dyn Disk,
    dir: &Path,
    stream: StreamId,
    extent: BlockExtent,
    pace: &mut Pace<'_>,
) -> Result<(), ScrubError> {
    let BlockExtent { block, valid_bytes } = extent;
    let path = path(&dir.join("blocks"), block);
    match disk.open_read(&path) {
        Ok(file) => read_file(file.as_ref(), &path, stream, extent, None, pace, &mut |_, _| {}),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let expected = format!("a block of {valid_bytes} bytes");
            Err(ScrubError::Bad(FileError::damaged(&path, 0, expected, "no file")))
        }
        Err(error) => Err(ScrubError::Bad(FileError::io("open", &path, error))),
    }
}

fn read_file(
    file: &dyn DiskFile,
    path: &Path,
    stream: StreamId,
    extent: BlockExtent,
    start: Option<u64>,
    pace: &mut Pace<'_>,
    each: &mut dyn FnMut(u64, &Frame),
) -> Result<(), ScrubError> {
    let BlockExtent { block, valid_bytes } = extent;
    let damaged =
        |offset, expected: String, found: String| ScrubError::Bad(FileError::damaged(path, offset, expected, found));
    let mut read = |at: u64, len: u64, buffer: Bytes| -> Result<Bytes, ScrubError> {
        if !pace(len) {
            return Err(ScrubError::Stopped);
        }
        let bytes = read_up_to(file, at, len, buffer).map_err(|error| FileError::io("read", path, error));
        let bytes = bytes.map_err(ScrubError::Bad)?;
        let got = bytes.len() as u64;
        // A short header page is reported by `check_header`.
        (got == len || at == 0)
            .then_some(bytes)
            .ok_or_else(|| damaged(at + got, format!("{valid_bytes} bytes"), format!("{} bytes", at + got)))
    };
    let mut bytes = Bytes::new();
    if start.is_none() {
        bytes = read(0, HEADER_PAGE, bytes)?;
        check_header(&bytes, stream, block).map_err(|(at, expected, found)| damaged(at, expected, found))?;
    }
    let mut at = start.unwrap_or(HEADER_PAGE);
    while at < valid_bytes {
        let left = valid_bytes - at;
        bytes = read(at, left.min(READ_AHEAD_BYTES as u64), bytes)?;
        let first = if bytes.len() < HEADER_LEN { 0 } else { u64::from(u32_at(&bytes, 0)) };
        if first > bytes.len() as u64 && first <= left {
            bytes = read(at, first, bytes)?;
        }
        let mut done = 0;
        while done < bytes.len() {
            match frame_at(&bytes, done, stream) {
                Ok(frame) => {
                    each(at + done as u64, &frame);
                    done += frame.bytes().len();
                }
                // The frame crosses the end of this read. The next read starts with it.
                Err(_) if done > 0 && (bytes.len() as u64) < left => break,
                Err(found) => {
                    return Err(damaged(at + done as u64, "a frame the checkpoint covers".into(), found.to_string()));
                }
            }
        }
        at += done as u64;
    }
    Ok(())
}

/// Returns fewer bytes only at the end of the file. Reuses the memory of `buffer` unless it is shared.
fn read_up_to(file: &dyn DiskFile, at: u64, len: u64, buffer: Bytes) -> io::Result<Bytes> {
    let mut bytes = buffer.try_into_mut().unwrap_or_default();
    bytes.resize(usize::try_from(len).map_err(io::Error::other)?, 0);
    let got = file.read_at(at, &mut bytes)?;
    bytes.truncate(got);
    Ok(bytes.freeze())
}
