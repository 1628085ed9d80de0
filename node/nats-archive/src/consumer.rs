//! A consumer's entry: its configuration and its state in nats-server's terms, and the details that those lack.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{NUMBER_MAX, RawValue};

/// nats-server's state lists messages one by one. It gets at most this many of a consumer's exhausted messages, and of
/// its backfill. The details have all of them.
pub const LISTED_MAX: usize = 1 << 20;
/// Parsing a configuration can take ten times its size.
const CONFIG_BYTES_MAX: usize = 8 << 20;

/// Consecutive sequences: the first, and how many.
pub type Run = (u64, u64);

/// A consumer. Times are in ns since the epoch, and lists ascend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Consumer {
    /// Its name.
    pub name: String,
    /// The JSON of the JetStream API.
    pub config: String,
    /// The last delivery. No listed message is beyond it.
    pub delivered: Position,
    /// Everything up to here is settled or exhausted.
    pub ack_floor: Position,
    /// The messages that await an acknowledgement.
    pub pending: Vec<Pending>,
    /// The messages that have reached `max_deliver`.
    pub exhausted: Vec<Run>,
    /// Present if Headwater wrote the entry.
    pub details: Option<ConsumerDetails>,
}

/// A place in a consumer's deliveries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Counts deliveries.
    pub consumer_seq: u64,
    /// Counts messages.
    pub stream_seq: u64,
}

/// A message that awaits an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The message.
    pub seq: u64,
    /// Of its first delivery.
    pub consumer_seq: u64,
    /// The start of its ack wait. A nak with a delay shifts it, possibly into the future.
    pub waits_since: u64,
    /// At least 1.
    pub deliveries: u32,
}

/// What nats-server's entry has no place for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerDetails {
    /// When the consumer was created.
    pub created: u64,
    /// When it last delivered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_delivered_at: Option<u64>,
    /// Up to here only the last message of a subject is delivered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_per_subject_through: Option<u64>,
    /// Messages up to there that are not delivered, although their subjects' later ones were removed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub superseded: Vec<Run>,
    /// By the sequence of a pending message.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub naks: BTreeMap<u64, Nak>,
    /// Messages behind the consumer that await their first delivery.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backfill: Vec<Run>,
}

/// The times of a message whose redelivery a nak has set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nak {
    /// Its last delivery.
    pub delivered_at: u64,
    /// Its next one.
    pub due: u64,
}

#[derive(Serialize, Deserialize)]
struct Body<'a> {
    #[serde(borrow)]
    config: &'a RawValue,
    state: BodyState,
    #[serde(skip_serializing_if = "Option::is_none")]
    headwater: Option<Extension>,
}

#[derive(Serialize, Deserialize)]
struct BodyState {
    delivered: Position,
    ack_floor: Position,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pending: BTreeMap<u64, BodyPending>,
    /// Deliveries beyond the first. A message that is here and not pending is exhausted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    redelivered: BTreeMap<u64, u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BodyPending {
    sequence: u64,
    timestamp: i64,
}

#[derive(Serialize, Deserialize)]
struct Extension {
    details: ConsumerDetails,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    exhausted: Vec<Run>,
}

#[derive(Deserialize)]
struct DeliveryLimit {
    max_deliver: Option<i64>,
}

fn listed(runs: &[Run]) -> impl Iterator<Item = u64> {
    runs.iter().flat_map(|(first, len)| *first..first + len).take(LISTED_MAX)
}

/// Whether the runs ascend, and lie between 1 and `last`.
fn are_within(runs: &[Run], last: u64) -> bool {
    let end =
        runs.iter().try_fold(1, |end, (first, len)| first.checked_add(*len).filter(|_| *first >= end && *len > 0));
    end.is_some_and(|end| end - 1 <= last)
}

fn contains(runs: &[Run], seq: u64) -> bool {
    runs.get(runs.partition_point(|(first, len)| first + len <= seq)).is_some_and(|(first, _)| *first <= seq)
}

