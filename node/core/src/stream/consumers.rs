//! Connects a stream to its consumers: the view of messages that they read, and the messages that their operations
//! remove under interest and work queue retention.

use std::collections::VecDeque;

use super::Records;
use super::apply::StreamEvent;
use super::apply::steps::{Step, Steps, Which};
use super::dead_letters::{LETTER_COST, given_up};
use super::limits::Retention;
use super::remove::Removals;
use super::slice::{Source, Stop};
use super::state::StreamState;
use crate::consumer::letters::{Body, Cause};
use crate::consumer::{
    AckPolicy, ConsumerEffects, ConsumerEntry, ConsumerId, ConsumerOp, Filters, LiveMessages, MessageView, Readable,
    Rules,
};
use crate::ids::{StreamSeq, Timestamp};
use crate::subject_index::{PerSubject, Selection};

use headwater_protocol::headers::{HeaderBuilder, name};
use roaring::RoaringTreemap;

pub(super) use crate::consumer::ConsumerSet;

/// The stream's live sequences, borrowed separately so that the consumers can be borrowed mutably.
struct Live<'a> {
    first: StreamSeq,
    last: StreamSeq,
    deleted: &'a RoaringTreemap,
}

impl LiveMessages for Live<'_> {
    fn next_seq(&self) -> StreamSeq {
        self.last.next()
    }

    fn contains(&self, seq: StreamSeq) -> bool {
        // An empty stream has its first sequence above its last.
        seq >= self.first && seq <= self.last && !self.deleted.contains(seq.get())
    }
}

impl LiveMessages for StreamState {
    fn next_seq(&self) -> StreamSeq {
        self.last_seq.next()
    }

    fn contains(&self, seq: StreamSeq) -> bool {
        self.is_live(seq)
    }
}

/// A stream's applied messages and their records, as the leader's consumers see them.
#[derive(Clone, Copy)]
pub struct StreamView<'a> {
    /// The state.
    pub state: &'a StreamState,
    /// The stored messages.
    pub records: &'a dyn Records,
    /// Whether the stream has other replicas.
    pub has_peers: bool,
    /// The first message that is not durable yet and could still be lost. Consumers see neither it nor any later
    /// message (I-5).
    pub unsettled: Option<StreamSeq>,
}

impl std::fmt::Debug for StreamView<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StreamView").field("stream", &self.state.id).finish_non_exhaustive()
    }
}

impl StreamView<'_> {
    fn last_seq(&self) -> StreamSeq {
        StreamSeq::new(self.next_seq().get() - 1)
    }
}

impl LiveMessages for StreamView<'_> {
    fn next_seq(&self) -> StreamSeq {
        // A consumer that has caught up resumes here, so it must not skip the messages that are still hidden.
        self.unsettled.unwrap_or_else(|| self.state.next_seq())
    }

    fn contains(&self, seq: StreamSeq) -> bool {
        self.state.is_live(seq)
    }
}

