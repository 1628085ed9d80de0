//! A block file: a header page, then frames back to back.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | magic `HWSBLOCK` |
//! | 8 | 4 | `version` = 1 |
//! | 12 | 4 | `codec` = 0 (reserved) |
//! | 16 | 4 | `key_id` = 0 (reserved) |
//! | 20 | 4 | reserved = 0 |
//! | 24 | 8 | `stream` |
//! | 32 | 8 | `block`, as in the file name |
//! | 40 | 4 | `crc`: CRC32C of bytes 0..40 |
//! | 48 | 8 | length of the previous block after a deferred roll (`roll.rs`), otherwise 0 |
//! | 512 | 20 | sync mark A: bytes of the file known to be synced, ticket, CRC32C of both and `block` |
//! | 1024 | 20 | sync mark B, written in turn with A |
//! | 4096 | … | frames, verbatim |
//!
//! Sync marks exist only for R1 (single-replica) streams, whose blocks are their log. A mark reports an earlier sync
//! and is written just before the next one, so it lags. Its *ticket* is a counter that tells which mark is newer. Below
//! the newest mark an invalid frame is corruption; above it, the newest block may have a torn tail. Each mark has its
//! own sector, so a torn mark leaves the other intact. Files are named `NNNNNNNNNN.blk`, or `NNNNNNNNNN-R.blk` after
//! the block's R-th compaction.

use std::path::{Path, PathBuf};

use headwater_core::crc::{crc32c, crc32c_append};
use headwater_core::ids::StreamId;

use crate::checkpoint::BlockNumber;
use crate::wal::record::{u32_at, u64_at};

/// Bytes before the first frame.
pub(crate) const HEADER_PAGE: u64 = 4096;
const MAGIC: &[u8; 8] = b"HWSBLOCK";
const VERSION: u32 = 1;
const CRC_AT: usize = 40;
const PREVIOUS_LEN_AT: usize = 48;
const MARKS_AT: [u64; 2] = [512, 1024];
const MARK_LEN: usize = 20;

/// Name of a block file.
pub(crate) fn path(blocks: &Path, block: BlockNumber) -> PathBuf {
    blocks.join(format!("{}.blk", block.stem()))
}

/// Its name until a deferred roll is finished.
pub(crate) fn temporary_path(blocks: &Path, block: BlockNumber) -> PathBuf {
    blocks.join(format!("{}.blk.new", block.stem()))
}

/// The extension of a block's index file, which is in the same directory.
pub const INDEX_EXTENSION: &str = "idx";

/// Name of a closed block's index.
pub(crate) fn index_path(blocks: &Path, block: BlockNumber) -> PathBuf {
    blocks.join(format!("{}.{INDEX_EXTENSION}", block.stem()))
}

/// Reads a file name; `None` for a file that is not ours.
pub(crate) fn parse_name(name: &str) -> Option<BlockNumber> {
    BlockNumber::of_stem(name.strip_suffix(".blk")?)
}

/// As [`parse_name`], for a temporary name.
pub(crate) fn parse_temporary_name(name: &str) -> Option<BlockNumber> {
    parse_name(name.strip_suffix(".new")?)
}

/// As [`parse_name`], for an index.
pub(crate) fn parse_index_name(name: &str) -> Option<BlockNumber> {
    BlockNumber::of_stem(name.strip_suffix(".idx")?)
}

/// The header page of a block.
pub(crate) fn header(stream: StreamId, block: BlockNumber) -> Vec<u8> {
    let mut page = vec![0; HEADER_PAGE as usize];
    page[0..8].copy_from_slice(MAGIC);
    page[8..12].copy_from_slice(&VERSION.to_le_bytes());
    page[24..32].copy_from_slice(&stream.get().to_le_bytes());
    page[32..40].copy_from_slice(&block.get().to_le_bytes());
    let crc = crc32c(&page[..CRC_AT]);
    page[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_le_bytes());
    page
}

/// The header page of a block that is created before the previous one is synced.
pub(crate) fn header_after(stream: StreamId, block: BlockNumber, previous_len: u64) -> Vec<u8> {
    let mut page = header(stream, block);
    page[PREVIOUS_LEN_AT..PREVIOUS_LEN_AT + 8].copy_from_slice(&previous_len.to_le_bytes());
    page
}

/// The length that [`header_after`] has recorded. It needs no checksum, because a wrong value matches no file.
pub(crate) fn previous_len(page: &[u8]) -> u64 {
    u64_at(page, PREVIOUS_LEN_AT)
}

/// The stream that a header page names.
pub(crate) fn stream_of(page: &[u8]) -> StreamId {
    StreamId::new(u64_at(page, 24))
}

