//! Converts consumers to and from the entries of nats-server's archive.

use headwater_nats_archive::{self as archive, ConsumerDetails, Nak, Position, Run};
use roaring::RoaringTreemap;

use super::config::DeliverPolicy;
use super::op::{ConsumerId, CreateConsumer, StartAt, UpdateConsumer};
use super::set::ConsumerSet;
use super::state::{ConsumerState, SequencePair, before};
use super::window::Pending;
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};
use crate::runs;
use crate::stream::StreamState;

impl ConsumerState {
    /// Whether nats-server's entry can list all of its exhausted messages and its backfill.
    pub(crate) fn fits_nats(&self) -> bool {
        self.exhausted.len().max(self.backfill.len()) <= archive::LISTED_MAX as u64
    }

    /// Whether nats-server would drop the backfill. It takes that for delivered once, which is all that is allowed.
    pub(crate) fn loses_backfill_in_nats(&self) -> bool {
        !self.backfill.is_empty() && self.config.max_deliver == Some(1)
    }

    /// The end of the "last per subject" part, unless the consumer has passed it.
    pub(super) fn unfinished_initial_set(&self) -> Option<StreamSeq> {
        self.last_per_subject_through.filter(|through| self.delivered.stream < *through)
    }

    /// What the consumer would do differently in nats-server.
    pub(crate) fn nats_caveats(&self) -> impl Iterator<Item = String> {
        let caveats = [
            (self.config.order.is_some(), "ignores its order key"),
            (self.config.dead_letter_stream.is_some(), "makes no dead letters"),
            (!self.backfill.is_empty(), "counts its waiting messages as delivered once"),
            (self.unfinished_initial_set().is_some(), "also delivers superseded messages after its first current one"),
        ];
        let applying = caveats.into_iter().filter(|(applies, _)| *applies);
        applying.map(|(_, caveat)| format!("consumer {} {caveat}", self.config.name))
    }

    /// Nothing up to `passed` is left to deliver for the first time. If that is beyond the consumer's position and
    /// nothing is pending, the entry has it as the last delivery, and the position as the ack floor. `first` is the
    /// stream's first sequence.
    pub(crate) fn to_nats(&self, passed: StreamSeq, first: StreamSeq) -> archive::Consumer {
        // Without `..`, so that a new field does not compile until it is carried.
        let Self {
            config,
            config_json,
            created,
            delivered,
            last_delivered_at,
            last_per_subject_through,
            superseded,
            pending: window,
            exhausted,
            backfill,
        } = self;
        let position =
            |pair: SequencePair| Position { consumer_seq: pair.consumer.get(), stream_seq: pair.stream.get() };
        let mut details = ConsumerDetails {
            created: created.get(),
            last_delivered_at: last_delivered_at.map(Timestamp::get),
            last_per_subject_through: last_per_subject_through.map(StreamSeq::get),
            superseded: runs::of(superseded).collect(),
            backfill: runs::of(backfill).collect(),
            ..ConsumerDetails::default()
        };
        let mut pending = Vec::with_capacity(window.len());
        for entry in window.iter() {
            let (seq, deliveries, mut waits_since) = (entry.seq.get(), entry.deliveries, entry.delivered_at.get());
            if entry.is_naked(config) {
                details.naks.insert(seq, Nak { delivered_at: waits_since, due: entry.due.get() });
                waits_since = entry.due.get().saturating_sub(config.wait_after_ns(deliveries));
            }
            pending.push(archive::Pending { seq, consumer_seq: entry.cseq.get(), waits_since, deliveries });
        }
        let (mut delivered, mut ack_floor) = (*delivered, self.ack_floor());
        if pending.is_empty() && passed > delivered.stream {
            delivered.stream = passed;
            // nats-server ignores a state whose floor is before the start of the stream.
            ack_floor.stream = ack_floor.stream.max(before(first)).min(passed);
        }
        archive::Consumer {
            name: config.name.clone(),
            config: config_json.to_string(),
            delivered: position(delivered),
            ack_floor: position(ack_floor),
            pending,
            exhausted: runs::of(exhausted).collect(),
            details: Some(details),
        }
    }

