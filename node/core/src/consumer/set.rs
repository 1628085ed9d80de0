//! All consumers of one stream.

mod sliced;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use roaring::RoaringTreemap;

pub(crate) use self::sliced::Rules;
use super::codec::Malformed;
use super::letters::{Cause, HeldLetters, Reason};
use super::lookup::{Lookup, distinct};
use super::op::{ConsumerId, ConsumerOp, CreateConsumer, SeqRun, UpdateConsumer, decode_ops};
use super::state::ConsumerState;
use super::view::LiveMessages;
use super::window::Pending;
use crate::ids::{StreamSeq, Timestamp};

/// Pairs of consumer and removed message that are listed for one entry. Beyond that, recounting is cheaper.
pub(super) const REMOVED_MAX: usize = 1 << 16;

/// The result of a create operation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CreateOutcome {
    /// A new consumer.
    Created(ConsumerId),
    /// The name exists with the same configuration: nothing changed.
    Existing(ConsumerId),
    /// The name exists with another configuration: nothing changed.
    Conflict(ConsumerId),
}

/// What applying operations did, for the leader's replies and the stream's retention.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ConsumerEffects {
    /// One per create operation, in order.
    pub created: Vec<CreateOutcome>,
    /// Consumers with a new configuration: their pumps need `config_changed`.
    pub updated: Vec<ConsumerId>,
    /// Consumers with a new position: their pumps need `position_reset`.
    pub reset: Vec<ConsumerId>,
    /// Deleted consumers and their names.
    pub deleted: Vec<(ConsumerId, String)>,
    /// Messages that some consumer is done with: a work queue removes them, an interest stream asks
    /// [`ConsumerSet::needs`]. Not sorted across operations.
    pub settled: Vec<SeqRun>,
}

impl ConsumerEffects {
    /// Empties the lists and keeps their memory.
    pub fn clear(&mut self) {
        self.created.clear();
        self.updated.clear();
        self.reset.clear();
        self.deleted.clear();
        self.settled.clear();
    }
}

/// The consumers of a stream: replicated state, changed only by [`Self::apply`], [`Self::messages_removed`] and,
/// at recovery, [`Self::clamp`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ConsumerSet {
    pub(super) consumers: BTreeMap<ConsumerId, ConsumerState>,
    pub(super) names: BTreeMap<String, ConsumerId>,
    /// The number of ids issued so far.
    pub(super) ids_given: u64,
    pub(crate) letters: HeldLetters,
    pub(super) lookup: Lookup,
}

impl ConsumerSet {
    /// Number of consumers.
    pub fn len(&self) -> usize {
        self.consumers.len()
    }

    /// The pending messages of all consumers.
    #[doc(hidden)]
    pub fn pending_count(&self) -> usize {
        self.lookup.pending_count
    }

    /// Whether there are no consumers.
    pub fn is_empty(&self) -> bool {
        self.consumers.is_empty()
    }

    /// A consumer.
    pub fn get(&self, id: ConsumerId) -> Option<&ConsumerState> {
        self.consumers.get(&id)
    }

    /// The id behind a name.
    pub fn id_of(&self, name: &str) -> Option<ConsumerId> {
        self.names.get(name).copied()
    }

    /// A consumer by name.
    pub fn by_name(&self, name: &str) -> Option<(ConsumerId, &ConsumerState)> {
        let id = self.id_of(name)?;
        Some((id, self.consumers.get(&id)?))
    }

    /// All consumers, by id (the order of creation).
    pub fn iter(&self) -> impl Iterator<Item = (ConsumerId, &ConsumerState)> {
        self.consumers.iter().map(|(id, state)| (*id, state))
    }

    /// All consumers, by name.
    pub fn iter_by_name(&self) -> impl Iterator<Item = (&str, ConsumerId)> {
        self.names.iter().map(|(name, id)| (name.as_str(), *id))
    }

    /// Whether any consumer still needs the message (interest retention).
    pub fn needs(&self, seq: StreamSeq, subject: &[u8]) -> bool {
        self.needs_on_any_subject(seq) || self.needs_by_filter(seq, subject)
    }

    /// Whether the message is unacknowledged, ahead of a consumer without filters, or a held dead letter.
    pub(crate) fn needs_on_any_subject(&self, seq: StreamSeq) -> bool {
        self.lookup.holding(seq, seq).filter_map(|id| self.consumers.get(id)).any(|state| state.holds(seq))
            || self.lookup.unfiltered.iter().any(|id| self.is_before(*id, seq))
            || self.letters.refers_to(seq)
    }

