//! Metrics of the snapshot transfers between nodes.

use headwater_raft::TransferStats;
use prometheus_client::registry::Registry;

use super::{counter, gauge};

pub(super) fn register(stats: TransferStats, registry: &mut Registry) {
    for (name, help, value) in [
        ("snapshot_sends", "Completed snapshot transfers to other nodes", stats.sent),
        ("snapshot_sent_bytes", "Bytes of snapshot files sent to other nodes", stats.sent_bytes),
        ("snapshot_send_failures", "Failed attempts to send a snapshot", stats.send_failures),
        ("snapshot_receive_failures", "Failed attempts to receive a snapshot", stats.receive_failures),
        (
            "snapshot_broken_pins",
            "Catch-ups whose Raft log was purged to free disk space or memory, or to erase",
            stats.broken_pins,
        ),
    ] {
        counter(registry, name, help, value);
    }
    gauge(registry, "snapshot_pinned_logs", "Raft logs kept for a replica that catches up", stats.pinned_logs);
}
