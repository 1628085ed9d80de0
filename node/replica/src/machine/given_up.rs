//! When the consumers of an R1 stream stop waiting for a message that the device fails to read.

use headwater_core::frame::{OwnedRecord, StoredRecord};
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::loss::{LossKind, Losses};
use headwater_core::stream::{Damaged, Outline, Records};
use headwater_storage::blocks::StreamStore;

/// How long after its report a read error may still pass.
const READ_ERROR_TIMEOUT_NS: u64 = 60_000_000_000;

/// Whether this message has been reported as unreadable for too long to wait for it.
pub(super) fn is_given_up(losses: &Losses, seq: StreamSeq, now: Timestamp) -> bool {
    losses.iter().any(|loss| {
        loss.kind == LossKind::Damaged
            && (loss.first..=loss.last).contains(&seq)
            && loss.since.plus_ns(READ_ERROR_TIMEOUT_NS) <= now
    })
}

/// The store as consumers see it: an unreadable message that is [given up](is_given_up) counts as corrupt.
pub(super) struct ConsumerRecords<'a> {
    pub(super) store: &'a StreamStore,
    pub(super) losses: &'a Losses,
    pub(super) now: Timestamp,
}

impl Records for ConsumerRecords<'_> {
    fn is_damaged(&self, seq: StreamSeq) -> bool {
        self.store.is_damaged(seq) || (self.store.may_become_readable(seq) && is_given_up(self.losses, seq, self.now))
    }

    fn may_become_readable(&self, seq: StreamSeq) -> bool {
        self.store.may_become_readable(seq)
    }

    fn record(&self, seq: StreamSeq) -> Result<Option<OwnedRecord>, Damaged> {
        self.store.record(seq)
    }

    fn stored_record(&self, seq: StreamSeq) -> Result<Option<StoredRecord>, Damaged> {
        self.store.stored_record(seq)
    }

    fn readable_up_to(&self, seq: StreamSeq) -> Result<StreamSeq, Damaged> {
        self.store.readable_up_to(seq)
    }

    fn is_ready(&self, seq: StreamSeq) -> bool {
        self.store.is_ready(seq)
    }

    fn outline(&self, seq: StreamSeq) -> Option<Outline> {
        self.store.outline(seq)
    }

    fn resident_outline(&self, seq: StreamSeq) -> Option<Outline> {
        self.store.resident_outline(seq)
    }

    fn known_lens(&self, seq: StreamSeq) -> Option<(usize, usize)> {
        self.store.known_lens(seq)
    }

    fn first_outline(&self, seq: StreamSeq) -> Option<Outline> {
        self.store.first_outline(seq)
    }
}

#[cfg(test)]
mod tests {
    use headwater_core::loss::Loss;

    use super::*;

    /// The sequence of a possible loss after a crash goes to the next message.
    #[test]
    fn only_an_old_report_of_unreadable_messages_gives_one_up() {
        let (seq, since) = (StreamSeq::FIRST, Timestamp::new(1));
        let gives_up = |(kind, age_ns)| {
            let mut losses = Losses::default();
            losses.add(Loss { kind, first: seq, last: seq, messages: 1, since, why: String::new(), accepted: false });
            is_given_up(&losses, seq, since.plus_ns(age_ns))
        };
        let old = READ_ERROR_TIMEOUT_NS;
        let cases = [(LossKind::Damaged, old), (LossKind::Damaged, old - 1), (LossKind::Unsynced, old)];
        assert_eq!(cases.map(gives_up), [true, false, false]);
    }
}