/// Checks a header page. The error holds the offset, the expected value and the value found.
pub(crate) fn check_header(page: &[u8], stream: StreamId, block: BlockNumber) -> Result<(), (u64, String, String)> {
    if page.len() < HEADER_PAGE as usize {
        return Err((0, format!("a header page of {HEADER_PAGE} bytes"), format!("{} bytes", page.len())));
    }
    let expected = header(stream, block);
    let fields = [
        (0, 8, "magic"),
        (8, 4, "version"),
        (12, 12, "codec and key"),
        (24, 8, "stream"),
        (32, 8, "block"),
        (40, 4, "crc"),
    ];
    for (at, len, what) in fields {
        if page[at..at + len] != expected[at..at + len] {
            let (expected, found) = (&expected[at..at + len], &page[at..at + len]);
            return Err((at as u64, format!("{what} {expected:02x?}"), format!("{found:02x?}")));
        }
    }
    Ok(())
}

/// A sync mark: where to write it, and its bytes.
pub(crate) fn mark(block: BlockNumber, synced_bytes: u64, ticket: u64) -> (u64, [u8; MARK_LEN]) {
    let mut bytes = [0; MARK_LEN];
    bytes[0..8].copy_from_slice(&synced_bytes.to_le_bytes());
    bytes[8..16].copy_from_slice(&ticket.to_le_bytes());
    let crc = crc32c_append(crc32c(&bytes[..16]), &block.get().to_le_bytes());
    bytes[16..20].copy_from_slice(&crc.to_le_bytes());
    (MARKS_AT[(ticket % 2) as usize], bytes)
}

/// The synced length in the block's newest valid mark, and that mark's ticket. Zeros if there is none.
pub(crate) fn marked(page: &[u8], block: BlockNumber) -> (u64, u64) {
    let mut best = (0, 0);
    for at in MARKS_AT {
        let Some(bytes) = page.get(at as usize..at as usize + MARK_LEN) else {
            continue;
        };
        let crc = crc32c_append(crc32c(&bytes[..16]), &block.get().to_le_bytes());
        let (synced, ticket) = (u64_at(bytes, 0), u64_at(bytes, 8));
        // No real ticket is that high, and incrementing it could overflow.
        if u32_at(bytes, 16) == crc && ticket > best.1 && ticket <= u64::MAX / 2 {
            best = (synced, ticket);
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_header() {
        let page = header(StreamId::new(7), BlockNumber::new(3));
        assert_eq!(page.len(), 4096);
        assert_eq!(&page[..40], b"HWSBLOCK\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0");
        assert_eq!(u32_at(&page, 40), crc32c(&page[..40]));
        assert!(page[44..].iter().all(|byte| *byte == 0));
        let (at, mark) = mark(BlockNumber::new(3), 0x1234, 5);
        assert_eq!(at, 1024);
        assert_eq!(&mark[..16], b"\x34\x12\0\0\0\0\0\0\x05\0\0\0\0\0\0\0");
    }

    #[test]
    fn the_newest_valid_mark_is_used() {
        let block = BlockNumber::new(3);
        let mut page = header(StreamId::new(7), block);
        assert_eq!(marked(&page, block), (0, 0));
        for (synced, ticket) in [(5000, 1), (6000, 2), (7000, 3)] {
            let (at, bytes) = mark(block, synced, ticket);
            page[at as usize..at as usize + bytes.len()].copy_from_slice(&bytes);
            assert_eq!(marked(&page, block), (synced, ticket));
        }
        page[1024 + 3] ^= 1;
        assert_eq!(marked(&page, block), (6000, 2), "a torn mark leaves the other");
    }

    /// Found by fuzzing: opening a store increments block numbers and tickets, which must not overflow.
    #[test]
    fn out_of_range_block_numbers_and_tickets_are_rejected() {
        assert_eq!(parse_name("0000000003.blk"), Some(BlockNumber::new(3)));
        assert_eq!(parse_name("2147483647.blk"), Some(BlockNumber::new(i32::MAX as u64)));
        for none in ["2147483648.blk", "18446744073709551615.blk", "00000000003.blk", "3.blk"] {
            assert_eq!(parse_name(none), None, "{none}");
        }
        let block = BlockNumber::new(3);
        let mut page = header(StreamId::new(7), block);
        for ticket in [1, u64::MAX] {
            let (at, bytes) = mark(block, 5000, ticket);
            page[at as usize..at as usize + bytes.len()].copy_from_slice(&bytes);
        }
        assert_eq!(marked(&page, block), (0, 0), "the invalid mark overwrote the valid one");
    }

    #[test]
    fn every_flipped_header_bit_is_reported() {
        let mut page = header(StreamId::new(7), BlockNumber::new(3));
        for at in 0..44 {
            page[at] ^= 2;
            check_header(&page, StreamId::new(7), BlockNumber::new(3)).unwrap_err();
            page[at] ^= 2;
        }
        check_header(&page, StreamId::new(7), BlockNumber::new(3)).unwrap();
    }
}
