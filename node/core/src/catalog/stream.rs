//! Streams as the catalog knows them.
//!
//! An *R1 stream* has one replica, and no Raft group or log. An *incarnation* is the random Raft id of one node's
//! store. A stream's first replicas use their nodes' incarnations as Raft ids. A later replica may have an id of its
//! own, so [`StreamEntry::rejoined`] records its incarnation.

use std::collections::{BTreeMap, BTreeSet};

use headwater_protocol::api::in_memory;
use serde::{Deserialize, Serialize};

use super::node::NodeName;
use crate::ids::{Generation, GroupId, LogIndex, NodeId, RaftNodeId, StreamId, Timestamp};

/// A stream's name within its account.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct StreamKey {
    /// The account. The default one is `$G`.
    pub account: String,
    /// The name.
    pub name: String,
}

impl StreamKey {
    /// A key from its parts.
    pub fn new(account: impl Into<String>, name: impl Into<String>) -> Self {
        Self { account: account.into(), name: name.into() }
    }
}

/// One replica of a stream.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Replica {
    /// The node it lives on.
    pub node: NodeName,
    /// Its Raft id in the stream's group. A replica that may have lost acknowledged entries gets a new one.
    pub raft_id: RaftNodeId,
}

/// A replica that was added after the stream's creation: a new one, or the replacement on the same node for one that
/// may have lost acknowledged entries.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Rejoined {
    /// The incarnation of the node.
    pub incarnation: RaftNodeId,
    /// It has caught up and was promoted to voter.
    pub votes: bool,
}

impl Rejoined {
    /// The node that the replica is on.
    #[doc(hidden)]
    pub fn node(&self) -> NodeId {
        NodeId::from_untyped(self.incarnation)
    }
}

/// Records that a stream left its previous group and continued from one replica's data: after a forced recovery, when
/// an R1 stream was scaled up, or when a stream was scaled down to R1.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Regrouped {
    /// The previous group.
    pub from: GroupId,
    /// That replica's Raft id in the previous group.
    pub source: RaftNodeId,
    /// The same replica's new Raft id. If the stream is replicated, this replica bootstraps the new group as its only
    /// voter.
    pub founder: RaftNodeId,
    /// The stream was R1, so it had a store and no Raft log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub had_no_log: bool,
}

impl Regrouped {
    /// Whether no replica had data to continue from. Only a stream that lives in memory starts again that way.
    #[doc(hidden)]
    pub fn starts_empty(&self) -> bool {
        self.source == self.founder
    }
}

/// The Kubernetes object that owns a stream.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Owner {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its uid: a recreated object is another owner.
    #[serde(default)]
    pub uid: Option<String>,
}

/// A stream's lifecycle state.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StreamState {
    /// It exists.
    #[default]
    Active,
    /// A removal record exists; nodes remove the data.
    Removing,
}

/// One stream.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct StreamEntry {
    /// The log index of its creation.
    pub id: StreamId,
    /// The Raft group that it lives in.
    pub group: GroupId,
    /// Account and name.
    pub key: StreamKey,
    /// Subject filters; never overlapping with those of another stream of the account.
    pub subjects: Vec<String>,
    /// Desired configuration as the JetStream API shows it, defaults filled in. The catalog keeps its
    /// [parsed form](super::ParsedConfig) too.
    pub config: serde_json::Value,
    /// Increases with every change of the configuration.
    pub generation: Generation,
    /// Its placement. The first replica is asked to lead.
    pub replicas: Vec<Replica>,
    /// Replicas that are being removed. They are members until the group has committed the membership change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<Replica>,
    /// Nodes whose replicas have left the group, and that may not have deleted the files yet.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub left: BTreeSet<NodeName>,
    /// The stream is down to one replica, which still runs the Raft group. It is not an R1 stream until it has left
    /// that group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_group: bool,
    /// The Kubernetes object that manages it, if any.
    #[serde(default)]
    pub owner: Option<Owner>,
    /// The replicas have changed since the stream's creation. Its group must then never be bootstrapped with the
    /// current ones: new members with empty stores could outvote the one that holds the data.
    #[serde(default)]
    pub replaced: bool,
    /// The members that were added after the stream's creation, with their incarnations and whether they vote yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rejoined: BTreeMap<RaftNodeId, Rejoined>,
    /// Set if the stream continued from one replica's data in a new group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regrouped: Option<Regrouped>,
    /// Its earlier groups, whose Raft logs are obsolete.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub past_groups: BTreeSet<GroupId>,
    /// When it was created, by log time. For a stream that lives in memory, when its group last started empty.
    pub created: Timestamp,
    /// Always [`StreamState::Active`] in [`super::Catalog::streams`].
    #[serde(default)]
    pub state: StreamState,
}

