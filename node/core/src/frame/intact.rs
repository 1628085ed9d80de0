//! Finds the intact records of a corrupt frame.
//!
//! A record's CRC does not cover the sequence and time in the frame's header, so a record counts as intact only if the
//! frame's CRC matches too. That CRC does not cover the records' bytes, and most of what it does cover is redundant:
//!
//! | Corrupt | Restored from |
//! |---|---|
//! | One of `len`, `count` and `table` | The other two |
//! | The offset table | The records' lengths |
//! | The CRCs of records | The block's index. Without one, a single CRC is computed from its record. |
//! | One other bit of the header, if all records are intact | Trying each. CRC32C never mistakes two bits for one. |

use super::{FRAME_LEN_MAX, Frame, HEADER_LEN, LZ4, RECORD_HEADER_LEN, Record, u32_at};
use crate::codec::set_at;
use crate::crc::{crc32c, crc32c_append};
use crate::ids::{StreamSeq, Timestamp};

/// The place of one record.
struct Slot {
    offset: usize,
    /// The CRC that the record was written with, as far as that is known.
    written: u32,
    /// The CRC of its bytes, unless its lengths are invalid.
    found: Option<u32>,
}

impl Slot {
    fn is_intact(&self) -> bool {
        self.found == Some(self.written)
    }
}

impl Frame {
    /// The length of the frame at the start of `bytes`, and a verified [part](Self::parts) for each run of its intact
    /// records. `None` if its header cannot be verified. `indexed` is empty, or has the uncompressed length and the CRC
    /// of each record.
    #[doc(hidden)]
    pub fn intact_parts(bytes: &[u8], indexed: &[(u64, u32)]) -> Option<(usize, Vec<Self>)> {
        let header = bytes.get(..HEADER_LEN)?;
        let [len, count, table] = [0, 56, 60].map(|at| u64::from(u32_at(header, at)));
        let shapes = [(count, table), (count, len.saturating_sub(4 * count)), (len.saturating_sub(table) / 4, table)];
        let tries = if len == table + 4 * count { 1 } else { shapes.len() };
        shapes.into_iter().take(tries).find_map(|(count, table)| {
            let len = usize::try_from(table + 4 * count).ok().filter(|len| *len <= FRAME_LEN_MAX)?;
            let fits = count > 0 && table >= HEADER_LEN as u64 + count * RECORD_HEADER_LEN as u64;
            let (frame, table) = (bytes.get(..len).filter(|_| fits)?, table as usize);
            let mut slots = find_records(frame, table, indexed);
            let restored = restore(frame, table, &mut slots)?;
            let records = slots.iter().zip(0..).map(|(slot, nth)| restored.get(nth).filter(|_| slot.is_intact()));
            let records: Vec<Option<Record<'_>>> = records.collect();
            let runs = records.split(Option::is_none).map(|run| Vec::from_iter(run.iter().flatten().copied()));
            let parts = runs.filter_map(|run| restored.part(&run)).map(|part| Self::parse(part).ok());
            Some((len, parts.collect::<Option<_>>()?))
        })
    }
}

/// Follows the lengths of the intact records. The index or the table says where a corrupt one ends.
fn find_records(frame: &[u8], table: usize, indexed: &[(u64, u32)]) -> Vec<Slot> {
    let first_u32 = |bytes: &[u8]| bytes.first_chunk::<4>().copied().map_or(0, u32::from_le_bytes);
    let (records, offsets) = frame.split_at(table);
    let (mut slots, mut offset) = (Vec::new(), HEADER_LEN);
    for nth in 0..offsets.len() / 4 {
        let rest = records.get(offset..).unwrap_or_default();
        let record = Record::parse(rest, StreamSeq::ZERO, Timestamp::ZERO).ok().map(|record| record.bytes());
        let written = indexed.get(nth).map_or_else(|| first_u32(rest), |(_, crc)| *crc);
        let slot = Slot { offset, written, found: record.map(|record| crc32c(&record[4..])) };
        offset = match (record, indexed.get(nth)) {
            (Some(record), _) if slot.is_intact() => offset + record.len(),
            (_, Some((len, _))) if frame[11] != LZ4 => offset.saturating_add(*len as usize),
            _ => first_u32(&offsets[4 * (nth + 1)..]) as usize,
        };
        slots.push(slot);
    }
    slots
}