    /// As [`needs`](Self::needs), for only the consumers that `counts` accepts.
    pub(crate) fn needs_among(
        &self,
        seq: StreamSeq,
        subject: &[u8],
        counts: impl Fn(ConsumerId, &ConsumerState) -> bool,
    ) -> bool {
        let matching = self.lookup.matching(subject);
        let mut concerned = self.lookup.holding(seq, seq).chain(&self.lookup.unfiltered).chain(&matching);
        concerned.any(|id| self.get(*id).is_some_and(|state| state.needs(seq, subject) && counts(*id, state)))
            || self.letters.refers_to(seq)
    }

    /// The dead letters that wait for their targets.
    #[doc(hidden)]
    pub fn letters(&self) -> &HeldLetters {
        &self.letters
    }

    /// Whether any consumer has a dead-letter stream, or has left letters behind.
    #[inline]
    pub(crate) fn makes_letters(&self) -> bool {
        !self.lookup.with_letters.is_empty() || !self.letters.is_empty()
    }

    /// The consumers that have a dead-letter stream.
    pub(super) fn with_letters(&self) -> impl Iterator<Item = &ConsumerState> {
        self.lookup.with_letters.iter().filter_map(|id| self.get(*id))
    }

    /// The most dead letters that one message can become.
    pub(crate) fn letters_per_message(&self) -> usize {
        self.lookup.with_letters.len()
    }

    /// Drops the consumers. Their dead letters stay, because they may be the only copies of their messages.
    #[doc(hidden)]
    pub fn drop_consumers(&mut self) {
        *self = Self { letters: std::mem::take(&mut self.letters), ..Self::default() };
    }

    /// The dead letters that removing a message by a limit would make, in the order of their consumers.
    pub(crate) fn letters_for(&self, seq: StreamSeq, subject: &[u8], reason: Reason) -> Vec<Cause> {
        let matching = self.lookup.matching(subject);
        let unfiltered = self.lookup.with_letters.intersection(&self.lookup.unfiltered);
        let concerned = distinct(self.lookup.holding(seq, seq).chain(&matching).chain(unfiltered));
        let needing = concerned.iter().filter_map(|id| self.get(*id)).filter(|state| state.needs(seq, subject));
        needing.filter_map(|state| state.cause(seq, reason)).collect()
    }

    /// Whether the message is ahead of a consumer whose filters match it.
    pub(crate) fn needs_by_filter(&self, seq: StreamSeq, subject: &[u8]) -> bool {
        self.lookup.matching(subject).iter().any(|id| self.is_before(*id, seq))
    }

    /// The consumers that match a message and have passed it without holding it. If a work queue still has the message,
    /// they have skipped it, as after a reset.
    pub(crate) fn past(&self, seq: StreamSeq, subject: &[u8]) -> impl Iterator<Item = ConsumerId> {
        let matching = self.lookup.matching(subject).into_iter().chain(self.lookup.unfiltered.iter().copied());
        matching.filter(move |id| self.get(*id).is_some_and(|state| seq <= state.delivered.stream && !state.holds(seq)))
    }

    fn is_before(&self, id: ConsumerId, seq: StreamSeq) -> bool {
        self.get(id).is_some_and(|state| state.delivered.stream < seq)
    }

    /// Applies the body of one `Consumers` record. A malformed body changes nothing.
    pub fn apply_body(
        &mut self,
        body: &[u8],
        live: &dyn LiveMessages,
        effects: &mut ConsumerEffects,
    ) -> Result<(), Malformed> {
        for op in decode_ops(body)? {
            self.apply(&op, live, effects);
        }
        Ok(())
    }

