//! The header of checkpoint files, which are replaced as a whole, and the error type of all store files.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | magic, per kind of file |
//! | 8 | 4 | `version` |
//! | 12 | 4 | `crc`: CRC32C of bytes 0..12 and 16.. |
//! | 16 | 8 | `len` of the body |
//! | 24 | … | body |
//!
//! These files are published by rename, so a torn one is never visible, and any mismatch is corruption.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use headwater_core::codec::{SharedReader, u32_at, u64_at};
use headwater_core::crc::{crc32c, crc32c_append};

use crate::disk::{Disk, read_file};

pub(crate) const CRC_AT: usize = 12;
pub(crate) const BODY_AT: usize = 24;

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The disk failed.
    #[error("{op} of {} failed", path.display())]
    Io {
        /// The operation.
        op: &'static str,
        /// The file.
        path: PathBuf,
        /// The error.
        #[source]
        source: std::io::Error,
    },
    /// The content is not what was written.
    #[error("{} is damaged at offset {offset}: expected {expected}, found {found}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset of the corruption.
        offset: u64,
        /// What should be there.
        expected: String,
        /// What is there.
        found: String,
    },
    /// The file is intact, but a newer release wrote it.
    #[error("{} was written by a newer headwater: it has {what} {found}, and this one reads up to {known}", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// The name of the version number.
        what: &'static str,
        /// The file's version.
        found: u32,
        /// The newest version that this release reads.
        known: u32,
    },
}

/// Whether the device has failed an operation (`EIO`). Nothing says whether it will do so again.
pub(crate) fn is_device_error(error: &std::io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

impl FileError {
    /// Whether the device has failed to read the file, which may be permanent or not.
    #[doc(hidden)]
    #[must_use]
    pub fn is_failed_read(&self) -> bool {
        matches!(self, Self::Io { op: "read", source, .. } if is_device_error(source))
    }

    /// A copy of the error if it is a [failed read](Self::is_failed_read).
    pub(crate) fn clone_if_failed_read(&self) -> Option<Self> {
        match self {
            Self::Io { op, path, .. } if self.is_failed_read() => {
                Some(Self::io(op, path, rustix::io::Errno::IO.into()))
            }
            _ => None,
        }
    }

    /// A copy of the error if it is about the file's content, so that a retry would fail too. `None` for an I/O error.
    pub(crate) fn clone_if_permanent(&self) -> Option<Self> {
        match self {
            Self::Io { .. } => None,
            Self::Newer { path, what, found, known } => {
                Some(Self::Newer { path: path.clone(), what, found: *found, known: *known })
            }
            Self::Damaged { path, offset, expected, found } => {
                Some(Self::damaged(path, *offset, expected.as_str(), found.as_str()))
            }
        }
    }

    pub(crate) fn io(op: &'static str, path: &Path, source: std::io::Error) -> Self {
        Self::Io { op, path: path.to_owned(), source }
    }

    pub(crate) fn damaged(path: &Path, offset: u64, expected: impl Into<String>, found: impl Into<String>) -> Self {
        Self::Damaged { path: path.to_owned(), offset, expected: expected.into(), found: found.into() }
    }
}

/// Reads a whole file; `None` if there is none.
pub(crate) fn read_if_exists(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, FileError> {
    match read_file(disk, path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(FileError::io("read", path, error)),
    }
}

/// Wraps a body.
pub(crate) fn seal(magic: &[u8; 8], version: u32, body: &[u8]) -> Vec<u8> {
    [&header(magic, version, &[body]), body].concat()
}

/// What precedes a body that consists of `parts`.
pub(crate) fn header(magic: &[u8; 8], version: u32, parts: &[&[u8]]) -> Vec<u8> {
    let len: u64 = parts.iter().map(|part| part.len() as u64).sum();
    let mut header = [&magic[..], &version.to_le_bytes(), &[0; 4], &len.to_le_bytes()].concat();
    let crc = parts.iter().fold(crc(&header), |crc, part| crc32c_append(crc, part));
    header[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_le_bytes());
    header
}

pub(crate) fn crc(bytes: &[u8]) -> u32 {
    crc32c_append(crc32c(&bytes[..CRC_AT]), &bytes[CRC_AT + 4..])
}

/// Unwraps a body after checking everything.
pub(crate) fn unseal(path: &Path, magic: &[u8; 8], version: u32, bytes: Vec<u8>) -> Result<Bytes, FileError> {
    let damaged = |offset, expected: String, found: String| Err(FileError::damaged(path, offset, expected, found));
    if bytes.len() < BODY_AT {
        return damaged(0, format!("at least {BODY_AT} bytes"), format!("{} bytes", bytes.len()));
    }
    if &bytes[..8] != magic {
        return damaged(0, format!("magic {magic:02x?}"), format!("{:02x?}", &bytes[..8]));
    }
    let len = u64_at(&bytes, 16);
    if len != (bytes.len() - BODY_AT) as u64 {
        return damaged(16, format!("a body of {len} bytes"), format!("{} bytes", bytes.len() - BODY_AT));
    }
    let stored = u32_at(&bytes, CRC_AT);
    let found = crc(&bytes);
    if stored != found {
        return damaged(12, format!("crc {stored:08x}"), format!("bytes with crc {found:08x}"));
    }
    let found = u32_at(&bytes, 8);
    if found > version {
        return Err(FileError::Newer { path: path.to_owned(), what: "version", found, known: version });
    }
    if found != version {
        return damaged(8, format!("version {version}"), format!("version {found}"));
    }
    Ok(Bytes::from(bytes).slice(BODY_AT..))
}

/// A reader of a file's body whose errors name the file, the offset and the field.
pub(crate) struct Fields<'a> {
    path: &'a Path,
    body: SharedReader,
}

impl<'a> Fields<'a> {
    pub(crate) fn new(path: &'a Path, body: Bytes) -> Self {
        Self { path, body: SharedReader::new(body) }
    }

    fn truncated(&self, what: &str, len: u64) -> FileError {
        self.bad(&format!("{what} of {len} bytes"), format_args!("{} bytes left", self.body.remaining()))
    }

    pub(crate) fn u32(&mut self, what: &str) -> Result<u32, FileError> {
        self.body.u32().map_err(|_| self.truncated(what, 4))
    }

    pub(crate) fn u64(&mut self, what: &str) -> Result<u64, FileError> {
        self.body.u64().map_err(|_| self.truncated(what, 8))
    }

    pub(crate) fn bytes(&mut self, what: &str) -> Result<Bytes, FileError> {
        let len = self.u64(what)?;
        self.body.raw(usize::try_from(len).unwrap_or(usize::MAX)).map_err(|_| self.truncated(what, len))
    }

    /// An error for the field that was read last.
    pub(crate) fn bad(&self, expected: &str, found: impl std::fmt::Display) -> FileError {
        FileError::damaged(self.path, (BODY_AT + self.body.offset()) as u64, expected, found.to_string())
    }

    pub(crate) fn end(self) -> Result<(), FileError> {
        match self.body.remaining() {
            0 => Ok(()),
            left => Err(self.bad("the end of the file", format_args!("{left} more bytes"))),
        }
    }
}

/// Appends a length and the bytes.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
    out.extend_from_slice(bytes);
}
