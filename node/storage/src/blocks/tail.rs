//! Examines an invalid frame at the end of an R1 (single-replica) stream, beyond the length that the block's header
//! records as synced. That record lags, so the frame may still have been synced and acknowledged.
//!
//! An interrupted write leaves a short file or sectors of zeros, and `open.rs` truncates it. A frame without such a gap
//! was corrupted later, and fails the open. Corruption that looks like a gap goes undetected.

use bytes::Bytes;
use headwater_core::crc::crc32c;
use headwater_core::frame::{Frame, HEADER_LEN};

use crate::tear::{changed_byte, has_gap};
use crate::wal::record::u32_at;

/// In a longer record, chance would too often explain a torn write by one flipped bit.
const LOCATED_RECORD_BYTES_MAX: usize = 64 << 10;

/// Whether the frame at the start of `rest`, which is at `offset` in its file, looks completely written. It may then
/// have been acknowledged.
pub(super) fn was_complete(rest: &[u8], offset: u64) -> bool {
    if rest.len() < HEADER_LEN {
        return false;
    }
    // The checksum leaves out the length, which also follows from the offset of the record table (at byte 60) and the
    // number of records (at byte 56).
    let (stated, derived) = (u32_at(rest, 0), u32_at(rest, 60).saturating_add(u32_at(rest, 56).saturating_mul(4)));
    let frame_of = |len: u32| rest.get(..len as usize).filter(|frame| frame.len() >= HEADER_LEN);
    if let Some(frame) = frame_of(derived).filter(|_| derived != stated) {
        let repaired = Bytes::from([&derived.to_le_bytes(), &frame[4..]].concat());
        if Frame::parse(repaired).is_ok() {
            // The length may begin in a sector that was not written. The ninth byte is the version.
            return !has_gap(&frame[..9], offset);
        }
    }
    frame_of(stated).is_some_and(|frame| !has_gap(frame, offset) || has_changed_byte(frame, offset))
}

/// Whether one changed byte explains the first invalid record. If so, zeros in a payload are not mistaken for unwritten
/// sectors.
fn has_changed_byte(frame: &[u8], offset: u64) -> bool {
    let mut at = HEADER_LEN;
    while let Some(len) = frame.get(at..at + 8).map(|head| u32_at(head, 4) as usize)
        && let Some(record) = frame[at..].get(..len).filter(|record| record.len() >= 8)
    {
        let syndrome = u32_at(record, 0) ^ crc32c(&record[4..]);
        if syndrome != 0 {
            let checked_from = offset + at as u64 + 4;
            // A missing sector with a part of the checksum looks like a change in the bytes that follow it.
            let has_checksum = !has_gap(&record[..5], offset + at as u64);
            return has_checksum
                && len <= LOCATED_RECORD_BYTES_MAX
                && changed_byte(&record[4..], checked_from, syndrome).is_some();
        }
        at += len;
    }
    false
}
