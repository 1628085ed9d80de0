//! Index files of closed blocks, which let a node start without reading every block.
//!
//! A block is *closed* once a newer one exists, and an index is used only for the block length that it was built from.
//! It is derived data (I-11): if it is missing or invalid, the block is read instead.

use std::io;
use std::path::Path;

use headwater_core::ids::StreamId;
use headwater_core::stream::{BlockIndex, BlockIndexBuilder};

use super::format::{HEADER_PAGE, INDEX_EXTENSION, check_header, index_path, parse_name, path, stream_of};
use super::intact::read_pieces;
use super::scrub::{check_block, read_frames};
use crate::checkpoint::{BlockExtent, BlockNumber};
use crate::disk::{Disk, ignore_missing, publish, read_exact_at, read_file};
use crate::envelope::FileError;

/// The block length in a *retired* index. No block is that short, so the index no longer stands in for its block, but
/// its checksums still help to find the block's intact messages.
const RETIRED: u64 = 0;
/// An index with more subject text than this is written in chunks of this size, so that it is not in memory twice.
const CHUNK_BYTES: usize = 1 << 20;

/// Removes a file. A missing file is not an error.
pub(crate) fn remove(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    ignore_missing(disk.remove(path))
}

/// Writes an index. It is not synced, because a torn index fails its checksum and is then rebuilt.
pub(super) fn write(disk: &dyn Disk, blocks_dir: &Path, extent: BlockExtent, index: &BlockIndex) -> io::Result<()> {
    let path = index_path(blocks_dir, extent.block);
    remove(disk, &path)?;
    let file = disk.create(&path)?;
    if index.subject_bytes() <= CHUNK_BYTES {
        return file.write_at(0, &index.encode());
    }
    // The checksum is written first, because `block_identity` reads it from the end of an unfinished file too.
    let mut body_len = 0;
    let crc = index.encode_in_chunks(CHUNK_BYTES, &mut |chunk| body_len += chunk.len() as u64);
    let (mut written, mut at) = (file.write_at(body_len, &crc), 0);
    index.encode_in_chunks(CHUNK_BYTES, &mut |chunk| {
        if written.is_ok() {
            written = file.write_at(at, chunk);
            at += chunk.len() as u64;
        }
    });
    written
}

/// Reads a block back and writes its index.
pub(crate) fn build(disk: &dyn Disk, blocks_dir: &Path, stream: StreamId, extent: BlockExtent) -> io::Result<()> {
    let index = gather(disk, blocks_dir, stream, extent).map_err(|error| match error {
        FileError::Io { op: "open", source, .. } => source,
        error => io::Error::other(error),
    })?;
    index.map_or(Ok(()), |index| write(disk, blocks_dir, extent, &index))
}

/// Reads a block. `None` if its sequences do not ascend.
fn gather(
    disk: &dyn Disk,
    blocks_dir: &Path,
    stream: StreamId,
    extent: BlockExtent,
) -> Result<Option<BlockIndex>, FileError> {
    let path = path(blocks_dir, extent.block);
    let file = disk.open_read(&path).map_err(|error| FileError::io("open", &path, error))?;
    let mut index = BlockIndexBuilder::new(stream, extent.block.get());
    read_frames(file.as_ref(), &path, stream, extent, &mut |offset, frame| index.add(offset as u32, frame))?;
    Ok(index.finish(extent.valid_bytes))
}

/// The index of a block that a checkpoint lists, from the block itself.
pub(super) fn read_block(
    disk: &dyn Disk,
    blocks_dir: &Path,
    stream: StreamId,
    extent: BlockExtent,
) -> Result<BlockIndex, FileError> {
    let damaged = |expected: String, found| FileError::damaged(&path(blocks_dir, extent.block), 0, expected, found);
    match gather(disk, blocks_dir, stream, extent) {
        Err(FileError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            Err(damaged(format!("a block of {} bytes", extent.valid_bytes), "no file"))
        }
        read => read?.ok_or_else(|| damaged("ascending sequences".into(), "another order")),
    }
}

/// The index of the intact messages of a corrupt block. `None` if the disk fails.
pub(super) fn of_intact(
    disk: &dyn Disk,
    blocks_dir: &Path,
    stream: StreamId,
    extent: BlockExtent,
) -> Option<BlockIndex> {
    let (pieces, unreadable) = read_pieces(disk, blocks_dir, stream, extent).ok()?;
    let mut index = BlockIndexBuilder::new(stream, extent.block.get());
    pieces.iter().for_each(|piece| index.add_part(piece.offset, piece.stored_len, &piece.frame));
    index.finish(extent.valid_bytes).filter(|_| unreadable.is_empty())
}

