//! The production catalog state machine over an idealized Raft group: one log, which a node can use while it reaches a
//! majority. Each node applies the log to its own copy, with a delay.

use std::collections::BTreeMap;

use headwater_core::catalog::{Catalog, CatalogCommand, CatalogEntry, CatalogResponse};
use headwater_core::ids::{LogIndex, RaftNodeId, Timestamp};

#[derive(Default)]
pub(crate) struct CatalogLog {
    pub(crate) entries: Vec<CatalogEntry>,
    pub(crate) latest: Catalog,
    /// Selects proposals that never arrive.
    pub(crate) is_lost: Option<fn(&CatalogCommand) -> bool>,
}

impl CatalogLog {
    pub(crate) fn commit(&mut self, now: Timestamp, command: CatalogCommand) -> CatalogResponse {
        let entry = CatalogEntry::new(now, None, command);
        self.entries.push(entry.clone());
        self.latest.apply(LogIndex::new(self.entries.len() as u64), &entry)
    }
}

#[derive(Default)]
pub(crate) struct CatalogCopy {
    pub(crate) catalog: Catalog,
    pub(crate) applied_count: usize,
    /// Whether it has caught up in this boot.
    pub(crate) is_current: bool,
    /// The nodes of members whose Raft id is not their node's id.
    pub(crate) member_nodes: BTreeMap<RaftNodeId, RaftNodeId>,
}

impl CatalogCopy {
    /// Applies the part of `log` that is new.
    pub(crate) fn follow(&mut self, log: &[CatalogEntry]) {
        let new = &log[self.applied_count..];
        for entry in new {
            self.applied_count += 1;
            self.catalog.apply(LogIndex::new(self.applied_count as u64), entry);
        }
        let rejoined = self.catalog.streams().flat_map(|stream| &stream.rejoined);
        self.member_nodes.extend(rejoined.map(|(member, rejoined)| (*member, rejoined.incarnation)));
    }
}
