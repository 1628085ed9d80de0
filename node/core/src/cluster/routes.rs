//! Finds the seeds of a cluster that is configured with routes instead of one list of names. Routes are addresses, and
//! each node may have different ones.
//!
//! The seeds are the nodes that every node reaches by following routes. A seed's routes lead to all seeds and to no
//! other node, so all seeds compute the same set, and it takes the place of `--peers`.

use std::collections::{BTreeMap, BTreeSet};

/// A seed without a route to another node cannot tell a new cluster from the loss of its own store. It needs this many
/// empty nodes, which is a majority of the catalog's Raft group at its largest.
const LONE_SEED_NODES_MIN: usize = super::membership::META_VOTERS_MAX / 2 + 1;

/// Every known node, and the nodes that its routes lead to. `None` until all of them have answered.
pub type RouteGraph = BTreeMap<String, Option<BTreeSet<String>>>;

/// Why no cluster may be bootstrapped yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    /// A node that is unreachable may hold the data.
    #[error("{0} or one of its routes has not answered; start every node that a route names")]
    Unanswered(String),
    /// Each part would bootstrap a cluster of its own.
    #[error("the routes do not lead to a common node; list every node in the routes of every node")]
    NoCommonSeed,
    /// The only seed may have lost its store.
    #[error(
        "{0} has no route to another node; give it one, start {LONE_SEED_NODES_MIN} nodes, or remove the cluster settings"
    )]
    LoneSeed(String),
}

/// The seeds, given that all nodes in the graph are empty. The first of them bootstraps the cluster.
pub fn seeds(graph: &RouteGraph) -> Result<BTreeSet<&str>, Wait> {
    let mut seeds: BTreeSet<&str> = graph.keys().map(String::as_str).collect();
    for name in graph.keys() {
        seeds = &seeds & &reachable(graph, name)?;
    }
    match seeds.first() {
        None => Err(Wait::NoCommonSeed),
        Some(seed) if seeds.len() == 1 && graph.len() < LONE_SEED_NODES_MIN => Err(Wait::LoneSeed((*seed).to_owned())),
        Some(_) => Ok(seeds),
    }
}

fn reachable<'a>(graph: &'a RouteGraph, from: &'a str) -> Result<BTreeSet<&'a str>, Wait> {
    let (mut seen, mut queue) = (BTreeSet::new(), vec![from]);
    while let Some(name) = queue.pop() {
        if seen.insert(name) {
            let routes = graph.get(name).and_then(Option::as_ref).ok_or_else(|| Wait::Unanswered(name.to_owned()))?;
            queue.extend(routes.iter().map(String::as_str));
        }
    }
    Ok(seen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_partial_view_of_four_nodes_names_other_seeds_than_the_whole() {
        let nodes = |bits: u32| (0..4_u32).filter(move |node| (bits >> node) & 1 == 1);
        let mut compared = 0;
        // Four bits of routes for each node. A route to itself changes nothing.
        for edges in (0..1_u32 << 16).filter(|edges| edges & 0x8421 == 0) {
            let routes = |node: u32| Some(nodes(edges >> (4 * node)).map(|to| to.to_string()).collect());
            let views: Vec<RouteGraph> =
                (1..16).map(|known| nodes(known).map(|node| (node.to_string(), routes(node))).collect()).collect();
            let Ok(whole) = seeds(&views[14]) else { continue };
            for partial in views[..14].iter().filter_map(|view| seeds(view).ok()) {
                assert_eq!(partial, whole, "{:?}", views[14]);
                compared += 1;
            }
        }
        assert!(compared > 1000, "{compared}");
    }
}
