//! The node's settings for the weakest streams that it accepts.

use headwater_admin::SyncMode;
use headwater_admin::floor::Floor;
use headwater_protocol::api::stream_rules::REPLICAS_MAX;

use super::NodeArgs;

/// Adds what is invalid to `problems`.
pub(super) fn parse(args: &NodeArgs, problems: &mut Vec<String>) -> Floor {
    let mut floor = Floor::default();
    if let Some(text) = &args.min_sync_mode {
        let modes = [SyncMode::Always, SyncMode::Interval, SyncMode::NoWait];
        floor.sync_mode = modes.into_iter().find(|mode| mode.as_str() == text);
        if floor.sync_mode.is_none() {
            problems.push(format!("--min-sync-mode {text:?}: use always, interval or noWait"));
        }
    }
    if let Some(text) = &args.min_replicas {
        let count = text.parse().ok().filter(|count| (1..=REPLICAS_MAX).contains(count));
        floor.replicas = count.and_then(|count| usize::try_from(count).ok());
        if floor.replicas.is_none() {
            problems.push(format!("--min-replicas {text:?}: use a number from 1 to {REPLICAS_MAX}"));
        }
    }
    floor
}
