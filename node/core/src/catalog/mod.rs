//! The catalog: the cluster's metadata, replicated by its own Raft group. It holds the nodes, the streams and their
//! placement, the fence, and the records of removed streams.
//!
//! Only [`Catalog::apply`] changes it, so the same Raft log gives the same catalog on every node. It holds each
//! stream's *desired* configuration, which takes effect through the stream's own log. A node may delete a removed
//! stream's data only when [`Catalog::verdict`] returns [`Verdict::Removed`], which needs a removal record: a stream
//! that is merely absent from the catalog is unknown, not removed.
//!
//! - An *incarnation* is the random Raft id of one node's store. A node keeps its name with a new disk, but gets a new
//!   incarnation.
//! - *Log time* is the highest timestamp among the applied entries.
//! - The [`Fence`] is a lease that lets one orchestrator, such as the operator, act at a time.
//! - The *format level* says which disk and wire formats all nodes can read.

mod apply;
mod command;
mod compare;
mod config;
mod fence;
mod first_voters;
mod image;
mod index;
pub mod moves;
mod node;
pub mod placement;
mod regroup;
mod resize;
mod restore;
mod stream;
mod table;
mod topology;

use std::collections::{BTreeMap, BTreeSet};

pub use command::{CatalogCommand, CatalogEntry, CatalogRefusal, CatalogResponse, MalformedCommand};
pub use compare::same_config;
pub use config::{ParsedConfig, UnreadableConfig, durability_of};
pub use fence::{Fence, FenceNumber, FenceRefusal};
pub use image::MalformedImage;
pub use node::{Addresses, NodeEntry, NodeName, NodeState};
pub use restore::RestoreCommand;
pub use stream::{
    Owner, PlacedHere, Regrouped, Rejoined, Removal, Replica, StreamEntry, StreamKey, StreamState, Verdict,
};
pub use topology::Topology;

use headwater_protocol::subject;

use crate::format_level::FormatLevel;
use crate::ids::{GroupId, LogIndex, NodeId, RaftNodeId, StreamId, Timestamp};

/// The id of the catalog's Raft group. The groups of streams are numbered from 1.
pub const META_GROUP: u64 = 0;

/// The catalog's state.
#[derive(Clone, Debug, Default, Eq, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Catalog {
    cluster_id: Option<String>,
    applied: LogIndex,
    /// Log time: the highest seen, so it never goes back.
    clock: Timestamp,
    nodes: BTreeMap<NodeName, NodeEntry>,
    streams: table::StreamTable,
    removals: BTreeMap<StreamId, Removal>,
    /// The number of group ids issued so far. None is issued twice.
    groups_given: u64,
    fence: Fence,
    /// Omitted at level 1, to match what builds without format levels write.
    #[serde(default, skip_serializing_if = "FormatLevel::is_one")]
    format_level: FormatLevel,
    /// Assigned through the admin API; empty below format level 3.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    topologies: BTreeMap<NodeName, Topology>,
    /// Stream ids reserved by restores in progress; empty below format level 3.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    restores: BTreeMap<StreamId, restore::Reservation>,
    /// See [`Self::first_voters`]; empty below format level 4.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    first_voters: BTreeMap<StreamId, BTreeSet<RaftNodeId>>,
    /// See [`Self::has_started_empty`]; empty below format level 5.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    emptied: BTreeSet<StreamId>,
    /// Derived from `streams`.
    #[serde(skip)]
    names: BTreeMap<StreamKey, StreamId>,
    #[serde(skip)]
    index: index::StreamIndex,
}

impl Catalog {
    /// The cluster's id, which is set once at bootstrap.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// Index of the last applied entry.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// The log time.
    pub fn clock(&self) -> Timestamp {
        self.clock
    }

    /// The current fence.
    pub fn fence(&self) -> &Fence {
        &self.fence
    }

    /// The newest formats that may be written: every node reads them, and is ready for them.
    pub fn format_level(&self) -> FormatLevel {
        self.format_level
    }

    /// A node, removed ones included.
    pub fn node(&self, name: &NodeName) -> Option<&NodeEntry> {
        self.nodes.get(name)
    }

