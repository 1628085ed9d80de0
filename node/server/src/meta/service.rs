//! Access to the catalog. Reads use the local replica, and writes go to the leader, which may be another node. A read
//! may therefore be stale, unless [`Meta::has_leader_lease`] holds.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_core::backoff::Backoff;
use headwater_core::catalog::{
    Catalog, CatalogCommand, CatalogEntry, CatalogResponse, FenceNumber, ParsedConfig, StreamEntry, StreamKey,
    UnreadableConfig,
};
use headwater_core::ids::{Account, NodeId, StreamId};
use headwater_raft::{GroupState, RaftGroup, Role, WriteError};
use headwater_transport::{NodeTransport, Rejection};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::replica::MetaReplica;
use crate::peer;
use crate::peer::requests::{CatalogWrite, CatalogWritten};
use crate::runtime::{TimeSlice, confirm_lease};

/// How long a write waits for a leader, and for a remote leader's answer. A write that this node proposes as the leader
/// has no timeout.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(100);
const APPLY_POLL: Duration = Duration::from_millis(2);

/// Streams that a scan visits under the lock at a time.
const SCAN_CHUNK: usize = 64;

/// Why a catalog write returned no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MetaError {
    #[error("the catalog has no leader")]
    NoLeader,
    /// The command may have been applied, or may still be.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}

/// The local replica of the catalog, and its Raft member.
pub(crate) struct Meta {
    replica: Arc<MetaReplica>,
    /// The Raft member, and the token that ends its supervisor task.
    raft: Mutex<Option<(RaftGroup, CancellationToken)>>,
    /// Shared by every proposal until it is answered. [`Meta::write_from_latest`] takes it exclusively.
    proposals: tokio::sync::RwLock<()>,
    transport: NodeTransport,
}

impl Meta {
    pub(crate) fn new(replica: Arc<MetaReplica>, transport: NodeTransport) -> Self {
        Self { replica, raft: Mutex::default(), proposals: tokio::sync::RwLock::default(), transport }
    }

    /// Registers the running Raft member. [`Meta::stop_member`] cancels the returned token.
    pub(crate) fn started(&self, raft: RaftGroup) -> CancellationToken {
        let closed = CancellationToken::new();
        let before = self.raft.lock().replace((raft, closed.clone()));
        assert!(before.is_none(), "the meta member was started twice");
        closed
    }

    /// Stops the Raft member, so that it can be reopened.
    pub(crate) async fn stop_member(&self) {
        let stopped = self.raft.lock().take();
        if let Some((raft, closed)) = stopped {
            closed.cancel();
            raft.shutdown().await;
        }
    }

    pub(crate) fn raft(&self) -> Option<RaftGroup> {
        self.raft.lock().as_ref().map(|(raft, _)| raft.clone())
    }

    pub(crate) fn state(&self) -> Option<GroupState> {
        self.raft().map(|raft| raft.state())
    }

    pub(crate) fn leads(&self) -> bool {
        self.state().is_some_and(|s| s.role == Role::Leader)
    }

    /// Whether this node leads, no other node can, and its catalog has every acknowledged change. Only then can it be
    /// sure that a stream does not exist.
    pub(crate) fn has_leader_lease(&self) -> bool {
        self.raft().is_some_and(|raft| {
            let (state, lease_ms) = raft.state_and_lease_ms();
            // An entry of the leader's own term follows everything that earlier leaders committed.
            let has_applied = self.replica.applied().is_some_and(|at| at.term == state.term);
            let leads = state.role == Role::Leader && !raft.has_given_up_lease(state.term);
            leads && state.commit_known && lease_ms > 0 && has_applied
        })
    }

    /// As [`Meta::has_leader_lease`], but waits out a short lapse of the followers' promises.
    pub(crate) async fn confirms_lease(&self) -> bool {
        confirm_lease(|| self.has_leader_lease(), || self.raft()).await
    }

