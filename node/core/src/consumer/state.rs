//! The replicated state of one consumer.

use std::ops::RangeInclusive;
use std::sync::Arc;

use roaring::RoaringTreemap;

use super::config::{AckPolicy, ConsumerConfig};
use super::letters::{Cause, Reason};
use super::op::{CreateConsumer, DeliveredRun, SeqRun, StartAt};
use super::view::LiveMessages;
use super::window::{Pending, Window};
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};

/// A place in a consumer's deliveries, counted by consumer and by stream. Zero is "before the first".
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct SequencePair {
    /// Deliveries, redeliveries included.
    pub consumer: ConsumerSeq,
    /// Messages.
    pub stream: StreamSeq,
}

/// One consumer. It is identical on every replica at the same log index.
///
/// ```text
///            ack floor        delivered
///  ──settled────┤ pending/settled ├── not delivered yet ──▶ stream sequence
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ConsumerState {
    /// Both forms are shared with the copy that a checkpoint encodes.
    pub(super) config: Arc<ConsumerConfig>,
    pub(super) config_json: Arc<str>,
    pub(super) created: Timestamp,
    pub(super) delivered: SequencePair,
    pub(super) last_delivered_at: Option<Timestamp>,
    /// Up to here only the last message of a subject is delivered.
    pub(super) last_per_subject_through: Option<StreamSeq>,
    /// Messages up to there that are not delivered, although their subjects' later ones may have been removed.
    pub(super) superseded: RoaringTreemap,
    pub(super) pending: Window,
    /// Messages that reached `max_deliver`: not delivered again, but kept by the stream's retention.
    pub(super) exhausted: RoaringTreemap,
    /// Messages behind `delivered` that were never delivered: an update added their subject to a work queue's consumer,
    /// or they wait for an earlier message of their key.
    pub(super) backfill: RoaringTreemap,
}

impl ConsumerState {
    /// A consumer as its create entry makes it.
    pub fn new(create: &CreateConsumer, created: Timestamp, live: &dyn LiveMessages) -> Self {
        let last = before(live.next_seq());
        let (start_after, last_per_subject_through) = match create.start {
            StartAt::Next(next) => (before(next), None),
            StartAt::AfterLast => (last, None),
            StartAt::LastPerSubject => (StreamSeq::ZERO, Some(last)),
        };
        Self {
            config: Arc::new(create.config.clone()),
            config_json: create.config_json.as_str().into(),
            created,
            delivered: SequencePair { consumer: ConsumerSeq::default(), stream: start_after },
            last_delivered_at: None,
            last_per_subject_through,
            superseded: RoaringTreemap::new(),
            pending: Window::default(),
            exhausted: RoaringTreemap::new(),
            backfill: RoaringTreemap::new(),
        }
    }

    /// What the state machine knows of its configuration.
    pub fn config(&self) -> &ConsumerConfig {
        &self.config
    }

    /// The full configuration as the API shows it.
    pub fn config_json(&self) -> &str {
        &self.config_json
    }

    /// When it was created, by log time.
    pub fn created(&self) -> Timestamp {
        self.created
    }

    /// The last delivery.
    pub fn delivered(&self) -> SequencePair {
        self.delivered
    }

    /// When it last delivered, by log time.
    pub fn last_delivered_at(&self) -> Option<Timestamp> {
        self.last_delivered_at
    }

    /// Everything up to here is settled.
    pub fn ack_floor(&self) -> SequencePair {
        let floor = match self.pending.first() {
            Some(first) => SequencePair {
                consumer: ConsumerSeq::new(first.cseq.get().saturating_sub(1)),
                stream: before(first.seq),
            },
            None => self.delivered,
        };
        let stream = self.backfill.min().map_or(floor.stream, |first| floor.stream.min(before(StreamSeq::new(first))));
        SequencePair { stream, ..floor }
    }

    /// Up to here only the last message of each subject is wanted (deliver policy "last per subject").
    pub fn last_per_subject_through(&self) -> Option<StreamSeq> {
        self.last_per_subject_through
    }

    /// The part of the "last per subject" messages that is not settled, and that a reset would therefore return to.
    pub(super) fn initial_span(&self) -> Option<RangeInclusive<StreamSeq>> {
        let through = self.last_per_subject_through?;
        Some(self.ack_floor().stream.next()..=through).filter(|span| !span.is_empty())
    }

    /// The pending entry of a message.
    pub fn pending(&self, seq: StreamSeq) -> Option<&Pending> {
        self.pending.get(seq)
    }

    /// Every pending entry, by stream sequence.
    pub fn iter_pending(&self) -> impl Iterator<Item = &Pending> {
        self.pending.iter()
    }

    /// The messages that the consumer [holds](Self::holds) and that are not pending.
    pub(super) fn idle_runs(&self) -> impl Iterator<Item = SeqRun> {
        let runs = crate::runs::of(&self.exhausted).chain(crate::runs::of(&self.backfill));
        runs.map(|(first, len)| SeqRun { seq: StreamSeq::new(first), len })
    }