/// A copy of the frame in which all but the corrupt records are as they were written, if the frame's CRC confirms that.
fn restore(frame: &[u8], table: usize, slots: &mut [Slot]) -> Option<Frame> {
    let mut copy = frame.to_vec();
    for (at, field) in [(0, frame.len()), (56, slots.len()), (60, table)] {
        set_at(&mut copy, at, (field as u32).to_le_bytes());
    }
    for (nth, slot) in slots.iter().enumerate() {
        set_at(&mut copy, table + 4 * nth, (slot.offset as u32).to_le_bytes());
    }
    // What the frame's CRC covers after the header.
    let mut covered: Vec<u8> = slots.iter().flat_map(|slot| slot.written.to_le_bytes()).collect();
    covered.extend_from_slice(&copy[table..]);
    if !has_valid_crc(&copy, &covered) {
        let corrupt = Vec::from_iter((0..slots.len()).filter(|nth| !slots[*nth].is_intact()));
        match corrupt[..] {
            [] => {
                let (at, mask) = find_flipped_bit(&copy, &covered)?;
                copy[at] ^= mask;
            }
            [nth] => {
                slots[nth].written = slots[nth].found?;
                set_at(&mut covered, 4 * nth, slots[nth].written.to_le_bytes());
            }
            _ => return None,
        }
    }
    for slot in slots.iter().filter(|slot| slot.is_intact()) {
        set_at(&mut copy, slot.offset, slot.written.to_le_bytes());
    }
    has_valid_crc(&copy, &covered).then(|| Frame::parse_trusted(copy.into()).ok())?
}

fn has_valid_crc(header: &[u8], covered: &[u8]) -> bool {
    crc32c_append(crc32c(&header[8..HEADER_LEN]), covered) == u32_at(header, 4)
}