impl MessageView for StreamView<'_> {
    fn is_ready(&self, seq: StreamSeq) -> bool {
        self.records.is_ready(seq)
    }

    fn known_len(&self, seq: StreamSeq, headers_only: bool) -> Option<usize> {
        self.records.known_lens(seq).map(|(head, payload)| if headers_only { head } else { head + payload })
    }

    fn with_subject(&self, seq: StreamSeq, read: &mut dyn FnMut(&[u8])) {
        if let Some(outline) = self.records.resident_outline(seq) {
            return read(&outline.subject);
        }
        match self.records.is_ready(seq).then(|| self.records.stored_record(seq)) {
            Some(Ok(Some(stored))) => read(stored.as_record().subject()),
            Some(_) if !self.has_peers && self.records.is_damaged(seq) => {
                read(&self.records.outline(seq).map(|outline| outline.subject).unwrap_or_default());
            }
            _ => {}
        }
    }

    fn stream(&self) -> Option<&StreamState> {
        Some(self.state)
    }

    fn next_matching(&self, filters: &Filters, from: StreamSeq) -> Option<StreamSeq> {
        let next = self.state.next_matching(filters.as_slice(), from)?;
        self.unsettled.is_none_or(|unsettled| next < unsettled).then_some(next)
    }

    fn matching_from(&self, filters: &Filters, from: StreamSeq, max: usize) -> Vec<StreamSeq> {
        let mut found = self.state.matching_from(filters.as_slice(), from, max);
        found.truncate(found.partition_point(|seq| *seq < self.next_seq()));
        found
    }

    fn count_withheld(&self, filters: &Filters) -> u64 {
        self.unsettled.map_or(0, |unsettled| self.state.count_matching(filters.as_slice(), unsettled))
    }

    fn stored_at(&self, seq: StreamSeq) -> Option<Timestamp> {
        Some(self.state.time_of(seq, self.records))
    }

    fn removes_unneeded(&self) -> bool {
        self.state.settings.retention == Retention::Interest
    }

    fn message_len_max(&self) -> Option<u64> {
        self.state.settings.limits.max_msg_size
    }

    fn count_matching(&self, filters: &Filters, from: StreamSeq) -> u64 {
        let count = |from| self.state.count_matching(filters.as_slice(), from);
        count(from) - self.unsettled.map_or(0, |unsettled| count(unsettled.max(from)))
    }

    fn last_matching(&self, filters: &Filters) -> Option<StreamSeq> {
        self.state.last_matching(filters.as_slice(), self.last_seq())
    }

    fn last_per_subject(&self, filters: &Filters) -> Vec<StreamSeq> {
        self.state.subjects.last_per_subject(filters.as_slice(), self.last_seq())
    }

    fn last_per_subject_up_to(&self, filters: &Filters, up_to: StreamSeq) -> Vec<StreamSeq> {
        self.state.subjects.last_per_subject(filters.as_slice(), up_to)
    }

    fn first_at_or_after(&self, at: Timestamp) -> StreamSeq {
        self.state.first_at_or_after(at, self.records).unwrap_or_else(|| self.next_seq())
    }

    fn message_len(&self, seq: StreamSeq, headers_only: bool) -> Option<u64> {
        // An unreadable message must not end a pull request here. Its delivery detects the corruption.
        let Ok(stored) = self.records.stored_record(seq) else { return Some(0) };
        let stored = stored?;
        let record = stored.as_record();
        let rest = if headers_only {
            // A headers-only delivery replaces the payload with a header that states its size.
            let mut headers = HeaderBuilder::from_block(record.headers());
            headers.add_number(name::MSG_SIZE, record.payload_len() as u64);
            headers.finish().len()
        } else {
            record.headers().len() + record.payload_len()
        };
        Some((record.subject().len() + rest) as u64)
    }

    fn readable(&self, seq: StreamSeq) -> Readable {
        match self.records.readable_up_to(seq) {
            Ok(last) => Readable::UpTo(last),
            Err(_) if self.has_peers => Readable::Elsewhere,
            Err(_) if self.records.is_damaged(seq) => Readable::Nowhere,
            Err(_) if self.records.may_become_readable(seq) => Readable::Elsewhere,
            Err(_) => Readable::UpTo(seq),
        }
    }

    fn stream_name_len(&self) -> usize {
        self.state.settings().name.len()
    }
}

/// The consumer's filters, if the operation may make it release messages that it never received.
fn released_by<'a>(consumers: &'a ConsumerSet, op: &ConsumerOp) -> Option<&'a Filters> {
    let state = consumers.get(op.id()?)?;
    let filters = &state.config().filters;
    // A last-per-subject consumer skips older messages in its initial set, and releases them when that set ends.
    let ends_initial_part = |next: u64| {
        state.last_per_subject_through().is_some_and(|end| state.delivered().stream < end && end.get() < next)
    };
    let releases = match op {
        ConsumerOp::Delete { .. } | ConsumerOp::Reset { .. } => true,
        ConsumerOp::Update { update, .. } => update.config.filters != *filters,
        ConsumerOp::Delivered { runs, .. } => runs.iter().any(|run| ends_initial_part(run.seq.get() + run.len)),
        ConsumerOp::Skip { through, .. } => ends_initial_part(through.get().saturating_add(1)),
        _ => false,
    };
    releases.then_some(filters)
}

