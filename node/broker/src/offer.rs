//! How much more output a node takes from senders that can wait, and the encoding of that for other nodes.
//!
//! ```text
//! | bytes u64 | bytes for small messages u64 | largest payload u64 | lagging filters: len u16 + filter … |
//! ```

use headwater_core::codec::Reader;

use crate::outbox::LAGGING_BYTES_MIN;

/// Messages up to this size have a reserve, so that large ones cannot keep them out.
pub(crate) const SMALL_BYTES_MAX: usize = LAGGING_BYTES_MIN;

/// The free bytes for output. The last message may exceed them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Offer {
    pub(crate) bytes: usize,
    /// At least `bytes`.
    pub(crate) small_bytes: usize,
    /// The payload that exceeds the share already. Only one may.
    pub(crate) largest_bytes: usize,
}

impl Offer {
    pub(crate) const fn of(bytes: usize) -> Self {
        Self { bytes, small_bytes: bytes, largest_bytes: 0 }
    }

    pub(crate) fn less(self, used: usize) -> Self {
        Self { bytes: self.bytes.saturating_sub(used), small_bytes: self.small_bytes.saturating_sub(used), ..self }
    }

    /// The bytes to grant for a message of `bytes` and further ones up to `wanted`. `None` if it has to wait.
    pub(crate) fn grant(self, bytes: usize, wanted: usize) -> Option<usize> {
        if self.bytes > 0 && bytes.min(self.largest_bytes) <= self.bytes {
            Some(wanted.min(self.bytes).max(bytes))
        } else {
            (bytes <= SMALL_BYTES_MAX && self.small_bytes > 0).then(|| wanted.min(SMALL_BYTES_MAX))
        }
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        [self.bytes, self.small_bytes, self.largest_bytes].map(|bytes| (bytes as u64).to_le_bytes()).concat()
    }

    /// Also returns the lagging filters.
    pub(crate) fn decode(body: &[u8]) -> Option<(Self, Vec<&[u8]>)> {
        let mut from = Reader::new(body);
        let mut number = || usize::try_from(from.u64().ok()?).ok();
        let offer = Self { bytes: number()?, small_bytes: number()?, largest_bytes: number()? };
        let mut filters = Vec::new();
        while let Ok(len) = from.u16() {
            filters.push(from.raw(len.into()).ok()?);
        }
        Some((offer, filters))
    }
}

/// Appends a lagging filter to an encoded offer. One that is too long matches no routable subject.
pub(crate) fn put_filter(out: &mut Vec<u8>, filter: &[u8]) {
    if let Ok(len) = u16::try_from(filter.len()) {
        out.extend_from_slice(&len.to_le_bytes());
        out.extend_from_slice(filter);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_message_may_exceed_an_offer_and_small_ones_have_a_reserve() {
        let offer = Offer { bytes: 1 << 20, small_bytes: 2 << 20, largest_bytes: 0 };
        assert_eq!(offer.grant(100, 9 << 20), Some(1 << 20));
        assert_eq!(offer.grant(8 << 20, 8 << 20), Some(8 << 20));
        assert_eq!(Offer { largest_bytes: 8 << 20, ..offer }.grant(8 << 20, 8 << 20), None);
        assert_eq!(offer.less(1 << 20).grant(100_000, 100_000), None);
        assert_eq!(offer.less(1 << 20).grant(100, 100_000), Some(SMALL_BYTES_MAX));
        assert_eq!(offer.less(2 << 20).grant(100, 100), None);
    }

    #[test]
    fn an_offer_reads_back_and_a_truncated_one_is_rejected() {
        let offer = Offer { bytes: 1, small_bytes: 2, largest_bytes: 3 };
        let mut wire = offer.encode();
        put_filter(&mut wire, b"_INBOX.a.*");
        assert_eq!(Offer::decode(&wire), Some((offer, vec![&b"_INBOX.a.*"[..]])));
        assert_eq!([Offer::decode(&wire[..wire.len() - 1]), Offer::decode(&wire[..23])], [None, None]);
    }
}
