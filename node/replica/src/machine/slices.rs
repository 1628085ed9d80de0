//! Tracks the entry that is being applied in slices, and hands off state that is too large to drop on the stream's
//! thread. A *slice* is a bounded amount of work, after which the thread's other streams run (ADR 26).

use bytes::Bytes;
use headwater_core::budget::Budget;
use headwater_core::durability::Durability;
use headwater_core::ids::{Generation, LogPosition};
use headwater_core::stream::{Settings, StreamState};

use super::Machine;

/// A state with at most this many messages, ids and consumers is dropped in place.
const SMALL_STATE: u64 = 1_000;

#[derive(Default)]
pub(crate) struct Slices {
    /// The entry that must be continued before any other.
    pub(super) unfinished: Option<(LogPosition, Bytes)>,
    /// How many slices have ended within an entry.
    pub(super) pauses: u64,
    /// Budget units that entries have spent since the last yield.
    spent: u64,
}

impl Slices {
    pub(crate) fn pauses(&self) -> u64 {
        self.pauses
    }

    /// Adds up the work of consecutive entries, and returns true each time it exceeds a slice.
    pub(crate) fn is_yield_due(&mut self, budget: &Budget) -> bool {
        self.spent += budget.spent();
        let is_due = !budget.fits(self.spent);
        if is_due {
            self.spent = 0;
        }
        is_due
    }
}

impl Machine {
    /// The entry that is partly applied. A replica that has ended never finishes it.
    pub(crate) fn unfinished(&self) -> Option<&(LogPosition, Bytes)> {
        self.slices.unfinished.as_ref().filter(|_| !self.lifecycle.has_ended())
    }

    /// Takes the state out if it is large. The machine must then be dropped or given another.
    pub(crate) fn take_large_state(&mut self) -> Option<Box<dyn Send>> {
        let state = &mut self.state;
        if state.messages() + (state.dedup().len() + state.consumer_count()) as u64 <= SMALL_STATE {
            return None;
        }
        let empty = StreamState::new(
            state.id(),
            Settings::default(),
            String::new(),
            Generation::default(),
            Durability::default(),
            state.created(),
            None,
        );
        Some(Box::new(std::mem::replace(state, empty)))
    }
}
