//! The part of a consumer's configuration that only its leader acts on. It does not affect replicated state, so it is
//! read from the stored API configuration.

use bytes::Bytes;
use headwater_protocol::api::consumer_config::{AckPolicy, ConsumerConfig, PriorityPolicy, ReplayPolicy};

use super::state::ConsumerState;

/// Where and how fast a push consumer delivers.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct PushOptions {
    pub(super) subject: Bytes,
    pub(super) group: Option<Bytes>,
    pub(super) heartbeat_ns: Option<u64>,
    pub(super) flow_control: bool,
    /// It keeps the position of a mirror or source, and delivers to no subscriber.
    pub(super) feeds_copy: bool,
    pub(super) bits_per_second: Option<u64>,
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct Options {
    pub(super) push: Option<PushOptions>,
    pub(super) replay_original: bool,
    pub(super) sample_percent: u32,
    pub(super) priority_policy: PriorityPolicy,
    pub(super) priority_groups: Vec<String>,
    pub(super) pin_timeout_ns: u64,
}

impl Options {
    pub(super) fn of(state: &ConsumerState) -> Self {
        let config: ConsumerConfig = serde_json::from_str(state.config_json()).unwrap_or_default();
        let push = config.is_push().then(|| PushOptions {
            subject: config.deliver_subject.clone().into(),
            group: (!config.deliver_group.is_empty()).then(|| config.deliver_group.clone().into()),
            heartbeat_ns: u64::try_from(config.idle_heartbeat).ok().filter(|ns| *ns > 0),
            flow_control: config.flow_control,
            feeds_copy: config.ack_policy == AckPolicy::FlowControl,
            bits_per_second: Some(config.rate_limit_bps).filter(|bps| *bps > 0),
        });
        Self {
            push,
            replay_original: config.replay_policy == ReplayPolicy::Original,
            sample_percent: config.sample_percent(),
            priority_policy: config.priority_policy,
            priority_groups: config.priority_groups,
            pin_timeout_ns: u64::try_from(config.priority_timeout).unwrap_or(0),
        }
    }
}
