//! Which consumers a message concerns, so that storing or removing it costs nothing for the others. Derived from the
//! consumers' state and never stored.

use std::collections::{BTreeMap, BTreeSet};

use roaring::RoaringTreemap;
use smallvec::SmallVec;

use super::config::Filters;
use super::op::ConsumerId;
use super::state::ConsumerState;
use super::window::Pending;
use crate::ids::StreamSeq;
use crate::interest::Sublist;
use crate::memory::ORDINARY_CONSUMER_BYTES;

/// Pending messages are indexed in chunks of this many sequences.
const CHUNK: u64 = 64;

pub(super) type Ids = SmallVec<[ConsumerId; 4]>;

pub(super) fn distinct<'a>(ids: impl Iterator<Item = &'a ConsumerId>) -> Ids {
    let mut ids: Ids = ids.copied().collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

#[derive(Clone, Debug, Default)]
pub(super) struct Lookup {
    filtered: Sublist<ConsumerId>,
    pub(super) unfiltered: BTreeSet<ConsumerId>,
    /// Consumers with a dead-letter stream.
    pub(super) with_letters: BTreeSet<ConsumerId>,
    /// Each chunk with the consumers that have a pending message in it. Filters cannot tell: they may have changed.
    pending: BTreeSet<(u64, ConsumerId)>,
    /// Consumers with messages that reached `max_deliver`, or with a backfill.
    exhausted: BTreeSet<ConsumerId>,
    /// What the last entry removed, for each filtered consumer that it matched; `None` if that is too much to list.
    pub(super) removed: Option<Vec<(ConsumerId, StreamSeq)>>,
    /// The unacknowledged messages that the last entry removed, up to a limit.
    pub(super) abandoned: Vec<(ConsumerId, Pending)>,
    /// How many more it removed.
    pub(super) abandoned_unlisted: usize,
    /// The superseded messages of entries below format level 5, whose images have no place for them.
    pub(super) superseded: BTreeMap<ConsumerId, RoaringTreemap>,
    /// The sum of what each configuration has beyond the ordinary size. It changes together with the filters.
    pub(super) excess_config_bytes: u64,
    /// The pending messages of all consumers.
    pub(super) pending_count: usize,
}

fn excess_of(state: &ConsumerState) -> u64 {
    state.config_json.len().saturating_sub(ORDINARY_CONSUMER_BYTES) as u64
}

impl Eq for Lookup {}

/// Derived data takes no part in comparing consumer sets.
impl PartialEq for Lookup {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Lookup {
    pub(super) fn add(&mut self, id: ConsumerId, state: &ConsumerState) {
        self.add_filters(id, state);
        self.pending_count += state.pending_count();
        self.pending.extend(state.iter_pending().map(|entry| (entry.seq.get() / CHUNK, id)));
        self.note_exhausted(id, state);
    }

    pub(super) fn add_filters(&mut self, id: ConsumerId, state: &ConsumerState) {
        self.excess_config_bytes += excess_of(state);
        let filters: &Filters = &state.config.filters;
        if state.config.dead_letter_stream.is_some() {
            self.with_letters.insert(id);
        }
        if filters.is_all() {
            self.unfiltered.insert(id);
        }
        for filter in filters.as_slice() {
            // An invalid filter matches no subject.
            let _invalid = self.filtered.insert(filter.as_bytes(), None, id);
        }
    }

    pub(super) fn remove_filters(&mut self, id: ConsumerId, state: &ConsumerState) {
        self.excess_config_bytes = self.excess_config_bytes.saturating_sub(excess_of(state));
        self.unfiltered.remove(&id);
        self.with_letters.remove(&id);
        for filter in state.config.filters.as_slice() {
            self.filtered.remove(filter.as_bytes(), None, &id);
        }
    }

    pub(super) fn remove(&mut self, id: ConsumerId, state: &ConsumerState) {
        self.remove_filters(id, state);
        self.pending_count -= state.pending_count();
        for entry in state.iter_pending() {
            self.pending.remove(&(entry.seq.get() / CHUNK, id));
        }
        self.exhausted.remove(&id);
    }

    pub(super) fn has_filtered(&self) -> bool {
        !self.filtered.is_empty()
    }

    /// The filtered consumers that match a subject, each once.
    pub(super) fn matching(&self, subject: &[u8]) -> Ids {
        distinct(self.filtered.plain_subscribers(subject))
    }

    /// The consumers that may have a pending or exhausted message in `first..=last`, some more than once.
    pub(super) fn holding(&self, first: StreamSeq, last: StreamSeq) -> impl Iterator<Item = &ConsumerId> {
        let pending = self.pending.range((first.get() / CHUNK, ConsumerId::new(0))..);
        pending.take_while(move |(chunk, _)| *chunk <= last.get() / CHUNK).map(|(_, id)| id).chain(&self.exhausted)
    }

    /// Shortens `first..=last` to about `most` items of [`Self::holding`]. Returns its new end and their number.
    pub(super) fn holders_up_to(&self, first: StreamSeq, last: StreamSeq, most: usize) -> (StreamSeq, usize) {
        let (mut end, mut count) = (last.get(), self.exhausted.len());
        for (chunk, _) in self.pending.range((first.get() / CHUNK, ConsumerId::new(0))..) {
            if *chunk > end / CHUNK {
                break;
            }
            count += 1;
            if count >= most {
                end = end.min(chunk * CHUNK + (CHUNK - 1));
            }
        }
        (StreamSeq::new(end), count)
    }

    /// Runs `change`, which may add or remove pending messages in `first..=last`, and keeps the index in step.
    pub(super) fn changing(
        &mut self,
        id: ConsumerId,
        state: &mut ConsumerState,
        (first, last): (StreamSeq, StreamSeq),
        change: impl FnOnce(&mut ConsumerState),
    ) {
        let chunks = |state: &ConsumerState| {
            let from = |chunk: u64| {
                let entry = state.pending.next_from(StreamSeq::new(chunk.checked_mul(CHUNK)?))?;
                Some(entry.seq.get() / CHUNK).filter(|chunk| *chunk <= last.get() / CHUNK)
            };
            std::iter::successors(from(first.get() / CHUNK), |chunk| from(chunk + 1)).collect::<SmallVec<[u64; 4]>>()
        };
        let before = chunks(state);
        self.pending_count -= state.pending_count();
        change(state);
        self.pending_count += state.pending_count();
        let after = chunks(state);
        for chunk in before.iter().filter(|chunk| after.binary_search(chunk).is_err()) {
            self.pending.remove(&(*chunk, id));
        }
        let added = after.iter().filter(|chunk| before.binary_search(chunk).is_err());
        self.pending.extend(added.map(|chunk| (*chunk, id)));
        self.note_exhausted(id, state);
    }

    pub(super) fn note_exhausted(&mut self, id: ConsumerId, state: &ConsumerState) {
        if state.exhausted.is_empty() && state.backfill.is_empty() {
            self.exhausted.remove(&id);
        } else {
            self.exhausted.insert(id);
        }
    }
}
