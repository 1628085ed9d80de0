//! Finds what is intact in a corrupt block: its valid frames, and the verified parts of the others.

use std::io;
use std::path::Path;

use bytes::Bytes;
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::StreamId;
use headwater_core::stream::{BlockIndex, FrameMessages};

use super::format::{HEADER_PAGE, path};
use super::index::load_retired_too;
use super::open::{BLOCK_LEN_MAX, frame_at, next_frame_after};
use crate::checkpoint::BlockExtent;
use crate::disk::{Disk, read_exact_at};
use crate::envelope::is_device_error;

/// The unit in which the kernel fails reads.
pub(super) const PAGE_BYTES: usize = 4096;

/// A valid frame with messages, or a verified part of a corrupt one.
pub(super) struct Piece {
    /// The offset and the length of the stored frame. The parts of one frame share them.
    pub(super) offset: u32,
    pub(super) stored_len: u32,
    pub(super) frame: Frame,
}

/// A block's file, as far as the device can read it. A missing file is empty.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) bytes: Vec<u8>,
    /// The offsets of the pages that the device failed to read, ascending. They are zeros in `bytes`.
    pub(super) unreadable: Vec<u64>,
}

impl Contents {
    pub(super) fn read(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let file = match disk.open_read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            opened => opened?,
        };
        let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        let mut unreadable = Vec::new();
        if read_exact_at(&*file, 0, &mut bytes).is_err() {
            for (page, at) in bytes.chunks_mut(PAGE_BYTES).zip((0..).step_by(PAGE_BYTES)) {
                match read_exact_at(&*file, at, page) {
                    Err(error) if is_device_error(&error) => {
                        page.fill(0);
                        unreadable.push(at);
                    }
                    read => read?,
                }
            }
        }
        Ok(Self { bytes, unreadable })
    }
}

/// The length of the corrupt frame at the start of `bytes`, and its verified parts. `listed` is its entry in the
/// block's index.
pub(super) fn parts(bytes: &[u8], stream: StreamId, listed: Option<FrameMessages<'_>>) -> Option<(usize, Vec<Frame>)> {
    let indexed = listed.iter().flat_map(|listed| (0..listed.entry().count).map(move |nth| listed.len_and_crc(nth)));
    let found = Frame::intact_parts(bytes, &Vec::from_iter(indexed));
    found.filter(|(_, parts)| parts.iter().all(|part| part.header().stream == stream))
}

/// What is intact in a block's `bytes`, from the frame at offset `at` on.
pub(super) fn pieces(bytes: &Bytes, mut at: u64, stream: StreamId, index: Option<&BlockIndex>) -> Vec<Piece> {
    let offset_of = |messages: &FrameMessages<'_>| u64::from(messages.entry().offset);
    let mut listed = index.into_iter().flat_map(|index| index.frame_messages()).peekable();
    let mut pieces = Vec::new();
    while at < bytes.len() as u64 {
        while listed.next_if(|messages| offset_of(messages) < at).is_some() {}
        let own = listed.next_if(|messages| offset_of(messages) == at);
        let whole = frame_at(bytes, at as usize, stream).ok().map(|frame| (frame.bytes().len(), vec![frame]));
        if let Some((len, frames)) = whole.or_else(|| parts(&bytes[at as usize..], stream, own)) {
            let frames = frames.into_iter().filter(|frame| frame.header().kind == FrameKind::Messages);
            pieces.extend(frames.map(|frame| Piece { offset: at as u32, stored_len: len as u32, frame }));
            at += len as u64;
        } else if let Some(next) = listed.peek().map(offset_of).or_else(|| next_frame_after(bytes, at, stream)) {
            at = next;
        } else {
            break;
        }
    }
    pieces
}

/// Stands for a block's index among its unreadable pages. More may be found once the index can be read again.
pub(super) const INDEX_PAGE: u64 = u64::MAX;

/// Reads a whole block into memory. Returns what is intact, and the pages that are [unreadable](Contents::unreadable).
pub(super) fn read_pieces(
    disk: &dyn Disk,
    blocks_dir: &Path,
    stream: StreamId,
    extent: BlockExtent,
) -> io::Result<(Vec<Piece>, Vec<u64>)> {
    let Contents { mut bytes, mut unreadable } = Contents::read(disk, &path(blocks_dir, extent.block))?;
    // A frame that is cut off may still begin with intact records.
    bytes.resize(extent.valid_bytes.min(BLOCK_LEN_MAX.max(bytes.len() as u64)) as usize, 0);
    let index = match load_retired_too(disk, blocks_dir, stream, extent) {
        Err(error) if is_device_error(&error) => {
            unreadable.push(INDEX_PAGE);
            None
        }
        loaded => loaded?,
    };
    Ok((pieces(&bytes.into(), HEADER_PAGE, stream, index.as_ref()), unreadable))
}

/// Verified frames with the intact messages of a corrupt block of the stream in `dir`, ascending.
///
/// # Errors
/// If the block's file exists but cannot be opened, or after a transient error.
pub fn intact_frames(disk: &dyn Disk, dir: &Path, stream: StreamId, extent: BlockExtent) -> io::Result<Vec<Frame>> {
    let (pieces, _) = read_pieces(disk, &dir.join("blocks"), stream, extent)?;
    Ok(pieces.into_iter().map(|piece| piece.frame).collect())
}