    /// The leader's node.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.state().and_then(|s| s.leader).map(NodeId::from_member_id)
    }

    pub(crate) fn read<T>(&self, f: impl FnOnce(&Catalog) -> T) -> T {
        self.replica.read(f)
    }

    pub(crate) fn replica(&self) -> &Arc<MetaReplica> {
        &self.replica
    }

    pub(crate) fn raft_if_leader(&self) -> Option<RaftGroup> {
        self.raft().filter(|_| self.leads())
    }

    /// Looks up a stream in the catalog. Unlike the routing table, that includes streams that were only just created.
    pub(crate) fn stream_id(&self, account: &Account, name: &str) -> Option<StreamId> {
        self.read(|c| c.stream_by_name(&StreamKey::new(account.as_str(), name)).map(|entry| entry.id))
    }

    /// The parsed configuration of an entry that was read from the catalog.
    pub(crate) fn config_in(&self, entry: &StreamEntry) -> Result<Arc<ParsedConfig>, UnreadableConfig> {
        self.read(|c| c.config_in(entry))
    }

    /// The configuration of a stream, or `None` if there is no such stream.
    pub(crate) fn config_named(
        &self,
        account: &Account,
        name: &str,
    ) -> Result<Option<Arc<ParsedConfig>>, UnreadableConfig> {
        let key = StreamKey::new(account.as_str(), name);
        self.read(|c| c.stream_by_name(&key).map(|entry| c.config_in(entry))).transpose()
    }

    /// Whether the stream never replies to publishers, because the reply subject is meant for a service.
    pub(crate) fn is_no_ack(&self, stream: StreamId) -> bool {
        self.read(|c| c.is_no_ack(stream))
    }

    /// Collects what `pick` returns for every stream, and lets other tasks run in between. Ids only grow, so a stream
    /// that is created meanwhile is included.
    pub(crate) async fn scan_streams<T>(&self, mut pick: impl FnMut(&Catalog, &StreamEntry) -> Option<T>) -> Vec<T> {
        let (mut picked, mut next, mut slice) = (Vec::new(), Some(StreamId::new(0)), TimeSlice::start());
        while let Some(first) = next {
            slice.yield_if_spent().await;
            next = self.read(|catalog| {
                let mut streams = catalog.streams_from(first);
                picked.extend(streams.by_ref().take(SCAN_CHUNK).filter_map(|stream| pick(catalog, stream)));
                streams.next().map(|stream| stream.id)
            });
        }
        picked
    }

    /// Proposes a command at the leader, and returns the result of applying it there. The local replica may not have
    /// applied it yet. With a `fence` (a fencing token), the catalog refuses the command unless that token is still
    /// valid.
    pub(crate) async fn write(
        &self,
        fence: Option<FenceNumber>,
        command: CatalogCommand,
    ) -> Result<CatalogResponse, MetaError> {
        self.write_via(fence, command).await.map(|(response, _)| response)
    }

    /// As [`Meta::write`], and also returns the node that has applied the command, unless that is this one.
    pub(crate) async fn write_via(
        &self,
        fence: Option<FenceNumber>,
        command: CatalogCommand,
    ) -> Result<(CatalogResponse, Option<NodeId>), MetaError> {
        let deadline = tokio::time::Instant::now() + WRITE_TIMEOUT;
        let mut backoff = Backoff::new(Duration::from_millis(2), RETRY);
        loop {
            match self.write_once(encode(fence, command.clone())).await {
                Ok((body, leader)) => return Ok((decode(&body)?, leader)),
                Err(MetaError::NoLeader) if tokio::time::Instant::now() < deadline => {
                    tokio::time::sleep(backoff.advance()).await;
                }
                Err(e) => return Err(e),
            }
        }
    }

    /// As [`Meta::write`], but fails unless this node leads. The local replica has then applied the command on return.
    pub(crate) async fn write_as_leader(
        &self,
        fence: Option<FenceNumber>,
        command: CatalogCommand,
    ) -> Result<CatalogResponse, MetaError> {
        let raft = self.raft_if_leader().ok_or(MetaError::NoLeader)?;
        decode(&self.write_here(&raft, encode(fence, command)).await?)
    }

    /// As [`Meta::write_as_leader`], for a command that `derive` makes from the catalog. No other command is applied in
    /// between. Returns `None` if there is nothing to propose.
    pub(crate) async fn write_from_latest(
        &self,
        derive: impl FnOnce(&Catalog) -> Option<CatalogCommand>,
    ) -> Result<Option<CatalogResponse>, MetaError> {
        let raft = self.raft_if_leader().ok_or(MetaError::NoLeader)?;
        let drained = async {
            let exclusive = self.proposals.write().await;
            // The log can still hold entries of an earlier leader, or of a caller that has stopped waiting.
            while self.replica.applied().is_none_or(|at| at.index < raft.log_state().accepted) {
                tokio::time::sleep(APPLY_POLL).await;
            }
            exclusive
        };
        let _exclusive = timeout(WRITE_TIMEOUT, drained).await.map_err(|_| MetaError::NoLeader)?;
        let Some(command) = self.read(derive) else { return Ok(None) };
        decode(&propose(&raft, encode(None, command)).await?).map(Some)
    }

    async fn write_once(&self, entry: Bytes) -> Result<(Bytes, Option<NodeId>), MetaError> {
        let raft = self.raft().ok_or(MetaError::NoLeader)?;
        if self.leads() {
            return Ok((self.write_here(&raft, entry).await?, None));
        }
        let leader = self.leader().ok_or(MetaError::NoLeader)?;
        match peer::call(&self.transport, leader, &CatalogWrite(entry), WRITE_TIMEOUT).await {
            Ok(CatalogWritten::Applied(response)) => Ok((response, Some(leader))),
            Ok(CatalogWritten::NotLeader) => Err(MetaError::NoLeader),
            Err(e) => Err(MetaError::Unknown(e.to_string())),
        }
    }

    async fn write_here(&self, raft: &RaftGroup, entry: Bytes) -> Result<Bytes, MetaError> {
        // A leader that has lost its majority can hold the lock until it hears from it again.
        let _shared = timeout(WRITE_TIMEOUT, self.proposals.read()).await.map_err(|_| MetaError::NoLeader)?;
        propose(raft, entry).await
    }

    /// Proposes an entry that another node forwarded.
    pub(crate) async fn serve_write(&self, CatalogWrite(entry): CatalogWrite) -> Result<CatalogWritten, Rejection> {
        let Some(raft) = self.raft() else { return Ok(CatalogWritten::NotLeader) };
        match self.write_here(&raft, entry).await {
            Ok(response) => Ok(CatalogWritten::Applied(response)),
            Err(MetaError::NoLeader) => Ok(CatalogWritten::NotLeader),
            Err(MetaError::Unknown(why)) => Err(Rejection::failed(why)),
        }
    }

    /// The ids of the nodes that are neither removed nor lost.
    pub(crate) fn current_nodes(&self) -> BTreeSet<NodeId> {
        self.read(|c| {
            c.nodes()
                .filter(|n| n.state != headwater_core::catalog::NodeState::Removed && !n.is_lost())
                .map(|n| n.id())
                .collect()
        })
    }
}

async fn propose(raft: &RaftGroup, entry: Bytes) -> Result<Bytes, MetaError> {
    // Without a majority, or as a former leader whose disk hangs, this member would wait for as long as that lasts.
    let deposed = async {
        tokio::time::sleep(WRITE_TIMEOUT).await;
        while raft.state().leads_a_majority() {
            tokio::time::sleep(RETRY).await;
        }
    };
    let written = tokio::select! {
        biased;
        written = raft.write(entry) => written,
        () = deposed => Err(WriteError::Unknown("this node no longer leads a majority".to_owned())),
    };
    match written {
        Ok(body) => Ok(body),
        Err(WriteError::NotLeader) => Err(MetaError::NoLeader),
        Err(WriteError::Unknown(why)) => Err(MetaError::Unknown(why)),
    }
}

fn encode(fence: Option<FenceNumber>, command: CatalogCommand) -> Bytes {
    CatalogEntry::new(headwater_host::clock::now(), fence, command).encode().into()
}

fn decode(response: &[u8]) -> Result<CatalogResponse, MetaError> {
    serde_json::from_slice(response).map_err(|e| MetaError::Unknown(e.to_string()))
}
