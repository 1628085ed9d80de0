//! The node's memory limit and count limits.

use headwater_core::memory::{Limit, Limits};

use super::NodeArgs;

/// An empty node needs about half of this.
const MEMORY_LIMIT_MIN: u64 = 64 << 20;

/// `--memory-limit` in bytes, with `u64::MAX` for no limit. `None` leaves it to the cgroup.
pub(super) fn memory_limit(args: &NodeArgs, problems: &mut Vec<String>) -> Option<u64> {
    let text = args.memory_limit.as_deref()?;
    match headwater_protocol::size::parse(text) {
        Some(0) => Some(u64::MAX),
        Some(bytes) if bytes >= MEMORY_LIMIT_MIN => Some(bytes),
        _ => {
            problems.push(format!(
                "--memory-limit {text:?}: use bytes or a size like 512MiB or 4GiB, at least {}MiB; 0 for no limit",
                MEMORY_LIMIT_MIN >> 20
            ));
            None
        }
    }
}

pub(super) fn count_limits(args: &NodeArgs, problems: &mut Vec<String>) -> Limits {
    let mut limits = Limits::default();
    for (limit, flag, given) in [
        (Limit::Streams, "--max-streams", &args.max_streams),
        (Limit::Consumers, "--max-consumers", &args.max_consumers),
        (Limit::Subscriptions, "--max-subscriptions", &args.max_subscriptions),
        (Limit::MessageIds, "--max-message-ids", &args.max_message_ids),
        (Limit::Connections, "--max-connections", &args.max_connections),
    ] {
        let Some(text) = given else { continue };
        // SDKs read these limits as 32-bit integers.
        match text.parse::<i32>() {
            Ok(max) if max > 0 => limits = limits.with(limit, max as usize),
            _ => problems.push(format!("{flag} {text:?}: use a number from 1 to {}", i32::MAX)),
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_memory_limit_is_bytes_or_a_binary_size() {
        for (text, expected) in [
            ("268435456", Some(256 << 20)),
            ("256Mi", Some(256 << 20)),
            ("4GiB", Some(4 << 30)),
            ("0", Some(u64::MAX)),
            ("256", None),
            ("4GB", Some(4 << 30)),
            ("4G", None),
            ("-1", None),
            ("99999999999TiB", None),
        ] {
            let (args, mut problems) =
                (NodeArgs { memory_limit: Some(text.into()), ..NodeArgs::default() }, Vec::new());
            assert_eq!(memory_limit(&args, &mut problems), expected, "{text}");
            assert_eq!(problems.is_empty(), expected.is_some(), "{text}");
        }
    }
}
