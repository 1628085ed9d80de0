//! Pedantic mode, which rejects a consumer's settings where the server would replace them.

use super::DEFAULT_ACK_WAIT_NS;
use crate::api::consumer_config::{AckPolicy, ConsumerConfig};
use crate::api::error::{self, ApiError};
use crate::api::stream_config::StreamConfig;

/// Checks the configuration of a pedantic request, before its defaults are filled in. Defaults that are the same
/// everywhere are still allowed.
///
/// # Errors
/// Mostly `10157`, with the field.
#[doc(hidden)]
pub fn check_pedantic(config: &ConsumerConfig, stream: &StreamConfig) -> Result<(), ApiError> {
    let has_default_wait = config.ack_wait == 0 && matches!(config.ack_policy, AckPolicy::Explicit | AckPolicy::All);
    let ack_wait = if has_default_wait { DEFAULT_ACK_WAIT_NS } else { config.ack_wait };
    let limits = &stream.consumer_limits;
    let replaced = [
        (config.max_deliver < -1, "max_deliver must be set to -1"),
        (config.max_waiting < 0, "max_waiting must not be negative"),
        (config.max_ack_pending < -1, "max_ack_pending must be set to -1"),
        (config.max_batch < 0, "max_batch must not be negative"),
        (config.max_expires < 0, "max_expires must not be negative"),
        (config.max_bytes < 0, "max_bytes must not be negative"),
        (config.idle_heartbeat < 0, "idle_heartbeat must not be negative"),
        (config.inactive_threshold < 0, "inactive_threshold must not be negative"),
        (config.priority_timeout < 0, "priority_timeout must not be negative"),
        (
            config.backoff.first().is_some_and(|first| *first != ack_wait),
            "first backoff value has to equal batch AckWait",
        ),
        (
            config.max_ack_pending == 0 && limits.max_ack_pending > 0,
            "max_ack_pending must be set if it's configured in stream limits",
        ),
        (
            config.inactive_threshold == 0 && limits.inactive_threshold > 0,
            "inactive_threshold must be set if it's configured in stream limits",
        ),
    ];
    if let Some((_, why)) = replaced.into_iter().find(|(applies, _)| *applies) {
        return Err(error::pedantic(why));
    }
    if config.ack_policy == AckPolicy::FlowControl && config.is_push() {
        if !config.flow_control {
            return Err(ApiError::new(400, 10219, "flow control ack policy requires flow control"));
        }
        if config.idle_heartbeat != super::FLOW_CONTROL_HEARTBEAT_NS {
            return Err(error::stream_invalid_config("flow control ack policy heartbeat needs to be 1s"));
        }
    }
    Ok(())
}
