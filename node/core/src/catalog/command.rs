//! The entries of the catalog's Raft log, and the responses to applying them. An entry is versioned JSON.
//!
//! An *incarnation* is the random Raft id of one node's store, and an *R1 stream* has one replica and no Raft group.
//! Where a command needs a format level, its proposer must check that: applying it does not.

use std::collections::BTreeSet;

use headwater_protocol::count::counted;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::fence::{FenceNumber, FenceRefusal};
use super::node::{Addresses, NodeName, NodeState};
use super::restore::RestoreCommand;
use super::stream::{Owner, Replica, StreamKey};
use super::topology::Topology;
use crate::format_level::FormatLevel;
use crate::ids::{Generation, GroupId, RaftNodeId, StreamId, Timestamp};

const VERSION: u32 = 1;

/// A command as it is stored in the Raft log.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct CatalogEntry {
    /// Format version; a node refuses to apply one that it does not know.
    version: u32,
    /// The proposing node's clock. It advances the catalog's log time, which is the highest such timestamp so far.
    pub ts: Timestamp,
    /// If given, the command is refused unless this fencing token is the newest and has not expired. Plain NATS clients
    /// send none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<FenceNumber>,
    /// What to do.
    pub command: CatalogCommand,
}

/// Bytes that are not a catalog entry of a known version.
#[derive(Debug, Error)]
pub enum MalformedCommand {
    /// The JSON is invalid, or has the wrong structure.
    #[error("malformed catalog entry")]
    Json(#[from] serde_json::Error),
    /// A command, or something in it, that this program does not know.
    #[error("a newer headwater wrote the catalog entry: {0}")]
    Newer(String),
    /// From a newer version of this program.
    #[error("catalog entry has version {found}, this program knows {VERSION}")]
    Version {
        /// The entry's version.
        found: u32,
    },
}

impl CatalogEntry {
    /// A command with the proposing node's time.
    pub fn new(ts: Timestamp, fence: Option<FenceNumber>, command: CatalogCommand) -> Self {
        Self { version: VERSION, ts, fence, command }
    }

    /// The bytes for the log.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("keys are strings, so this always serializes")
    }

    /// Reads bytes from the log.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedCommand> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let Versioned { version } = serde_json::from_slice(bytes)?;
        if version != VERSION {
            return Err(MalformedCommand::Version { found: version });
        }
        serde_json::from_slice(bytes).map_err(|error: serde_json::Error| {
            // serde's message is "unknown variant `x`, expected one of ...". Drop the list of variants.
            let text = error.to_string();
            match text.split_once(',') {
                Some((unknown, _)) if unknown.starts_with("unknown variant") => MalformedCommand::Newer(unknown.into()),
                _ => error.into(),
            }
        })
    }
}

