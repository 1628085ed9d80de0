//! I-4, from outside: the order of a member's watermarks, as far as one moment shows it.

use headwater_core::ids::LogIndex;

use super::super::member::{GROUP, Running};

/// How far the log is purged; an error if that, or another mark, is further than it may be.
pub(in super::super) fn check(node: usize, running: &Running) -> Result<u64, String> {
    let log = running.wal.watermarks(GROUP);
    let index = |at: Option<LogIndex>| at.map_or(0, LogIndex::get);
    let purged = running.wal.group(GROUP).and_then(|log| log.purged).map_or(0, |at| at.index.get());
    let (persisted, applied) = (running.replica.persisted().get(), running.replica.applied().index.get());
    let (synced, written, accepted) = (index(log.synced), index(log.written), index(log.accepted));
    for (lower_name, lower, upper_name, upper) in [
        ("purged", purged, "persisted", persisted),
        ("persisted", persisted, "applied", applied),
        ("synced", synced, "written", written),
        ("written", written, "accepted", accepted),
    ] {
        if lower > upper {
            return Err(format!("node {node}: the log is {lower_name} to {lower}, {upper_name} is {upper}"));
        }
    }
    Ok(purged)
}