    /// Number of pending entries.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// Messages that were delivered more than once and are not settled, exhausted ones included.
    pub fn redelivered_count(&self) -> usize {
        self.pending.redelivered() + usize::try_from(self.exhausted.len()).unwrap_or(usize::MAX)
    }

    /// Whether the message reached `max_deliver` and was not settled after that.
    pub fn is_exhausted(&self, seq: StreamSeq) -> bool {
        self.exhausted.contains(seq.get())
    }

    /// Whether the message is behind the consumer and still awaits its first delivery.
    pub(crate) fn is_backfill(&self, seq: StreamSeq) -> bool {
        self.backfill.contains(seq.get())
    }

    pub(crate) fn first_backfill(&self) -> Option<StreamSeq> {
        self.backfill.min().map(StreamSeq::new)
    }

    /// Whether the consumer's position has not passed the message, or will come back to it.
    pub(super) fn is_ahead(&self, seq: StreamSeq) -> bool {
        seq > self.delivered.stream || self.is_backfill(seq)
    }

    /// Whether a stream that keeps messages for its consumers must keep this one for this consumer.
    pub fn needs(&self, seq: StreamSeq, subject: &[u8]) -> bool {
        if seq > self.delivered.stream {
            return self.config.filters.matches(subject);
        }
        self.holds(seq)
    }

    /// Whether the message is behind the consumer's position and not settled.
    pub(super) fn holds(&self, seq: StreamSeq) -> bool {
        self.pending.get(seq).is_some() || self.is_exhausted(seq) || self.is_backfill(seq)
    }

    /// The cause of a dead letter for an unsettled message. `None` if the consumer has no dead-letter stream.
    pub(crate) fn cause(&self, seq: StreamSeq, reason: Reason) -> Option<Cause> {
        let (target, consumer) = (self.config.dead_letter_stream.as_deref()?.into(), self.config.name.as_str().into());
        let exhausted = self.config.max_deliver.filter(|_| self.is_exhausted(seq));
        let deliveries = self.pending(seq).map(|entry| entry.deliveries).or(exhausted).unwrap_or(0);
        Some(Cause { target, consumer, deliveries, reason, detail: Box::default() })
    }

    /// The pending messages of a run.
    pub(crate) fn pending_in(&self, run: SeqRun) -> impl Iterator<Item = StreamSeq> {
        self.pending
            .iter_from(run.seq)
            .map(|entry| entry.seq)
            .take_while(move |seq| seq.get() - run.seq.get() < run.len)
    }

    pub(super) fn waits_differ(&self, config: &ConsumerConfig) -> bool {
        self.config.ack_wait_ns != config.ack_wait_ns || self.config.backoff_ns != config.backoff_ns
    }

    pub(super) fn set_config(&mut self, config: ConsumerConfig, config_json: &str) {
        if self.waits_differ(&config) {
            self.pending.update_range(StreamSeq::ZERO, StreamSeq::new(u64::MAX), |entry| entry.restart_wait(&config));
        }
        self.config = Arc::new(config);
        self.config_json = config_json.into();
    }

    /// Records deliveries at `ts`. A message that no longer exists advances the sequences but does not become pending,
    /// because no client could acknowledge it. With ack policy "none", every first delivery is added to `settled`.
    pub(super) fn apply_delivered(
        &mut self,
        ts: Timestamp,
        runs: &[DeliveredRun],
        live: &dyn LiveMessages,
        settled: &mut Vec<SeqRun>,
    ) {
        if runs.is_empty() || runs.iter().any(|run| run.cseq != DeliveredRun::DEFERRED) {
            self.last_delivered_at = self.last_delivered_at.max(Some(ts));
        }
        for run in runs {
            if run.cseq == DeliveredRun::DEFERRED {
                self.defer(SeqRun { seq: run.seq, len: run.len }, live);
                continue;
            }
            for step in 0..run.len {
                let seq = StreamSeq::new(run.seq.get() + step);
                let cseq = ConsumerSeq::new(run.cseq.get() + step);
                self.delivered.consumer = self.delivered.consumer.max(cseq);
                if seq > self.delivered.stream {
                    self.delivered.stream = seq;
                    self.first_delivery(seq, cseq, ts, live, settled);
                } else if self.backfill.remove(seq.get()) {
                    self.first_delivery(seq, cseq, ts, live, settled);
                } else {
                    self.redelivery(seq, ts);
                }
            }
        }
    }

    /// Moves the position past messages that are delivered later.
    fn defer(&mut self, run: SeqRun, live: &dyn LiveMessages) {
        for seq in run.iter() {
            if seq > self.delivered.stream {
                self.delivered.stream = seq;
                self.backfill.extend(live.contains(seq).then_some(seq.get()));
            }
        }
    }

    fn first_delivery(
        &mut self,
        seq: StreamSeq,
        cseq: ConsumerSeq,
        ts: Timestamp,
        live: &dyn LiveMessages,
        settled: &mut Vec<SeqRun>,
    ) {
        if !live.contains(seq) {
            return;
        }
        if self.config.ack_policy == AckPolicy::None {
            push_seq(settled, seq);
            return;
        }
        self.pending.insert(Pending {
            seq,
            cseq,
            delivered_at: ts,
            due: ts.plus_ns(self.config.wait_after_ns(1)),
            deliveries: 1,
        });
    }