/// What to do.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatalogCommand {
    /// Sets the cluster id, unless it is already set.
    InitCluster {
        /// A random id.
        cluster_id: String,
    },
    /// A node registers: when it first joins, after a restart, with a new disk, or with new addresses.
    RegisterNode {
        /// Its name.
        name: NodeName,
        /// Its incarnation. A new one retires the previous one permanently.
        incarnation: RaftNodeId,
        /// Where it listens.
        addresses: Addresses,
        /// The number of this boot, which increases with each boot of the incarnation.
        boot_epoch: u64,
        /// The number of the previous boot, according to the node's store. It exposes a store that was restored from an
        /// older copy; see [`super::Catalog::admits`].
        #[serde(default)]
        last_boot_epoch: Option<u64>,
        /// Labels.
        #[serde(default)]
        tags: BTreeSet<String>,
        /// Failure domain.
        #[serde(default)]
        zone: Option<String>,
    },
    /// Changes whether a node may get replicas.
    SetNodeState {
        /// The node.
        name: NodeName,
        /// The new state. `draining` requires enough other nodes for the streams. `removed` requires a draining node
        /// without replicas.
        state: NodeState,
    },
    /// Replaces the failure domains and tags assigned to a node. Needs format level 3.
    AssignTopology {
        /// The node.
        name: NodeName,
        /// The new assignment.
        topology: Topology,
    },
    /// Creates a stream; its id is the entry's log index.
    CreateStream {
        /// Account and name.
        key: StreamKey,
        /// Subject filters, defaults filled in.
        subjects: Vec<String>,
        /// The full configuration, defaults filled in.
        config: serde_json::Value,
        /// Its placement; see [`super::placement::place`].
        replicas: Vec<Replica>,
        /// The Kubernetes object that manages it.
        #[serde(default)]
        owner: Option<Owner>,
    },
    /// A step of a restore. Needs format level 3.
    Restore(RestoreCommand),
    /// Changes a stream's configuration.
    UpdateStream {
        /// The stream.
        id: StreamId,
        /// Subject filters.
        subjects: Vec<String>,
        /// The full new configuration.
        config: serde_json::Value,
        /// If given, the generation that the change was made against.
        #[serde(default)]
        expected_generation: Option<Generation>,
        /// If given, the new owner.
        #[serde(default)]
        owner: Option<Owner>,
    },
    /// Changes a stream's set of replicas. Its leader proposes this to scale the stream or to move a replica.
    ResizeStream {
        /// The stream.
        id: StreamId,
        /// The stream's current group. The command is refused if that has changed.
        from: GroupId,
        /// The new placement: the replicas that stay, unchanged, and new ones with new random Raft ids. For an R1
        /// stream all ids are new, and the existing replica bootstraps a Raft group.
        replicas: Vec<Replica>,
    },
    /// Leaving replicas have been removed from the stream's Raft group.
    MembersLeft {
        /// The stream.
        id: StreamId,
        /// Their Raft ids.
        raft_ids: BTreeSet<RaftNodeId>,
    },
    /// The last replica has persisted everything, and continues as an R1 stream without a Raft group.
    LeaveGroup {
        /// The stream.
        id: StreamId,
        /// The group.
        from: GroupId,
        /// The replica's new, random Raft id.
        to: RaftNodeId,
    },
    /// Moves replicas to the new stores of nodes whose disks were replaced.
    PlaceStream {
        /// The stream.
        id: StreamId,
        /// All replicas from now on, on the same nodes.
        replicas: Vec<Replica>,
    },
    /// A replica that may have lost acknowledged entries rejoins as a learner with a new Raft id.
    RejoinReplica {
        /// The stream.
        id: StreamId,
        /// The replica's node.
        node: NodeName,
        /// The replica's current Raft id.
        from: RaftNodeId,
        /// Its new Raft id, which is random and was never used before.
        to: RaftNodeId,
    },
    /// A new or rejoined replica has been promoted to voter.
    MemberVotes {
        /// The stream.
        id: StreamId,
        /// Its Raft id.
        raft_id: RaftNodeId,
    },
    /// Forced recovery: the stream has permanently lost its majority, and continues from one replica in a new Raft
    /// group, in which every member has a new id. Only an administrator requests this.
    RegroupStream {
        /// The stream.
        id: StreamId,
        /// The stream's current group. The command is refused if that has changed.
        from: GroupId,
        /// The member of that group to recover from.
        source: RaftNodeId,
        /// The replicas, on the same nodes, each under a new, random Raft id.
        replicas: Vec<Replica>,
    },
    /// An administrator has declared nodes permanently lost. Their incarnations are never valid again.
    LoseNodes {
        /// The incarnations.
        incarnations: BTreeSet<RaftNodeId>,
    },
    /// Allows newer formats to be written. Builds without format levels do not know this command, so it is proposed
    /// only when no node runs one.
    RaiseFormatLevel {
        /// The level; a lower one than the cluster's changes nothing.
        to: FormatLevel,
        /// The incarnations that have recorded on disk that their store may hold this level.
        ready: BTreeSet<RaftNodeId>,
    },
    /// Removes a stream, and creates the removal record that allows nodes to delete its data.
    RemoveStream {
        /// The stream.
        id: StreamId,
        /// If given, the owner that it must have.
        #[serde(default)]
        expected_owner: Option<Owner>,
    },
    /// A node has deleted its files of a stream that was removed or has moved away.
    ConfirmRemoval {
        /// The stream.
        id: StreamId,
        /// The node.
        node: NodeName,
    },
    /// Issues the next fence.
    AcquireFence {
        /// The name of the requester.
        holder: String,
        /// For how long, in nanoseconds.
        ttl_ns: u64,
    },
    /// Extends a fence.
    RenewFence {
        /// The number.
        number: FenceNumber,
        /// For how long from now on, in nanoseconds.
        ttl_ns: u64,
    },
    /// Releases a fence.
    ReleaseFence {
        /// The number.
        number: FenceNumber,
    },
}

/// What applying an entry did.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatalogResponse {
    /// Done, or nothing was left to do.
    Done,
    /// The cluster has this id, whether this entry or an earlier one set it.
    Cluster {
        /// The id.
        cluster_id: String,
    },
    /// A stream was created, or a restore has reserved its id.
    Created {
        /// Its id.
        id: StreamId,
        /// Its group.
        group: GroupId,
    },
    /// A stream with this name and an equal configuration exists, or the restore was already committed.
    Existing {
        /// Its id.
        id: StreamId,
    },
    /// The stream's configuration now has this generation.
    Updated {
        /// The generation.
        generation: Generation,
    },
    /// The stream is in this group now.
    Regrouped {
        /// The group.
        group: GroupId,
    },
    /// A fence was issued or extended.
    Fenced {
        /// Its number.
        number: FenceNumber,
        /// Until when, by log time.
        expires: Timestamp,
    },
    /// Nothing changed.
    Refused(CatalogRefusal),
}

