//! Operations that can touch millions of pending messages, applied in parts.

use super::{ConsumerEffects, ConsumerSet};
use crate::budget::Budget;
use crate::consumer::{ConsumerConfig, ConsumerId, ConsumerOp, LiveMessages, SeqRun};
use crate::ids::StreamSeq;

/// Budget units for looking up a consumer and updating its index entries.
const CONSUMER_COST: u64 = 8;

/// How the stream wants operations applied.
#[derive(Clone, Copy)]
pub(crate) struct Rules {
    /// The unacknowledged messages of a consumer that is deleted or reset count as settled.
    pub(crate) releases: bool,
    /// When an update changes the ack wait or backoff, a message with a nak keeps the due time that the nak set.
    pub(crate) keeps_naks: bool,
}

impl ConsumerSet {
    /// Budget units for one call of [`Self::needs`].
    pub(crate) fn needs_cost(&self) -> u64 {
        2 + (self.len() as u64 / 4).min(128)
    }

    /// Applies as much of an operation as the budget allows, and returns whether that was all.
    ///
    /// `position` starts at zero and is kept between calls.
    pub(crate) fn apply_within(
        &mut self,
        op: &ConsumerOp,
        position: &mut StreamSeq,
        Rules { releases, keeps_naks }: Rules,
        live: &dyn LiveMessages,
        effects: &mut ConsumerEffects,
        budget: &mut Budget,
    ) -> bool {
        let (mut ignored, everything) = (Vec::new(), StreamSeq::new(u64::MAX));
        let is_ready = match op {
            ConsumerOp::AckAll { id, through } => return self.settle(*id, *through, &mut effects.settled, budget),
            ConsumerOp::Delete { id } | ConsumerOp::Reset { id, .. } => {
                let settled = if releases { &mut effects.settled } else { &mut ignored };
                let is_drained = self.settle(*id, everything, settled, budget);
                if let Some(state) = self.get(*id).filter(|_| is_drained && releases) {
                    settled.extend(state.idle_runs());
                }
                is_drained
            }
            ConsumerOp::Update { id, update } => self.reschedule(*id, &update.config, position, keeps_naks, budget),
            ConsumerOp::Delivered { runs, .. } => {
                runs.iter().for_each(|run| budget.spend(1 + run.len / 4));
                true
            }
            ConsumerOp::Ack { runs, .. }
            | ConsumerOp::Term { runs, .. }
            | ConsumerOp::Nak { runs, .. }
            | ConsumerOp::Progress { runs, .. }
            | ConsumerOp::Exhausted { runs, .. } => {
                runs.iter().for_each(|run| budget.spend(1 + (run.len / 4).min(Budget::SLICE_UNITS)));
                true
            }
            ConsumerOp::Create { .. } | ConsumerOp::Skip { .. } => true,
        };
        if is_ready {
            budget.spend(CONSUMER_COST);
            self.apply(op, live, effects);
        }
        is_ready
    }

    /// As [`Self::messages_removed`], for as much of the range as the budget allows. Returns where that part ends.
    pub(crate) fn messages_removed_within(
        &mut self,
        first: StreamSeq,
        last: StreamSeq,
        budget: &mut Budget,
    ) -> StreamSeq {
        let (end, holders) = self.lookup.holders_up_to(first, last, budget.left() / CONSUMER_COST as usize);
        budget.spend(1 + holders as u64 * CONSUMER_COST);
        if holders > 0 {
            self.messages_removed(first, end);
        }
        end
    }

    /// Settles pending messages up to `through`, and returns whether none of them is left.
    fn settle(&mut self, id: ConsumerId, through: StreamSeq, settled: &mut Vec<SeqRun>, budget: &mut Budget) -> bool {
        let Some(state) = self.consumers.get_mut(&id) else { return true };
        let before = state.pending_count();
        let cut = state.iter_pending().map(|entry| entry.seq).take_while(|seq| *seq < through).nth(budget.left());
        let end = cut.unwrap_or(through);
        self.lookup.changing(id, state, (StreamSeq::ZERO, end), |state| state.apply_ack_all(end, settled));
        budget.spend(CONSUMER_COST + (before - state.pending_count()) as u64);
        cut.is_none()
    }

    /// Gives pending messages from `next` on the due times of a new configuration, and returns whether all have them.
    fn reschedule(
        &mut self,
        id: ConsumerId,
        config: &ConsumerConfig,
        next: &mut StreamSeq,
        keeps_naks: bool,
        budget: &mut Budget,
    ) -> bool {
        let Some(state) = self.consumers.get_mut(&id) else { return true };
        if state.config.name != config.name || !state.waits_differ(config) {
            return true;
        }
        let cut = state.pending.iter_from(*next).nth(budget.left()).map(|entry| entry.seq);
        state.pending.update_range(*next, cut.unwrap_or(StreamSeq::new(u64::MAX)), |entry| {
            budget.spend(1);
            if !(keeps_naks && entry.is_naked(&state.config)) {
                entry.restart_wait(config);
            }
        });
        match cut {
            Some(last) => *next = last.next(),
            // The update then finds nothing to reschedule.
            None => {
                let own = std::sync::Arc::make_mut(&mut state.config);
                (own.ack_wait_ns, own.backoff_ns) = (config.ack_wait_ns, config.backoff_ns.clone())
            }
        }
        cut.is_none()
    }
}
