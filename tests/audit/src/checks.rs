//! The checks that compare the ledger with what was read. They do no I/O. The crate's documentation lists I1 to I8.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::RangeInclusive;

use crate::digest::Digest;
use crate::ledger::{Entry, Ledger, MessageId, Outcome};
use crate::report::{Invariant, Report};

/// One message as a server returned it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    pub seq: u64,
    pub subject: String,
    /// Its `Nats-Msg-Id`, if it has one.
    pub msg_id: Option<String>,
    /// SHA-256 of the payload.
    pub payload: Digest,
    /// SHA-256 of subject, headers (sorted), time in nanoseconds, and payload.
    pub whole: Digest,
    /// Payload length in bytes.
    pub len: u64,
}

/// What a node reports of the stream.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeState {
    pub messages: u64,
    pub bytes: u64,
    pub first_seq: u64,
    pub last_seq: u64,
    pub num_deleted: u64,
    pub num_subjects: u64,
}

/// What a node reports of a consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConsumerState {
    pub name: String,
    pub delivered_stream_seq: u64,
    pub delivered_consumer_seq: u64,
    pub ack_floor_stream_seq: u64,
    pub ack_floor_consumer_seq: u64,
}

/// An audit in progress. It takes views and produces a [`Report`]. A view is the whole stream as read from one node
/// with one read method.
pub struct Audit {
    run: Ledger,
    entries: HashMap<MessageId, Entry>,
    /// Sequences that were deleted or purged on purpose.
    removed: Vec<RangeInclusive<u64>>,
    /// Whether the stream's limits may have removed everything below a node's first sequence.
    limits: bool,
    /// The stream's limit of messages per subject, if it has one.
    history: Option<usize>,
    /// The first content seen at each sequence, and the view it was seen in.
    base: HashMap<u64, (Digest, usize)>,
    lost: HashSet<MessageId>,
    duplicated: HashSet<MessageId>,
    reordered: HashSet<MessageId>,
    removed_on_purpose: HashSet<MessageId>,
    stored_unacknowledged: HashSet<MessageId>,
    report: Report,
}

impl Audit {
    /// Starts an audit of `ledger`. `removed` are sequences that were deleted or purged on purpose. With `limits`, the
    /// stream's limits may also have advanced a node's first sequence.
    pub fn new(ledger: &Ledger, removed: Vec<RangeInclusive<u64>>, limits: bool) -> Audit {
        let entries: HashMap<_, _> = ledger.entries().into_iter().map(|entry| (entry.id, entry)).collect();
        let mut report = Report { sent: entries.len() as u64, confirmed: ledger.confirmed(), ..Report::default() };
        for text in ledger.contradictions() {
            report.find(Invariant::TwoContents, "", text);
        }
        let mut at: BTreeMap<u64, MessageId> = BTreeMap::new();
        let mut sorted: Vec<&Entry> = entries.values().collect();
        sorted.sort_by_key(|entry| entry.id);
        for entry in sorted {
            if let Outcome::Acked { seq, .. } = entry.outcome
                && let Some(other) = at.insert(seq, entry.id)
            {
                let text = format!("messages {other} and {} were both acknowledged at sequence {seq}", entry.id);
                report.find(Invariant::TwoContents, "", text);
            }
        }
        Audit {
            run: ledger.clone(),
            entries,
            removed,
            limits,
            history: None,
            base: HashMap::new(),
            lost: HashSet::new(),
            duplicated: HashSet::new(),
            reordered: HashSet::new(),
            removed_on_purpose: HashSet::new(),
            stored_unacknowledged: HashSet::new(),
            report,
        }
    }

    /// Sets how many messages the stream keeps of each subject. Older ones may be missing.
    #[must_use]
    pub fn keeping(mut self, messages: usize) -> Audit {
        self.history = Some(messages);
        self
    }

    /// Records a view that could not be read completely.
    pub fn unread(&mut self, view: &str, why: impl Into<String>) {
        self.report.find(Invariant::Unread, view, why);
    }

    /// Checks one complete view. `messages` are in sequence order, and `state` is what the node reported just before
    /// they were read.
    pub fn view(&mut self, name: &str, state: &NodeState, messages: &[Stored]) {
        let index = self.report.views.len();
        self.report.views.push(name.to_owned());
        self.report.read += messages.len() as u64;

        let mut stored_seqs: HashMap<MessageId, u64> = HashMap::with_capacity(messages.len());
        for stored in messages {
            self.compare(name, index, stored);
            let Some(id) = stored.msg_id.as_deref().and_then(|text| self.run.parse_msg_id(text)) else {
                continue;
            };
            if let Some(before) = stored_seqs.insert(id, stored.seq) {
                self.duplicated.insert(id);
                let text = format!("message {id} is stored at sequences {before} and {}", stored.seq);
                self.report.find(Invariant::Duplicated, name, text);
                // The loss check uses the acknowledged sequence. The other one is the duplicate.
                if matches!(self.entries.get(&id), Some(Entry { outcome: Outcome::Acked { seq, .. }, .. }) if *seq == before)
                {
                    stored_seqs.insert(id, before);
                }
            }
            self.check_own_message(name, id, stored);
        }
        self.missing(name, state, messages, &stored_seqs);
        self.order(name, &stored_seqs);
        self.gaps(name, state, messages, index);
    }

