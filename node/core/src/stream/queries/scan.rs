//! Walks a stream's matching messages in steps whose cost does not depend on its length.

use crate::budget::Budget;
use crate::ids::StreamSeq;
use crate::stream::{FRAME_COUNT_MAX, StreamState};
use crate::subject_index::{PerSubject, Selection};

/// The sequences that one step of an expensive search covers.
const WINDOW: u64 = 1 << 14;

/// One step. Repeat the same call until it returns a result.
#[derive(Debug)]
pub struct Scan {
    max: usize,
    window: Option<(Box<Selection>, StreamSeq)>,
}

/// The result of a step.
#[derive(Debug, PartialEq, Eq)]
pub struct Scanned {
    /// Every match up to `through`, ascending.
    pub seqs: Vec<StreamSeq>,
    /// The last sequence that was examined.
    pub through: StreamSeq,
    /// The number of later matches, or of all later messages if counting is expensive.
    pub pending: u64,
}

impl Scan {
    /// A step that finds about `count` messages, and at most a frame of them.
    pub fn new(count: usize) -> Self {
        Self { max: count.clamp(64, FRAME_COUNT_MAX as usize), window: None }
    }

    /// The first matches from `from` on, none of them beyond `last`.
    pub fn step(
        &mut self,
        state: &StreamState,
        filters: &[String],
        from: StreamSeq,
        last: StreamSeq,
        budget: &mut Budget,
    ) -> Option<Scanned> {
        let max = self.max;
        let is_cheap = self.window.is_none() && budget.fits(state.query_cost(filters, from));
        let (mut seqs, mut through) = (Vec::new(), last);
        if is_cheap {
            seqs = state.matching_from(filters, from, max);
            seqs.truncate(seqs.partition_point(|seq| *seq <= last));
        } else if self.window.is_none() && from <= last && state.is_cold(filters, from) {
            let (found, next) = state.find_cold(filters, from, max, budget)?;
            (seqs, through) = (found, last.min(StreamSeq::new(next.get() - 1)));
            seqs.truncate(seqs.partition_point(|seq| *seq <= last));
        } else if let Some(first) = state.next_live(from).filter(|first| *first <= last) {
            let (selection, end) = self.window.get_or_insert_with(|| {
                let end = last.min(StreamSeq::new(first.get() + WINDOW));
                (Box::new(Selection::new(filters, first..=end, PerSubject::All)), end)
            });
            seqs.extend(state.select(selection, budget)?.into_iter().take(max).map(StreamSeq::new));
            through = *end;
        }
        self.window = None;
        let through = seqs.get(max - 1).copied().unwrap_or(through);
        let pending = state.count_matching(if is_cheap { filters } else { &[] }, through.next().max(from));
        Some(Scanned { seqs, through, pending })
    }
}
