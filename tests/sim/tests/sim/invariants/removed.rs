//! What was confirmed as removed stays so.

use std::collections::BTreeSet;

use super::Content;

#[derive(Default)]
pub(super) struct Removed {
    /// Sequences below this may have been purged.
    purging: u64,
    /// Sequences below this have been.
    purged: u64,
    deleting: BTreeSet<u64>,
}

impl Removed {
    pub(super) fn purging(&mut self, below: u64) {
        self.purging = self.purging.max(below);
    }

    pub(super) fn purged(&mut self, below: u64) {
        self.purged = self.purged.max(below);
    }

    pub(super) fn deleting(&mut self, seq: u64) {
        self.deleting.insert(seq);
    }

    pub(super) fn may_be_gone(&self, seq: u64) -> bool {
        seq < self.purging || self.deleting.contains(&seq)
    }

    /// The newest purges are lost: the stream began at `first_seq` before them.
    pub(super) fn cut(&mut self, first_seq: u64) {
        self.purged = self.purged.min(first_seq);
    }

    pub(super) fn check(&self, node: usize, (first, _, live): &Content) -> Result<(), String> {
        if *first < self.purged || live.iter().any(|(seq, _)| *seq < self.purged) {
            return Err(format!("node {node}: purged below {}, the stream begins at {first}", self.purged));
        }
        Ok(())
    }
}