    /// I2 and I6: a sequence has the same content in every view.
    fn compare(&mut self, view: &str, index: usize, stored: &Stored) {
        match self.base.entry(stored.seq) {
            std::collections::hash_map::Entry::Vacant(slot) => {
                slot.insert((stored.whole, index));
            }
            std::collections::hash_map::Entry::Occupied(slot) if slot.get().0 != stored.whole => {
                let other = self.report.views.get(slot.get().1).cloned().unwrap_or_default();
                let text = format!("sequence {} differs from what {other} holds", stored.seq);
                self.report.find(Invariant::ViewsDiffer, view, text);
            }
            std::collections::hash_map::Entry::Occupied(_) => {}
        }
    }

    /// I2: a stored message of this run has the subject and payload that were sent.
    fn check_own_message(&mut self, view: &str, id: MessageId, stored: &Stored) {
        let Some(entry) = self.entries.get(&id) else {
            let text = format!("sequence {} holds message {id}, which was never sent", stored.seq);
            self.report.find(Invariant::TwoContents, view, text);
            return;
        };
        if stored.payload != entry.digest || stored.subject != entry.subject {
            let text = format!("sequence {} holds message {id} with another payload or subject", stored.seq);
            self.report.find(Invariant::TwoContents, view, text);
            if matches!(entry.outcome, Outcome::Acked { .. }) {
                self.lost.insert(id);
            }
        }
        if !matches!(entry.outcome, Outcome::Acked { .. }) {
            self.stored_unacknowledged.insert(id);
        }
    }

    /// I1: finds acknowledged messages that the view lacks, or holds only at another sequence.
    fn missing(&mut self, view: &str, state: &NodeState, messages: &[Stored], stored_seqs: &HashMap<MessageId, u64>) {
        let mut missing = BTreeSet::new();
        let mut subjects: HashMap<&str, Vec<u64>> = HashMap::new();
        if self.history.is_some() {
            messages.iter().for_each(|stored| subjects.entry(&stored.subject).or_default().push(stored.seq));
        }
        let is_superseded = |entry: &Entry, at: u64| {
            let newer =
                subjects.get(entry.subject.as_str()).map_or(0, |seqs| seqs.iter().filter(|seq| **seq > at).count());
            self.history.is_some_and(|history| newer >= history)
        };
        for entry in self.entries.values() {
            let Outcome::Acked { seq, .. } = entry.outcome else {
                continue;
            };
            match stored_seqs.get(&entry.id) {
                Some(&stored_seq) if stored_seq == seq => {}
                None if self.may_be_gone(seq, state) || is_superseded(entry, seq) => {
                    self.removed_on_purpose.insert(entry.id);
                }
                stored_seq => {
                    missing.insert((seq, entry.id, stored_seq.copied()));
                }
            }
        }
        for (seq, id, stored_seq) in missing {
            self.lost.insert(id);
            let text = match stored_seq {
                None => format!("message {id}, acknowledged at sequence {seq}, is missing"),
                Some(stored_seq) => {
                    format!("message {id}, acknowledged at sequence {seq}, is at {stored_seq} instead")
                }
            };
            self.report.find(Invariant::Lost, view, text);
        }
    }

    fn may_be_gone(&self, seq: u64, state: &NodeState) -> bool {
        (self.limits && seq < state.first_seq) || self.removed.iter().any(|range| range.contains(&seq))
    }

    /// I5, for messages that were sent once and acknowledged on the same connection. No order is guaranteed for a
    /// message that was retried or was in flight during a reconnect.
    fn order(&mut self, view: &str, stored_seqs: &HashMap<MessageId, u64>) {
        let mut ordered: BTreeMap<(u32, u64), Vec<(u64, u64)>> = BTreeMap::new();
        for (id, &stored_seq) in stored_seqs {
            if let Some(&Entry { attempts: 1, connection: Some(connection), .. }) = self.entries.get(id) {
                ordered.entry((id.publisher, connection)).or_default().push((id.number, stored_seq));
            }
        }
        for ((publisher, _), mut list) in ordered {
            list.sort_unstable();
            for pair in list.windows(2) {
                let ((number, stored_seq), (next, next_seq)) = (pair[0], pair[1]);
                if next_seq < stored_seq {
                    self.reordered.insert(MessageId { publisher, number: next });
                    let text = format!(
                        "publisher {publisher}: message {number} is at {stored_seq}, the later {next} at {next_seq}"
                    );
                    self.report.find(Invariant::Reordered, view, text);
                }
            }
        }
    }

