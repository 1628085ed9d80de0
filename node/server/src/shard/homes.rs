//! Assigns each stream a *home*: the shard that serves it. The choice is not stored, and lasts until the stream is
//! deleted or the node stops.

use std::collections::HashMap;

use headwater_core::ids::StreamId;

/// The work that a stream is expected to bring to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    Lead,
    Follow,
    /// It has no replica here.
    Forward,
}

/// Balances each duty separately. A plain round robin over the shards could line up with the round robin of leaders
/// over the nodes, and put all of a node's leaders on one shard.
pub(super) struct Homes {
    by_stream: HashMap<StreamId, (usize, Duty)>,
    /// For each shard, its streams by duty.
    counts: Vec<[usize; 3]>,
}

impl Homes {
    pub(super) fn new(shards: usize) -> Self {
        Self { by_stream: HashMap::new(), counts: vec![[0; 3]; shards] }
    }

    pub(super) fn get(&self, stream: StreamId) -> Option<usize> {
        self.by_stream.get(&stream).map(|(shard, _)| *shard)
    }

    /// Assigns the least loaded shard, unless the stream already has a home. Returns the home.
    pub(super) fn assign(&mut self, stream: StreamId, duty: Duty) -> usize {
        let load =
            |counts: &[usize; 3]| (counts[duty as usize], counts[Duty::Lead as usize], counts.iter().sum::<usize>());
        let (shard, _) = self.by_stream.entry(stream).or_insert_with(|| {
            // Shard 0 comes last, because it also serves the catalog and the links.
            let shard = (0..self.counts.len()).rev().min_by_key(|shard| load(&self.counts[*shard])).unwrap_or(0);
            self.counts[shard][duty as usize] += 1;
            (shard, duty)
        });
        *shard
    }

    pub(super) fn release(&mut self, stream: StreamId) {
        if let Some((shard, duty)) = self.by_stream.remove(&stream) {
            self.counts[shard][duty as usize] -= 1;
        }
    }

    pub(super) fn streams_of(&self, shard: usize) -> usize {
        self.counts[shard].iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_are_spread_when_the_nodes_take_turns_to_lead() {
        let mut homes = Homes::new(3);
        for id in 0..90 {
            homes.assign(StreamId::new(id), if id % 3 == 0 { Duty::Lead } else { Duty::Follow });
        }
        assert_eq!(homes.counts, [[10, 20, 0]; 3]);
    }

    #[test]
    fn a_stream_keeps_its_home_and_a_deleted_one_frees_it() {
        let (mut homes, [a, b, c]) = (Homes::new(2), [1, 2, 3].map(StreamId::new));
        assert_eq!([a, b].map(|stream| homes.assign(stream, Duty::Lead)), [1, 0]);
        assert_eq!(homes.assign(b, Duty::Forward), 0);
        homes.release(b);
        assert_eq!((homes.get(b), homes.assign(c, Duty::Lead)), (None, 0));
    }
}
