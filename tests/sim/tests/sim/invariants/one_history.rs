//! One history: what is applied at an index is applied there on every node, in every life, with the same result.

use std::collections::BTreeMap;

use headwater_core::ids::LogPosition;

/// What an entry came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) struct Applied {
    /// CRC-32C of the entry.
    pub(in super::super) crc: u32,
    /// Digest of the state behind it.
    pub(in super::super) digest: u64,
    /// The stream's bounds behind it.
    pub(in super::super) first_seq: u64,
    pub(in super::super) last_seq: u64,
}

/// Terms and effects of all entries, by index.
#[derive(Default)]
pub(super) struct History(BTreeMap<u64, (u64, Applied)>);

impl History {
    pub(super) fn applied(&mut self, node: usize, at: LogPosition, applied: Applied) -> Result<(), String> {
        let now = (at.term.get(), applied);
        match *self.0.entry(at.index.get()).or_insert(now) {
            known if known == now => Ok(()),
            known => Err(format!("node {node}: entry {} is {now:x?}, was {known:x?}", at.index)),
        }
    }

    pub(super) fn state(&self, node: usize, at: LogPosition, digest: u64) -> Result<(), String> {
        match self.0.get(&at.index.get()) {
            Some((term, known)) if (*term, known.digest) == (at.term.get(), digest) => Ok(()),
            other => Err(format!("node {node}: files at {at:?} have digest {digest:x}, applied was {other:x?}")),
        }
    }

    /// Forgets all from `index` on; what the last entry before it came to.
    pub(super) fn cut(&mut self, index: u64) -> Applied {
        self.0.split_off(&index);
        let nothing = Applied { crc: 0, digest: 0, first_seq: 1, last_seq: 0 };
        self.0.last_key_value().map_or(nothing, |(_, (_, applied))| *applied)
    }
}
