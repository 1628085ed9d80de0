//! Distinguishes a torn write, which was interrupted, from one that completed and was corrupted later.
//!
//! Both fail their checksum, but only the second can have been fsynced, and acknowledged as durable. An interrupted
//! write leaves whole sectors as they were before, which in a new file means zeros. These are heuristics for
//! `wal/tail.rs` and `blocks/tail.rs`: corruption that zeroes a sector looks like a torn write.

/// A disk writes this many aligned bytes completely or not at all.
pub(crate) const SECTOR_BYTES: u64 = 512;
/// No record or frame ends with this many zeros, unless its payload does.
const BLANK_END_BYTES: usize = 8;
/// Up to this length, any change within one byte is accepted as the explanation. In longer data that would too often
/// match by chance, so only a single flipped bit is.
const ANY_BYTE_LEN_MAX: usize = 4096;
/// The reflected polynomial of CRC32C.
const POLYNOMIAL: u32 = 0x82f6_3b78;

pub(crate) fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Splits `bytes`, which are at `offset` in their file, at the sector boundaries.
fn sectors(bytes: &[u8], offset: u64) -> impl Iterator<Item = &[u8]> {
    let (first, rest) = bytes.split_at(bytes.len().min((SECTOR_BYTES - offset % SECTOR_BYTES) as usize));
    std::iter::once(first).chain(rest.chunks(SECTOR_BYTES as usize))
}

/// Whether a part of `bytes`, which are at `offset` in their file, looks as if it had never been written.
pub(crate) fn has_gap(bytes: &[u8], offset: u64) -> bool {
    sectors(bytes, offset).any(is_blank) || bytes.last_chunk::<BLANK_END_BYTES>().is_some_and(|end| is_blank(end))
}

/// The position and the flipped bits of the one byte that explains why `bytes`, at `offset` in their file, fail their
/// CRC32C. `syndrome` is the stored checksum XOR the computed one. A byte in a blank sector does not count, because
/// that sector was never written.
pub(crate) fn changed_byte(bytes: &[u8], offset: u64, syndrome: u32) -> Option<(usize, u8)> {
    // The checksum is linear, so running it backwards over the syndrome arrives at the error.
    let mut register = syndrome;
    let (at, bits) = (0..bytes.len()).rev().find_map(|at| {
        for _ in 0..8 {
            register = if register >> 31 == 1 { ((register ^ POLYNOMIAL) << 1) | 1 } else { register << 1 };
        }
        let bits = u8::try_from(register).ok()?;
        (bits.is_power_of_two() || (bits != 0 && bytes.len() <= ANY_BYTE_LEN_MAX)).then_some((at, bits))
    })?;
    let sector = (offset + at as u64) / SECTOR_BYTES - offset / SECTOR_BYTES;
    sectors(bytes, offset).nth(sector as usize).filter(|sector| !is_blank(sector)).map(|_| (at, bits))
}

#[cfg(test)]
mod tests {
    use headwater_core::crc::crc32c;

    use super::*;

    #[test]
    fn a_changed_byte_is_located() {
        let good: Vec<u8> = (0..1500_u32).map(|n| (n % 251) as u8 | 1).collect();
        for (at, bits) in [(0, 1), (1, 0x80), (700, 0xff), (1499, 0x24)] {
            let mut bad = good.clone();
            bad[at] ^= bits;
            assert_eq!(changed_byte(&bad, 40, crc32c(&good) ^ crc32c(&bad)), Some((at, bits)));
        }
    }

    #[test]
    fn a_last_byte_that_is_missing_from_its_sector_is_a_gap() {
        let (good, mut bad) = ([7; 513], [7; 513]);
        bad[512] = 0;
        assert_eq!(changed_byte(&bad, 0, crc32c(&good) ^ crc32c(&bad)), None);
        assert!(has_gap(&bad, 0) && !has_gap(&bad, 8));
    }
}