impl Consumer {
    pub(crate) fn encode(&self, keeps_messages: bool) -> Result<Vec<u8>, serde_json::Error> {
        let Self { delivered, ack_floor, .. } = *self;
        let mut state = BodyState { delivered, ack_floor, pending: BTreeMap::new(), redelivered: BTreeMap::new() };
        for entry in &self.pending {
            let timestamp = entry.waits_since.min(NUMBER_MAX).cast_signed();
            state.pending.insert(entry.seq, BodyPending { sequence: entry.consumer_seq, timestamp });
            state.redelivered.extend((entry.deliveries > 1).then(|| (entry.seq, u64::from(entry.deliveries - 1))));
        }
        // As overdue messages, nats-server delivers them. Otherwise it would take them for acknowledged.
        let backfill = self.details.iter().flat_map(|details| listed(&details.backfill));
        state.pending.extend(backfill.map(|seq| (seq, BodyPending { sequence: delivered.consumer_seq, timestamp: 0 })));
        let DeliveryLimit { max_deliver } = serde_json::from_str(&self.config)?;
        let deliveries = max_deliver.unwrap_or(1).max(1).cast_unsigned();
        // Elsewhere they retain nothing, and a long list could make the archive too large to restore.
        if keeps_messages {
            state.redelivered.extend(listed(&self.exhausted).map(|seq| (seq, deliveries)));
        }
        let headwater = self.details.clone().map(|details| Extension { details, exhausted: self.exhausted.clone() });
        serde_json::to_vec(&Body { config: serde_json::from_str(&self.config)?, state, headwater })
    }

    pub(crate) fn decode(name: &str, json: &[u8]) -> Result<Self, String> {
        let Body { config, state, headwater } = serde_json::from_slice(json).map_err(|why| why.to_string())?;
        let BodyState { delivered, ack_floor, pending, redelivered } = state;
        if !config.get().starts_with('{') || config.get().len() > CONFIG_BYTES_MAX {
            return Err(format!("its configuration is not an object of at most {CONFIG_BYTES_MAX} bytes"));
        }
        if ack_floor.stream_seq > delivered.stream_seq || ack_floor.consumer_seq > delivered.consumer_seq {
            return Err("its ack floor is beyond its last delivery".to_owned());
        }
        // A consumer may start at any sequence.
        if delivered.stream_seq == u64::MAX || delivered.consumer_seq > NUMBER_MAX {
            return Err("its last delivery is out of range".to_owned());
        }
        let unsettled = ack_floor.stream_seq + 1..=delivered.stream_seq;
        if let Some(seq) = pending.keys().find(|seq| !unsettled.contains(seq)) {
            return Err(format!("pending message {seq} is not between its ack floor and its last delivery"));
        }
        let (details, exhausted) = match headwater {
            Some(Extension { details, exhausted }) => (Some(details), exhausted),
            None => {
                // nats-server can leave a count behind when it moves a consumer back.
                let counted = redelivered.keys().filter(|seq| (1..=delivered.stream_seq).contains(seq));
                (None, runs_of(counted.copied().filter(|seq| !pending.contains_key(seq))))
            }
        };
        let backfill = details.as_ref().map_or(&[][..], |details| &details.backfill);
        if !are_within(&exhausted, delivered.stream_seq) || !are_within(backfill, delivered.stream_seq) {
            return Err(
                "its exhausted messages or its backfill are out of order or beyond its last delivery".to_owned()
            );
        }
        if details.as_ref().is_some_and(|own| !are_within(&own.superseded, own.last_per_subject_through.unwrap_or(0))) {
            return Err("its superseded messages are out of order or beyond its initial set".to_owned());
        }
        let pending = pending.into_iter().filter(|(seq, _)| !contains(backfill, *seq)).map(|(seq, entry)| Pending {
            seq,
            consumer_seq: entry.sequence.min(delivered.consumer_seq),
            waits_since: entry.timestamp.max(0).cast_unsigned(),
            deliveries: redelivered
                .get(&seq)
                .map_or(1, |more| u32::try_from(*more).unwrap_or(u32::MAX).saturating_add(1)),
        });
        let (name, config, pending) = (name.to_owned(), config.get().to_owned(), pending.collect());
        Ok(Self { name, config, delivered, ack_floor, pending, exhausted, details })
    }
}

fn runs_of(seqs: impl Iterator<Item = u64>) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for seq in seqs {
        match runs.last_mut() {
            Some((first, len)) if *first + *len == seq => *len += 1,
            _ => runs.push((seq, 1)),
        }
    }
    runs
}