    fn redelivery(&mut self, seq: StreamSeq, ts: Timestamp) {
        let config = &self.config;
        self.pending.update_range(seq, seq, |entry| {
            entry.deliveries = entry.deliveries.saturating_add(1);
            entry.delivered_at = ts;
            entry.due = ts.plus_ns(config.wait_after_ns(entry.deliveries));
        });
    }

    /// Settles messages after an ack or a term, including exhausted ones.
    pub(super) fn apply_settled(&mut self, runs: &[SeqRun], settled: &mut Vec<SeqRun>) {
        for (run, last) in bounded(runs) {
            self.pending.remove_range(run.seq, last, |entry| push_seq(settled, entry.seq));
            take_range(&mut self.exhausted, run.seq, last, |seq| push_seq(settled, seq));
        }
    }

    /// Settles every pending message up to `through`.
    pub(super) fn apply_ack_all(&mut self, through: StreamSeq, settled: &mut Vec<SeqRun>) {
        let through = through.min(self.delivered.stream);
        self.pending.remove_range(StreamSeq::ZERO, through, |entry| push_seq(settled, entry.seq));
    }

    /// Messages are due at `due`.
    pub(super) fn apply_nak(&mut self, due: Timestamp, runs: &[SeqRun]) {
        for (run, last) in bounded(runs) {
            self.pending.update_range(run.seq, last, |entry| entry.due = due);
        }
    }

    /// The wait of these messages starts again at `ts`.
    pub(super) fn apply_progress(&mut self, ts: Timestamp, runs: &[SeqRun]) {
        let config = &self.config;
        for (run, last) in bounded(runs) {
            self.pending.update_range(run.seq, last, |entry| {
                entry.delivered_at = ts;
                entry.due = ts.plus_ns(config.wait_after_ns(entry.deliveries));
            });
        }
    }

    /// Messages reached `max_deliver`.
    pub(super) fn apply_exhausted(&mut self, runs: &[SeqRun]) {
        let exhausted = &mut self.exhausted;
        for (run, last) in bounded(runs) {
            self.pending.remove_range(run.seq, last, |entry| {
                exhausted.insert(entry.seq.get());
            });
        }
    }

    /// Nothing up to `through` is left to deliver for the first time.
    pub(super) fn apply_skip(&mut self, through: StreamSeq, live: &dyn LiveMessages) {
        let through = through.min(before(live.next_seq()));
        self.delivered.stream = self.delivered.stream.max(through);
    }

    /// Delivery starts over at `next`.
    pub(super) fn apply_reset(&mut self, next: StreamSeq) {
        self.pending.clear();
        self.exhausted.clear();
        self.backfill.clear();
        self.delivered = SequencePair { consumer: ConsumerSeq::default(), stream: before(next) };
    }

    /// Forgets messages `first..=last`, which were removed from the stream, so that they do not block the consumer.
    pub(super) fn messages_removed(&mut self, first: StreamSeq, last: StreamSeq, abandoned: impl FnMut(&Pending)) {
        self.pending.remove_range(first, last, abandoned);
        self.backfill.remove_range(first.get()..=last.get());
        self.exhausted.remove_range(first.get()..=last.get());
    }

    /// Moves the consumer back with a stream that lost its tail; `true` if it had been ahead.
    pub(super) fn clamp(&mut self, next_seq: StreamSeq) -> bool {
        let last = before(next_seq);
        self.last_per_subject_through = self.last_per_subject_through.map(|through| through.min(last));
        self.superseded.remove_range(next_seq.get()..);
        if self.delivered.stream <= last {
            return false;
        }
        self.delivered.stream = last;
        true
    }
}

/// The sequence before this one; zero before the first.
pub(super) fn before(seq: StreamSeq) -> StreamSeq {
    StreamSeq::new(seq.get().saturating_sub(1))
}

/// Appends a sequence to a list of runs, extending the last run if possible.
pub(super) fn push_seq(runs: &mut Vec<SeqRun>, seq: StreamSeq) {
    match runs.last_mut() {
        Some(run) if run.seq.get() + run.len == seq.get() => run.len += 1,
        _ => runs.push(SeqRun { seq, len: 1 }),
    }
}

/// Every run with its last sequence; empty runs are left out.
fn bounded(runs: &[SeqRun]) -> impl Iterator<Item = (SeqRun, StreamSeq)> {
    runs.iter().filter_map(|run| {
        let more = run.len.checked_sub(1)?;
        Some((*run, StreamSeq::new(run.seq.get().saturating_add(more))))
    })
}

fn take_range(set: &mut RoaringTreemap, first: StreamSeq, last: StreamSeq, taken: impl FnMut(StreamSeq)) {
    let (first, last) = (first.get(), last.get());
    if first > last {
        return;
    }
    let mut found = set.iter();
    found.advance_to(first);
    found.take_while(|seq| *seq <= last).map(StreamSeq::new).for_each(taken);
    set.remove_range(first..=last);
}
