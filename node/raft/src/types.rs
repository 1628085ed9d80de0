//! openraft's type configuration, the types that this crate exposes in place of openraft's, and conversions between the
//! two.

use std::collections::BTreeSet;
use std::error::Error;

use bytes::Bytes;
use headwater_core::ids::{LogIndex, RaftNodeId, Term};
pub use headwater_core::rejoin::QUORUM_SILENT_MS;
use headwater_core::replica::leader_lease::QuorumContact;
use openraft::errors::RaftError;
use openraft::impls::leader_id_std;
use openraft::raft::responder::Responder;
use serde::{Deserialize, Serialize};

/// The application's part of a log entry: one encoded frame of a stream, or one encoded catalog command.
#[derive(Clone, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display("command of {} bytes", _0.len())]
pub struct Command(pub Bytes);

/// Recognized by its address, so no real command can be mistaken for it.
static UNREAD: [u8; 1] = [0];

impl Command {
    /// Stands in for a command that is only on disk, until the state machine reads it. See `log_reads`.
    pub(super) fn unread() -> Self {
        Self(Bytes::from_static(&UNREAD))
    }

    pub(super) fn is_unread(&self) -> bool {
        std::ptr::eq(&raw const *self.0, UNREAD.as_slice())
    }
}

/// The result of applying an entry. Empty for streams.
#[derive(Clone, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display("reply of {} bytes", _0.len())]
pub struct Reply(pub Bytes);

type Callback<T> = Box<dyn FnOnce(Option<T>) + Send>;

/// Calls back exactly once: with the result, or with `None` if openraft dropped the request unanswered.
pub struct CallbackResponder<T>(Option<Callback<T>>);

impl<T> CallbackResponder<T> {
    pub fn new(callback: impl FnOnce(Option<T>) + Send + 'static) -> Self {
        Self(Some(Box::new(callback)))
    }
}

impl<T> Drop for CallbackResponder<T> {
    fn drop(&mut self) {
        if let Some(callback) = self.0.take() {
            callback(None);
        }
    }
}

impl<T: Send + 'static> Responder<TypeConfig, T> for CallbackResponder<T> {
    fn on_complete(mut self, result: T) {
        if let Some(callback) = self.0.take() {
            callback(Some(result));
        }
    }
}

/// Standard Raft, with at most one leader in each term. Members are known by id only, and the catalog has their
/// addresses.
#[derive(Debug, Clone, Copy, Default, Eq, PartialEq, Ord, PartialOrd)]
pub struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Command;
    type R = Reply;
    type NodeId = u64;
    type Node = openraft::EmptyNode;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = openraft::Membership<u64, openraft::EmptyNode>;
    type MembershipEdit = openraft::ChangeMembers<u64, openraft::EmptyNode>;
    type Payload = openraft::EntryPayload<Command, Self::Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as openraft::vote::RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = crate::runtime::Runtime;
    type Responder<T>
        = CallbackResponder<T>
    where
        T: Send + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// Starts a task that calls openraft, on openraft's runtime.
pub(super) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    drop(<<TypeConfig as openraft::RaftTypeConfig>::AsyncRuntime as openraft::rt::AsyncRuntime>::spawn(task));
}

pub(super) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(super) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(super) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(super) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(super) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;

pub use headwater_core::ids::LogPosition as LogPos;

pub(crate) fn log_pos(term: u64, index: u64) -> LogPos {
    LogPos { term: Term::new(term), index: LogIndex::new(index) }
}

/// A group's membership and the entry that set it. Two configs mean a change is under way (joint consensus).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    pub at: Option<LogPos>,
    /// The sets of voters.
    pub configs: Vec<BTreeSet<RaftNodeId>>,
    /// All members: voters and learners.
    pub nodes: BTreeSet<RaftNodeId>,
}

impl Members {
    pub fn voters(&self) -> BTreeSet<RaftNodeId> {
        self.configs.iter().flatten().copied().collect()
    }

    /// Whether `id` is a voter and the membership is not joint. While it is joint, a promotion still depends on a
    /// quorum of the former voters.
    pub fn counts(&self, id: RaftNodeId) -> bool {
        matches!(&self.configs[..], [voters] if voters.contains(&id))
    }

    /// Whether `ids` include a majority of every set of voters.
    pub(crate) fn is_quorum(&self, ids: &BTreeSet<RaftNodeId>) -> bool {
        self.configs.iter().all(|voters| 2 * voters.intersection(ids).count() > voters.len())
    }

    pub fn is_joint(&self) -> bool {
        self.configs.len() > 1
    }
}

/// The position and membership of a snapshot. A snapshot that is sent to a peer is always the state at `persisted`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHead {
    pub at: LogPos,
    pub members: Members,
}

