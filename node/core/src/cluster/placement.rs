//! Placement under the cluster's current conditions: this file rules out nodes that are down or low on space, and
//! [`crate::catalog::placement`] ranks the rest.

use std::collections::BTreeSet;

use headwater_protocol::api::error::{self, ApiError};

use crate::catalog::placement::NoSuitableNodes;
use crate::catalog::{Catalog, NodeName, Replica, StreamEntry};
use crate::ids::RaftNodeId;

/// What the catalog does not know about the nodes.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    /// Down or about to stop.
    pub unreachable: BTreeSet<NodeName>,
    pub low_on_space: BTreeSet<NodeName>,
    /// The number of nodes in `--peers`.
    pub seed_count: usize,
}

impl Conditions {
    /// Prefers reachable nodes, and never uses one that is low on space. `choose` is given the nodes to avoid.
    pub fn place<T>(
        &self,
        catalog: &Catalog,
        replicas: usize,
        choose: impl Fn(BTreeSet<NodeName>) -> Result<T, NoSuitableNodes>,
    ) -> Result<T, ApiError> {
        let found = choose(&self.unreachable | &self.low_on_space).or_else(|_| choose(self.low_on_space.clone()));
        // Choose once more, without avoiding any node, only to tell which error applies.
        found.map_err(|_| match choose(BTreeSet::new()) {
            Ok(_) => error::STORAGE_RESOURCES_EXCEEDED,
            // The cluster was just bootstrapped, and the other seeds are about to register.
            Err(_) if self.seed_count.max(1) >= replicas && catalog.active_nodes().count() < replicas => {
                error::CLUSTER_NOT_AVAILABLE
            }
            Err(_) => error::CLUSTER_NO_PEERS,
        })
    }
}

/// The stream's replicas on `nodes`. Members of its Raft group keep their ids.
pub fn replicas_on(stream: &StreamEntry, nodes: Vec<NodeName>, mut new_id: impl FnMut() -> RaftNodeId) -> Vec<Replica> {
    let replica = |node: NodeName| {
        let known = stream.members().find(|replica| replica.node == node && stream.is_replicated());
        known.cloned().unwrap_or_else(|| Replica { node, raft_id: new_id() })
    };
    nodes.into_iter().map(replica).collect()
}

/// Checks that enough active nodes match `tags`.
pub fn check_tags(catalog: &Catalog, tags: &BTreeSet<String>, replicas: usize) -> Result<(), ApiError> {
    let matching = catalog.active_nodes().filter(|node| catalog.node_matches(&node.name, tags)).count();
    if matching >= replicas || tags.is_empty() { Ok(()) } else { Err(unmatched(catalog, tags)) }
}

/// The first voter of the stream that matches `tags` and is not `excluded`.
pub fn voter_with_tags(
    catalog: &Catalog,
    stream: &StreamEntry,
    tags: &BTreeSet<String>,
    excluded: &BTreeSet<NodeName>,
) -> Result<NodeName, ApiError> {
    let mut voters = stream.replicas.iter().filter(|voter| stream.votes(voter.raft_id));
    let found = voters.find(|voter| !excluded.contains(&voter.node) && catalog.node_matches(&voter.node, tags));
    found.map(|voter| voter.node.clone()).ok_or_else(|| unmatched(catalog, tags))
}

/// Error 10005 with `details` appended.
pub fn no_peers(details: &str) -> ApiError {
    let mut refusal = error::CLUSTER_NO_PEERS;
    refusal.description.to_mut().push_str(details);
    refusal
}

/// Names the tags that rule out some node.
fn unmatched(catalog: &Catalog, tags: &BTreeSet<String>) -> ApiError {
    let nodes: Vec<_> = catalog.active_nodes().map(|node| catalog.topology(&node.name)).collect();
    let list = |title: &str, is_exclusion: bool| {
        let of_kind = tags.iter().filter(|tag| tag.starts_with('!') == is_exclusion);
        let failing = of_kind.filter(|tag| nodes.iter().any(|node| !node.satisfies(tag)));
        let quoted: Vec<String> = failing.map(|tag| format!("'{}'", tag.trim_start_matches('!'))).collect();
        if quoted.is_empty() { String::new() } else { format!(", {title} [{}]", quoted.join(", ")) }
    };
    no_peers(&[list("tags not matched", false), list("tags excluded", true)].concat())
}
