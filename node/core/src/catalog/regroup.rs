//! Moves a stream whose Raft group has no quorum to a new group, which starts from the log of one replica.
//!
//! An administrator does that in a forced recovery. The replicas of an in-memory stream do it themselves, when too many
//! of them have restarted.

use std::collections::{BTreeMap, BTreeSet};

use super::{Catalog, CatalogCommand, CatalogRefusal, CatalogResponse, Regrouped, Rejoined, Replica, StreamEntry};
use crate::format_level::FormatLevel;
use crate::ids::{GroupId, LogPosition, RaftNodeId, StreamId, Timestamp};

#[doc(hidden)]
impl StreamEntry {
    /// The command that continues the stream from the member `source`, whose log ends at `last`.
    pub fn regroup(
        &self,
        source: RaftNodeId,
        last: LogPosition,
        mut new_id: impl FnMut() -> RaftNodeId,
    ) -> CatalogCommand {
        let replicas: Vec<_> =
            self.members().map(|old| Replica { node: old.node.clone(), raft_id: new_id() }).collect();
        let successor = self.members().zip(&replicas).find(|(old, _)| old.raft_id == source);
        let source = successor.filter(|_| self.would_start_empty(last)).map_or(source, |(_, new)| new.raft_id);
        CatalogCommand::RegroupStream { id: self.id, from: self.group, source, replicas }
    }

    /// Whether the stream starts again without any files if its longest log ends at `last`. The entry at index 0 holds
    /// only the first membership.
    pub fn would_start_empty(&self, last: LogPosition) -> bool {
        self.is_in_memory() && last.index.get() == 0
    }
}

impl Catalog {
    /// Whether an in-memory stream has ever started empty in a new group. Below format level 5 that is not always
    /// known, and a doubt counts as yes.
    #[doc(hidden)]
    pub fn has_started_empty(&self, stream: &StreamEntry) -> bool {
        self.emptied.contains(&stream.id)
            || (self.format_level < FormatLevel::EMPTY_STARTS && may_have_started_empty(stream))
    }

    /// Carries what is known of empty starts into format level 5, before the catalog rises to it.
    pub(super) fn record_empty_starts(&mut self) {
        let emptied = self.streams.values().filter(|stream| may_have_started_empty(stream));
        self.emptied.extend(emptied.map(|stream| stream.id));
    }

    /// Only the replica `source` starts as a voter, so the others cannot outvote its log. The group
    /// and all Raft ids are new, so no vote or entry of the old group reaches the new one.
    ///
    /// An in-memory stream starts empty if `source` is one of the new ids.
    pub(super) fn regroup_stream(
        &mut self,
        id: StreamId,
        from: GroupId,
        source: RaftNodeId,
        replicas: Vec<Replica>,
    ) -> Result<CatalogResponse, CatalogRefusal> {
        let stream = self.streams.get(&id).ok_or(CatalogRefusal::StreamNotFound)?;
        if stream.group != from {
            return Err(CatalogRefusal::WrongGroup { current: stream.group });
        }
        let used = self.raft_ids();
        let mut given = BTreeSet::new();
        if let Some(again) = replicas.iter().find(|new| used.contains(&new.raft_id) || !given.insert(new.raft_id)) {
            return Err(CatalogRefusal::IncarnationReused { incarnation: again.raft_id });
        }
        let mut founder = None;
        let mut members = BTreeMap::new();
        // Include the leaving replicas, which may be the only survivors.
        for old in stream.members() {
            let mut on_node = replicas.iter().filter(|new| new.node == old.node);
            let (Some(new), None) = (on_node.next(), on_node.next()) else {
                return Err(CatalogRefusal::BadReplica { node: old.node.clone() });
            };
            let votes = old.raft_id == source || (new.raft_id == source && stream.is_in_memory());
            if votes && self.hosts(stream, old) {
                founder = Some(new.raft_id);
            }
            members.insert(new.raft_id, Rejoined { incarnation: stream.incarnation_of(old), votes });
        }
        if let Some(extra) = replicas.iter().find(|new| !members.contains_key(&new.raft_id)) {
            return Err(CatalogRefusal::BadReplica { node: extra.node.clone() });
        }
        let founder = founder.ok_or(CatalogRefusal::NotAMember { raft_id: source })?;
        let group = self.next_group();
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.past_groups.insert(from);
            stream.group = group;
            stream.keeps_group = replicas.len() == 1;
            stream.replicas = replicas;
            stream.leaving = Vec::new();
            stream.rejoined = members;
            stream.regrouped = Some(Regrouped { from, source, founder, had_no_log: false });
            stream.replaced = true;
            if source == founder {
                // Its sequences begin again, so mirrors, sources and backups must see another stream.
                stream.created = self.clock.max(Timestamp::new(stream.created.get() + 1));
                self.emptied.extend((self.format_level >= FormatLevel::EMPTY_STARTS).then_some(id));
            }
        }
        Ok(CatalogResponse::Regrouped { group })
    }
}

/// An entry describes only the last change of its group. A restored stream begins as an R1 stream, so its first change
/// is a resize. Any change between those two may have been an empty start.
fn may_have_started_empty(stream: &StreamEntry) -> bool {
    let has_unknown_change = stream.past_groups.len() > 2;
    stream.is_in_memory() && (has_unknown_change || stream.regrouped.is_some_and(|last| last.starts_empty()))
}
