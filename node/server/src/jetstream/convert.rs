//! Converts the API's consumer configuration into the one that the state machine uses.

use headwater_core::consumer as core_consumer;
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_protocol::api::consumer_config::{AckPolicy, ConsumerConfig, DeliverPolicy};
use headwater_protocol::api::consumer_settings;

/// `-1` and `0` mean "no limit" in the API.
fn limit(value: i64) -> Option<u64> {
    u64::try_from(value).ok().filter(|v| *v > 0)
}

fn small(value: i64) -> Option<u32> {
    limit(value).map(|v| u32::try_from(v).unwrap_or(u32::MAX))
}

pub(crate) fn consumer(config: &ConsumerConfig) -> core_consumer::ConsumerConfig {
    core_consumer::ConsumerConfig {
        name: if config.name.is_empty() { config.durable_name.clone() } else { config.name.clone() },
        durable: config.is_durable(),
        ack_policy: match config.ack_policy {
            AckPolicy::None => core_consumer::AckPolicy::None,
            AckPolicy::All | AckPolicy::FlowControl => core_consumer::AckPolicy::All,
            AckPolicy::Explicit => core_consumer::AckPolicy::Explicit,
        },
        ack_wait_ns: limit(config.ack_wait).unwrap_or(30_000_000_000),
        max_deliver: small(config.max_deliver),
        backoff_ns: config.backoff.iter().filter_map(|ns| u64::try_from(*ns).ok()).collect(),
        filters: core_consumer::Filters::new(config.filters()),
        deliver_policy: match config.deliver_policy {
            DeliverPolicy::All => core_consumer::DeliverPolicy::All,
            DeliverPolicy::Last => core_consumer::DeliverPolicy::Last,
            DeliverPolicy::New => core_consumer::DeliverPolicy::New,
            DeliverPolicy::ByStartSequence => {
                core_consumer::DeliverPolicy::ByStartSequence(StreamSeq::new(config.opt_start_seq))
            }
            DeliverPolicy::ByStartTime => core_consumer::DeliverPolicy::ByStartTime(Timestamp::new(
                config.opt_start_time.and_then(headwater_protocol::rfc3339::ApiTime::ns).unwrap_or(0),
            )),
            DeliverPolicy::LastPerSubject => core_consumer::DeliverPolicy::LastPerSubject,
        },
        max_ack_pending: small(config.max_ack_pending),
        max_waiting: small(config.max_waiting),
        max_batch: small(config.max_batch),
        max_expires_ns: limit(config.max_expires),
        max_bytes: limit(config.max_bytes),
        headers_only: config.headers_only,
        inactive_threshold_ns: limit(config.inactive_threshold),
        pause_until: config.pause_until.and_then(headwater_protocol::rfc3339::ApiTime::ns).map(Timestamp::new),
        replicas: u8::try_from(config.num_replicas).unwrap_or(0),
        mem_storage: config.mem_storage,
        order: consumer_settings::order(config),
        dead_letter_stream: consumer_settings::dead_letter_stream(config).map(str::to_owned),
    }
}
