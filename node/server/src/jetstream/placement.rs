//! Checks the `placement` of stream requests against the cluster's nodes.

use std::collections::BTreeSet;

use headwater_core::catalog::{Catalog, NodeName, StreamEntry};
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::stream_config::{Placement, StreamConfig};

use crate::node::{CLUSTER_NAME, Context};
use crate::stream::StreamReplica;

/// The tags to place a stream by, provided that enough nodes match. A standalone node has no choice to make, and
/// accepts any placement as nats-server does.
pub(super) fn required_tags(context: &Context, config: &StreamConfig) -> Result<BTreeSet<String>, ApiError> {
    let Some(placement) = config.placement.as_ref().filter(|_| context.is_clustered()) else {
        return Ok(BTreeSet::new());
    };
    let tags = tags_of(placement)?;
    context.meta.read(|c| {
        let matching = c.active_nodes().filter(|node| c.node_matches(&node.name, &tags)).count();
        let is_enough = matching >= usize::try_from(config.num_replicas).unwrap_or(1);
        if is_enough || tags.is_empty() { Ok(()) } else { Err(unmatched(c, &tags)) }
    })?;
    Ok(tags)
}

fn tags_of(placement: &Placement) -> Result<BTreeSet<String>, ApiError> {
    if !placement.cluster.is_empty() && placement.cluster != CLUSTER_NAME {
        return Err(no_peers(&format!(", this cluster is named '{CLUSTER_NAME}', not '{}'", placement.cluster)));
    }
    Ok(placement.tags.iter().cloned().collect())
}

fn no_peers(details: &str) -> ApiError {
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

/// Checks an update. A fenced one comes from a manifest, which cannot be split into steps, so it may combine a move
/// with other changes.
pub(super) fn check_update(
    context: &Context,
    entry: &StreamEntry,
    current: &StreamConfig,
    next: &StreamConfig,
    is_fenced: bool,
) -> Result<(), ApiError> {
    let moves = next.placement.is_some() && next.placement != current.placement;
    let scales = next.num_replicas != current.num_replicas || next.retention != current.retention;
    if context.is_clustered() && !is_fenced {
        if moves && scales {
            return Err(error::STREAM_MOVE_AND_SCALE);
        }
        if (moves || scales) && is_moving(context, entry, current) {
            return Err(error::STREAM_MOVE_IN_PROGRESS);
        }
    }
    if moves || next.num_replicas > current.num_replicas {
        required_tags(context, next)?;
    }
    Ok(())
}

/// Whether the stream is on its way to the nodes of its placement. A move that may be stuck can be replaced.
fn is_moving(context: &Context, entry: &StreamEntry, config: &StreamConfig) -> bool {
    let Ok(tags) = required_tags(context, config) else { return false };
    context.unreachable_nodes().is_empty()
        && context.meta.read(|c| entry.members().any(|replica| !c.node_matches(&replica.node, &tags)))
}

/// The next leader that a step-down request asks for, by name or by tags.
pub(super) fn successor(
    context: &Context,
    replica: &StreamReplica,
    placement: Option<&Placement>,
) -> Result<Option<NodeName>, ApiError> {
    let Some(placement) = placement else { return Ok(None) };
    if !placement.preferred.is_empty() {
        return Ok(Some(NodeName::new(placement.preferred.as_str())));
    }
    let tags = tags_of(placement)?;
    if tags.is_empty() {
        return Ok(None);
    }
    let mut excluded = context.unreachable_nodes();
    excluded.insert(NodeName::new(context.config.name.as_str()));
    context.meta.read(|c| {
        let entry = c.stream(replica.spec.stream).ok_or(error::STREAM_NOT_FOUND)?;
        let mut voters = entry.replicas.iter().filter(|voter| entry.votes(voter.raft_id));
        let found = voters.find(|voter| !excluded.contains(&voter.node) && c.node_matches(&voter.node, &tags));
        found.map(|voter| Some(voter.node.clone())).ok_or_else(|| unmatched(c, &tags))
    })
}
