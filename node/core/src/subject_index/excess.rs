//! Counts the messages above a limit for each subject, a slice at a time.

use super::SubjectIndex;
use super::walk::Walk;
use crate::budget::Budget;

/// A resumable count. It includes cold messages, without a read.
#[derive(Debug, Default)]
pub(crate) struct Excess {
    walk: Walk,
    count: u64,
}

impl Excess {
    /// The number of messages that are not among the newest `kept` of their subject, once every subject is visited.
    pub(crate) fn advance(&mut self, index: &SubjectIndex, kept: u64, budget: &mut Budget) -> Option<u64> {
        if self.walk.is_stale(index) {
            *self = Self::default();
        }
        let is_complete = self.walk.advance(index, &[b">".as_slice().into()], budget, |slot, _, seqs, _| {
            self.count += (seqs.len() + index.omitted_at(slot)).saturating_sub(kept);
            true
        });
        is_complete.then_some(self.count)
    }
}
