//! The S2 stream format: chunks with a checksum each, whose blocks the library compresses. Its own stream reader blocks
//! until it has input, so it cannot serve an upload.

use crate::Error;

const IDENTIFIER: &[u8] = b"\xff\x06\x00\x00S2sTwO";
const SNAPPY_IDENTIFIER: &[u8] = b"\xff\x06\x00\x00sNaPpY";
const COMPRESSED: u8 = 0;
const UNCOMPRESSED: u8 = 1;
const PADDING: u8 = 0xfe;
/// The most content that a written byte stands for. A client waits only seconds for each part of an upload to be stored.
const RATIO_MAX: usize = 256;
/// The format's limit for the content of a block.
const BLOCK_BYTES_MAX: usize = 4 << 20;
/// What an encoder may make of such a block at worst.
const CHUNK_BYTES_MAX: usize = BLOCK_BYTES_MAX + BLOCK_BYTES_MAX / 6 + 64;
const BLOCK_BYTES_WRITTEN: usize = 256 << 10;
/// [`Decoder::pop`] ends with the block that reaches this size.
const POP_BYTES: usize = 1 << 20;

fn checksum(data: &[u8]) -> [u8; 4] {
    crc_fast::crc32_iscsi(data).rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}

/// Compresses a stream.
#[derive(Debug)]
pub struct Encoder {
    block: Vec<u8>,
    out: Vec<u8>,
}

impl Default for Encoder {
    fn default() -> Self {
        Self { block: Vec::new(), out: IDENTIFIER.to_vec() }
    }
}

impl Encoder {
    /// Adds the next bytes.
    pub fn write(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (fitting, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES_WRITTEN - self.block.len()));
            self.block.extend_from_slice(fitting);
            if self.block.len() == BLOCK_BYTES_WRITTEN {
                self.flush();
            }
            bytes = rest;
        }
    }

    /// Ends the current block.
    pub fn flush(&mut self) {
        if self.block.is_empty() {
            return;
        }
        let packed = minlz::encode(&self.block);
        // A fault of the compressor would otherwise show only when the backup is needed.
        let is_good = packed.len() < self.block.len() && decompress(&packed).as_ref() == Some(&self.block);
        let (kind, body) = if is_good { (COMPRESSED, &packed) } else { (UNCOMPRESSED, &self.block) };
        if let Some(missing) = (self.block.len() / RATIO_MAX).checked_sub(8 + body.len()) {
            self.out.push(PADDING);
            self.out.extend_from_slice(&missing.to_le_bytes()[..3]);
            self.out.resize(self.out.len() + missing, 0);
        }
        self.out.push(kind);
        self.out.extend_from_slice(&(4 + body.len()).to_le_bytes()[..3]);
        self.out.extend_from_slice(&checksum(&self.block));
        self.out.extend_from_slice(body);
        self.block.clear();
    }

    /// The size of what [`take`](Self::take) would return.
    pub fn ready_bytes(&self) -> usize {
        self.out.len()
    }

    /// The chunks that were completed since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }
}

fn decompress(packed: &[u8]) -> Option<Vec<u8>> {
    let (len, _) = minlz::decode_len(packed).ok().filter(|(len, _)| *len <= BLOCK_BYTES_MAX)?;
    let mut block = vec![0; len];
    minlz::decode_into(&mut block, packed).ok().map(|_| block)
}

/// Decompresses an S2 or Snappy stream.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: Vec<u8>,
    /// The start of the next chunk in the buffer, and in the stream.
    at: usize,
    offset: u64,
    /// What is left of a chunk without content, such as padding or an index.
    skipping: usize,
}

impl Decoder {
    /// Adds the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.at));
        self.buffer.extend_from_slice(bytes);
    }

    /// At most 5 MiB of content. A few bytes can stand for that much, so call it until it returns nothing.
    pub fn pop(&mut self) -> Result<Vec<u8>, Error> {
        let mut out = Vec::new();
        while out.len() < POP_BYTES && self.next_chunk(&mut out)? {}
        Ok(out)
    }

    /// Checks that the input ended between two chunks.
    pub fn finish(&self) -> Result<(), Error> {
        if self.at == self.buffer.len() && self.skipping == 0 { Ok(()) } else { Err(Error::Truncated) }
    }

    /// Returns false if the chunk is incomplete.
    fn next_chunk(&mut self, out: &mut Vec<u8>) -> Result<bool, Error> {
        let skipped = self.skipping.min(self.buffer.len() - self.at);
        self.skipping -= skipped;
        self.advance(skipped);
        let (rest, corrupt) = (&self.buffer[self.at..], Error::Chunk(self.offset));
        let begins_like = |identifier: &[u8]| rest.iter().zip(identifier).all(|(found, expected)| found == expected);
        let is_identifier = begins_like(IDENTIFIER) || begins_like(SNAPPY_IDENTIFIER);
        if self.offset == 0 && !is_identifier {
            return Err(Error::Unknown);
        }
        let Some(&[kind, low, middle, high]) = rest.first_chunk() else { return Ok(false) };
        let len = u32::from_le_bytes([low, middle, high, 0]) as usize;
        match kind {
            0xff if is_identifier => {}
            COMPRESSED if (4..=CHUNK_BYTES_MAX).contains(&len) => {}
            UNCOMPRESSED if (4..=4 + BLOCK_BYTES_MAX).contains(&len) => {}
            0x80..=PADDING => {
                self.skipping = 4 + len;
                return Ok(true);
            }
            _ => return Err(corrupt),
        }
        let Some(chunk) = rest.get(4..4 + len) else { return Ok(false) };
        if kind != 0xff {
            let (stored, body) = chunk.split_at(4);
            let block = if kind == COMPRESSED { decompress(body) } else { Some(body.to_vec()) };
            out.append(&mut block.filter(|block| checksum(block) == stored).ok_or(corrupt)?);
        }
        self.advance(4 + len);
        Ok(true)
    }

    fn advance(&mut self, bytes: usize) {
        self.at += bytes;
        self.offset += bytes as u64;
    }
}
