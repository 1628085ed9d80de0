//! Lookup tables derived from the streams, so that creating a stream does not visit all the others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::{NodeName, StreamEntry};

/// Replicas on a node, and how many of them are asked to lead.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Load {
    pub(super) replicas: usize,
    pub(super) leads: usize,
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct StreamIndex {
    /// `ACCOUNT subject.` for every subject. The final dot keeps subjects with the same leading tokens adjacent.
    subjects: BTreeSet<String>,
    load: BTreeMap<NodeName, Load>,
}

fn keys(stream: &StreamEntry) -> impl Iterator<Item = String> {
    stream.subjects.iter().map(|subject| format!("{} {subject}.", stream.key.account))
}

impl StreamIndex {
    pub(super) fn insert(&mut self, stream: &StreamEntry) {
        self.subjects.extend(keys(stream));
        for (at, replica) in stream.replicas.iter().enumerate() {
            let load = self.load.entry(replica.node.clone()).or_default();
            load.replicas += 1;
            load.leads += usize::from(at == 0);
        }
    }

    pub(super) fn remove(&mut self, stream: &StreamEntry) {
        for key in keys(stream) {
            self.subjects.remove(&key);
        }
        for (at, replica) in stream.replicas.iter().enumerate() {
            if let Some(load) = self.load.get_mut(&replica.node) {
                load.replicas -= 1;
                load.leads -= usize::from(at == 0);
            }
        }
        self.load.retain(|_, load| load.replicas > 0);
    }

    pub(super) fn load(&self, node: &NodeName) -> Load {
        self.load.get(node).copied().unwrap_or_default()
    }

    /// False only if no subject of the account overlaps any of `filters`. Gives up once a scan would be cheaper.
    pub(super) fn may_overlap(&self, account: &str, filters: &[String]) -> bool {
        let mut steps = self.subjects.len();
        filters.iter().any(|filter| self.overlaps(account, filter, &mut steps) != Some(false))
    }

    /// Walks the sorted subjects as a trie of tokens. `None` if `steps` run out.
    fn overlaps(&self, account: &str, filter: &str, steps: &mut usize) -> Option<bool> {
        let mut open = vec![(format!("{account} "), filter.split('.'))];
        while let Some((prefix, mut tokens)) = open.pop() {
            *steps = steps.checked_sub(1)?;
            let Some(token) = tokens.next() else {
                if self.subjects.contains(&prefix) {
                    return Some(true);
                }
                continue;
            };
            let mut child = self.child_after(&prefix, &prefix);
            match token {
                _ if child.is_none() => {}
                _ if token == ">" || self.subjects.contains(&format!("{prefix}>.")) => return Some(true),
                "*" => {
                    while let Some(token) = child {
                        open.push((format!("{prefix}{token}."), tokens.clone()));
                        // A slash sorts right after a dot, so this skips everything below the token.
                        child = self.child_after(&prefix, &format!("{prefix}{token}/"));
                    }
                }
                _ => open.extend([token, "*"].map(|token| (format!("{prefix}{token}."), tokens.clone()))),
            }
        }
        Some(false)
    }

    /// The token that follows `prefix` in the first key after `after`.
    fn child_after(&self, prefix: &str, after: &str) -> Option<&str> {
        let key = self.subjects.range::<str, _>((Bound::Excluded(after), Bound::Unbounded)).next()?;
        key.strip_prefix(prefix)?.split('.').next()
    }
}

#[cfg(test)]
mod tests {
    use headwater_protocol::subject;
    use proptest::prelude::*;

    use super::*;

    const FILTER: &str = r"((a|a-|a/|b|\*)\.){0,3}(a|a-|a/|b|\*|>)";

    fn index(subjects: impl IntoIterator<Item = String>) -> StreamIndex {
        StreamIndex { subjects: subjects.into_iter().map(|s| format!("$G {s}.")).collect(), ..StreamIndex::default() }
    }

    #[test]
    fn the_overlap_check_takes_a_few_steps_among_many_streams() {
        let index = index((0..5000).flat_map(|n| [format!("$KV.b{n}.>"), format!("orders.*.t{n}")]));
        for (filter, overlaps) in [("$KV.new.>", false), ("orders.*.new", false), ("orders.eu.t7", true)] {
            assert_eq!(index.overlaps("$G", filter, &mut 10), Some(overlaps), "{filter}");
        }
    }

    proptest! {
        #[test]
        fn the_overlap_check_agrees_with_a_scan(subjects in prop::collection::vec(FILTER, 0..8), filter in FILTER) {
            let wanted = subjects.iter().any(|s| subject::overlaps(s.as_bytes(), filter.as_bytes()));
            let index = index(subjects);
            prop_assert_eq!(index.overlaps("$G", &filter, &mut 1000), Some(wanted));
            prop_assert_eq!(index.overlaps("other", &filter, &mut 1000), Some(false));
        }
    }
}
