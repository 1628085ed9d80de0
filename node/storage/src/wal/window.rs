//! Reads a segment in pieces, so that a scan holds one piece or one record in memory.

use std::io;

use super::record::{ALIGN, HEADER_LEN, Parsed, parse, u32_at};
use crate::disk::{DiskFile, read_exact_at};

/// Small in the unit tests, so that their records straddle pieces.
const PIECE_BYTES: usize = if cfg!(test) { 1000 } else { 1 << 20 };

pub(super) struct Window<'a> {
    file: &'a dyn DiskFile,
    file_len: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl<'a> Window<'a> {
    pub(super) fn new(file: &'a dyn DiskFile, file_len: u64) -> Self {
        Self { file, file_len, start: 0, bytes: Vec::new() }
    }

    /// At least `len` bytes from `at` on, unless the file ends first.
    pub(super) fn bytes(&mut self, at: u64, len: usize) -> io::Result<&[u8]> {
        let left = usize::try_from(self.file_len.saturating_sub(at)).unwrap_or(usize::MAX);
        if at < self.start || at + len.min(left) as u64 > self.start + self.bytes.len() as u64 {
            self.start = at;
            self.bytes.resize(len.max(PIECE_BYTES).min(left), 0);
            read_exact_at(self.file, at, &mut self.bytes)?;
        }
        Ok(&self.bytes[(at - self.start) as usize..])
    }

    pub(super) fn file_len(&self) -> u64 {
        self.file_len
    }

    /// A copy of `len` bytes that the file has at `at`.
    pub(super) fn take(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        read_exact_at(self.file, at, &mut bytes).map(|()| bytes)
    }

    pub(super) fn record(&mut self, at: u64, salt: u64) -> io::Result<Parsed<'_>> {
        let head = self.bytes(at, HEADER_LEN)?;
        let len = if may_be_record(head, salt) { u32_at(head, 0) } else { 0 };
        let len = if at + u64::from(len) <= self.file_len { len as usize } else { 0 };
        Ok(parse(self.bytes(at, len)?, salt))
    }

    /// The first aligned offset from `at` on that looks like the start of a record.
    pub(super) fn next_candidate(&mut self, mut at: u64, salt: u64) -> io::Result<Option<u64>> {
        while at + HEADER_LEN as u64 <= self.file_len {
            let mut bytes = self.bytes(at, HEADER_LEN)?;
            while bytes.len() >= HEADER_LEN {
                if may_be_record(bytes, salt) {
                    return Ok(Some(at));
                }
                (at, bytes) = (at + ALIGN as u64, &bytes[ALIGN..]);
            }
        }
        Ok(None)
    }
}

fn may_be_record(bytes: &[u8], salt: u64) -> bool {
    bytes.len() >= HEADER_LEN && u32_at(bytes, 8) == salt as u32
}
