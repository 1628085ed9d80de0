//! I-2, by its effect: at most one leader in a term, since nobody votes twice.

use std::collections::BTreeMap;

/// Who led, by term.
#[derive(Default)]
pub(super) struct Leaders(BTreeMap<u64, u64>);

impl Leaders {
    pub(super) fn leads(&mut self, term: u64, raft_id: u64) -> Result<(), String> {
        match *self.0.entry(term).or_insert(raft_id) {
            known if known == raft_id => Ok(()),
            known => Err(format!("term {term} has two leaders: {known} and {raft_id}")),
        }
    }

    pub(super) fn terms(&self) -> usize {
        self.0.len()
    }
}