    /// Applies one operation. An operation on a deleted consumer does nothing.
    pub fn apply(&mut self, op: &ConsumerOp, live: &dyn LiveMessages, effects: &mut ConsumerEffects) {
        if let ConsumerOp::Create { ts, create } = op {
            effects.created.push(self.create(*ts, create, live));
            return;
        }
        let Some(id) = op.id() else {
            return;
        };
        if matches!(op, ConsumerOp::Delete { .. }) {
            self.delete(id, effects);
            return;
        }
        let Some(state) = self.consumers.get_mut(&id) else {
            return;
        };
        match op {
            ConsumerOp::Create { .. } | ConsumerOp::Delete { .. } => {}
            ConsumerOp::Update { update, .. } => {
                if state.config.name == update.config.name {
                    self.lookup.remove_filters(id, state);
                    state.set_config(update.config.clone(), &update.config_json);
                    self.lookup.add_filters(id, state);
                    effects.updated.push(id);
                }
            }
            ConsumerOp::Reset { next, .. } => {
                self.lookup.remove(id, state);
                state.apply_reset(*next);
                self.lookup.add(id, state);
                effects.reset.push(id);
            }
            other => {
                let mut apply = |state: &mut ConsumerState| state.apply_delta(other, live, &mut effects.settled);
                match other.pending_span() {
                    Some(span) => self.lookup.changing(id, state, span, apply),
                    None => apply(state),
                }
            }
        }
    }

    /// Messages `first..=last` left the stream; gaps in that range do not matter.
    pub fn messages_removed(&mut self, first: StreamSeq, last: StreamSeq) {
        for id in distinct(self.lookup.holding(first, last)) {
            let Some(state) = self.consumers.get_mut(&id) else { continue };
            let (mut listed, mut unlisted) = (std::mem::take(&mut self.lookup.abandoned), 0);
            let note = |entry: &Pending| {
                if listed.len() < REMOVED_MAX {
                    listed.push((id, *entry));
                } else {
                    unlisted += 1;
                }
            };
            self.lookup.changing(id, state, (first, last), |state| state.messages_removed(first, last, note));
            self.lookup.abandoned = listed;
            self.lookup.abandoned_unlisted += unlisted;
        }
    }

    /// The unacknowledged messages that the last entry removed, and how many more there were than are listed.
    #[doc(hidden)]
    pub fn abandoned(&self) -> (&[(ConsumerId, Pending)], usize) {
        (&self.lookup.abandoned, self.lookup.abandoned_unlisted)
    }

    pub(crate) fn clear_abandoned(&mut self) {
        (self.lookup.abandoned, self.lookup.abandoned_unlisted) = (Vec::new(), 0);
    }

    /// Replaces a consumer's backfill. Its messages are behind the consumer's position, and neither pending nor
    /// exhausted.
    pub(crate) fn set_backfill(&mut self, id: ConsumerId, seqs: RoaringTreemap) {
        if let Some(state) = self.consumers.get_mut(&id) {
            state.backfill = seqs;
            self.lookup.note_exhausted(id, state);
        }
    }

    /// A range that covers the unsettled initial sets of all "last per subject" consumers.
    pub(crate) fn initial_span(&self) -> Option<RangeInclusive<StreamSeq>> {
        let spans = self.consumers.values().filter_map(ConsumerState::initial_span);
        spans.reduce(|all, own| *all.start().min(own.start())..=*all.end().max(own.end()))
    }

    /// `later` is about to be removed, and `earlier` is the message before it on its subject. Unless that
    /// `is_replicated`, only this replica's memory keeps it.
    pub(crate) fn supersede(&mut self, earlier: StreamSeq, later: StreamSeq, is_replicated: bool) {
        for (id, state) in &mut self.consumers {
            if state.initial_span().is_some_and(|span| span.contains(&earlier) && span.contains(&later)) {
                let superseded =
                    if is_replicated { &mut state.superseded } else { self.lookup.superseded.entry(*id).or_default() };
                superseded.insert(earlier.get());
            }
        }
    }

    /// Forgets the superseded messages that have left the stream: those before `first`, and the `deleted` ones.
    pub(crate) fn prune_superseded(&mut self, first: StreamSeq, deleted: &RoaringTreemap) {
        let replicated = self.consumers.values_mut().map(|state| &mut state.superseded);
        for superseded in replicated.chain(self.lookup.superseded.values_mut()).filter(|seqs| !seqs.is_empty()) {
            superseded.remove_range(..first.get());
            *superseded -= deleted;
        }
    }

    /// Removes a consumer's superseded messages from `seqs`.
    pub(super) fn drop_superseded(&self, id: ConsumerId, seqs: &mut RoaringTreemap) {
        let replicated = self.consumers.get(&id).map(|state| &state.superseded);
        for superseded in replicated.into_iter().chain(self.lookup.superseded.get(&id)) {
            *seqs -= superseded;
        }
    }

