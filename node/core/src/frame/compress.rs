//! LZ4 compression of payloads. Each payload is compressed separately, so a message can be read without the rest of its
//! frame.

use super::{RECORD_HEADER_LEN, RecordFlags, u32_at};

/// Shorter payloads are not compressed, because they would save little.
pub const COMPRESS_FROM: usize = 1024;
/// Longer payloads are not compressed, because that would block the thread for more than a millisecond.
pub const COMPRESS_UP_TO: usize = 1 << 20;
/// The most payloads that are skipped between two attempts while a stream's payloads do not compress.
const SKIPS_MAX: u32 = 63;
/// The largest scratch buffer that is kept between messages. It is small because every stream has its own.
const SCRATCH_KEPT: usize = 64 << 10;
/// The size of the field that precedes the LZ4 block and holds the uncompressed length.
const LEN_LEN: usize = 4;

/// Compresses the payloads of one stream, and backs off exponentially while they do not compress.
#[derive(Debug, Default)]
pub struct Compressor {
    scratch: Vec<u8>,
    /// The length of the last backoff, in payloads. Zero after a success.
    backoff: u32,
    /// The payloads to skip before the next attempt.
    skips_left: u32,
}

impl Compressor {
    /// The compressed form of `payload`. `None` if the payload is skipped, or if compression saves less than an eighth
    /// of it.
    pub fn compress(&mut self, payload: &[u8]) -> Option<&[u8]> {
        if !(COMPRESS_FROM..=COMPRESS_UP_TO).contains(&payload.len()) {
            return None;
        }
        if self.skips_left > 0 {
            self.skips_left -= 1;
            return None;
        }
        let capacity = LEN_LEN + lz4_flex::block::get_maximum_output_size(payload.len());
        if self.scratch.len() < capacity {
            self.scratch = vec![0; capacity];
        }
        self.scratch[..LEN_LEN].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        let len = lz4_flex::block::compress_into(payload, &mut self.scratch[LEN_LEN..]).ok()? + LEN_LEN;
        if len > payload.len() - payload.len() / 8 {
            self.skips_left = (2 * self.backoff + 1).min(SKIPS_MAX);
            self.backoff = self.skips_left;
            return None;
        }
        self.backoff = 0;
        Some(&self.scratch[..len])
    }

    /// Frees an oversized scratch buffer. Call this after each message.
    #[must_use]
    pub fn at_rest(mut self) -> Self {
        if self.scratch.len() > SCRATCH_KEPT {
            self.scratch = Vec::new();
        }
        self
    }
}

/// The uncompressed length of `stored`. `None` if a [`Compressor`] cannot have written it.
pub(super) fn plain_len(stored: &[u8]) -> Option<usize> {
    let len = (stored.len() >= LEN_LEN).then(|| u32_at(stored, 0) as usize)?;
    (COMPRESS_FROM..=COMPRESS_UP_TO).contains(&len).then_some(len)
}

/// A copy of the record with its payload decompressed. It keeps the CRC of the stored record, because replicas compare
/// that CRC.
pub(super) fn plain_record(stored: &[u8], payload_at: usize) -> Option<Vec<u8>> {
    let compressed = &stored[payload_at..stored.len() - 2];
    let len = payload_at + plain_len(compressed)? + 2;
    let mut plain = vec![0; len];
    plain[..payload_at].copy_from_slice(&stored[..payload_at]);
    plain[4..8].copy_from_slice(&(len as u32).to_le_bytes());
    plain[18] &= !RecordFlags::COMPRESSED.bits();
    let written = lz4_flex::block::decompress_into(&compressed[LEN_LEN..], &mut plain[payload_at..len - 2]).ok()?;
    plain[len - 2..].copy_from_slice(b"\r\n");
    debug_assert!(payload_at >= RECORD_HEADER_LEN);
    (payload_at + written + 2 == len).then_some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incompressible_payloads_cause_a_backoff() {
        let mut seed = 1u64;
        let noise: Vec<u8> = std::iter::repeat_with(|| {
            seed = crate::hash::mix64(seed, 1);
            seed as u8
        })
        .take(2000)
        .collect();
        let mut compressor = Compressor::default();
        let mut tried = 0;
        for _ in 0..1000 {
            tried += u32::from(compressor.skips_left == 0);
            assert_eq!(compressor.compress(&noise), None);
        }
        assert!((16..40).contains(&tried), "{tried}");
        // The first payload that compresses ends the backoff.
        let text = b"the same again and again, ".repeat(80);
        let shortened = (0..200).filter(|_| compressor.compress(&text).is_some()).count();
        assert!(shortened > 130, "{shortened}");
        assert!(compressor.compress(&text).unwrap().len() < 100);
    }

    #[test]
    fn an_oversized_scratch_buffer_is_freed() {
        let mut compressor = Compressor::default();
        for (len, is_kept) in [(COMPRESS_FROM, true), (COMPRESS_UP_TO, false), (SCRATCH_KEPT / 2, true)] {
            assert!(compressor.compress(&vec![0; len]).is_some());
            assert!(compressor.scratch.len() > len);
            compressor = compressor.at_rest();
            assert_eq!(compressor.scratch.len() > len, is_kept, "{len}");
        }
    }

    #[test]
    fn short_and_very_long_payloads_are_not_compressed() {
        let mut compressor = Compressor::default();
        for len in [0, COMPRESS_FROM - 1, COMPRESS_UP_TO + 1] {
            assert_eq!(compressor.compress(&vec![0; len]), None);
        }
        for len in [COMPRESS_FROM, COMPRESS_UP_TO] {
            assert!(compressor.compress(&vec![0; len]).is_some());
        }
    }
}
