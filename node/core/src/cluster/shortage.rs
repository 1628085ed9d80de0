//! Keeps a new replica off the nodes that lack memory for it.

use std::collections::{BTreeMap, BTreeSet};

use headwater_protocol::api::error::ApiError;

use crate::catalog::NodeName;
use crate::memory::{Growth, MemoryBudget, NO_MEMORY_FOR_STREAM, Reading};
use crate::stream::Footprint;

/// The nodes that lack memory for one more replica of a stream. A node without a reading is not among them.
#[derive(Debug, Default)]
pub struct Shortage {
    /// They would reject writes. Each reading counts the node's headroom as used.
    tight: BTreeMap<NodeName, Reading>,
    /// They cannot hold the replica at all.
    full: BTreeSet<NodeName>,
}

impl Shortage {
    /// Takes each node with its reading and its headroom.
    pub fn of(replica: Footprint, nodes: impl IntoIterator<Item = (NodeName, Reading, u64)>) -> Self {
        let mut shortage = Self::default();
        for (name, reading, headroom) in nodes {
            if !reading.has_reserve(replica.used) {
                shortage.full.insert(name.clone());
            }
            let reading = Reading { used: reading.used.saturating_add(headroom), ..reading };
            if !replica.leaves_writes_on(reading) {
                shortage.tight.insert(name, reading);
            }
        }
        shortage
    }

    /// A node that would reject writes, if `needed` of the `candidates` cannot be chosen without one.
    pub fn unavoidable(mut self, candidates: usize, needed: usize) -> Option<(NodeName, Reading)> {
        if candidates.saturating_sub(self.tight.len()) < needed { self.tight.pop_last() } else { None }
    }

    /// Prefers reachable nodes that would still accept writes, and never uses one that cannot hold the replica.
    /// `without` is given the nodes to exclude.
    pub fn place<T>(
        &self,
        unreachable: &BTreeSet<NodeName>,
        budget: &MemoryBudget,
        without: impl Fn(&BTreeSet<NodeName>) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        if self.tight.is_empty() {
            return without(&BTreeSet::new());
        }
        let avoided = self.tight.keys().chain(unreachable).cloned().collect();
        without(&avoided).or_else(|_| without(&self.full)).or_else(|_| {
            // The cause is memory only if placement succeeds without that condition.
            without(&BTreeSet::new())?;
            budget.count_rejection(Growth::Stream);
            Err(NO_MEMORY_FOR_STREAM)
        })
    }
}

#[cfg(test)]
mod tests {
    use headwater_protocol::api::error::CLUSTER_NO_PEERS;

    use super::*;
    use crate::memory::Pressure;

    const MIB: u64 = 1 << 20;

    /// Nodes with a limit of 1,000 MiB, for a replica that uses 100 MiB and needs 50 MiB of headroom.
    fn shortage(nodes: &[&str]) -> Shortage {
        let node = |name: &&str| {
            let (used, headroom) = match *name {
                "roomy" | "down" => (500, 0),
                "tight" => (600, 0),
                "reserved" => (400, 200),
                _ => (850, 0),
            };
            let reading = Reading { pressure: Pressure::Normal, used: used * MIB, limit: 1000 * MIB, rejections: 0 };
            (NodeName::new(*name), reading, headroom * MIB)
        };
        Shortage::of(Footprint { used: 100 * MIB, headroom: 50 * MIB }, nodes.iter().map(node))
    }

    #[test]
    fn a_replica_goes_where_writes_continue_or_else_where_it_fits() {
        let cases: [(&[&str], _); 6] = [
            (&["full", "tight", "reserved", "roomy"], Ok("roomy")),
            (&["tight", "down", "roomy"], Ok("roomy")),
            (&["full", "tight"], Ok("tight")),
            (&["full", "reserved"], Ok("reserved")),
            (&["full"], Err(NO_MEMORY_FOR_STREAM)),
            (&[], Err(CLUSTER_NO_PEERS)),
        ];
        let (down, budget) = ([NodeName::new("down")].into(), MemoryBudget::unlimited());
        for (nodes, expected) in cases {
            let first = |excluded: &BTreeSet<NodeName>| {
                nodes.iter().copied().find(|name| !excluded.contains(&NodeName::new(*name))).ok_or(CLUSTER_NO_PEERS)
            };
            assert_eq!(shortage(nodes).place(&down, &budget, first), expected, "{nodes:?}");
        }
    }

    #[test]
    fn a_node_is_named_only_if_too_few_others_have_room() {
        let named = |needed| shortage(&["roomy", "reserved"]).unavoidable(3, needed);
        assert_eq!(named(2), None, "the third node has no reading");
        let (name, reading) = named(3).unwrap();
        assert_eq!((name.as_str(), reading.used), ("reserved", 600 * MIB));
    }
}