    /// For a restore below format level 5, whose images have no place for superseded messages.
    #[doc(hidden)]
    pub fn forget_superseded(&mut self) {
        self.consumers.values_mut().for_each(|state| state.superseded.clear());
    }

    /// Lists a removed message for each filtered consumer that it matches. Returns false if the list is too long.
    pub(crate) fn list_matches(&self, seq: StreamSeq, subject: &[u8], list: &mut Vec<(ConsumerId, StreamSeq)>) -> bool {
        if self.lookup.has_filtered() {
            list.extend(self.lookup.matching(subject).into_iter().map(|id| (id, seq)));
        }
        list.len() < REMOVED_MAX
    }

    /// Notes for the leader's pumps what an entry removed; `None` makes them recount.
    pub(crate) fn set_removed(&mut self, matches: Option<Vec<(ConsumerId, StreamSeq)>>) {
        self.lookup.removed = matches;
    }

    /// Moves back the consumers that are ahead of their stream, which happens when it loses its newest messages in a
    /// weak sync mode. Returns their names, for a warning.
    pub fn clamp(&mut self, next_seq: StreamSeq) -> Vec<String> {
        self.messages_removed(next_seq, StreamSeq::new(u64::MAX));
        self.letters.truncate(next_seq);
        for superseded in self.lookup.superseded.values_mut() {
            superseded.remove_range(next_seq.get()..);
        }
        self.consumers
            .values_mut()
            .filter_map(|state| state.clamp(next_seq).then(|| state.config.name.clone()))
            .collect()
    }

    /// Replaces each consumer's configuration during a restore. `update` must keep the name.
    pub fn reconfigure<E>(&mut self, update: impl Fn(&ConsumerState) -> Result<UpdateConsumer, E>) -> Result<(), E> {
        for (id, state) in &mut self.consumers {
            let UpdateConsumer { config, config_json } = update(state)?;
            self.lookup.remove_filters(*id, state);
            state.set_config(config, &config_json);
            self.lookup.add_filters(*id, state);
        }
        Ok(())
    }

    fn create(&mut self, ts: Timestamp, create: &CreateConsumer, live: &dyn LiveMessages) -> CreateOutcome {
        if let Some((id, existing)) = self.by_name(&create.config.name) {
            let same = *existing.config == create.config && *existing.config_json == create.config_json;
            return if same { CreateOutcome::Existing(id) } else { CreateOutcome::Conflict(id) };
        }
        self.ids_given += 1;
        let id = ConsumerId::new(self.ids_given);
        self.names.insert(create.config.name.clone(), id);
        let state = ConsumerState::new(create, ts, live);
        self.lookup.add(id, &state);
        self.consumers.insert(id, state);
        CreateOutcome::Created(id)
    }

    fn delete(&mut self, id: ConsumerId, effects: &mut ConsumerEffects) {
        if let Some(state) = self.consumers.remove(&id) {
            self.lookup.remove(id, &state);
            self.lookup.superseded.remove(&id);
            self.names.remove(&state.config.name);
            effects.deleted.push((id, state.config.name.clone()));
        }
    }
}

impl ConsumerState {
    /// Applies an operation that neither creates, replaces nor deletes.
    pub(super) fn apply_delta(&mut self, op: &ConsumerOp, live: &dyn LiveMessages, settled: &mut Vec<SeqRun>) {
        match op {
            ConsumerOp::Delivered { ts, runs, .. } => self.apply_delivered(*ts, runs, live, settled),
            ConsumerOp::Ack { runs, .. } | ConsumerOp::Term { runs, .. } => self.apply_settled(runs, settled),
            ConsumerOp::AckAll { through, .. } => self.apply_ack_all(*through, settled),
            ConsumerOp::Nak { due, runs, .. } => self.apply_nak(*due, runs),
            ConsumerOp::Progress { ts, runs, .. } => self.apply_progress(*ts, runs),
            ConsumerOp::Exhausted { runs, .. } => self.apply_exhausted(runs),
            ConsumerOp::Skip { through, .. } => self.apply_skip(*through, live),
            ConsumerOp::Reset { next, .. } => self.apply_reset(*next),
            ConsumerOp::Create { .. } | ConsumerOp::Update { .. } | ConsumerOp::Delete { .. } => {}
        }
        if !self.superseded.is_empty() {
            self.superseded.remove_range(..=self.ack_floor().stream.get());
        }
    }
}