/// Why an entry changed nothing.
#[derive(Clone, Debug, Eq, PartialEq, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatalogRefusal {
    /// The fence is not current.
    #[error(transparent)]
    Fence(#[from] FenceRefusal),
    /// JetStream 10058.
    #[error("stream name already in use with a different configuration")]
    StreamExists,
    /// JetStream 10059.
    #[error("stream not found")]
    StreamNotFound,
    /// JetStream 10065.
    #[error("subjects overlap with an existing stream")]
    SubjectsOverlap {
        /// The other stream's name.
        with: String,
    },
    /// A subject filter is invalid, or two of the stream's own filters overlap.
    #[error("invalid subject {subject:?}")]
    InvalidSubject {
        /// The filter.
        subject: String,
    },
    /// The change was made against another generation.
    #[error("stream has generation {current}, the change was made against {expected}")]
    WrongGeneration {
        /// The generation that the change expected.
        expected: Generation,
        /// The stream's generation.
        current: Generation,
    },
    /// The stream has another owner.
    #[error("stream has another owner")]
    WrongOwner,
    /// A replica is on an unknown or removed node, does not match that node's incarnation, or shares its node with
    /// another replica.
    #[error("node {node} can not hold this replica")]
    BadReplica {
        /// The node.
        node: NodeName,
    },
    /// If this voter rejoined as a learner too, the other voters would not be a majority of the stream's members.
    #[error("{rejoining} of its replicas are rejoining already")]
    TooManyRejoining {
        /// How many.
        rejoining: u64,
    },
    /// A stream needs at least one replica.
    #[error("no replicas given")]
    NoReplicas,
    /// The stream's replicas have changed since the proposal, or some are still leaving.
    #[error("the stream has other replicas")]
    StillReplicated,
    /// The stream has moved to another group meanwhile.
    #[error("stream is in group {current}")]
    WrongGroup {
        /// Its group.
        current: GroupId,
    },
    /// The node is not known.
    #[error("node {node} is not known")]
    NodeNotFound {
        /// The name.
        node: NodeName,
    },
    /// The incarnation was used before, by this node or another, or a replica's new Raft id is taken.
    #[error("incarnation {incarnation} was used before")]
    IncarnationReused {
        /// The incarnation.
        incarnation: RaftNodeId,
    },
    /// The catalog knows a boot of this incarnation that its store does not remember: the disk was rolled back.
    #[error("its store was restored from an older copy: the copy remembers boot {given}, and boot {known} was seen")]
    RolledBack {
        /// The boot that the store remembers.
        given: u64,
        /// The later boot that the catalog knows.
        known: u64,
    },
    /// An administrator has declared the incarnation lost, and the cluster has continued without it.
    #[error("it was declared lost, and the cluster continued without it")]
    NodeLost,
    /// The incarnation has left the cluster and was removed from it.
    #[error("it has left the cluster and was forgotten")]
    NodeForgotten,
    /// An active node cannot be removed: it must be drained first.
    #[error("node {node} has not been asked to leave the cluster")]
    NodeStays {
        /// The node.
        node: NodeName,
    },
    /// Streams need more replicas than there would be nodes.
    #[error("{}", too_few(*.remain, .streams, *.more))]
    TooFewNodes {
        /// Nodes that would be left.
        remain: u64,
        /// Some of those streams, with how many replicas each wants.
        streams: Vec<String>,
        /// How many more there are.
        more: u64,
    },
    /// The replica to recover from is not a member, or its store is gone.
    #[error("there is no replica {raft_id} to recover from")]
    NotAMember {
        /// Its Raft id.
        raft_id: RaftNodeId,
    },
    /// A node has not yet recorded on disk that its store may hold newer formats.
    #[error("node {node} is not ready for format level {level}")]
    NotReadyForLevel {
        /// The node.
        node: NodeName,
        /// The level.
        level: FormatLevel,
    },
    /// The node still holds replicas.
    #[error("node still holds {}", counted(streams, "stream"))]
    NodeInUse {
        /// How many.
        streams: u64,
    },
}

fn too_few(remain: u64, streams: &[String], more: u64) -> String {
    let remain = match remain {
        0 => "no other node".to_owned(),
        _ => counted(remain, "other node"),
    };
    let others = if more > 0 { format!(" and {more} more") } else { String::new() };
    match streams {
        [] => format!("{remain} would remain"),
        _ => format!("{remain} would remain, and streams need more: {}{others}", streams.join(", ")),
    }
}

impl CatalogRefusal {
    /// Whether this refusal is permanent for the node's store, so that the node can return only with a new one.
    pub fn is_final_for_the_disk(&self) -> bool {
        matches!(self, Self::RolledBack { .. } | Self::IncarnationReused { .. } | Self::NodeLost | Self::NodeForgotten)
    }

    /// The JetStream `err_code`, where there is one.
    pub fn err_code(&self) -> Option<u16> {
        match self {
            Self::StreamExists => Some(10058),
            Self::StreamNotFound => Some(10059),
            Self::SubjectsOverlap { .. } => Some(10065),
            Self::InvalidSubject { .. } => Some(10052),
            Self::BadReplica { .. } | Self::NoReplicas => Some(10005),
            _ => None,
        }
    }
}