/// A search for the messages that a work queue's consumer skipped under its previous filters, and that its new filters
/// match. Under another retention, it finds the deferred messages that the new filters still match.
pub(super) struct Backfill {
    id: ConsumerId,
    /// No message that they match is added.
    previous: Filters,
    selection: Selection,
}

impl Backfill {
    /// `None` unless the operation changes a consumer's filters. A source's consumer gets no backfill either: the
    /// source never rereads earlier sequences, so its acks would remove those messages without copying them.
    fn after(op: &ConsumerOp, consumers: &ConsumerSet, live: &Live<'_>, retention: Retention) -> Option<Self> {
        let ConsumerOp::Update { id, update } = op else { return None };
        let state = consumers.get(*id).filter(|state| state.config().name == update.config.name)?;
        let (previous, filters) = (&state.config().filters, &update.config.filters);
        let is_queue = retention == Retention::WorkQueue;
        let first = if is_queue { live.first } else { state.first_backfill()? };
        let behind = first..=state.delivered().stream.min(live.last);
        (previous != filters && update.config.ack_policy == AckPolicy::Explicit).then(|| Self {
            id: *id,
            previous: if is_queue { previous.clone() } else { Filters::default() },
            selection: Selection::new(filters.as_slice(), behind, PerSubject::All),
        })
    }
}

/// The consumer operations of an entry, and how far they are applied.
#[derive(Default)]
pub(super) struct Operations {
    entry: ConsumerEntry,
    applied: usize,
    /// The position within the next operation, once that has begun.
    position: Option<StreamSeq>,
    effects: ConsumerEffects,
    released: Vec<Filters>,
    /// The first `merged` runs of `effects.settled`. Many consumers acknowledge the same message in one entry.
    settled: RoaringTreemap,
    merged: usize,
    has_level_4_rules: bool,
    backfills: Vec<Backfill>,
    letters: VecDeque<(StreamSeq, Cause)>,
}

impl Operations {
    pub(super) fn new(entry: ConsumerEntry, has_level_4_rules: bool) -> Self {
        Self { entry, has_level_4_rules, ..Self::default() }
    }
}

impl StreamState {
    /// Returns the steps that remove what the stream no longer keeps.
    pub(super) fn apply_operations(
        &mut self,
        operations: &mut Operations,
        source: &Source<'_>,
        events: &mut Vec<StreamEvent>,
    ) -> Result<Steps, Stop> {
        let Operations {
            entry,
            applied,
            position,
            effects,
            released,
            settled,
            merged,
            has_level_4_rules,
            backfills,
            letters,
        } = operations;
        let live = Live { first: self.first_seq, last: self.last_seq, deleted: &self.deleted };
        let is_interest = self.settings.retention == Retention::Interest;
        let rules = Rules { releases: is_interest, keeps_naks: *has_level_4_rules };
        while let Some(mut op) = entry.ops.get(*applied) {
            source.check()?;
            let terminated;
            if self.consumers.makes_letters() {
                // These operations are applied in one slice, so this happens once.
                let made = given_up(op, entry, &self.consumers);
                // A dead letter takes the place of an exhausted message.
                if let (ConsumerOp::Exhausted { id, runs }, false) = (op, made.is_empty()) {
                    terminated = ConsumerOp::Term { id: *id, runs: runs.clone() };
                    op = &terminated;
                }
                letters.extend(made);
            }
            if is_interest && position.is_none() {
                released.extend(released_by(&self.consumers, op).cloned());
            }
            if *has_level_4_rules && position.is_none() {
                backfills.extend(Backfill::after(op, &self.consumers, &live, self.settings.retention));
            }
            let at = position.get_or_insert(StreamSeq::ZERO);
            source.run(|budget| self.consumers.apply_within(op, at, rules, &live, effects, budget).then_some(()))?;
            (*applied, *position) = (*applied + 1, None);
        }
        for (target, through) in &entry.forwarded {
            while let Some(letter) = source.check().map(|()| self.consumers.letters.pop_through(target, *through))? {
                if letter.original.body == Body::InStream && self.settings.retention != Retention::Limits {
                    settled.insert(letter.original.seq.get());
                }
                source.spend(LETTER_COST);
            }
        }
        while let Some(run) = effects.settled.get(*merged).filter(|_| self.settings.retention != Retention::Limits) {
            source.check()?;
            settled.insert_range(run.seq.get()..run.seq.get() + run.len);
            source.spend(2);
            *merged += 1;
        }
        let mut steps = Steps::new();
        if !letters.is_empty() {
            steps.push(Step::HoldLetters(std::mem::take(letters)));
        }
        if !settled.is_empty() {
            let which = if is_interest { Which::Unneeded } else { Which::WithoutLetter };
            steps.push(Step::remove(std::mem::take(settled), which));
        }
        released.sort_unstable_by(|a, b| a.as_slice().cmp(b.as_slice()));
        released.dedup();
        steps.extend(backfills.drain(..).map(|backfill| Step::Backfill(Box::new(backfill))));
        steps.extend(released.iter().map(|filters| self.drop_unneeded(filters)));
        if !entry.forwarded.is_empty() {
            steps.extend(self.resume_limits());
        }
        events.push(StreamEvent::Consumers(std::mem::take(effects)));
        Ok(steps)
    }