    /// I6 for sequences that an earlier view has and this one lacks, and I7.
    fn gaps(&mut self, view: &str, state: &NodeState, messages: &[Stored], index: usize) {
        let seqs: HashSet<u64> = messages.iter().map(|stored| stored.seq).collect();
        let mut absent: Vec<_> = self
            .base
            .iter()
            .filter(|(seq, (_, seen_in))| {
                *seen_in != index && (state.first_seq..=state.last_seq).contains(*seq) && !seqs.contains(*seq)
            })
            .map(|(&seq, &(_, seen_in))| (seq, seen_in))
            .collect();
        absent.sort_unstable();
        for (seq, seen_in) in absent {
            let other = self.report.views.get(seen_in).cloned().unwrap_or_default();
            self.report.find(Invariant::ViewsDiffer, view, format!("sequence {seq} is missing, but {other} holds it"));
        }
        let subjects: HashSet<&str> = messages.iter().map(|stored| stored.subject.as_str()).collect();
        let span = if state.last_seq >= state.first_seq { state.last_seq - state.first_seq + 1 } else { 0 };
        let payload: u64 = messages.iter().map(|stored| stored.len).sum();
        let counts = [
            ("messages", state.messages, messages.len() as u64),
            ("num_subjects", state.num_subjects, subjects.len() as u64),
            ("num_deleted", state.num_deleted, span.saturating_sub(messages.len() as u64)),
        ];
        for (what, reported, counted) in counts {
            if reported != counted {
                self.report.find(
                    Invariant::WrongCount,
                    view,
                    format!("{what} is {reported}, a recount gives {counted}"),
                );
            }
        }
        if state.bytes < payload {
            let text = format!("bytes is {}, the payloads alone have {payload}", state.bytes);
            self.report.find(Invariant::WrongCount, view, text);
        }
    }

    /// I3: compares a node's state with the acknowledged sequences, and with what earlier audits of this ledger saw.
    pub fn state(&mut self, node: &str, state: &NodeState) {
        let (first, last) = self.run.seen();
        let acknowledged = self.run.highest_confirmed();
        if state.last_seq < acknowledged {
            let text = format!("the last sequence is {}, but {acknowledged} was acknowledged", state.last_seq);
            self.report.find(Invariant::WentBack, node, text);
        }
        if state.last_seq < last {
            self.report.find(
                Invariant::WentBack,
                node,
                format!("the last sequence was {last}, now it's {}", state.last_seq),
            );
        }
        if state.first_seq < first {
            self.report.find(
                Invariant::WentBack,
                node,
                format!("the first sequence was {first}, now it's {}", state.first_seq),
            );
        }
    }

    /// I6: all nodes must report the same state.
    pub fn states_equal(&mut self, states: &[(String, NodeState)]) {
        if let Some(((first, base), rest)) = states.split_first() {
            for (node, state) in rest.iter().filter(|(_, state)| state != base) {
                let text = format!("reports {state:?}, {first} reports {base:?}");
                self.report.find(Invariant::ViewsDiffer, node, text);
            }
        }
    }

    /// I8 for one consumer.
    pub fn consumer(&mut self, node: &str, consumer: &ConsumerState, state: &NodeState) {
        let ConsumerState { name, delivered_stream_seq, ack_floor_stream_seq, .. } = consumer;
        if *delivered_stream_seq > state.last_seq || *ack_floor_stream_seq > state.last_seq {
            let text = format!(
                "{name} has delivered up to {delivered_stream_seq} and acknowledged up to {ack_floor_stream_seq}, the stream ends at {}",
                state.last_seq
            );
            self.report.find(Invariant::Consumer, node, text);
        }
        if ack_floor_stream_seq > delivered_stream_seq
            || consumer.ack_floor_consumer_seq > consumer.delivered_consumer_seq
        {
            self.report.find(Invariant::Consumer, node, format!("{name} has acknowledged more than was delivered"));
        }
    }

    /// I8: records an unexpected delivery to the audit's own consumer.
    pub(crate) fn delivery(&mut self, view: &str, text: impl Into<String>) {
        self.report.find(Invariant::Consumer, view, text);
    }

    /// Returns the report. `seconds` is how long the audit took.
    pub fn finish(mut self, seconds: f64) -> Report {
        if self.report.views.is_empty() && self.report.counts.is_empty() {
            self.report.find(Invariant::Unread, "", "nothing was read");
        }
        self.report.lost = self.lost.len() as u64;
        self.report.duplicated = self.duplicated.len() as u64;
        self.report.reordered = self.reordered.len() as u64;
        self.report.removed = self.removed_on_purpose.difference(&self.lost).count() as u64;
        self.report.stored_unconfirmed = self.stored_unacknowledged.len() as u64;
        self.report.seconds = seconds;
        self.report
    }
}

#[cfg(test)]
mod tests;
