//! Counts the pending messages that a consumer's filters no longer match. It redelivers them, but a consumer that starts
//! over at its ack floor would skip them.

use super::state::ConsumerState;
use crate::budget::Budget;
use crate::ids::StreamSeq;
use crate::stream::StreamState;
use crate::subject_index::{PerSubject, Selection};

/// The search, which covers the messages that were pending at its first slice.
#[derive(Debug, Default)]
pub struct UnmatchedPending(Option<(Selection, StreamSeq, StreamSeq)>);

impl UnmatchedPending {
    /// Runs one slice. The last one returns the number.
    pub fn advance(&mut self, consumer: &ConsumerState, stream: &StreamState, budget: &mut Budget) -> Option<u64> {
        let Some(oldest) = consumer.pending.first().map(|entry| entry.seq) else { return Some(0) };
        let (selection, first, last) = self.0.get_or_insert_with(|| {
            let last = consumer.iter_pending().last().map_or(oldest, |entry| entry.seq);
            (Selection::new(consumer.config.filters.as_slice(), oldest..=last, PerSubject::All), oldest, last)
        });
        let matching = stream.select(selection, budget)?;
        let covered = consumer.pending.iter_from(*first).take_while(|entry| entry.seq <= *last);
        Some(covered.filter(|entry| !matching.contains(entry.seq.get())).count() as u64)
    }
}
