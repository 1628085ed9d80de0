//! An open member as its peers reach it, and the checks that their requests pass before openraft sees them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use headwater_core::codec::SharedReader;
use headwater_core::ids::{GroupId, RaftNodeId};
use headwater_storage::disk::Disk;
use headwater_transport::Kind;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::machine::{Raft, Replica};
use super::member_state::MemberState;
use super::network::RaftNet;
use super::timing::Timing;
use super::types::*;
use super::{codec, transfer};

const PRE_VOTE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a Raft request was not served.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotServed {
    #[error(transparent)]
    Malformed(#[from] codec::BadMessage),
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("{}", super::member_state::not_here(*.group, *.target))]
    NoMember { group: GroupId, target: RaftNodeId },
    #[error("the member has committed other entries")]
    Diverged,
    #[error("the replication stream has ended on this node")]
    StreamEnded,
    #[error("the replication stream has ended on this node, or its queue is full")]
    StreamFull,
    #[error("the group is slow to answer")]
    Slow,
    #[error("the keepalive session has ended on this node")]
    SessionEnded,
    #[error("this member leads, and holds its lease")]
    Leased,
    #[error("an election is waiting for a slow disk")]
    SlowElection,
    #[error("unknown raft request {}", *.0 as u8)]
    NotARequest(Kind),
}

/// This node's member of one open group.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) id: RaftNodeId,
    pub(super) kind: GroupKind,
    pub(super) raft: Raft,
    pub(super) replica: Arc<dyn Replica>,
    pub(super) shared: Arc<MemberState>,
    pub(super) incoming: Arc<Incoming>,
    pub(super) net: Arc<RaftNet>,
}

impl Member {
    /// Decodes a vote request. One that `doubt` forbids is replaced by a request that openraft rejects.
    pub(super) fn read_vote_request(&self, r: &mut SharedReader) -> Result<VoteRequest<TypeConfig>, codec::BadMessage> {
        let own = self.raft.metrics().borrow_watched().vote;
        Ok(self.shared.floor.screen(codec::read_vote_request(r, &own)?))
    }

    /// Sends a pre-vote request outside openraft's own elections. `None` if `voter` does not answer.
    pub(super) async fn ask_pre_vote(
        &self,
        group: GroupId,
        voter: RaftNodeId,
        request: &VoteRequest<TypeConfig>,
    ) -> Option<VoteResponse<TypeConfig>> {
        let node = self.net.node_of(group, voter)?;
        let mut out = BytesMut::from(&[group.get(), voter.get()].map(u64::to_le_bytes).concat()[..]);
        codec::put_vote_request(&mut out, request);
        let answer = self.net.transport.request(node, Kind::PreVote, &[out.freeze()], PRE_VOTE_TIMEOUT).await;
        codec::read_vote_response(&mut SharedReader::new(answer.ok()?)).ok()
    }

    /// Rejects a candidate while keepalives give this leader a lease that openraft knows nothing of. The leader's own
    /// vote could otherwise elect a rival during that lease. A leadership transfer is exempt, because its sender has
    /// given up the lease.
    pub(super) fn check_lease(&self, request: &VoteRequest<TypeConfig>) -> Result<(), NotServed> {
        let (contact, promised) =
            (self.shared.sleep.contact(), Duration::from_millis(Timing::of(self.kind).election_max));
        let is_leased = contact.quorum_acked.is_some_and(|at| at.elapsed() < promised)
            && self.raft.metrics().borrow_watched().current_term == contact.term.get();
        if is_leased && request.leadership_transfer_from.is_none() { Err(NotServed::Leased) } else { Ok(()) }
    }

    /// Fails, and notifies the replica, if one of the `ids` from a current leader conflicts with the entries that this
    /// member has committed. openraft would panic on such a request.
    pub(super) fn check_history(&self, vote: &Vote, ids: impl IntoIterator<Item = LogId>) -> Result<(), NotServed> {
        let (term, committed) = {
            let watch = self.raft.metrics();
            let metrics = watch.borrow_watched();
            (metrics.current_term, metrics.local_committed.max(metrics.last_applied))
        };
        let Some(committed) = committed.filter(|_| vote.leader_id().term >= term) else { return Ok(()) };
        // Log ids order by term first. An id at or below the committed index is greater only if its term is later,
        // which no committed entry at that index can have.
        if ids.into_iter().take_while(|id| id.index() <= committed.index()).any(|id| id > committed) {
            self.replica.diverged();
            return Err(NotServed::Diverged);
        }
        Ok(())
    }
}

/// A member's incoming snapshots. They share one staging directory, so only one is received at a time, and a newer
/// transfer cancels the one before it.
pub(super) struct Incoming {
    /// The directory in which they are assembled.
    pub(super) staging: std::path::PathBuf,
    /// The directory of the replica that they replace, if its blocks may be reused.
    pub(super) own_files: Option<std::path::PathBuf>,
    /// Cancels the newest transfer.
    pub(super) newest: Mutex<CancellationToken>,
    /// Held by the transfer that is using the staging directory.
    pub(super) turn: tokio::sync::Mutex<transfer::Reuse>,
}

impl Incoming {
    pub(super) fn new(staging: std::path::PathBuf, own_files: Option<std::path::PathBuf>) -> Arc<Self> {
        Arc::new(Self { staging, own_files, newest: Mutex::default(), turn: tokio::sync::Mutex::default() })
    }

    /// Removes the files of an incomplete transfer.
    pub(super) async fn clear(&self, disk: Arc<dyn Disk>, removals: &Semaphore) -> io::Result<()> {
        let _turn = self.turn.lock().await;
        let _permit = removals.acquire().await.map_err(io::Error::other)?;
        // The member was closed during the wait, and its successor may be using the directory.
        if self.newest.lock().is_cancelled() {
            return Ok(());
        }
        let staging = self.staging.clone();
        tokio::task::spawn_blocking(move || disk.remove_dir_all(&staging)).await.map_err(io::Error::other)?
    }
}
