//! Nothing that was applied is ever lost, but for one case: most replicas may have forgotten what they confirmed in
//! `interval` or `noWait`, and all go on from the log that reaches furthest. Then it is a suffix, and nothing that any voter
//! had on disk.

use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Loss {
    /// The highest term of an applied entry.
    term: u64,
    /// Set while a loss may show: the highest term before it. The next leader's first entry ends that.
    since: Option<u64>,
    /// How far each voter has applied and synced; one that was emptied counts for nothing.
    on_disk: BTreeMap<usize, u64>,
}

impl Loss {
    pub(super) fn may_begin(&mut self) {
        self.since = Some(self.term);
    }

    pub(super) fn on_disk(&mut self, node: usize, index: u64) {
        let known = self.on_disk.entry(node).or_default();
        *known = index.max(*known);
    }

    pub(super) fn disk_gone(&mut self, node: usize) {
        self.on_disk.remove(&node);
    }

    pub(super) fn applied(&mut self, term: u64) {
        self.since = self.since.filter(|before| term <= *before);
        self.term = self.term.max(term);
    }

    /// The entry at `index` is another one than it was.
    pub(super) fn begins_at(&self, index: u64) -> Result<(), String> {
        if self.since.is_none() {
            return Err("most replicas remember all that they confirmed".to_owned());
        }
        match self.on_disk.iter().find(|(_, synced)| **synced >= index) {
            Some((node, synced)) => Err(format!("node {node} had everything up to {synced} on disk")),
            None => Ok(()),
        }
    }
}
