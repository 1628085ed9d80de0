//! The binary reader that all formats share, and a writer for images and command bodies.
//!
//! Fixed-width integers are little endian; varints are LEB128.

use bytes::{Buf, Bytes};

/// Why input could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends inside a field.
    #[error("the input is truncated at byte {0}, inside a field")]
    Truncated(usize),
    /// A varint is longer than ten bytes, or a length exceeds the input.
    #[error("invalid length or varint at byte {0}")]
    Length(usize),
    /// Bytes remain after the last field.
    #[error("{0} bytes remain after the last field")]
    Trailing(usize),
    /// A tag, version or embedded document is unknown or malformed.
    #[error("unknown or malformed {0}")]
    Unknown(&'static str),
}

/// Appends fields to a buffer.
#[derive(Debug, Default)]
pub(crate) struct Writer(Vec<u8>);

impl Writer {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn reserve_exact(&mut self, more: usize) {
        self.0.reserve_exact(more);
    }

    pub(crate) fn u8(&mut self, value: u8) {
        self.0.push(value);
    }

    pub(crate) fn u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn varint(&mut self, value: u64) {
        put_varint(&mut self.0, value);
    }

    pub(crate) fn bytes(&mut self, value: &[u8]) {
        put_bytes(&mut self.0, value);
    }

    /// As [`bytes`](Self::bytes), for a value that is too large to hold twice. The caller writes its last `rest` bytes.
    pub(crate) fn bytes_in_place(&mut self, rest: usize, append: impl FnOnce(&mut Vec<u8>)) {
        let start = self.0.len();
        append(&mut self.0);
        let mut length = Vec::new();
        put_varint(&mut length, (self.0.len() - start + rest) as u64);
        self.0.splice(start..start, length);
    }

    pub(crate) fn raw(&mut self, value: &[u8]) {
        self.0.extend_from_slice(value);
    }

    pub(crate) fn written(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.0
    }
}

pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// A contiguous buffer that can be split without copying.
pub trait Source: Buf {
    /// Removes and returns the first `len` bytes, which must exist.
    fn split_front(&mut self, len: usize) -> Self;
}

impl Source for &[u8] {
    #[inline]
    fn split_front(&mut self, len: usize) -> Self {
        let (front, rest) = self.split_at(len);
        *self = rest;
        front
    }
}

impl Source for Bytes {
    #[inline]
    fn split_front(&mut self, len: usize) -> Self {
        self.split_to(len)
    }
}

/// A reader whose byte fields borrow from its input.
pub type Reader<'a> = ByteReader<&'a [u8]>;
/// A reader whose byte fields share its input's allocation.
pub type SharedReader = ByteReader<Bytes>;

/// Reads fields from the front of a buffer. Malformed input yields a [`DecodeError`], never a panic.
#[derive(Clone, Debug)]
pub struct ByteReader<B> {
    rest: B,
    input_len: usize,
}

impl<B: Source> ByteReader<B> {
    /// Starts at the first byte of `input`.
    pub fn new(input: B) -> Self {
        Self { input_len: input.remaining(), rest: input }
    }

    /// The number of bytes read.
    pub fn offset(&self) -> usize {
        self.input_len - self.remaining()
    }

    /// The number of unread bytes.
    pub fn remaining(&self) -> usize {
        self.rest.remaining()
    }

    /// Whether every byte has been read.
    pub fn is_empty(&self) -> bool {
        self.remaining() == 0
    }

    /// The unread bytes.
    pub fn rest(self) -> B {
        self.rest
    }

    /// Reads `len` bytes.
    #[inline]
    pub fn raw(&mut self, len: usize) -> Result<B, DecodeError> {
        if len <= self.remaining() {
            return Ok(self.rest.split_front(len));
        }
        Err(match self.offset().checked_add(len) {
            Some(_) => DecodeError::Truncated(self.input_len),
            None => DecodeError::Length(self.offset()),
        })
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let array = *self.rest.chunk().first_chunk().ok_or(DecodeError::Truncated(self.input_len))?;
        self.rest.advance(N);
        Ok(array)
    }

