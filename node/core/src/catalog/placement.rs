//! Chooses the nodes for a stream's replicas. The same catalog always gives the same choice.

use std::collections::BTreeSet;

use headwater_protocol::count::counted;
use thiserror::Error;

use super::node::{NodeEntry, NodeName, NodeState};
use super::stream::{Replica, StreamEntry, StreamKey};
use super::{Catalog, Topology};

/// What a stream asks of its nodes.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct PlacementRequest {
    /// Replicas wanted, at least 1.
    pub replicas: usize,
    /// Tags that every node must have, or lack if they start with `!`.
    pub tags: BTreeSet<String>,
    /// Nodes that keep their replica.
    pub keep: Vec<NodeName>,
    /// Nodes that must not be chosen (unreachable ones, say).
    pub avoid: BTreeSet<NodeName>,
    /// Node that should lead, if it is chosen.
    pub preferred: Option<NodeName>,
}

/// Not enough nodes (JetStream 10005).
#[derive(Clone, Debug, Eq, PartialEq, Error)]
#[error("no suitable nodes: {} wanted, {} eligible", counted(wanted, "replica"), counted(found, "node"))]
pub struct NoSuitableNodes {
    /// Replicas wanted.
    pub wanted: usize,
    /// Nodes that fit.
    pub found: usize,
}

/// Chooses nodes in this order of preference: those in `keep`, unused hosts, unused zones, fewest replicas, and a hash
/// of stream and node, which spreads streams over equal nodes. The first replica in the result is asked to lead. It is
/// on the preferred node, or else on the node that leads the fewest streams.
pub fn place(catalog: &Catalog, key: &StreamKey, request: &PlacementRequest) -> Result<Vec<Replica>, NoSuitableNodes> {
    let wanted = request.replicas.max(1);
    let mut candidates: Vec<(&NodeEntry, Topology)> = catalog
        .nodes()
        .filter(|node| {
            let kept = request.keep.contains(&node.name) && node.state != NodeState::Removed;
            kept || (node.state == NodeState::Active
                && !node.is_lost()
                && catalog.node_matches(&node.name, &request.tags)
                && !request.avoid.contains(&node.name))
        })
        .map(|node| (node, catalog.topology(&node.name)))
        .collect();
    let found = candidates.len();
    let mut chosen: Vec<&NodeEntry> = Vec::new();
    let mut used: Vec<Topology> = Vec::new();
    while chosen.len() < wanted {
        let best = candidates.iter().enumerate().min_by_key(|(_, (node, topology))| {
            (
                !request.keep.contains(&node.name),
                topology.overlap(&used),
                catalog.index.load(&node.name).replicas,
                spread(key, &node.name),
                &node.name,
            )
        });
        let Some((at, _)) = best else {
            return Err(NoSuitableNodes { wanted, found });
        };
        let (node, topology) = candidates.swap_remove(at);
        used.push(topology);
        chosen.push(node);
    }
    chosen.sort_by_key(|node| {
        (
            request.preferred.as_ref() != Some(&node.name),
            catalog.index.load(&node.name).leads,
            spread(key, &node.name),
            node.name.clone(),
        )
    });
    Ok(chosen.into_iter().map(|node| Replica { node: node.name.clone(), raft_id: node.id().member_id() }).collect())
}

/// Chooses the nodes of a stream whose replica count changes. Scaling up keeps all existing replicas. Scaling down
/// keeps the leader, and then prefers nodes outside `avoid`, voters, and distinct failure domains.
pub fn resized(
    catalog: &Catalog,
    stream: &StreamEntry,
    wanted: usize,
    avoid: BTreeSet<NodeName>,
    leader: Option<&NodeName>,
) -> Result<Vec<NodeName>, NoSuitableNodes> {
    let mut stay: Vec<&Replica> = stream.replicas.iter().collect();
    if wanted <= stay.len() {
        let (mut kept, mut used): (Vec<NodeName>, Vec<Topology>) = (Vec::new(), Vec::new());
        while kept.len() < wanted.max(1) && !stay.is_empty() {
            stay.sort_by_key(|replica| {
                let overlap = catalog.topology(&replica.node).overlap(&used);
                (Some(&replica.node) != leader, avoid.contains(&replica.node), !stream.votes(replica.raft_id), overlap)
            });
            let node = &stay.remove(0).node;
            used.push(catalog.topology(node));
            kept.push(node.clone());
        }
        return Ok(kept);
    }
    let keep: Vec<NodeName> = stay.iter().map(|replica| replica.node.clone()).collect();
    let request = PlacementRequest {
        replicas: wanted,
        preferred: leader.cloned(),
        keep: keep.clone(),
        avoid,
        tags: stream.placement_tags(),
    };
    let chosen = place(catalog, &stream.key, &request)?.into_iter().map(|replica| replica.node);
    let new = chosen.filter(|node| !keep.contains(node)).collect::<Vec<_>>();
    Ok(keep.iter().cloned().chain(new).collect())
}

/// FNV-1a over account, stream and node. It only breaks ties, so any stable hash would do.
fn spread(key: &StreamKey, node: &NodeName) -> u64 {
    let parts = [key.account.as_str(), "/", key.name.as_str(), "/", node.as_str()];
    parts
        .iter()
        .flat_map(|part| part.bytes())
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3))
}
