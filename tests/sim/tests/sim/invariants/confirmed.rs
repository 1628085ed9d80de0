//! What is confirmed is there, once, at the sequence that was said.

use std::collections::{BTreeMap, BTreeSet};

use super::Content;
use super::removed::Removed;

/// Confirmations: message ids and sequences.
#[derive(Default)]
pub(super) struct Confirmed {
    by_id: BTreeMap<String, u64>,
    by_seq: BTreeMap<u64, String>,
    /// Those that were lost and may have been.
    lost: usize,
}

impl Confirmed {
    /// One sequence per message, one message per sequence.
    pub(super) fn acked(&mut self, id: &str, seq: u64) -> Result<(), String> {
        if let Some(known) = self.by_id.insert(id.to_owned(), seq).filter(|known| *known != seq) {
            return Err(format!("{id} was confirmed at {known} and at {seq}"));
        }
        match self.by_seq.insert(seq, id.to_owned()).filter(|known| known != id) {
            Some(known) => Err(format!("sequence {seq} was confirmed for {known} and for {id}")),
            None => Ok(()),
        }
    }

    /// What came behind `last_seq` is lost; how many that were.
    pub(super) fn cut(&mut self, last_seq: u64) -> usize {
        let lost = self.by_seq.split_off(&(last_seq + 1));
        self.by_id.retain(|_, seq| *seq <= last_seq);
        self.lost += lost.len();
        lost.len()
    }

    pub(super) fn total(&self) -> usize {
        self.by_id.len() + self.lost
    }

    pub(super) fn check(&self, node: usize, (_, last, live): &Content, removed: &Removed) -> Result<(), String> {
        let found: BTreeMap<u64, &String> = live.iter().map(|(seq, id)| (*seq, id)).collect();
        for (id, seq) in &self.by_id {
            if *seq > *last {
                return Err(format!("node {node}: {id} was confirmed at {seq}, the stream ends at {last}"));
            }
            match found.get(seq) {
                Some(there) if *there == id => {}
                None if removed.may_be_gone(*seq) => {}
                other => return Err(format!("node {node}: {id} was confirmed at {seq}, there is {other:?}")),
            }
        }
        let mut once = BTreeSet::new();
        match live.iter().find(|(_, id)| !once.insert(id)) {
            Some((seq, id)) => Err(format!("node {node}: {id} is there twice, again at {seq}")),
            None => Ok(()),
        }
    }
}
