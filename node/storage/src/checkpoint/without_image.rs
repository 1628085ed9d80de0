//! Reads a checkpoint without holding its image, which can be as large as the state of the open stream.

use std::io;
use std::path::Path;

use bytes::Bytes;
use headwater_core::codec::{u32_at, u64_at};
use headwater_core::crc::crc32c_append;

use super::{Checkpoint, STREAM_MAGIC, VERSION};
use crate::disk::{Disk, DiskFile, read_exact_at};
use crate::envelope::{BODY_AT, CRC_AT, FileError, crc, seal};

/// A larger file is read in pieces of this size.
const PIECE_BYTES: u64 = 1 << 20;
/// The offset of the membership, which the snapshot metadata and the image follow.
const MEMBERSHIP_AT: usize = BODY_AT + 40;

impl Checkpoint {
    /// As [`load`](Self::load), but the image is only verified, and is empty in the result.
    ///
    /// # Errors
    /// If the disk fails or the file is damaged.
    #[doc(hidden)]
    pub fn load_without_image(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, FileError> {
        let path = Self::path(dir);
        match disk.open_read(&path) {
            Ok(file) => Self::read_without_image(&*file, &path).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(FileError::io("read", &path, error)),
        }
    }

    /// As [`load_without_image`](Self::load_without_image), from an open file; `path` is for error messages.
    ///
    /// # Errors
    /// If the disk fails or the file is damaged.
    #[doc(hidden)]
    pub fn read_without_image(file: &dyn DiskFile, path: &Path) -> Result<Self, FileError> {
        let bytes = file.len().and_then(|len| {
            // Decoding the whole file says what is wrong with it.
            let stripped = if len > PIECE_BYTES { strip_image(file, len) } else { None };
            stripped.map_or_else(|| read(file, 0, len), Ok)
        });
        let mut checkpoint = Self::decode(path, bytes.map_err(|error| FileError::io("read", path, error))?)?;
        checkpoint.state.image = Bytes::new();
        Ok(checkpoint)
    }
}

fn read(file: &dyn DiskFile, at: u64, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    read_exact_at(file, at, &mut bytes)?;
    Ok(bytes)
}

/// The same checkpoint with an empty image. `None` unless the file is intact.
fn strip_image(file: &dyn DiskFile, len: u64) -> Option<Vec<u8>> {
    let start = read(file, 0, PIECE_BYTES).ok()?;
    let mut found = crc(&start);
    for at in (PIECE_BYTES..len).step_by(PIECE_BYTES as usize) {
        found = crc32c_append(found, &read(file, at, PIECE_BYTES.min(len - at)).ok()?);
    }
    if found != u32_at(&start, CRC_AT) || !start.starts_with(STREAM_MAGIC) || u32_at(&start, 8) != VERSION {
        return None;
    }
    let end_of_field = |at: usize| -> Option<usize> {
        let field_len = u64_at(start.get(at..at.checked_add(8)?)?, 0);
        (at + 8).checked_add(usize::try_from(field_len).ok()?)
    };
    let image_at = end_of_field(end_of_field(MEMBERSHIP_AT)?)?;
    let blocks_at = end_of_field(image_at)? as u64;
    let blocks = read(file, blocks_at, len.checked_sub(blocks_at)?).ok()?;
    Some(seal(STREAM_MAGIC, VERSION, &[&start[BODY_AT..image_at], &[0_u8; 8][..], &blocks[..]].concat()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::tests::sample;
    use crate::disk::SimDisk;

    #[test]
    fn an_image_of_any_size_is_verified_and_left_out() {
        let (disk, dir) = (SimDisk::new(), Path::new("/s"));
        disk.create_dir_all(dir).unwrap();
        assert_eq!(Checkpoint::load_without_image(&disk, dir).unwrap(), None);
        let mut expected = sample();
        expected.state.image = Bytes::new();
        for len in [500, 5 * PIECE_BYTES / 2] {
            expected.publish_in_parts(&[Bytes::from(vec![7_u8; len as usize])], &disk, dir).unwrap();
            assert_eq!(Checkpoint::load_without_image(&disk, dir).unwrap().as_ref(), Some(&expected));
            let file = disk.open_read(&Checkpoint::path(dir)).unwrap();
            assert!(len < PIECE_BYTES || strip_image(&*file, file.len().unwrap()) == Some(expected.encode()));
            disk.flip_bit(&Checkpoint::path(dir), len, 0);
            assert!(Checkpoint::load_without_image(&disk, dir).is_err());
        }
    }
}
