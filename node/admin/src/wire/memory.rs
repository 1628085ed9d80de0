//! `GET /v1/memory`, and `resources` in `GET /v1/recovery`. Release 0.1.0 (level 2) has neither.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Below this part of the limit, only headroom keeps a node at `high`.
const HIGH_ENDS_PERCENT: u64 = 66;
const HEADROOM: &str =
    ", because the rest is headroom for copies of unacknowledged messages, long message ids or large configurations";

/// How close a node is to its memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MemoryPressure {
    Normal,
    /// Caches shrink.
    Elevated,
    /// New messages, streams and durable consumers are rejected.
    High,
    /// New consumers of any kind, subscriptions and connections are rejected too.
    #[serde(other)]
    Critical,
}

/// One node's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeMemory {
    pub used_bytes: u64,
    /// `None` if there is no limit.
    pub limit_bytes: Option<u64>,
    pub pressure: MemoryPressure,
    /// Requests that the node has rejected since it started, because it or a peer lacked memory.
    pub rejections: u64,
}

impl NodeMemory {
    /// A sentence for an administrator, if the node's memory causes rejections.
    pub fn warning(&self, node: &str) -> Option<String> {
        let rejected = match self.pressure {
            MemoryPressure::Normal | MemoryPressure::Elevated => return None,
            MemoryPressure::High => "messages, streams and durable consumers",
            MemoryPressure::Critical => "messages, streams, consumers, subscriptions and connections",
        };
        let limit = self.limit_bytes?;
        let cause = if self.used_bytes < limit / 100 * HIGH_ENDS_PERCENT { HEADROOM } else { "" };
        Some(format!("{node} is near its memory limit of {} MiB: new {rejected} are rejected{cause}", limit >> 20))
    }
}

/// The body of `GET /v1/memory`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryReport {
    /// The answering node and its connected peers, by name.
    pub nodes: BTreeMap<String, NodeMemory>,
    /// The answering node's count limits.
    pub limits: BTreeMap<String, usize>,
}

/// A node's memory and disk capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeResources {
    pub memory: NodeMemory,
    /// The size of the volume less its reserve, or `--max-store-size` if that is less. `None` until it is measured.
    pub store_capacity_bytes: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_names_headroom_if_the_use_alone_would_reject_nothing() {
        let node = |used_bytes| NodeMemory {
            used_bytes,
            limit_bytes: Some(1000),
            pressure: MemoryPressure::High,
            rejections: 0,
        };
        assert_eq!([400, 660].map(|used| node(used).warning("n1").unwrap().contains("headroom")), [true, false]);
    }
}
