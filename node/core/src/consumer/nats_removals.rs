//! Finds the messages that a consumer of a work queue has skipped, as after a reset. The queue keeps them, but
//! nats-server takes them for acknowledged when it restores the stream.
//!
//! The search needs the subject index, so it runs on the live stream just before that is pinned.

use super::op::ConsumerId;
use crate::budget::Budget;
use crate::ids::StreamSeq;
use crate::stream::{Retention, StreamState};
use crate::subject_index::{PerSubject, Selection};

/// The search, and its results.
#[derive(Debug, Default)]
pub struct NatsRemovals {
    /// `None` before the first slice.
    left: Option<Vec<ConsumerId>>,
    /// For the last of `left`.
    selection: Option<Selection>,
    found: Vec<(String, u64)>,
}

impl NatsRemovals {
    /// Runs one slice, and returns whether the search is complete.
    pub fn advance(&mut self, stream: &StreamState, budget: &mut Budget) -> bool {
        if stream.settings().retention != Retention::WorkQueue {
            return true;
        }
        let left = self.left.get_or_insert_with(|| stream.consumers().iter().map(|(id, _)| id).collect());
        while let Some(&id) = left.last() {
            if budget.is_spent() {
                return false;
            }
            budget.spend(1);
            if let Some(state) = stream.consumers().get(id).filter(|state| state.delivered.stream >= stream.first_seq())
            {
                let selection = self.selection.get_or_insert_with(|| {
                    let passed = StreamSeq::FIRST..=state.delivered.stream.min(stream.last_seq());
                    Selection::new(state.config.filters.as_slice(), passed, PerSubject::All)
                });
                let Some(mut skipped) = stream.select(selection, budget) else { return false };
                skipped -= &state.backfill;
                skipped -= &state.exhausted;
                let pending = state.pending.iter().filter(|entry| skipped.contains(entry.seq.get())).count() as u64;
                if skipped.len() > pending {
                    self.found.push((state.config.name.clone(), skipped.len() - pending));
                }
            }
            self.selection = None;
            left.pop();
        }
        true
    }

    /// What these consumers would do in nats-server, and how many an abandoned search has left out.
    pub fn caveats(&self) -> impl Iterator<Item = String> {
        let unchecked = self.left.as_ref().map(Vec::len).filter(|count| *count > 0);
        let unchecked = unchecked.map(|count| {
            format!("consumers that were not checked in time ({count}) remove any messages that they skipped")
        });
        let found = self.found.iter();
        unchecked
            .into_iter()
            .chain(found.map(|(name, count)| format!("consumer {name} removes the messages that it skipped ({count})")))
    }
}
