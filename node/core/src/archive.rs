//! A stream's archive: a header, its state image, and the frames of its live messages. See `docs/formats/backup.md`.

pub mod s2;

use bytes::{Buf as _, Bytes, BytesMut};

use crate::codec::{DecodeError, u32_at};
use crate::frame::{Frame, FrameError};
use crate::ids::StreamSeq;

const MAGIC: &[u8; 8] = b"HWBACKUP";
const VERSION: u32 = 1;
const HEADER_LEN: usize = 16;

/// Why an archive cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// Another program wrote it.
    #[error("this is not a Headwater archive; restore a nats-server backup with `nats stream restore`")]
    Foreign,
    /// A newer Headwater wrote it.
    #[error(
        "the archive has version {0}, and this build reads {VERSION}; upgrade, or copy the stream with `headwater migrate`"
    )]
    Version(u32),
    /// It ends inside an item.
    #[error("the archive is truncated")]
    Truncated,
    /// An item would take too much memory.
    #[error("the archive needs {0} bytes of memory at once, which is too much for this node's memory limit")]
    TooLarge(u64),
    /// The S2 framing is broken.
    #[error("the archive is corrupt in the chunk at byte {0}")]
    Chunk(u64),
    /// The image does not decode.
    #[error("the archive's state is corrupt: {0}")]
    Image(#[from] DecodeError),
    /// A frame does not decode.
    #[error("the archive is corrupt: {0}")]
    Frame(#[from] FrameError),
    /// The image lists a message that the archive lacks.
    #[error("message {0} is missing: the data is truncated or corrupt")]
    Missing(StreamSeq),
    /// A message is deleted, repeated or malformed.
    #[error("message {0} is malformed or out of place")]
    Message(StreamSeq),
    /// The messages do not match the image's digest.
    #[error("the messages do not match the stream's digest")]
    Digest,
}

/// The start of an archive. An image above 4 GiB is rejected when it is read.
pub fn header(image_bytes: usize) -> Vec<u8> {
    let len = u32::try_from(image_bytes).unwrap_or(u32::MAX);
    [&MAGIC[..], &VERSION.to_le_bytes(), &len.to_le_bytes()].concat()
}

/// Verifies and returns the frames that fill `bytes`. Ends after the first error.
pub fn frames(mut bytes: Bytes) -> impl Iterator<Item = Result<Frame, FrameError>> {
    std::iter::from_fn(move || {
        let len = if bytes.len() < 4 { bytes.len() } else { bytes.len().min(u32_at(&bytes, 0) as usize) };
        (!bytes.is_empty()).then(|| Frame::parse(bytes.split_to(len)).inspect_err(|_| bytes.clear()))
    })
}

/// A part of an archive.
#[derive(Debug)]
pub enum Item {
    /// Comes first, once.
    Image(Bytes),
    /// A verified frame.
    Frame(Frame),
}

/// Splits an archive that arrives in pieces of any size.
#[derive(Debug)]
pub struct Decoder {
    buffer: BytesMut,
    has_image: bool,
    item_bytes_max: u64,
}

impl Decoder {
    /// Rejects an image or a frame above `item_bytes_max`.
    pub fn new(item_bytes_max: u64) -> Self {
        Self { buffer: BytesMut::new(), has_image: false, item_bytes_max }
    }

    /// Adds the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The next item, if all of it has arrived.
    pub fn pop(&mut self) -> Result<Option<Item>, ArchiveError> {
        if self.buffer.len() < HEADER_LEN {
            return Ok(None);
        }
        let (skip, len) = match u32_at(&self.buffer, 8) {
            _ if self.has_image => (0, u32_at(&self.buffer, 0)),
            _ if !self.buffer.starts_with(MAGIC) => return Err(ArchiveError::Foreign),
            VERSION => (HEADER_LEN, u32_at(&self.buffer, 12)),
            version => return Err(ArchiveError::Version(version)),
        };
        if u64::from(len) > self.item_bytes_max {
            return Err(ArchiveError::TooLarge(len.into()));
        }
        if self.buffer.len() - skip < len as usize {
            return Ok(None);
        }
        self.buffer.advance(skip);
        let bytes = self.buffer.split_to(len as usize).freeze();
        let is_frame = std::mem::replace(&mut self.has_image, true);
        Ok(Some(if is_frame { Item::Frame(Frame::parse(bytes)?) } else { Item::Image(bytes) }))
    }

    /// Checks that the input ended between two items.
    pub fn finish(&self) -> Result<(), ArchiveError> {
        if self.has_image && self.buffer.is_empty() { Ok(()) } else { Err(ArchiveError::Truncated) }
    }
}
