//! Evens out the number of streams that each node leads.
//!
//! The busiest and the idlest node may share no stream, so load is passed along a chain of transfers. When no chain
//! connects two nodes whose loads differ by two or more, no assignment is more even.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};

use super::{Move, View};
use crate::catalog::NodeName;

/// Chains per plan, so that the reports are still fresh when the last transfer starts.
const CHAINS_MAX: usize = 256;

pub(super) fn plan(view: &View<'_>) -> Vec<Move> {
    let names: Vec<&NodeName> = view.nodes.keys().copied().collect();
    let count = names.len();
    let mut graph = Graph { load: vec![0; count], edges: vec![vec![BTreeSet::new(); count]; count] };
    // Each movable group, its planned leader, and the nodes that can lead it.
    let mut movable = Vec::new();
    for group in &view.groups {
        let Ok(leader) = names.binary_search(&group.leader) else { continue };
        let Some(entry) = view.catalog.stream(group.led.stream) else { continue };
        graph.load[leader] += 1;
        if group.is_settled && !group.led.is_pinned && entry.leaving.is_empty() {
            let able: Vec<usize> = (0..count).filter(|node| view.is_current(group, names[*node])).collect();
            for to in &able {
                graph.edges[leader][*to].insert(movable.len());
            }
            movable.push((group, leader, able));
        }
    }
    for _ in 0..CHAINS_MAX {
        let Some(chain) = graph.next_chain() else { break };
        for (stream, to) in chain {
            let (_, leader, able) = &mut movable[stream];
            for node in able.iter() {
                graph.edges[*leader][*node].remove(&stream);
                graph.edges[to][*node].insert(stream);
            }
            graph.load[*leader] -= 1;
            graph.load[to] += 1;
            *leader = to;
        }
    }
    let changed = movable.iter().filter(|(group, leader, _)| names[*leader] != group.leader);
    changed.map(|(group, leader, _)| group.moved(None, names[*leader])).collect()
}

struct Graph {
    load: Vec<usize>,
    /// `edges[a][b]`: the streams that `a` leads and `b` can take over.
    edges: Vec<Vec<BTreeSet<usize>>>,
}

impl Graph {
    /// Pairs of a stream and its new leader.
    fn next_chain(&self) -> Option<Vec<(usize, usize)>> {
        let mut sources: Vec<usize> = (0..self.load.len()).collect();
        sources.sort_by_key(|node| Reverse(self.load[*node]));
        sources.into_iter().find_map(|source| self.chain_from(source))
    }

    /// The shortest chain to the least loaded node that `source` can reach, if that improves the balance.
    fn chain_from(&self, source: usize) -> Option<Vec<(usize, usize)>> {
        let mut reached_by: Vec<Option<(usize, usize)>> = vec![None; self.load.len()];
        let mut queue = VecDeque::from([source]);
        let mut target = source;
        while let Some(from) = queue.pop_front() {
            if self.load[from] < self.load[target] {
                target = from;
            }
            for (to, streams) in self.edges[from].iter().enumerate() {
                if let Some(stream) = streams.first().filter(|_| to != source && reached_by[to].is_none()) {
                    reached_by[to] = Some((*stream, from));
                    queue.push_back(to);
                }
            }
        }
        if self.load[target] + 2 > self.load[source] {
            return None;
        }
        let mut chain = Vec::new();
        while let Some((stream, from)) = reached_by[target] {
            chain.push((stream, target));
            target = from;
        }
        Some(chain)
    }
}
