//! Finds where `last_per_subject` consumers continue in nats-server, which delivers everything after a position.
//!
//! The search needs the subject index, which a stream that is read from an image lacks. It therefore runs on the live
//! stream just before that is pinned, and a result counts only if the consumer has not changed or gone back since.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::config::ConsumerConfig;
use super::op::ConsumerId;
use super::state::{ConsumerState, before};
use crate::budget::Budget;
use crate::ids::StreamSeq;
use crate::stream::StreamState;
use crate::subject_index::{PerSubject, Selection};

/// The search, and its results.
#[derive(Debug, Default)]
pub struct NatsStarts {
    /// `None` before the first slice.
    left: Option<Vec<Start>>,
    /// For the last of `left`.
    selection: Option<Selection>,
    found: BTreeMap<ConsumerId, (Start, StreamSeq)>,
}

/// A consumer as the search found it.
#[derive(Debug)]
struct Start {
    id: ConsumerId,
    config: Arc<ConsumerConfig>,
    delivered: StreamSeq,
    through: StreamSeq,
}

impl NatsStarts {
    /// Runs one slice, and returns whether the search is complete.
    pub fn advance(&mut self, stream: &StreamState, budget: &mut Budget) -> bool {
        let start = |(id, state): (ConsumerId, &ConsumerState)| {
            let through = state.unfinished_initial_set()?.min(stream.last_seq());
            Some(Start { id, config: Arc::clone(&state.config), delivered: state.delivered.stream, through })
        };
        let left = self.left.get_or_insert_with(|| stream.consumers().iter().filter_map(start).collect());
        while let Some(&Start { id, ref config, delivered, through }) = left.last() {
            if budget.is_spent() {
                return false;
            }
            budget.spend(1);
            let selection = self.selection.get_or_insert_with(|| {
                Selection::new(config.filters.as_slice(), delivered.next()..=through, PerSubject::LastUpTo(through))
            });
            let Some(mut due) = stream.select(selection, budget) else { return false };
            stream.consumers().drop_superseded(id, &mut due);
            let position = due.min().map_or(through, |first| before(StreamSeq::new(first)));
            self.selection = None;
            self.found.extend(left.pop().map(|start| (start.id, (start, position))));
        }
        true
    }

    /// The sequence before the first message that the consumer has yet to deliver, as far as that is known.
    pub(crate) fn position(&self, id: ConsumerId, state: &ConsumerState) -> StreamSeq {
        let delivered = state.delivered.stream;
        match self.found.get(&id) {
            Some((start, position)) if start.config.filters == state.config.filters && start.delivered <= delivered => {
                delivered.max(*position)
            }
            _ => delivered,
        }
    }
}
