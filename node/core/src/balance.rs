//! Decides which leaderships and replicas to move so that the nodes share the load.
//!
//! Every move lowers a measure of imbalance, so a cluster that is left alone reaches a state in which nothing moves.

mod leaders;
mod pace;
mod replicas;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::pace::Pace;
use crate::catalog::{Catalog, NodeName};
use crate::ids::StreamId;

/// How long the set of running nodes, and a stream's leader, must be unchanged before anything moves.
pub const SETTLE_MS: u64 = 15_000;
/// Streams that may copy data to a new replica at the same time.
pub const REPLICA_MOVES_MAX: usize = 4;
/// A target is left out for this long after a failed move, and twice as long after each further one.
const BACKOFF_MS_MIN: u64 = 4_000;
const BACKOFF_MS_MAX: u64 = 3_600_000;

/// What the balancer may move to or from a node.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Leaders and replicas.
    #[default]
    All,
    /// Leaders only.
    Leaders,
    /// Nothing.
    Off,
}

/// One running node's report.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct NodeLoad {
    /// Changes at every start.
    pub boot_id: String,
    /// The configured mode, or `Off` while the node is paused, in maintenance, stopping or low on space.
    pub mode: Mode,
    /// Free bytes above the node's minimum.
    pub spare_bytes: u64,
    /// Bytes left until the store reaches its configured maximum, if it has one.
    pub quota_bytes: Option<u64>,
    /// The replicated streams that it leads.
    pub leads: Vec<Leadership>,
    /// Streams whose replica on this node is recovering or damaged.
    pub unhealthy: BTreeSet<StreamId>,
}

/// A stream as its leader sees it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Leadership {
    /// The stream.
    pub stream: StreamId,
    /// The leader's Raft term.
    pub term: u64,
    /// Bytes of messages.
    pub bytes: u64,
    /// An administrator chose this leader.
    pub is_pinned: bool,
    /// A durability change is in progress.
    pub is_busy: bool,
    /// Nodes of the other voters that respond and have caught up.
    pub followers: Vec<NodeName>,
}

/// One change, which the stream's leader makes.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Move {
    /// The stream.
    pub stream: StreamId,
    /// Its leader.
    pub leader: NodeName,
    /// The move is void in any other term.
    pub term: u64,
    /// The node that gives up its replica; `None` transfers leadership.
    pub replica_from: Option<NodeName>,
    /// The node that receives the replica or the leadership.
    pub to: NodeName,
}

/// The reports of all running nodes.
pub type Reports = BTreeMap<NodeName, NodeLoad>;

/// Remembers since when nodes and leaders have been unchanged.
#[derive(Debug, Default)]
pub struct Balancer {
    boots: Vec<String>,
    /// Each stream's term, and the time from which it counts as unchanged.
    terms: BTreeMap<StreamId, (u64, u64)>,
    /// Targets whose last move failed: the length of their backoff, and its end.
    backoffs: BTreeMap<NodeName, (u64, u64)>,
}

impl Balancer {
    /// Records the outcome of a move. A failure delays its stream and its target, which is then offered one move per
    /// plan until one succeeds.
    pub fn record(&mut self, made: &Move, succeeded: bool, now_ms: u64) {
        if !succeeded {
            self.terms.remove(&made.stream);
        }
        // Concurrent moves count as one failure.
        if self.is_backing_off(&made.to, now_ms) {
            return;
        }
        let previous = self.backoffs.remove(&made.to);
        if !succeeded {
            let delay = previous.map_or(BACKOFF_MS_MIN, |(delay, _)| (delay * 2).min(BACKOFF_MS_MAX));
            self.backoffs.insert(made.to.clone(), (delay, now_ms + delay));
        }
    }

    fn is_backing_off(&self, node: &NodeName, now_ms: u64) -> bool {
        self.backoffs.get(node).is_some_and(|(_, until)| now_ms < *until)
    }

    /// The next moves, at most one per stream. `now_ms` is a monotonic time.
    pub fn plan(&mut self, catalog: &Catalog, reports: &Reports, now_ms: u64) -> Vec<Move> {
        let boots: Vec<String> = reports.values().map(|report| report.boot_id.clone()).collect();
        let mut earlier = std::mem::take(&mut self.terms);
        if boots != self.boots {
            self.boots = boots;
            earlier.clear();
            self.backoffs.clear();
        }
        // A deposed leader may still claim a stream.
        let mut newest: BTreeMap<StreamId, (&NodeName, &Leadership)> = BTreeMap::new();
        for (node, report) in reports {
            for led in &report.leads {
                if newest.get(&led.stream).is_none_or(|(_, known)| known.term < led.term) {
                    newest.insert(led.stream, (node, led));
                }
            }
        }
        let mut groups = Vec::new();
        for (leader, led) in newest.into_values() {
            let unchanged = earlier.get(&led.stream).filter(|(term, _)| *term == led.term && !led.is_busy);
            let since = unchanged.map_or(now_ms, |(_, since)| *since);
            self.terms.insert(led.stream, (led.term, since));
            groups.push(Group { leader, led, is_settled: now_ms.saturating_sub(since) >= SETTLE_MS });
        }
        let active = catalog.active_nodes().filter_map(|node| reports.get_key_value(&node.name));
        let nodes =
            active.filter(|(node, report)| report.mode != Mode::Off && !self.is_backing_off(node, now_ms)).collect();
        let view = View { catalog, reports, nodes, groups };
        let mut moves = leaders::plan(&view);
        let transferred: BTreeSet<StreamId> = moves.iter().map(|transfer| transfer.stream).collect();
        moves.extend(replicas::plan(&view, &transferred));
        let mut probed = BTreeSet::new();
        moves.retain(|planned| !self.backoffs.contains_key(&planned.to) || probed.insert(planned.to.clone()));
        moves
    }
}

struct View<'a> {
    catalog: &'a Catalog,
    reports: &'a Reports,
    /// The nodes that take part.
    nodes: BTreeMap<&'a NodeName, &'a NodeLoad>,
    groups: Vec<Group<'a>>,
}

struct Group<'a> {
    leader: &'a NodeName,
    led: &'a Leadership,
    is_settled: bool,
}

impl View<'_> {
    /// Whether `node` takes part and has a healthy, current replica of the group.
    fn is_current(&self, group: &Group<'_>, node: &NodeName) -> bool {
        (node == group.leader || group.led.followers.contains(node))
            && self.nodes.get(node).is_some_and(|report| !report.unhealthy.contains(&group.led.stream))
    }
}

impl Group<'_> {
    fn moved(&self, replica_from: Option<&NodeName>, to: &NodeName) -> Move {
        let (stream, term) = (self.led.stream, self.led.term);
        Move { stream, leader: self.leader.clone(), term, replica_from: replica_from.cloned(), to: to.clone() }
    }
}
