//! Searches by filter that run in slices if they are expensive.

use crate::budget::Budget;
use crate::ids::StreamSeq;
use crate::seq_set::SeqSet;
use crate::stream::StreamState;
use crate::subject_index::{PerSubject, Selection};

/// One search. Repeat the same call until it returns a result, which is exact for the state of that last call.
#[derive(Debug, Default)]
pub struct Search(Option<Box<Selection>>);

impl Search {
    /// As [`StreamState::next_matching`].
    pub fn first<F: AsRef<[u8]>>(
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
        if self.0.is_none()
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
        if self.is_cheap(state, filters, StreamSeq::FIRST, budget) {
            return Some(state.last_matching(filters, state.last_seq));
        }
        if self.0.is_none()
            && let Some(near) = state.subjects.probe(filters, 0..u64::MAX, true, budget.left() / 2)
        {
            return Some(Some(near));
        }
        Some(self.all(state, filters, StreamSeq::FIRST, budget)?.last())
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
        let selection = self.0.get_or_insert_with(|| Box::new(Selection::new(filters, seqs, PerSubject::All)));
        loop {
            let found = state.select(selection, budget)?;
            if selection.reaches(state.last_seq) {
                self.0 = None;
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
        self.0.is_none() && budget.fits(state.query_cost(filters, from))
    }
}
