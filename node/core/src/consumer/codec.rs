//! The small binary encoding that operations and images share: LEB128 varints and length-prefixed bytes.

use thiserror::Error;

use crate::codec;
pub(super) use crate::codec::{put_bytes, put_varint as put_u64};

/// Bytes that are not what an encoder of this version writes.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Error)]
#[error("malformed consumer {what} at byte {at}")]
pub struct Malformed {
    /// What was being read.
    pub what: &'static str,
    /// Offset from the start of the input.
    pub at: usize,
}

/// A [`codec::Reader`] whose errors name the field.
pub(super) struct Reader<'a>(codec::Reader<'a>);

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self(codec::Reader::new(bytes))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn remaining(&self) -> usize {
        self.0.remaining()
    }

    pub(super) fn fail(&self, what: &'static str) -> Malformed {
        Malformed { what, at: self.0.offset() }
    }

    pub(super) fn u8(&mut self, what: &'static str) -> Result<u8, Malformed> {
        self.0.u8().map_err(|_| self.fail(what))
    }

    pub(super) fn u64(&mut self, what: &'static str) -> Result<u64, Malformed> {
        self.0.varint().map_err(|_| self.fail(what))
    }

    /// Passes over `count` numbers.
    pub(super) fn skip(&mut self, what: &'static str, count: usize) -> Result<(), Malformed> {
        (0..count).try_for_each(|_| self.u64(what).map(drop))
    }

    pub(super) fn u32(&mut self, what: &'static str) -> Result<u32, Malformed> {
        let value = self.u64(what)?;
        u32::try_from(value).map_err(|_| self.fail(what))
    }

    /// A count of items of at least `item_len` bytes each: refused when the input cannot hold that many.
    pub(super) fn count(&mut self, what: &'static str, item_len: usize) -> Result<usize, Malformed> {
        let value = self.u64(what)?;
        let most = (self.remaining() / item_len.max(1)) as u64;
        if value > most {
            return Err(self.fail(what));
        }
        Ok(value as usize)
    }

    pub(super) fn bytes(&mut self, what: &'static str) -> Result<&'a [u8], Malformed> {
        let len = self.count(what, 1)?;
        self.0.raw(len).map_err(|_| self.fail(what))
    }

    pub(super) fn text(&mut self, what: &'static str) -> Result<&'a str, Malformed> {
        str::from_utf8(self.bytes(what)?).map_err(|_| self.fail(what))
    }
}