/// Durably [retires](RETIRED) a block's index, if it has one.
pub(super) fn retire(disk: &dyn Disk, blocks_dir: &Path, stream: StreamId, extent: BlockExtent) -> io::Result<()> {
    let Some(index) = load_of(disk, blocks_dir, stream, extent) else { return Ok(()) };
    publish(disk, &index_path(blocks_dir, extent.block), &index.with_valid_bytes(RETIRED).encode())
}

/// As [`load_of`], even if the index is retired. Without the index more of a corrupt block may be lost, so a read that
/// fails is repeated once, and its error is left to the caller.
pub(super) fn load_retired_too(
    disk: &dyn Disk,
    blocks_dir: &Path,
    stream: StreamId,
    extent: BlockExtent,
) -> io::Result<Option<BlockIndex>> {
    let path = index_path(blocks_dir, extent.block);
    let bytes = match read_file(disk, &path).or_else(|_| read_file(disk, &path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let is_of = |index: &BlockIndex, len| index.is_of(stream, extent.block.get(), len);
    Ok(BlockIndex::decode_owned(bytes).ok().filter(|index| is_of(index, extent.valid_bytes) || is_of(index, RETIRED)))
}

/// Verifies the closed block file `path`, which came from another replica, and writes its index.
pub fn index_received(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let (blocks_dir, stream, extent) = describe(disk, path)?;
    build(disk, blocks_dir, stream, extent)
}

/// Verifies every checksum of the closed block file `path`.
pub fn check_received(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let (_, stream, extent) = describe(disk, path)?;
    check_block(&*disk.open_read(path)?, path, stream, extent).map_err(io::Error::other)
}

/// The directory, the stream and the extent of a closed block file.
fn describe<'a>(disk: &dyn Disk, path: &'a Path) -> io::Result<(&'a Path, StreamId, BlockExtent)> {
    let (file, mut page) = (disk.open_read(path)?, vec![0; HEADER_PAGE as usize]);
    read_exact_at(file.as_ref(), 0, &mut page)?;
    let block = path.file_name().and_then(|name| parse_name(name.to_str()?));
    let (blocks_dir, block) = path.parent().zip(block).ok_or(io::ErrorKind::InvalidInput)?;
    Ok((blocks_dir, stream_of(&page), BlockExtent { block, valid_bytes: file.len()? }))
}

/// A fingerprint of the content of the block file `path`, if the block is closed and has an index; see
/// [`BlockIndex::identity`]. Reads only a few bytes.
#[must_use]
pub fn block_identity(disk: &dyn Disk, path: &Path) -> Option<u64> {
    let file = disk.open_read(&path.with_extension(INDEX_EXTENSION)).ok()?;
    let len = file.len().ok()?;
    let mut tail = [0; 4];
    read_exact_at(file.as_ref(), len.checked_sub(4)?, &mut tail).ok()?;
    BlockIndex::identity(&tail, len)
}

/// A block's index, without checking the block file.
pub(super) fn load_any(disk: &dyn Disk, blocks_dir: &Path, stream: StreamId, block: BlockNumber) -> Option<BlockIndex> {
    let bytes = read_file(disk, &index_path(blocks_dir, block)).ok()?;
    BlockIndex::decode_owned(bytes).ok().filter(|index| index.block() == (stream, block.get()))
}

/// As [`load_any`], if the index was built for this length of the block.
pub(super) fn load_of(disk: &dyn Disk, blocks_dir: &Path, stream: StreamId, extent: BlockExtent) -> Option<BlockIndex> {
    let index = load_any(disk, blocks_dir, stream, extent.block);
    index.filter(|index| index.is_of(stream, extent.block.get(), extent.valid_bytes))
}

/// A block's index, if the block file exists, has a valid header and is as long as the checkpoint says. The block's
/// frames are not verified.
pub(super) fn load(disk: &dyn Disk, blocks_dir: &Path, stream: StreamId, extent: BlockExtent) -> Option<BlockIndex> {
    let index = load_of(disk, blocks_dir, stream, extent)?;
    let file = disk.open_read(&path(blocks_dir, extent.block)).ok()?;
    let mut page = vec![0; HEADER_PAGE as usize];
    read_exact_at(file.as_ref(), 0, &mut page).ok()?;
    check_header(&page, stream, extent.block).ok()?;
    (file.len().ok()? >= extent.valid_bytes).then_some(index)
}
