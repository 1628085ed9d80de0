//! Names the consumers that may get too many messages after a restore of nats-server's archive.
//!
//! A nats-server cluster writes a consumer that has unacknowledged messages as if it had stopped at its ack floor.
//! Before the first acknowledgement moves it, that floor can be 0 wherever the consumer started. No archive of
//! nats-server has a consumer's creation time, so any later start could skip an unacknowledged message. That goes for a
//! start time too, because a consumer that is created before that time gets the messages in between.

use headwater_nats_archive::Consumer;

use super::config::{ConsumerConfig, DeliverPolicy};
use super::op::UpdateConsumer;
use crate::stream::StreamState;

/// The consumers that one warning names.
const NAMED_MAX: usize = 20;

#[derive(Clone, Copy)]
enum Replay {
    History,
    Acknowledged,
    Superseded,
}

const WARNINGS: [(Replay, &str); 3] = [
    (Replay::History, "consumers without a position, which may get messages from before their start"),
    (Replay::Acknowledged, "consumers with only an ack floor, which may get acknowledged messages above it again"),
    (Replay::Superseded, "last_per_subject consumers, which may get superseded messages"),
];

impl Replay {
    fn applies(self, entry: &Consumer, config: &ConsumerConfig, lists_pending: bool) -> bool {
        let is_at_floor = !lists_pending && config.tracks_acks() && entry.delivered == entry.ack_floor;
        let is_start_known = matches!(config.deliver_policy, DeliverPolicy::All | DeliverPolicy::ByStartSequence(_));
        match self {
            Self::History => is_at_floor && entry.delivered.stream_seq == 0 && !is_start_known,
            Self::Acknowledged => is_at_floor,
            Self::Superseded => matches!(config.deliver_policy, DeliverPolicy::LastPerSubject),
        }
    }
}

/// One warning for each kind of replay. `stream` has all of the archive's messages.
pub(crate) fn replay_warnings(entries: &[(Consumer, UpdateConsumer)], stream: &StreamState) -> Vec<String> {
    // An archive does not say whether a cluster wrote it, but a cluster lists no unacknowledged messages.
    let lists_pending = entries.iter().any(|(entry, _)| !entry.pending.is_empty());
    let last = if stream.messages() == 0 { 0 } else { stream.last_seq().get() };
    let warning = |(replay, what): (Replay, &str)| {
        let behind = entries.iter().filter(|(entry, _)| entry.details.is_none() && entry.delivered.stream_seq < last);
        let concerned = behind.filter(|(entry, configs)| replay.applies(entry, &configs.config, lists_pending));
        let mut names = concerned.map(|(entry, _)| entry.name.as_str());
        let named = names.by_ref().take(NAMED_MAX).collect::<Vec<_>>().join(", ");
        match names.count() {
            _ if named.is_empty() => None,
            0 => Some(format!("{what}: {named}")),
            more => Some(format!("{what}: {named} and {more} more")),
        }
    };
    WARNINGS.into_iter().filter_map(warning).collect()
}
