//! The removed messages that the store keeps for dead letters (ADR 77). A message is *kept* if it is live or retained.

use std::iter::successors;
use std::ops::RangeInclusive;

use crate::ids::StreamSeq;
use crate::seq_set::SeqSet;
use crate::stream::{Live, Retention, StreamState};

/// Counts retained messages as live, for deciding what a store may discard.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("Kept {{ .. }}")]
pub struct Kept<'a>(pub &'a dyn Live);

impl Live for Kept<'_> {
    fn live_count(&self, seqs: RangeInclusive<StreamSeq>) -> u64 {
        self.0.live_count(seqs.clone()) + self.0.retained(seqs).len() as u64
    }

    fn live_seqs(&self, seqs: RangeInclusive<StreamSeq>) -> SeqSet {
        let (live, retained) = (self.0.live_seqs(seqs.clone()), self.0.retained(seqs.clone()));
        if retained.is_empty() {
            return live;
        }
        let live = successors(live.next_from(*seqs.start()), |seq| live.next_after(*seq));
        SeqSet::Many(Box::new(live.chain(retained).map(StreamSeq::get).collect()))
    }

    fn includes(&self, seq: StreamSeq) -> bool {
        self.0.includes(seq) || !self.0.retained(seq..=seq).is_empty()
    }
}

impl StreamState {
    /// Whether a message is live or retained.
    #[doc(hidden)]
    pub fn is_kept(&self, seq: StreamSeq) -> bool {
        self.is_live(seq) || self.consumers.letters.retained(seq).is_some()
    }

    /// The lowest message at or above `from` that is live or retained.
    #[doc(hidden)]
    pub fn next_kept(&self, from: StreamSeq) -> Option<StreamSeq> {
        let retained = self.consumers.letters.retained_from(from).next().map(|(seq, _)| seq);
        self.next_live(from).into_iter().chain(retained).min()
    }

    /// The bytes that the arrival of all letters frees, unless consumers of an interest stream still need them.
    #[doc(hidden)]
    pub fn bytes_kept_for_letters(&self) -> u64 {
        let held = &self.consumers.letters;
        if self.settings.retention == Retention::Limits { held.retained_bytes() } else { held.referenced_bytes() }
    }

    /// The bytes of the live and the retained messages, which the stream's account is charged for.
    #[doc(hidden)]
    pub fn kept_bytes(&self) -> u64 {
        self.bytes().saturating_add(self.consumers.letters.retained_bytes())
    }
}