    /// All nodes, removed ones included, by name.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeEntry> {
        self.nodes.values()
    }

    /// The nodes that may get replicas.
    pub fn active_nodes(&self) -> impl Iterator<Item = &NodeEntry> {
        self.nodes().filter(|node| node.state == NodeState::Active && !node.is_lost())
    }

    /// The node whose current incarnation this is.
    pub fn node_by_incarnation(&self, incarnation: RaftNodeId) -> Option<&NodeEntry> {
        self.node_by_id(NodeId::from_untyped(incarnation))
    }

    /// The node whose current id this is.
    #[doc(hidden)]
    pub fn node_by_id(&self, id: NodeId) -> Option<&NodeEntry> {
        self.nodes.values().find(|node| node.id() == id)
    }

    /// The number of replicas on a node, without those that are leaving it.
    pub fn replicas_on(&self, node: &NodeName) -> usize {
        self.index.load(node).replicas
    }

    /// A live stream.
    pub fn stream(&self, id: StreamId) -> Option<&StreamEntry> {
        self.streams.get(&id)
    }

    /// A live stream by name.
    pub fn stream_by_name(&self, key: &StreamKey) -> Option<&StreamEntry> {
        self.streams.get(self.names.get(key)?)
    }

    /// All live streams, by id.
    pub fn streams(&self) -> impl Iterator<Item = &StreamEntry> {
        self.streams.values()
    }

    /// The live streams from `first` on, by id, for a scan in several steps.
    pub fn streams_from(&self, first: StreamId) -> impl Iterator<Item = &StreamEntry> {
        self.streams.values_from(first)
    }

    /// The number of live streams.
    pub fn stream_count(&self) -> usize {
        self.streams.len()
    }

    /// The live streams of one account, by name.
    pub fn streams_of<'a>(&'a self, account: &str) -> impl Iterator<Item = &'a StreamEntry> + use<'a> {
        let from = StreamKey::new(account, "");
        let account = from.account.clone();
        self.names
            .range(from..)
            .take_while(move |(key, _)| key.account == account)
            .filter_map(|(_, id)| self.streams.get(id))
    }

    /// The accounts that have streams, by name.
    pub fn accounts(&self) -> impl Iterator<Item = &str> {
        let after = |key: &&StreamKey| self.names.range(StreamKey::new(format!("{}\0", key.account), "")..).next();
        std::iter::successors(self.names.keys().next(), move |key| after(key).map(|(key, _)| key))
            .map(|key| key.account.as_str())
    }

    /// The stream of an account whose subjects include this one.
    pub fn stream_for_subject(&self, account: &str, subject: &[u8]) -> Option<&StreamEntry> {
        self.streams_of(account).find(|stream| {
            let mut subjects = stream.subjects.iter();
            subjects.any(|filter| subject::matches(filter.as_bytes(), subject))
        })
    }

    /// Removed streams whose data some nodes have not deleted yet.
    pub fn removals(&self) -> impl Iterator<Item = &Removal> {
        self.removals.values()
    }

    /// Whether a replica's node still has the store that the replica was placed on. True for a node that is not
    /// registered yet.
    pub fn hosts(&self, stream: &StreamEntry, replica: &Replica) -> bool {
        let hosted = |node: &NodeEntry| node.id() == stream.node_of(replica) && !node.is_lost();
        self.node(&replica.node).is_none_or(hosted)
    }

    /// What a node that holds data of this stream may do with it. Whether to delete a replica that has moved away is
    /// decided by [`StreamEntry::at`] instead.
    pub fn verdict(&self, id: StreamId, node: &NodeName) -> Verdict {
        if let Some(stream) = self.streams.get(&id) {
            return match stream.replica_on(node.as_str()) {
                Some(_) => Verdict::Keep,
                None => Verdict::NotPlacedHere,
            };
        }
        match self.removals.contains_key(&id) {
            true => Verdict::Removed,
            false => Verdict::Unknown,
        }
    }

    fn rebuild_indexes(&mut self) {
        self.index = index::StreamIndex::default();
        for stream in self.streams.values() {
            self.index.insert(stream);
        }
        self.names = self.streams.values().map(|stream| (stream.key.clone(), stream.id)).collect();
    }

    fn next_group(&mut self) -> GroupId {
        self.groups_given += 1;
        GroupId::new(META_GROUP + self.groups_given)
    }

    fn incarnations(&self) -> BTreeSet<RaftNodeId> {
        self.nodes.values().flat_map(|node| node.past.iter().copied().chain([node.incarnation])).collect()
    }
}

#[cfg(test)]
mod tests;
