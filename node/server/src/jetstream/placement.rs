//! Checks the `placement` of stream requests against the cluster's nodes.

use std::collections::BTreeSet;

use headwater_core::catalog::{NodeName, StreamEntry};
use headwater_core::cluster::placement::{check_tags, no_peers, voter_with_tags};
use headwater_protocol::api::error;
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::stream_config::{Placement, StreamConfig};
use headwater_replica::Replica;

use crate::meta::Meta;
use crate::meta::nodes::Nodes;

/// The tags to place a stream by, provided that enough nodes match. A standalone node has no choice to make, and
/// accepts any placement as nats-server does.
pub(super) fn required_tags(meta: &Meta, nodes: &Nodes, config: &StreamConfig) -> Result<BTreeSet<String>, ApiError> {
    let Some(placement) = config.placement.as_ref().filter(|_| nodes.is_clustered()) else {
        return Ok(BTreeSet::new());
    };
    let tags = tags_of(placement, nodes)?;
    meta.read(|c| check_tags(c, &tags, usize::try_from(config.num_replicas).unwrap_or(1)))?;
    Ok(tags)
}

fn tags_of(placement: &Placement, nodes: &Nodes) -> Result<BTreeSet<String>, ApiError> {
    let own = nodes.cluster_name();
    if !placement.cluster.is_empty() && placement.cluster != own {
        return Err(no_peers(&format!(", this cluster is named '{own}', not '{}'", placement.cluster)));
    }
    Ok(placement.tags.iter().cloned().collect())
}

/// Checks an update. A fenced one comes from a manifest, which cannot be split into steps, so it may combine a move
/// with other changes.
pub(super) fn check_update(
    meta: &Meta,
    nodes: &Nodes,
    entry: &StreamEntry,
    current: &StreamConfig,
    next: &StreamConfig,
    is_fenced: bool,
) -> Result<(), ApiError> {
    let moves = next.placement.is_some() && next.placement != current.placement;
    let scales = next.num_replicas != current.num_replicas || next.retention != current.retention;
    if nodes.is_clustered() && !is_fenced {
        if moves && scales {
            return Err(error::STREAM_MOVE_AND_SCALE);
        }
        if (moves || scales) && is_moving(meta, nodes, entry, current) {
            return Err(error::STREAM_MOVE_IN_PROGRESS);
        }
    }
    if moves || next.num_replicas > current.num_replicas {
        required_tags(meta, nodes, next)?;
    }
    Ok(())
}

/// Whether the stream is moving to the nodes of its placement. False while a node is unreachable, so that a move that
/// may be stuck can be replaced.
fn is_moving(meta: &Meta, nodes: &Nodes, entry: &StreamEntry, config: &StreamConfig) -> bool {
    let Ok(tags) = required_tags(meta, nodes, config) else { return false };
    nodes.unreachable().is_empty()
        && meta.read(|c| entry.members().any(|replica| !c.node_matches(&replica.node, &tags)))
}

/// The next leader that a step-down request asks for, by name or by tags.
pub(super) fn successor(
    meta: &Meta,
    nodes: &Nodes,
    replica: &Replica,
    placement: Option<&Placement>,
) -> Result<Option<NodeName>, ApiError> {
    let Some(placement) = placement else { return Ok(None) };
    if !placement.preferred.is_empty() {
        return Ok(Some(NodeName::new(placement.preferred.as_str())));
    }
    let tags = tags_of(placement, nodes)?;
    if tags.is_empty() {
        return Ok(None);
    }
    let mut excluded = nodes.unreachable();
    excluded.insert(NodeName::new(nodes.own_name()));
    meta.read(|c| {
        let entry = c.stream(replica.spec().stream).ok_or(error::STREAM_NOT_FOUND)?;
        voter_with_tags(c, entry, &tags, &excluded).map(Some)
    })
}
