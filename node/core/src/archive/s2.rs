//! S2 framing without compression. The `nats` CLI decodes a snapshot as S2 to show progress, and fails on any other
//! format.

use bytes::{Buf as _, BytesMut};

use super::ArchiveError;
use crate::codec::u32_at;
use crate::crc::crc32c;

/// Starts an S2 stream.
pub const IDENTIFIER: &[u8] = b"\xff\x06\x00\x00S2sTwO";
const UNCOMPRESSED: u8 = 1;
const DATA_BYTES_MAX: usize = 64 << 10;

fn checksum(data: &[u8]) -> u32 {
    crc32c(data).rotate_right(15).wrapping_add(0xa282_ead8)
}

/// `data` as uncompressed chunks.
pub fn encode(data: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(data.len() + 8 * data.len().div_ceil(DATA_BYTES_MAX));
    for data in data.chunks(DATA_BYTES_MAX) {
        out.push(UNCOMPRESSED);
        out.extend_from_slice(&(data.len() + 4).to_le_bytes()[..3]);
        out.extend_from_slice(&checksum(data).to_le_bytes());
        out.extend_from_slice(data);
    }
    out
}

/// Reads [`IDENTIFIER`] and then what [`encode`] wrote. A node uses `headwater_nats_archive`, which reads all of S2.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: BytesMut,
    offset: u64,
}

impl Decoder {
    /// Returns the data of the chunks that `bytes` complete.
    pub fn decode(&mut self, bytes: &[u8]) -> Result<Vec<u8>, ArchiveError> {
        self.buffer.extend_from_slice(bytes);
        let mut out = Vec::new();
        while self.buffer.len() >= 4 {
            let len = 4 + (u32_at(&self.buffer, 0) >> 8) as usize;
            let is_ours = match self.offset {
                0 => self.buffer.iter().zip(IDENTIFIER).all(|(found, expected)| found == expected),
                _ => self.buffer[0] == UNCOMPRESSED && (8..=8 + DATA_BYTES_MAX).contains(&len),
            };
            if !is_ours {
                let is_first = self.offset <= IDENTIFIER.len() as u64;
                return Err(if is_first { ArchiveError::Foreign } else { ArchiveError::Chunk(self.offset) });
            }
            let Some(chunk) = self.buffer.get(..len) else { break };
            if self.offset > 0 {
                if checksum(&chunk[8..]) != u32_at(chunk, 4) {
                    return Err(ArchiveError::Chunk(self.offset));
                }
                out.extend_from_slice(&chunk[8..]);
            }
            self.buffer.advance(len);
            self.offset += len as u64;
        }
        Ok(out)
    }

    /// Checks that the input ended between two chunks.
    pub fn finish(&self) -> Result<(), ArchiveError> {
        if self.buffer.is_empty() { Ok(()) } else { Err(ArchiveError::Truncated) }
    }
}
