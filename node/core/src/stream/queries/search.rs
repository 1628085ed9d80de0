//! Searches by filter that run in slices if they are expensive.

use crate::budget::Budget;
use crate::ids::StreamSeq;
use crate::seq_set::SeqSet;
use crate::stream::StreamState;
use crate::subject_index::{PerSubject, Selection};

/// One search. Repeat the same call until it returns a result, which is exact for the state of that last call.
#[derive(Debug, Default)]
pub struct Search {
    selection: Option<Box<Selection>>,
    /// The search has passed the cold messages below this sequence.
    passed: StreamSeq,
    /// How many of those match.
    counted: u64,
}

impl Search {
    /// As [`StreamState::next_matching`].
    pub fn first<F: AsRef<[u8]>>(
        &mut self,
        state: &StreamState,
        filters: &[F],
        from: StreamSeq,
        budget: &mut Budget,
    ) -> Option<Option<StreamSeq>> {
        if self.selection.is_none() && state.is_cold(filters, from.max(self.passed)) {
            let (found, next) = state.find_cold(filters, from.max(self.passed), 1, budget)?;
            if let Some(first) = found.first() {
                self.passed = StreamSeq::ZERO;
                return Some(Some(*first));
            }
            self.passed = next;
            if state.is_cold(filters, next) {
                return None;
            }
        }
        let from = from.max(self.passed);
        let first = self.first_hot(state, filters, from, budget)?;
        self.passed = StreamSeq::ZERO;
        Some(first)
    }

    fn first_hot<F: AsRef<[u8]>>(
        &mut self,
        state: &StreamState,
        filters: &[F],
        from: StreamSeq,
        budget: &mut Budget,
    ) -> Option<Option<StreamSeq>> {
        if self.is_cheap(state, filters, from, budget) {
            return Some(state.next_matching(filters, from));
        }
        let seqs = from.max(state.first_seq).get()..u64::MAX;
        if self.selection.is_none()
            && let Some(near) = state.subjects.probe(filters, seqs, false, budget.left() / 2)
        {
            return Some(Some(near));
        }
        Some(self.all(state, filters, from, budget)?.first())
    }

    /// As [`StreamState::last_matching`], for the whole stream.
    pub fn last<F: AsRef<[u8]>>(
        &mut self,
        state: &StreamState,
        filters: &[F],
        budget: &mut Budget,
    ) -> Option<Option<StreamSeq>> {
        // The index lists each subject's last cold message.
        let hot = state.cold_end().unwrap_or(StreamSeq::FIRST);
        if self.is_cheap(state, filters, hot, budget) {
            return Some(state.last_matching(filters, state.last_seq));
        }
        if self.selection.is_none()
            && let Some(near) = state.subjects.probe(filters, 0..u64::MAX, true, budget.left() / 2)
        {
            return Some(Some(near));
        }
        let last = self.all(state, filters, hot, budget)?.last();
        Some(last.or_else(|| state.last_matching(filters, StreamSeq::new(hot.get() - 1))))
    }

    /// Counts the cold matches from `from` on. Returns their number, and the sequence from which the rest has to be
    /// counted. Messages that are removed meanwhile may be included.
    #[doc(hidden)]
    pub fn count_cold<F: AsRef<[u8]>>(
        &mut self,
        state: &StreamState,
        filters: &[F],
        from: StreamSeq,
        budget: &mut Budget,
    ) -> Option<(u64, StreamSeq)> {
        self.passed = self.passed.max(from);
        // A selection of the rest has its start already.
        (self.selection.is_some() || state.count_cold(filters, (&mut self.counted, &mut self.passed), budget))
            .then_some((self.counted, self.passed))
    }

    /// Every match from `from` on.
    pub fn all<F: AsRef<[u8]>>(
        &mut self,
        state: &StreamState,
        filters: &[F],
        from: StreamSeq,
        budget: &mut Budget,
    ) -> Option<SeqSet> {
        let seqs = from.max(state.first_seq)..=state.last_seq;
        let selection = self.selection.get_or_insert_with(|| Box::new(Selection::new(filters, seqs, PerSubject::All)));
        loop {
            let found = state.select(selection, budget)?;
            if selection.reaches(state.last_seq) {
                self.selection = None;
                return Some(if found.is_empty() { SeqSet::Empty } else { SeqSet::Many(Box::new(found)) });
            }
            selection.extend(found, state.last_seq);
        }
    }

    /// Whether no sliced search has begun, and the state's own queries fit a slice.
    pub fn is_cheap<F: AsRef<[u8]>>(
        &self,
        state: &StreamState,
        filters: &[F],
        from: StreamSeq,
        budget: &Budget,
    ) -> bool {
        self.selection.is_none() && budget.fits(state.query_cost(filters, from))
    }
}
