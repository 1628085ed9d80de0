//! The acknowledged messages that a stream has lost, as one of its replicas knows them.
//!
//! A loss is reported until an administrator accepts it, or until a purge or the stream's limits move the first
//! sequence past it.

use serde::{Deserialize, Serialize};

use crate::ids::{StreamSeq, Timestamp};

/// The most losses that are recorded separately, which bounds the record's size (I-14). A further one is merged into
/// the last of its kind.
pub const LOSSES_MAX: usize = 32;

/// How messages were lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LossKind {
    /// Messages of an R1 stream, which has no other replica to repair them from, are unreadable or were dropped
    /// together with unreadable data.
    Damaged,
    /// The newest messages may be missing: the sync mode acknowledged them before fsync, and then a majority of the
    /// replicas, or the only one, stopped uncleanly. It is unknown whether any are in fact missing.
    Unsynced,
}

/// One loss.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Loss {
    /// How the messages were lost.
    pub kind: LossKind,
    /// The first affected sequence. For an [`Unsynced`](LossKind::Unsynced) loss, the one after the last that survived.
    pub first: StreamSeq,
    /// The last affected sequence. The extent of an [`Unsynced`](LossKind::Unsynced) loss is unknown, so there it
    /// equals `first`.
    pub last: StreamSeq,
    /// The number of lost messages in that range, or 0 if it is unknown. After overlapping losses were merged, it is
    /// the greater of their numbers.
    pub messages: u64,
    /// When it was noticed. For an accepted [`Unsynced`](LossKind::Unsynced) loss, when it was accepted.
    pub since: Timestamp,
    /// The explanation for an administrator. For damage, it names the file and offset.
    pub why: String,
    /// An administrator has accepted the loss. It is no longer reported, even if a reader finds it again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accepted: bool,
}

impl Loss {
    fn covers(&self, other: &Self) -> bool {
        self.kind == other.kind && self.first <= other.first && other.last <= self.last
    }

    /// Whether this record replaces `known`, which covers the same sequences. Damage stays accepted. But a stream can
    /// lose its end twice at one sequence, so an unsynced loss that is noticed after the acceptance is a new one.
    fn supersedes(&self, known: &Self) -> bool {
        self.accepted != known.accepted
            && match self.kind {
                LossKind::Damaged => self.accepted,
                LossKind::Unsynced => (self.since, self.accepted) > (known.since, known.accepted),
            }
    }
}

/// All losses of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Losses(Vec<Loss>);

impl Losses {
    /// Records a loss. It is merged into an overlapping one of its kind, which is then reported again even if it was
    /// accepted. Returns false, and changes nothing, if it was already known, or if the list is full and has none of
    /// its kind.
    pub fn add(&mut self, loss: Loss) -> bool {
        let overlaps =
            |known: &&mut Loss| known.kind == loss.kind && known.first <= loss.last && loss.first <= known.last;
        if let Some(known) = self.0.iter_mut().find(overlaps) {
            if known.covers(&loss) {
                let is_new = !loss.accepted && loss.supersedes(known);
                if is_new {
                    (known.since, known.accepted) = (loss.since, false);
                }
                return is_new;
            }
            known.first = known.first.min(loss.first);
            known.last = known.last.max(loss.last);
            known.messages = known.messages.max(loss.messages);
            known.accepted = false;
            return true;
        }
        let is_full = self.0.len() >= LOSSES_MAX;
        match self.0.iter_mut().rfind(|known| is_full && known.kind == loss.kind) {
            Some(last) => {
                last.first = last.first.min(loss.first);
                last.last = last.last.max(loss.last);
                last.messages = last.messages.saturating_add(loss.messages);
                last.accepted = false;
            }
            None if is_full => return false,
            None => self.0.push(loss),
        }
        true
    }

    /// Adds what another replica knows. A loss is accepted if either has accepted a range that covers it, unless it
    /// has happened again since. Returns whether anything changed.
    #[doc(hidden)]
    pub fn merge(&mut self, theirs: &Self) -> bool {
        let before = self.clone();
        for loss in theirs.iter() {
            if self.0.iter().any(|known| known.covers(loss)) {
                for known in self.0.iter_mut().filter(|known| loss.covers(known) && loss.supersedes(known)) {
                    known.clone_from(loss);
                }
                continue;
            }
            self.0.retain(|known| !loss.covers(known));
            if self.0.len() < LOSSES_MAX {
                self.0.push(loss.clone());
            } else if !loss.accepted {
                self.add(loss.clone());
            }
        }
        *self != before
    }

    /// The losses to report: those that reach `first_seq`, the stream's first sequence, and are not accepted.
    pub fn since(&self, first_seq: StreamSeq) -> impl Iterator<Item = &Loss> {
        self.0.iter().filter(move |loss| loss.last >= first_seq && !loss.accepted)
    }

    /// All recorded losses, including accepted ones.
    pub fn iter(&self) -> impl Iterator<Item = &Loss> {
        self.0.iter()
    }

    /// Marks all losses as accepted by an administrator.
    pub fn accept(&mut self) {
        self.0.iter_mut().for_each(|loss| loss.accepted = true);
    }

    /// As [`accept`](Self::accept), and notes the time, which tells a later loss from a late copy of an accepted one.
    #[doc(hidden)]
    pub fn accept_at(&mut self, now: Timestamp) {
        for loss in self.0.iter_mut().filter(|loss| loss.kind == LossKind::Unsynced && !loss.accepted) {
            loss.since = loss.since.max(now);
        }
        self.accept();
    }