    /// Leaves out the messages that `stream` lacks, because an edit can drop messages and keep the consumers.
    fn from_nats(entry: &archive::Consumer, configs: UpdateConsumer, stream: &StreamState, now: Timestamp) -> Self {
        let (UpdateConsumer { config, config_json }, details) = (configs, entry.details.as_ref());
        let create = CreateConsumer { config, config_json, start: StartAt::Next(StreamSeq::FIRST) };
        let mut state = Self::new(&create, details.map_or(now, |details| Timestamp::new(details.created)), stream);
        state.delivered = SequencePair {
            consumer: ConsumerSeq::new(entry.delivered.consumer_seq),
            stream: StreamSeq::new(entry.delivered.stream_seq),
        };
        state.exhausted = live_part(&entry.exhausted, stream);
        if let Some(details) = details {
            state.last_delivered_at = details.last_delivered_at.map(Timestamp::new);
            state.last_per_subject_through = details.last_per_subject_through.map(StreamSeq::new);
            state.superseded = live_part(&details.superseded, stream);
            state.backfill = live_part(&details.backfill, stream);
            state.backfill -= &state.exhausted;
            if details.last_per_subject_through.is_some() && entry.pending.is_empty() && details.backfill.is_empty() {
                state.delivered.stream = StreamSeq::new(entry.ack_floor.stream_seq);
            }
        } else if let DeliverPolicy::ByStartSequence(start) = create.config.deliver_policy {
            // nats-server writes a start beyond the last message as that message, and sometimes as 0.
            state.delivered.stream = state.delivered.stream.max(before(start));
        }
        // A nak with a delay moves the start of the wait into the future.
        let latest = if details.is_some() { i64::MAX.cast_unsigned() } else { now.get() };
        for archive::Pending { seq, consumer_seq, waits_since, deliveries } in entry.pending.iter().copied() {
            if !create.config.tracks_acks() || !stream.is_live(StreamSeq::new(seq)) {
                continue;
            }
            let due = waits_since.saturating_add(create.config.wait_after_ns(deliveries));
            let nak = details.and_then(|details| details.naks.get(&seq).copied());
            let times = nak.unwrap_or(Nak { delivered_at: waits_since, due });
            state.exhausted.remove(seq);
            state.pending.insert(Pending {
                seq: StreamSeq::new(seq),
                cseq: ConsumerSeq::new(consumer_seq),
                delivered_at: Timestamp::new(times.delivered_at.min(latest)),
                due: Timestamp::new(times.due),
                deliveries,
            });
        }
        state
    }
}

fn live_part(listed: &[Run], stream: &StreamState) -> RoaringTreemap {
    let mut seqs = RoaringTreemap::new();
    for (first, len) in listed.iter().copied() {
        let within = first.max(stream.first_seq().get())..(first + len).min(stream.last_seq().next().get());
        if !within.is_empty() {
            seqs.insert_range(within);
        }
    }
    seqs -= stream.deleted();
    seqs
}

impl ConsumerSet {
    /// The consumers of a stream whose messages are all known. Their names must differ.
    pub(crate) fn from_nats(
        entries: Vec<(archive::Consumer, UpdateConsumer)>,
        stream: &StreamState,
        now: Timestamp,
    ) -> Self {
        let mut set = Self::default();
        for (entry, configs) in entries {
            let state = ConsumerState::from_nats(&entry, configs, stream, now);
            set.ids_given += 1;
            let id = ConsumerId::new(set.ids_given);
            set.names.insert(state.config.name.clone(), id);
            set.lookup.add(id, &state);
            set.consumers.insert(id, state);
        }
        set
    }
}