impl StreamEntry {
    /// Whether the stream has a Raft group and a Raft log. An R1 stream has neither.
    pub fn is_replicated(&self) -> bool {
        self.replicas.len() > 1 || self.keeps_group
    }

    /// Whether its messages and consumers are kept off the disk. This never changes.
    #[doc(hidden)]
    pub fn is_in_memory(&self) -> bool {
        self.config["metadata"][in_memory::KEY] == in_memory::ON
    }

    /// How many replicas its configuration asks for.
    pub fn wanted_replicas(&self) -> usize {
        let wanted = self.config.get("num_replicas").and_then(serde_json::Value::as_u64);
        wanted.and_then(|n| usize::try_from(n).ok()).map_or(self.replicas.len(), |n| n.max(1))
    }

    /// Its replicas, including those that are leaving.
    pub fn members(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().chain(&self.leaving)
    }

    /// Its replica on a node, even if that replica is leaving.
    pub fn replica_on(&self, node: &str) -> Option<&Replica> {
        self.members().find(|replica| replica.node.as_str() == node)
    }

    /// Which replica of this stream the node `name` must open in this `incarnation`. `found` is the Raft id in the
    /// files on its disk, if any. Unless this copy of the catalog `is_current`, files with an unexpected id may be
    /// newer than the copy, and must not be touched.
    pub fn at(&self, name: &str, incarnation: RaftNodeId, found: Option<RaftNodeId>, is_current: bool) -> PlacedHere {
        let placed = self.replica_on(name);
        let member = placed.filter(|replica| self.incarnation_of(replica) == incarnation).map(|r| r.raft_id);
        match (placed, member) {
            (_, Some(member)) if is_current || found == Some(member) => PlacedHere::Member(member),
            (None, _) if is_current => PlacedHere::Nothing,
            _ => PlacedHere::Unclear,
        }
    }

    /// The incarnation of the node that a replica is on.
    pub fn incarnation_of(&self, replica: &Replica) -> RaftNodeId {
        self.node_of(replica).untyped()
    }

    /// The node that a replica is on.
    #[doc(hidden)]
    pub fn node_of(&self, replica: &Replica) -> NodeId {
        self.rejoined.get(&replica.raft_id).map_or(NodeId::from_member_id(replica.raft_id), Rejoined::node)
    }
}

/// See [`StreamEntry::at`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PlacedHere {
    /// Open the replica with this Raft id. Files of another id are converted if the stream continues from them (see
    /// [`Regrouped`]), and are obsolete otherwise.
    Member(RaftNodeId),
    /// The node has no replica of the stream, and deletes any files of it.
    Nothing,
    /// Wait until this copy of the catalog has caught up, or until the replica is placed on the node's new store.
    Unclear,
}

/// The record that a stream was removed. It stays until every replica's node has reported that it deleted the data.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Removal {
    /// The stream as it was, `state` [`StreamState::Removing`].
    pub stream: StreamEntry,
    /// Index of the entry that removed it.
    pub index: LogIndex,
    /// When, by log time.
    pub removed: Timestamp,
    /// Nodes that have not yet reported the deletion.
    pub awaiting: BTreeSet<NodeName>,
}

/// What the catalog says about a stream's data on one node's disk.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Verdict {
    /// A replica belongs here.
    Keep,
    /// The stream exists but has no replica here: it has moved away, or has not arrived yet. This alone does not allow
    /// deleting the data; see [`StreamEntry::at`].
    NotPlacedHere,
    /// A removal record exists: remove the data.
    Removed,
    /// The catalog has no record of the stream. Keep the data, never serve it, and alert an administrator.
    Unknown,
}