    /// Forgets the losses that end before `first_seq`, the stream's first sequence.
    pub fn forget_before(&mut self, first_seq: StreamSeq) {
        self.0.retain(|loss| loss.last >= first_seq);
    }

    /// Forgets the losses that have turned out to be none. Returns whether there were any.
    #[doc(hidden)]
    pub fn withdraw(&mut self, is_void: impl Fn(&Loss) -> bool) -> bool {
        let before = self.0.len();
        self.0.retain(|loss| !is_void(loss));
        self.0.len() < before
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss(kind: LossKind, first: u64, last: u64) -> Loss {
        let (first, last) = (StreamSeq::new(first), StreamSeq::new(last));
        let messages = last.get() - first.get() + 1;
        Loss { kind, first, last, messages, since: Timestamp::new(1), why: "why".to_owned(), accepted: false }
    }

    #[test]
    fn a_loss_is_counted_once_and_stays_until_the_stream_has_moved_on() {
        let mut losses = Losses::default();
        assert!(losses.add(loss(LossKind::Damaged, 7, 9)));
        assert!(!losses.add(loss(LossKind::Damaged, 8, 8)), "found again by a reader");
        assert!(losses.add(loss(LossKind::Damaged, 20, 20)));
        assert!(losses.add(loss(LossKind::Unsynced, 8, 8)), "another kind");
        let known = |first: u64| losses.since(StreamSeq::new(first)).count();
        assert_eq!([1, 9, 10, 20, 21].map(known), [3, 2, 1, 1, 0]);
        losses.accept();
        assert!(!losses.add(loss(LossKind::Damaged, 8, 8)), "accepted, and found again by a reader");
        assert_eq!(losses.since(StreamSeq::FIRST).count(), 0);
        assert!(losses.add(loss(LossKind::Damaged, 9, 10)), "there is more of it");
        assert_eq!(losses.since(StreamSeq::FIRST).count(), 1);
        losses.forget_before(StreamSeq::new(21));
        assert!(losses.is_empty());
    }

    #[test]
    fn merged_records_agree_and_keep_every_acceptance() {
        let open = |first, last| loss(LossKind::Unsynced, first, last);
        let accepted = |first, last| Loss { accepted: true, ..open(first, last) };
        let full = |make: &dyn Fn(u64, u64) -> Loss| (1..=LOSSES_MAX as u64).map(|seq| make(seq, seq)).collect();
        let cases = [
            (vec![], vec![open(7, 7)], vec![7]),
            (vec![open(7, 7)], vec![Loss { since: Timestamp::new(2), ..open(7, 7) }], vec![7]),
            (vec![accepted(7, 7)], vec![open(7, 7), open(9, 9)], vec![9]),
            (vec![accepted(5, 9)], vec![open(7, 7)], vec![]),
            (vec![accepted(7, 7)], vec![open(7, 9)], vec![9]),
            (full(&accepted), full(&open), vec![]),
            (full(&accepted), vec![open(50, 50)], vec![50]),
        ];
        for (one, other, reported) in cases {
            for (ours, theirs) in [(&one, &other), (&other, &one)] {
                let (mut ours, mut theirs) = (Losses(ours.clone()), Losses(theirs.clone()));
                ours.merge(&theirs);
                theirs.merge(&ours);
                ours.merge(&theirs);
                assert!(!theirs.merge(&ours) && !ours.merge(&theirs), "{ours:?} and {theirs:?} keep changing");
                for losses in [ours, theirs] {
                    assert_eq!(Vec::from_iter(losses.since(StreamSeq::FIRST).map(|loss| loss.last.get())), reported);
                    assert!(losses.iter().count() <= LOSSES_MAX);
                }
            }
        }
    }

    #[test]
    fn a_second_loss_at_an_accepted_sequence_is_reported_by_every_replica() {
        let noticed = |at| Loss { since: Timestamp::new(at), ..loss(LossKind::Unsynced, 7, 7) };
        let is_reported = |losses: &Losses| losses.since(StreamSeq::FIRST).count() == 1;
        let (mut ours, mut theirs) = (Losses(vec![noticed(10)]), Losses(vec![noticed(11)]));
        ours.accept_at(Timestamp::new(20));
        assert!(!ours.merge(&theirs) && theirs.merge(&ours), "both noticed the first loss before its acceptance");
        assert!(!is_reported(&ours) && !is_reported(&theirs));

        assert!(ours.add(noticed(30)));
        assert!(!ours.merge(&theirs) && theirs.merge(&ours));
        assert!(is_reported(&ours) && is_reported(&theirs));
    }

    #[test]
    fn beyond_the_limit_losses_are_counted_together() {
        let mut losses = Losses::default();
        for nth in 0..100 {
            assert!(losses.add(loss(LossKind::Damaged, 10 * nth + 1, 10 * nth + 2)));
        }
        let all: Vec<&Loss> = losses.since(StreamSeq::FIRST).collect();
        assert_eq!(all.len(), LOSSES_MAX);
        assert_eq!(all.iter().map(|loss| loss.messages).sum::<u64>(), 200);
        assert_eq!(all.last().unwrap().last, StreamSeq::new(992));
    }
}