    /// Finds a consumer's backfill. It excludes messages that the previous filters matched, because a reset skipped
    /// those on purpose.
    pub(super) fn find_backfill(&mut self, backfill: &mut Backfill, source: &Source<'_>) -> Result<(), Stop> {
        let Backfill { id, previous, selection } = backfill;
        let Some(state) = self.consumers.get(*id) else { return Ok(()) };
        let seqs = source.read_history(self.first_seq, |load, budget| {
            self.advance_selection(selection, load, budget, |seq, subject, budget| {
                budget.spend(2 + previous.as_slice().len() as u64);
                state.is_backfill(seq)
                    || !(previous.matches(subject) || state.pending(seq).is_some() || state.is_exhausted(seq))
            })
        })?;
        self.consumers.set_backfill(*id, seqs);
        Ok(())
    }

    /// Whether any consumer needs a live message. Its subject is read only if that decides it.
    pub(super) fn is_needed(&self, seq: StreamSeq, source: &Source<'_>) -> Result<bool, Stop> {
        if self.consumers.needs_on_any_subject(seq) {
            return Ok(true);
        }
        let needs = |subject: &[u8]| self.consumers.needs_by_filter(seq, subject);
        if let Some(outline) = source.records.resident_outline(seq) {
            return Ok(needs(&outline.subject));
        }
        match source.with(seq, |record| needs(record.subject())) {
            Err(stop @ Stop::Damaged(_)) => Ok(needs(&source.records.outline(seq).ok_or(stop)?.subject)),
            read => read,
        }
    }

    /// The step that removes the messages under `filters` that no consumer needs.
    pub(super) fn drop_unneeded(&self, filters: &Filters) -> Step {
        let matching = Selection::new(filters.as_slice(), self.first_seq..=self.last_seq, PerSubject::All);
        Step::select(matching, Which::Unneeded, 0)
    }

    /// Interest retention: a message that no consumer wants is removed as soon as it has its sequence.
    pub(super) fn drop_unwanted(
        &mut self,
        next: &mut u32,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<(), Stop> {
        let Some(frame) = source.frame.filter(|_| self.settings.retention == Retention::Interest) else {
            return Ok(());
        };
        for record in (*next..).map_while(|nth| frame.get(nth)) {
            if self.is_live(record.seq) && !self.consumers.needs(record.seq, record.subject()) {
                self.remove_one(record.seq, source, removals)?;
            }
            source.spend(1);
            *next += 1;
        }
        Ok(())
    }
}