    /// Reads a `u8`.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(u8::from_le_bytes)
    }

    /// Reads a `u16`.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    /// Reads a `u32`.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads a `u64`.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn varint(&mut self) -> Result<u64, DecodeError> {
        let start = self.offset();
        let mut value = 0u64;
        for shift in (0..70).step_by(7) {
            let byte = self.u8()?;
            let part = u64::from(byte & 0x7f);
            if shift == 63 && part > 1 {
                break;
            }
            value |= part << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::Length(start))
    }

    pub(crate) fn bytes(&mut self) -> Result<B, DecodeError> {
        let start = self.offset();
        let len = usize::try_from(self.varint()?).map_err(|_| DecodeError::Length(start))?;
        self.raw(len)
    }

    /// Reads the number of items in a list. Each item takes at least one byte, so a count above the remaining input is
    /// rejected: a corrupt count must not cause a huge allocation.
    pub(crate) fn count(&mut self) -> Result<usize, DecodeError> {
        let start = self.offset();
        let count = usize::try_from(self.varint()?).map_err(|_| DecodeError::Length(start))?;
        if count > self.remaining() {
            return Err(DecodeError::Length(start));
        }
        Ok(count)
    }

    /// Checks that every byte has been read.
    pub fn end(self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(DecodeError::Trailing(left)),
        }
    }
}

/// The `u32` at offset `at` of a fixed layout.
///
/// # Panics
/// If `bytes` is too short. The caller checks the layout's length first.
#[inline]
pub fn u32_at(bytes: &[u8], at: usize) -> u32 {
    // Without link-time optimization, `copy_from_slice` can become a call to `memcpy`.
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("the caller has checked the length"))
}

/// The `u64` at offset `at` of a fixed layout.
///
/// # Panics
/// If `bytes` is too short. The caller checks the layout's length first.
#[inline]
pub fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("the caller has checked the length"))
}

/// Overwrites the field at offset `at` of a fixed layout.
///
/// # Panics
/// If `bytes` is too short.
#[inline]
pub(crate) fn set_at<const N: usize>(bytes: &mut [u8], at: usize, field: [u8; N]) {
    *bytes[at..].first_chunk_mut().expect("the layout has room for the field") = field;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_past_the_end_consumes_nothing() {
        let mut read = Reader::new(&[1, 2, 3, 4, 5]);
        assert_eq!(read.u16(), Ok(0x0201));
        assert_eq!(read.u32(), Err(DecodeError::Truncated(5)));
        assert_eq!(read.raw(4), Err(DecodeError::Truncated(5)));
        assert_eq!(read.raw(usize::MAX), Err(DecodeError::Length(2)));
        assert_eq!(read.rest(), [3, 4, 5]);
    }

    #[test]
    fn shared_fields_are_not_copied() {
        let input = Bytes::from(vec![2, 0, 0, 0, 7, 8]);
        let mut read = SharedReader::new(input.clone());
        assert_eq!(read.u32(), Ok(2));
        assert_eq!(read.raw(2).unwrap().as_ptr_range(), input[4..].as_ptr_range());
        assert_eq!(read.end(), Ok(()));
    }

    #[test]
    fn fields_round_trip_and_bounds_are_checked() {
        let mut out = Writer::new();
        for value in [0, 127, 128, u64::MAX] {
            out.varint(value);
        }
        out.bytes(b"abc");
        out.u64(9);
        let bytes = out.finish();
        let mut read = Reader::new(&bytes);
        for value in [0, 127, 128, u64::MAX] {
            assert_eq!(read.varint(), Ok(value));
        }
        assert_eq!(read.bytes(), Ok(&b"abc"[..]));
        assert_eq!(read.u64(), Ok(9));
        assert_eq!(read.u8(), Err(DecodeError::Truncated(bytes.len())));
        assert_eq!(Reader::new(&[0xff; 11]).varint(), Err(DecodeError::Length(0)));
        assert_eq!(Reader::new(&[5, 1]).count(), Err(DecodeError::Length(0)));
        assert_eq!(Reader::new(&[5]).end(), Err(DecodeError::Trailing(1)));
    }
}