/// The offset and the mask of the header's bit that explains a wrong CRC.
fn find_flipped_bit(frame: &[u8], covered: &[u8]) -> Option<(usize, u8)> {
    (4..56).flat_map(|at| (0..8).map(move |bit| (at, 1_u8 << bit))).find(|&(at, mask): &(usize, u8)| {
        let mut header = frame[..HEADER_LEN].to_vec();
        header[at] ^= mask;
        has_valid_crc(&header, covered)
    })
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::frame::{Compressor, FrameBuilder, FrameKind, RecordFlags};
    use crate::hash::mix64;
    use crate::ids::{Ordinal, StreamId, Term};

    /// Depending on the seed, some payloads are compressed, and the frame is a part of a longer one.
    fn frame(seed: u64, count: u64) -> Frame {
        let (seq, ts) = (StreamSeq::new(1000), Timestamp::new(5000));
        let mut frame =
            FrameBuilder::new(FrameKind::Messages, StreamId::new(7), Term::new(3), Ordinal::new(9), seq, ts);
        for nth in 0..count + seed % 2 {
            let is_long = seed % 4 >= 2 && nth.is_multiple_of(3);
            let payload = vec![nth as u8; if is_long { 2000 } else { (mix64(seed, nth) % 40) as usize }];
            let mut compressor = Compressor::default();
            let (payload, flags) = match compressor.compress(&payload) {
                Some(compressed) => (compressed, RecordFlags::COMPRESSED),
                None => (&payload[..], RecordFlags::NONE),
            };
            frame.push_message(ts.plus_ns(nth), b"a.b", b"", payload, flags).unwrap();
        }
        let parts = Frame::parse(frame.finish()).unwrap().parts(|seq| seq.get() >= 1000 + seed % 2);
        Frame::parse(parts[0].clone()).unwrap()
    }

    fn index_of(frame: &Frame) -> Vec<(u64, u32)> {
        let len = |record: &Record<'_>| record.bytes().len() - record.stored_payload().len() + record.payload_len();
        frame.records().map(|record| (len(&record) as u64, record.crc)).collect()
    }

    fn span(frame: &Frame, record: &Record<'_>) -> Range<usize> {
        let start = record.bytes().as_ptr().addr() - frame.bytes().as_ptr().addr();
        start..start + record.bytes().len()
    }

    /// Exactly the records whose bytes after the CRC are unchanged must be found, as compaction would write them.
    #[track_caller]
    fn assert_intact_are_found(frame: &Frame, corrupt: &[u8], indexed: &[(u64, u32)], case: &str) {
        let is_intact = |seq| {
            let Range { start, end } = span(frame, &frame.by_seq(seq).unwrap());
            corrupt[start + 4..end] == frame.bytes()[start + 4..end]
        };
        let followed = [corrupt, &[0xa5; 300]].concat();
        let (len, parts) = Frame::intact_parts(&followed, indexed).unwrap_or_else(|| panic!("{case}"));
        assert_eq!(len, corrupt.len(), "{case}");
        assert!(parts.iter().map(Frame::bytes).eq(&frame.parts(is_intact)), "{case}");
    }

    fn check_flipped(frame: &Frame, at: usize, bit: u64) {
        let mut corrupt = frame.bytes().to_vec();
        corrupt[at] ^= 1 << bit;
        for indexed in [Vec::new(), index_of(frame)] {
            assert_intact_are_found(frame, &corrupt, &indexed, &format!("bit {bit} of byte {at}"));
        }
    }

    #[test]
    fn any_flipped_bit_costs_at_most_the_record_that_it_is_in() {
        for (seed, count) in [(0, 1), (1, 3), (2, 4)] {
            let frame = frame(seed, count);
            (0..8 * frame.bytes().len()).for_each(|bit| check_flipped(&frame, bit / 8, bit as u64 % 8));
        }
    }

    #[test]
    fn a_flipped_bit_in_each_kind_of_field_of_a_large_frame_costs_at_most_its_record() {
        for seed in 0..8 {
            let frame = frame(seed, 200 + mix64(seed, 0) % 800);
            let header = frame.header();
            let record = span(&frame, &frame.record(mix64(seed, 1) as u32 % header.count));
            let frame_fields = [0, 4, 8, 9, 10, 11, 12, 16, 24, 32, 40, 48, 56, 60, HEADER_LEN];
            let record_fields = [0, 4, 8, 12, 16, 18, 19, 20, 24, 27, record.len()].map(|at| record.start + at);
            let table = [header.table as usize, header.len as usize];
            for field in frame_fields.windows(2).chain(record_fields.windows(2)).chain(table.windows(2)) {
                let random = mix64(seed, field[0] as u64);
                check_flipped(&frame, field[0] + (random >> 8) as usize % (field[1] - field[0]), random % 8);
            }
        }
    }

    #[test]
    fn with_an_index_a_lost_sector_or_end_costs_only_its_records() {
        for seed in 0..2 {
            let frame = frame(seed, 300);
            let len = frame.bytes().len();
            for start in (512..len).step_by(512) {
                for end in [len.min(start + 512), len] {
                    let mut corrupt = frame.bytes().to_vec();
                    corrupt[start..end].fill(0);
                    assert_intact_are_found(&frame, &corrupt, &index_of(&frame), &format!("{start}..{end}"));
                }
            }
        }
    }

    #[test]
    fn no_record_is_found_under_a_header_that_cannot_be_verified() {
        let frame = frame(0, 20);
        // The base sequence or time, and a second bit there or in a record.
        for (first, second) in [(40, 41), (40, 48), (48, 4), (48, HEADER_LEN + 25)] {
            let mut corrupt = frame.bytes().to_vec();
            corrupt[first] ^= 1;
            corrupt[second] ^= 1;
            for indexed in [Vec::new(), index_of(&frame)] {
                assert!(Frame::intact_parts(&corrupt, &indexed).is_none(), "bytes {first} and {second}");
            }
        }
    }
}
