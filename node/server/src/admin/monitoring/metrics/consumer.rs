//! The few figures that a scrape keeps of each consumer.

use headwater_protocol::api::consumer::ConsumerInfo;

/// Name, help text and value.
pub(super) type Measure = (&'static str, &'static str, fn(&ConsumerInfo) -> u64);

pub(super) const MEASURES: [Measure; 4] = [
    ("pending_messages", "Messages not yet delivered", |c| c.num_pending),
    ("ack_pending_messages", "Messages delivered but not acknowledged", |c| c.num_ack_pending),
    ("redelivered_messages", "Unacknowledged messages delivered more than once", |c| c.num_redelivered),
    ("waiting_pulls", "Pull requests waiting for messages", |c| c.num_waiting),
];

/// Positions in [`MEASURES`].
pub(super) const PENDING: usize = 0;
const ACK_PENDING: usize = 1;

pub(super) type Values = [u64; MEASURES.len()];

pub(super) struct Consumer {
    pub(super) name: String,
    pub(super) is_durable: bool,
    pub(super) created_ns: Option<u64>,
    pub(super) paused: bool,
    pub(super) ack_floor: u64,
    pub(super) values: Values,
}

impl Consumer {
    pub(super) fn of(info: ConsumerInfo) -> Self {
        Self {
            is_durable: !info.config.durable_name.is_empty(),
            created_ns: info.created.ns(),
            paused: info.paused,
            ack_floor: info.ack_floor.stream_seq,
            values: MEASURES.map(|(_, _, read)| read(&info)),
            name: info.name,
        }
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.values[PENDING] > 0 || self.values[ACK_PENDING] > 0
    }
}
