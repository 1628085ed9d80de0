//! Moves followers out of shared failure domains, and from nodes with many replicas to nodes with few.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use headwater_protocol::api::stream_config::Storage;

use super::{Group, Mode, Move, REPLICA_MOVES_MAX, View};
use crate::catalog::{NodeName, StreamEntry, Topology};
use crate::ids::StreamId;

/// A target needs this multiple of a stream's size in spare bytes, because the stream grows while it is copied.
const HEADROOM: u64 = 2;

struct Node {
    topology: Topology,
    replicas: usize,
    spare_bytes: u64,
}

type Nodes<'a> = BTreeMap<&'a NodeName, Node>;

/// Ordered by benefit.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate<'a> {
    separates_domains: bool,
    load_difference: usize,
    bytes: Reverse<u64>,
    from: &'a NodeName,
    to: &'a NodeName,
}

pub(super) fn plan(view: &View<'_>, skipped: &BTreeSet<StreamId>) -> Vec<Move> {
    let mut nodes = Nodes::new();
    for (name, report) in view.nodes.iter().filter(|(_, report)| report.mode == Mode::All) {
        let (topology, replicas) = (view.catalog.topology(name), view.catalog.replicas_on(name));
        let spare_bytes = report.spare_bytes.min(report.quota_bytes.unwrap_or(u64::MAX));
        nodes.insert(*name, Node { topology, replicas, spare_bytes });
    }
    let (mut moves, mut movable) = (Vec::new(), Vec::new());
    for group in &view.groups {
        let Some(entry) = view.catalog.stream(group.led.stream) else { continue };
        for learner in entry.replicas.iter().filter(|replica| !entry.votes(replica.raft_id)) {
            if let Some(node) = nodes.get_mut(&learner.node) {
                node.spare_bytes = node.spare_bytes.saturating_sub(group.led.bytes);
            }
        }
        if !group.is_settled || skipped.contains(&entry.id) {
            continue;
        }
        moves.extend(cancellation(view, group, entry));
        let is_healthy = entry.replicas.iter().all(|replica| {
            nodes.contains_key(&replica.node)
                && view.is_current(group, &replica.node)
                && !view.catalog.must_move(entry, replica)
        });
        if is_healthy && !is_changing(entry) && entry.replicas.len() == entry.wanted_replicas() {
            movable.push((group, entry));
        }
    }
    // Repairs, resizes and decommissions use up the same budget, so they go first.
    for _ in view.catalog.streams().filter(|entry| is_changing(entry)).count()..REPLICA_MOVES_MAX {
        let ranked =
            movable.iter().enumerate().filter_map(|(at, (group, entry))| Some((best(view, &nodes, group, entry)?, at)));
        let Some((Candidate { from, to, .. }, at)) = ranked.max() else { break };
        let (group, _) = movable.swap_remove(at);
        moves.push(group.moved(Some(from), to));
        nodes.entry(from).and_modify(|node| node.replicas -= 1);
        nodes.entry(to).and_modify(|node| {
            node.replicas += 1;
            node.spare_bytes -= group.led.bytes;
        });
    }
    moves
}

fn is_changing(entry: &StreamEntry) -> bool {
    !entry.leaving.is_empty() || entry.replicas.iter().any(|replica| !entry.votes(replica.raft_id))
}

/// Reverses a move whose target went down before it could vote.
fn cancellation(view: &View<'_>, group: &Group<'_>, entry: &StreamEntry) -> Option<Move> {
    let [old] = &entry.leaving[..] else { return None };
    let new = entry.replicas.iter().find(|new| !entry.votes(new.raft_id) && !view.reports.contains_key(&new.node))?;
    let may_stay = view.is_current(group, &old.node) && !view.catalog.must_move(entry, old);
    may_stay.then(|| group.moved(Some(&new.node), &old.node))
}

/// The most useful move of one of the stream's followers.
fn best<'a>(view: &View<'_>, nodes: &Nodes<'a>, group: &Group<'_>, entry: &StreamEntry) -> Option<Candidate<'a>> {
    let tags = entry.placement_tags();
    // Free memory is not known, so only a shared failure domain justifies moving a memory stream.
    let is_on_disk = matches!(view.catalog.config(entry.id), Some(Ok(config)) if config.api.storage == Storage::File);
    let holders = || nodes.iter().filter(move |(name, _)| entry.replica_on(name.as_str()).is_some());
    let targets = nodes.iter().filter(|(name, node)| {
        entry.replica_on(name.as_str()).is_none()
            && !entry.left.contains(**name)
            && node.spare_bytes / HEADROOM >= group.led.bytes
            && tags.iter().all(|tag| node.topology.satisfies(tag))
    });
    let mut best = None;
    for (&to, target) in targets {
        for (&from, source) in holders().filter(|(name, _)| **name != group.leader) {
            let others = || holders().filter(move |(name, _)| **name != from).map(|(_, node)| &node.topology);
            let (before, after) = (source.topology.overlap(others()), target.topology.overlap(others()));
            let load_difference = source.replicas.saturating_sub(target.replicas);
            if after < before || (after == before && load_difference >= 2 && is_on_disk) {
                let bytes = Reverse(group.led.bytes);
                best =
                    best.max(Some(Candidate { separates_domains: after < before, load_difference, bytes, from, to }));
            }
        }
    }
    best
}
