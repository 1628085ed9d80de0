//! Finds the message that a get request names, in slices.

use headwater_core::budget::Budget;
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::stream::{Records, Search};
use headwater_protocol::direct::Pick;
use headwater_replica::View;

/// Its methods return `None` while they need another slice or a read from disk.
pub(super) struct Picker {
    pub(super) pick: Pick,
    pub(super) search: Search,
    /// The message that is being loaded.
    picked: Option<StreamSeq>,
}

impl Picker {
    pub(super) fn new(pick: Pick) -> Self {
        Self { pick, search: Search::default(), picked: None }
    }

    /// The sequence at which the search starts, whether or not a message exists there.
    pub(super) fn start(&self, view: &View<'_>) -> Option<StreamSeq> {
        match &self.pick {
            Pick::Seq(seq) | Pick::NextBySubject { seq, .. } => Some(StreamSeq::new(*seq)),
            Pick::LastBySubject(_) => Some(StreamSeq::FIRST),
            Pick::Since(ns) | Pick::NextSince { ns, .. } => first_since(view, *ns),
        }
    }

    /// The message, if there is one, once it can be read without waiting.
    pub(super) fn one(&mut self, view: &View<'_>, budget: &mut Budget) -> Option<Option<StreamSeq>> {
        self.choose(view, budget).filter(|picked| picked.is_none_or(|seq| view.store.is_ready(seq)))
    }

    /// As [`one`](Self::one), without loading the message.
    pub(super) fn choose(&mut self, view: &View<'_>, budget: &mut Budget) -> Option<Option<StreamSeq>> {
        let state = view.state;
        if self.picked.is_none_or(|seq| !state.is_live(seq)) {
            let from = self.start(view)?;
            self.picked = match &self.pick {
                Pick::Seq(_) | Pick::Since(_) => state.is_live(from).then_some(from),
                Pick::LastBySubject(subject) => self.search.last(state, &[subject], budget)?,
                Pick::NextBySubject { subject, .. } | Pick::NextSince { subject, .. } => {
                    self.search.first(state, &[subject], from, budget)?
                }
            };
        }
        Some(self.picked)
    }
}

/// The first message stored at or after `ns`, or else the next sequence. `None` while records are loaded.
pub(super) fn first_since(view: &View<'_>, ns: u64) -> Option<StreamSeq> {
    let (state, ts) = (view.state, Timestamp::new(ns));
    state
        .is_search_ready(ts, view.store)
        .then(|| state.first_at_or_after(ts, view.store).unwrap_or(state.last_seq().next()))
}