/// Whether a group replicates the catalog (`Meta`) or a stream. The catalog has shorter timeouts, because it must fail
/// over before the streams that wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupKind {
    Meta,
    Stream,
}

/// Why a change of members or of the leader failed.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The group is running, but this member does not lead it or another change is in progress.
    #[error("{0}")]
    Rejected(Box<dyn Error + Send + Sync>),
    /// The group's task has ended.
    #[error("{0}")]
    Stopped(Box<dyn Error + Send + Sync>),
}

impl<E: Error + Send + Sync + 'static> From<RaftError<TypeConfig, E>> for GroupError {
    fn from(error: RaftError<TypeConfig, E>) -> Self {
        match error {
            RaftError::APIError(error) => Self::Rejected(error.into()),
            RaftError::Fatal(error) => Self::Stopped(error.into()),
        }
    }
}

/// A member's role in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
    Stopped,
}

/// The part of [`GroupState`] that is cheap enough to read for every proposal.
#[derive(Clone, Copy, Debug)]
pub struct RoleState {
    pub role: Role,
    pub leader: Option<RaftNodeId>,
    pub term: Term,
    /// At the leader: milliseconds since it sent the last request that a quorum answered.
    pub quorum_ack_ms: Option<u64>,
}

/// The part of [`GroupState`] that is cheap enough to read for every group on every tick.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct LogState {
    pub leader: Option<RaftNodeId>,
    pub term: Term,
    pub accepted: LogIndex,
    pub committed: LogIndex,
    pub commit_known: bool,
    pub members: std::sync::Arc<Members>,
}

/// One reading of a group's Raft state.
#[derive(Clone, Debug)]
pub struct GroupState {
    pub role: Role,
    pub leader: Option<RaftNodeId>,
    pub term: Term,
    /// The last log entry (`accepted`), committed and applied indexes; 0 when there is none.
    pub accepted: LogIndex,
    pub committed: LogIndex,
    /// Whether `committed` comes from a leader that has committed an entry of its own term, and not just from this
    /// member's disk. Only such a leader knows all that its predecessors committed.
    pub commit_known: bool,
    pub applied: LogIndex,
    pub members: Members,
    /// At the leader: the last log index that each member, including the leader, is known to hold.
    pub matched: Vec<(RaftNodeId, LogIndex)>,
    /// At the leader: the members that hold an entry of its term, and therefore nothing that contradicts its log.
    pub in_term: BTreeSet<RaftNodeId>,
    /// At the leader: for each member, milliseconds since the last request that it answered was sent. A follower that
    /// never answered is absent, and the leader itself is listed too.
    pub heard_ms: Vec<(RaftNodeId, u64)>,
    /// At the leader: milliseconds since it sent the last request that a quorum answered.
    pub quorum_ack_ms: Option<u64>,
}

impl GroupState {
    #[doc(hidden)]
    pub fn quorum_contact(&self) -> QuorumContact {
        QuorumContact {
            is_leader: self.role == Role::Leader,
            voters: self.members.voters().len(),
            acked_ms_ago: self.quorum_ack_ms,
        }
    }

    /// Whether this member leads and a majority answers it. A leader without one does not step down by itself.
    pub fn leads_a_majority(&self) -> bool {
        let is_heard = self.quorum_ack_ms.is_some_and(|ms| ms < QUORUM_SILENT_MS);
        self.role == Role::Leader && (self.members.voters().len() == 1 || is_heard)
    }

    /// Whether the group has a leader that can commit entries, as far as this member knows.
    pub fn has_leader(&self) -> bool {
        match self.role {
            Role::Leader => self.leads_a_majority(),
            _ => self.leader.is_some(),
        }
    }
}

pub(super) fn to_log_id(pos: LogPos) -> LogId {
    LogId::new(pos.term.get().into(), pos.index.get())
}

pub(super) fn from_log_id(id: &LogId) -> LogPos {
    log_pos(id.committed_leader_id().term, id.index())
}

/// Member ids as openraft has them.
pub(super) fn to_raw(ids: &BTreeSet<RaftNodeId>) -> BTreeSet<u64> {
    ids.iter().map(|id| id.get()).collect()
}

pub(super) fn to_stored(members: &Members) -> StoredMembership {
    let configs = members.configs.iter().map(to_raw).collect();
    StoredMembership::new(
        members.at.map(to_log_id),
        openraft::Membership::new_with_defaults(configs, to_raw(&members.nodes)),
    )
}

pub(super) fn from_stored(stored: &StoredMembership) -> Members {
    Members {
        at: stored.log_id().as_ref().map(from_log_id),
        configs: stored
            .get_joint_config()
            .iter()
            .map(|ids| ids.iter().copied().map(RaftNodeId::new).collect())
            .collect(),
        nodes: stored.nodes().map(|(id, _)| RaftNodeId::new(*id)).collect(),
    }
}
