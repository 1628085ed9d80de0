//! Consumers inside their stream: what their operations remove, and what removals mean to them.

use std::collections::BTreeSet;

use super::Records;
use super::apply::{Damaged, Done, Outcome, Rejection, StreamEvent};
use super::limits::Retention;
use super::remove::Source;
use super::state::StreamState;
use crate::consumer::{
    ConsumerEffects, ConsumerOp, ConsumerState, Filters, LiveMessages, MessageView, Readable, decode_ops,
};
use crate::ids::{StreamSeq, Timestamp};

use headwater_protocol::headers::{HeaderBuilder, name};
use roaring::RoaringTreemap;

pub(super) use crate::consumer::ConsumerSet;

/// Which messages exist, borrowed apart from the consumers that ask.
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

/// A stream's applied messages with their bodies in reach, as a leader's consumers look at them.
#[derive(Clone, Copy)]
pub struct StreamView<'a> {
    /// The state.
    pub state: &'a StreamState,
    /// Its bodies.
    pub records: &'a dyn Records,
    /// Whether others have them too.
    pub has_peers: bool,
    /// The first message that can still be lost, and so is not to be seen.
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
        // Whoever has looked at everything goes on from here: not past what it will be shown later.
        self.unsettled.unwrap_or_else(|| self.state.next_seq())
    }

    fn contains(&self, seq: StreamSeq) -> bool {
        self.state.is_live(seq)
    }
}

impl MessageView for StreamView<'_> {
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

    fn first_at_or_after(&self, at: Timestamp) -> StreamSeq {
        self.state.first_at_or_after(at, self.records).unwrap_or_else(|| self.next_seq())
    }

    fn message_len(&self, seq: StreamSeq, headers_only: bool) -> Option<u64> {
        // One that cannot be read is no reason to end a request: whoever delivers it meets the damage.
        let Ok(stored) = self.records.stored_record(seq) else { return Some(0) };
        let stored = stored?;
        let record = stored.as_record();
        let rest = if headers_only {
            // As it is delivered: the payload's size instead of the payload.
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
            // Under the other policies it has to be settled, so that it goes.
            Err(_) if self.state.settings.retention == Retention::Limits && self.records.is_damaged(seq) => {
                Readable::Nowhere
            }
            Err(_) => Readable::UpTo(seq),
        }
    }

    fn stream_name_len(&self) -> usize {
        self.state.settings().name.len()
    }
}

/// The filters under which an operation makes its consumer give up messages that it never got.
fn released_by<'a>(consumers: &'a ConsumerSet, op: &ConsumerOp) -> Option<&'a Filters> {
    let state = consumers.get(op.id()?)?;
    let filters = &state.config().filters;
    // In the "last per subject" part, older messages were passed over.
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

impl StreamState {
    pub(super) fn apply_consumers(
        &mut self,
        ops: &[u8],
        source: &Source<'_>,
        done: &mut Done,
    ) -> Result<Outcome, Damaged> {
        let mut effects = ConsumerEffects::default();
        let live = Live { first: self.first_seq, last: self.last_seq, deleted: &self.deleted };
        let Ok(ops) = decode_ops(ops) else { return Ok(Outcome::Rejected(Rejection::Malformed)) };
        let mut released = Vec::new();
        for op in &ops {
            if self.settings.retention == Retention::Interest {
                released.extend(released_by(&self.consumers, op).cloned());
                // What it got under an earlier filter is not covered by the present one.
                if let ConsumerOp::Delete { id } | ConsumerOp::Reset { id, .. } = op {
                    effects.settled.extend(self.consumers.get(*id).into_iter().flat_map(ConsumerState::outstanding));
                }
            }
            self.consumers.apply(op, &live, &mut effects);
        }
        match self.settings.retention {
            Retention::Limits => {}
            Retention::WorkQueue => {
                for seq in effects.settled.iter().flat_map(|run| run.iter()) {
                    if self.is_live(seq) {
                        self.remove_one(seq, source, &mut done.removals)?;
                    }
                }
            }
            Retention::Interest => {
                // Many consumers acknowledge the same message in one entry.
                let settled: BTreeSet<StreamSeq> = effects.settled.iter().flat_map(|run| run.iter()).collect();
                for seq in settled {
                    if self.is_live(seq) && !self.is_needed(seq, source)? {
                        self.remove_one(seq, source, &mut done.removals)?;
                    }
                }
                released.sort_unstable_by(|a: &Filters, b| a.as_slice().cmp(b.as_slice()));
                released.dedup();
                for filters in &released {
                    self.drop_unneeded(filters, source, done)?;
                }
            }
        }
        done.events.push(StreamEvent::Consumers(effects));
        Ok(Outcome::Done)
    }

    /// Whether any consumer needs a live message. Its subject is read only if that decides it.
    fn is_needed(&self, seq: StreamSeq, source: &Source<'_>) -> Result<bool, Damaged> {
        if self.consumers.needs_on_any_subject(seq) {
            return Ok(true);
        }
        let needs = |subject: &[u8]| self.consumers.needs_by_filter(seq, subject);
        if let Some(outline) = source.records.resident_outline(seq) {
            return Ok(needs(&outline.subject));
        }
        source
            .with(seq, |record| needs(record.subject()))
            .or_else(|damaged| Ok(needs(&source.records.outline(seq).ok_or(damaged)?.subject)))
    }

    pub(super) fn drop_what_no_one_needs(&mut self, source: &Source<'_>, done: &mut Done) -> Result<(), Damaged> {
        self.drop_unneeded(&Filters::default(), source, done)
    }

    fn drop_unneeded(&mut self, filters: &Filters, source: &Source<'_>, done: &mut Done) -> Result<(), Damaged> {
        let consumers = &self.consumers;
        let mut unwanted: Vec<StreamSeq> = self
            .subjects
            .by_filters(filters.as_slice())
            .flat_map(|(subject, seqs)| seqs.iter().filter(move |seq| !consumers.needs(*seq, subject)))
            .collect();
        unwanted.sort_unstable();
        for seq in unwanted {
            self.remove_one(seq, source, &mut done.removals)?;
        }
        Ok(())
    }

    /// Interest retention: a message that no consumer wants goes as soon as it has its sequence.
    pub(super) fn drop_unwanted(&mut self, source: &Source<'_>, done: &mut Done) -> Result<(), Damaged> {
        if self.settings.retention != Retention::Interest {
            return Ok(());
        }
        let Some(frame) = source.frame else {
            return Ok(());
        };
        for record in frame.records() {
            if self.is_live(record.seq) && !self.consumers.needs(record.seq, record.subject()) {
                self.remove_one(record.seq, source, &mut done.removals)?;
            }
        }
        Ok(())
    }

    /// Tells the consumers what left the stream.
    pub(super) fn tell_consumers(&mut self, done: &Done) {
        let removals = &done.removals;
        if self.consumers.is_empty() || removals.count == 0 {
            return;
        }
        self.consumers.list_removed((!removals.all).then(|| removals.subjects.iter()));
        for range in &done.removals.ranges {
            self.consumers.messages_removed(range.first, range.last);
        }
    }
}
