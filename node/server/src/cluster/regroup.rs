//! Forced recovery of a Raft group that has permanently lost its quorum.
//!
//! Such a group can neither elect a leader nor change its members. An administrator names the surviving nodes in an
//! [`Order`]. This module asks each member for the end of its Raft log, lets [`headwater_core::regroup`] choose the
//! *source*, which is the named member with the most recent log, and restarts the group from that log. Entries that the
//! source lacks are gone, even if they were acknowledged.
//!
//! A member that is not named may come back with its old log, and must not disturb the recovered group:
//!
//! - A stream gets a new group with new Raft ids, through a command in the catalog. No vote or entry of the old group
//!   reaches the new one. Every member's node gets a replica in the new group, named or not, and all but the source's
//!   start as learners.
//! - The catalog's Raft group must keep its group id, so the voters that are not named are *declared lost*: their node
//!   ids are banned permanently. A node id is the *incarnation* of a store, a random number chosen when the store is
//!   created, so such a node can return only with an empty store. The connected survivors record the ids in their *hard
//!   state* (the node's identity file, not Raft's vote). The source then appends a membership entry to its own log that
//!   makes it the only voter. Once it leads, [`super::members`] copies the ids to the catalog, for the survivors that
//!   were not connected.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use headwater_core::catalog::{CatalogCommand, CatalogRefusal, CatalogResponse, NodeName, StreamEntry};
use headwater_core::ids::{GroupId, LogIndex, LogPosition, NodeId, RaftNodeId};
use headwater_core::regroup::{Known, Member, Order, RegroupRefusal, check_source, decide};
use headwater_core::rejoin::Standing;
use headwater_raft::{GroupState, RaftGroup, Role, force_recovery};
use headwater_storage::identity::IdentityError;
use headwater_transport::NodeTransport;

use super::meta_member::MetaMember;
use crate::meta::nodes::Nodes;
use crate::meta::{Meta, MetaError};
use crate::peer::requests::{DeclareLost, MemberQuery, MemberReport};
use crate::runtime::{Shutdown, random_id, shared};
use crate::shard::{Handles, LocalStreams};
use crate::store::Store;
use crate::{meta, peer};

const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Bounds the test for a catalog quorum in [`ForcedRecovery::recover_stream`], but not the write that follows it.
/// Together with [`ASK_TIMEOUT`], this must be shorter than the timeout of the administrator's request.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(3);

/// Plans and runs forced recoveries. A node runs only one recovery of the catalog at a time.
pub(crate) struct ForcedRecovery {
    store: Arc<Store>,
    transport: NodeTransport,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    streams: Arc<LocalStreams>,
    meta_member: Arc<MetaMember>,
    shutdown: Shutdown,
    running: tokio::sync::Mutex<()>,
}

/// Why a forced recovery was rejected or failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ForcedRecoveryError {
    #[error("there is no group {0}; an earlier recovery may have given its stream a new group")]
    NoSuchGroup(GroupId),
    #[error("{0} has one replica, which needs no quorum")]
    OneReplica(String),
    #[error(transparent)]
    Refused(#[from] RegroupRefusal),
    #[error(transparent)]
    Catalog(#[from] MetaError),
    #[error(transparent)]
    RejectedByCatalog(CatalogRefusal),
    #[error("{0} could not record the lost nodes: {1}")]
    NotDeclared(NodeName, String),
    #[error("the Raft log could not be changed: {0}")]
    Log(String),
    #[error("another forced recovery is in progress")]
    Busy,
    #[error("the catalog has no quorum either, and must be recovered first: --catalogue, or --all for everything")]
    NoMajority,
}

/// Which member a group is recovered from, and what may be lost. A dry run reports this and changes nothing.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The node whose Raft log the group restarts from.
    pub(crate) source: NodeName,
    pub(crate) source_id: RaftNodeId,
    /// Where the source's log ends, and what is known about the entries that it lacks.
    pub(crate) known: Known,
    /// The nodes of the members that the order does not name. A recovery of the catalog bans them. A recovery of a
    /// stream gives up only their logs: they get replicas in the new group too.
    pub(crate) given_up: Vec<NodeName>,
}

impl ForcedRecovery {
    pub(crate) fn new(handles: &Handles, meta_member: &Arc<MetaMember>) -> Arc<Self> {
        let Handles { store, transport, meta, nodes, streams, shutdown, .. } = handles;
        shared!(Self { store, transport, meta, nodes, streams, meta_member, shutdown, running: Default::default() })
    }

    /// Describes this node's member of `group`, for the node that plans a recovery. Its [`Standing`] says whether the
    /// member's log is usable and where it ends, and is `None` if there is no member to report on.
    pub(crate) fn report(&self, group: GroupId) -> MemberReport {
        let (standing, raft) =
            if group == meta::GROUP { self.meta_member_state() } else { self.stream_member_state(group) };
        let state = raft.as_ref().map(RaftGroup::state);
        MemberReport {
            standing,
            committed: state.as_ref().map_or(LogIndex::new(0), |state| state.committed),
            heard_ms: raft.zip(state).and_then(|(raft, state)| heard_ms(&raft, &state)),
        }
    }

    /// Finds the stream that `group` replicates, and plans its recovery. Changes nothing.
    pub(crate) async fn plan_stream(
        &self,
        group: GroupId,
        order: &Order,
    ) -> Result<(StreamEntry, Plan), ForcedRecoveryError> {
        let entry = self.meta.read(|c| c.streams().find(|s| s.group == group).cloned());
        let entry = entry.ok_or(ForcedRecoveryError::NoSuchGroup(group))?;
        if !entry.is_replicated() {
            return Err(ForcedRecoveryError::OneReplica(entry.key.name));
        }
        let members: Vec<_> = entry.members().map(|r| (r.node.clone(), r.raft_id, entry.node_of(r))).collect();
        let plan = self.plan(group, &members, order).await?;
        check_source(&entry, &plan.source, plan.known.last)?;
        Ok((entry, plan))
    }

    /// Moves the stream to a new Raft group that starts from the plan's source. Returns the new group's id.
    pub(crate) async fn recover_stream(
        &self,
        entry: &StreamEntry,
        plan: &Plan,
    ) -> Result<GroupId, ForcedRecoveryError> {
        // A catalog leader without a quorum would append the command, and commit it when its peers return, long after
        // the request has failed. So first test for a quorum with `InitCluster`, which is a no-op once the cluster
        // exists.
        let probe = CatalogCommand::InitCluster { cluster_id: self.nodes.cluster_id().ok_or(MetaError::NoLeader)? };
        let probed = tokio::time::timeout(CATALOG_TIMEOUT, self.meta.write(None, probe)).await;
        if !matches!(probed, Ok(Ok(_))) {
            return Err(ForcedRecoveryError::NoMajority);
        }
        match self.meta.write(None, entry.regroup(plan.source_id, plan.known.last, random_id)).await? {
            CatalogResponse::Regrouped { group } => {
                tracing::warn!(
                    stream = entry.key.name,
                    from = %entry.group,
                    %group,
                    source = %plan.source,
                    last = %plan.known.last.index,
                    missing = plan.known.missing(),
                    lost = plan.known.may_be_lost(),
                    "an administrator recovered the stream from one replica"
                );
                Ok(group)
            }
            CatalogResponse::Refused(why) => Err(ForcedRecoveryError::RejectedByCatalog(why)),
            other => Err(MetaError::Unknown(format!("{other:?}")).into()),
        }
    }

    /// Plans the recovery of the catalog's Raft group. Changes nothing.
    pub(crate) async fn plan_catalog(&self, order: &Order) -> Result<Plan, ForcedRecoveryError> {
        let state = self.meta.state().ok_or(ForcedRecoveryError::NoSuchGroup(meta::GROUP))?;

        let voters = state.members.voters().into_iter();
        let members: Vec<_> =
            voters.map(|id| (NodeName::new(self.nodes.label(id)), id, NodeId::from_member_id(id))).collect();
        self.plan(meta::GROUP, &members, order).await
    }

    /// Restarts the catalog's Raft group with this node, which must be the plan's source, as its only voter. Every
    /// voter that `order` does not name is permanently declared lost. The other named voters become learners, until
    /// [`super::members`] promotes them again.
    ///
    /// The bans are saved before the log changes, so this node never leads the recovered group while it still accepts a
    /// lost node. A crash or an error before the membership entry is fsynced leaves the old membership, any bans saved
    /// so far and perhaps a higher term, and the administrator must repeat the request. Once the entry is fsynced, a
    /// restart completes the recovery, because Raft reads its membership from the log.
    pub(crate) async fn recover_catalog(&self, plan: &Plan, order: &Order) -> Result<(), ForcedRecoveryError> {
        let _exclusive = self.running.try_lock().map_err(|_| ForcedRecoveryError::Busy)?;
        let state = self.meta.state().ok_or(ForcedRecoveryError::NoSuchGroup(meta::GROUP))?;
        let is_named = |id: &RaftNodeId| {
            self.nodes.name_of(*id).is_some_and(|name| order.named.iter().any(|n| n.as_str() == name))
        };
        let own = self.nodes.own_id().member_id();
        let stays = |id: &RaftNodeId| *id == own || is_named(id);
        let lost: BTreeSet<RaftNodeId> = state.members.voters().into_iter().filter(|id| !stays(id)).collect();
        // Learners stay members. One that is down learns of the recovery when it reconnects.
        let survivors: BTreeSet<RaftNodeId> =
            state.members.nodes.iter().copied().filter(|id| !lost.contains(id)).collect();
        self.declare_lost(&survivors, &lost).await?;
        tracing::warn!(
            last = %plan.known.last.index,
            missing = plan.known.missing(),
            lost = plan.known.may_be_lost(),
            given_up = ?plan.given_up,
            "an administrator is recovering the catalog from this node"
        );
        // Raft must not run while its log is written directly. The member is reopened even if that write fails.
        self.meta.stop_member().await;
        self.meta.replica().reopen();
        let wal = self.store.wal().clone();
        let changed = tokio::task::spawn_blocking(move || {
            let vote = wal.group(meta::GROUP).and_then(|log| log.vote);
            force_recovery::force_single_voter(&wal, meta::GROUP, own, &survivors, vote)
        })
        .await;
        if let Err(error) = self.meta_member.open().await {
            tracing::error!(%error, "the catalog cannot be reopened: this node restarts");
            self.shutdown.restart();
        }
        self.meta.replica().notify_changed();
        let changed = changed.map_err(|e| ForcedRecoveryError::Log(e.to_string()))?;
        changed.map(|_at| ()).map_err(|e| ForcedRecoveryError::Log(e.to_string()))
    }

    /// Serves the source's request to ban the lost nodes: saves their ids in this node's hard state, after which this
    /// node rejects their handshakes and ignores their frames. This cannot be undone.
    pub(crate) async fn record_lost(&self, DeclareLost(lost): DeclareLost) -> Result<(), RecordLostError> {
        if lost.contains(&self.nodes.own_id().untyped()) {
            return Err(RecordLostError::NamesThisNode);
        }
        tracing::warn!(?lost, "an administrator has declared these incarnations lost");
        Ok(self.store.update_identity(move |identity| identity.declare_lost(&lost)).await?)
    }

    fn meta_member_state(&self) -> (Option<Standing>, Option<RaftGroup>) {
        if self.meta.replica().failure().is_some() {
            return (Some(Standing::Damaged), None);
        }
        let raft = self.meta.raft();
        let standing = raft.as_ref().map(|raft| match raft.state().members.voters().contains(&raft.raft_id()) {
            // `decide` reads only `last`. The two flags serve the rejoin and repair of stream replicas.
            true => Standing::Sound { last: self.log_end(meta::GROUP), repairing: false, leads: false },
            false => Standing::Rejoining,
        });
        (standing, raft)
    }

    fn stream_member_state(&self, group: GroupId) -> (Option<Standing>, Option<RaftGroup>) {
        let own_member = |entry: &StreamEntry| Some((entry.id, entry.replica_on(self.nodes.own_name())?.raft_id));
        let Some((stream, member)) = self.meta.read(|c| own_member(c.streams().find(|s| s.group == group)?)) else {
            return (None, None);
        };
        let raft = self.streams.routes().replica(stream).filter(|replica| !replica.is_stopped()).and_then(|r| r.raft());
        // The source of an earlier recovery cannot be that of the next one until its files have moved to this group.
        (self.streams.replicas().standing_as(stream, member), raft)
    }

    fn log_end(&self, group: GroupId) -> LogPosition {
        self.store.wal().group(group).and_then(|log| log.last).unwrap_or_default()
    }

    /// Asks each member for its state. `members` holds the node name, Raft id and node id of each. A member that does
    /// not answer has no report.
    async fn ask(
        &self,
        group: GroupId,
        members: &[(NodeName, RaftNodeId, NodeId)],
    ) -> Vec<(Member, Option<MemberReport>)> {
        let asked = members.iter().map(|(name, raft_id, node)| async {
            let reply = if *node == self.nodes.own_id() {
                Some(self.report(group))
            } else {
                peer::call(&self.transport, *node, &MemberQuery(group), ASK_TIMEOUT).await.ok()
            };
            let is_up = self.nodes.is_up(*node);
            let standing = reply.and_then(|reply: MemberReport| reply.standing);
            (Member { node: name.clone(), raft_id: *raft_id, is_up, standing }, reply)
        });
        join_all(asked).await
    }

    /// Asks the members for their state, and chooses the source.
    async fn plan(
        &self,
        group: GroupId,
        members: &[(NodeName, RaftNodeId, NodeId)],
        order: &Order,
    ) -> Result<Plan, ForcedRecoveryError> {
        let replies = self.ask(group, members).await;
        let candidates: Vec<Member> = replies.iter().map(|(member, _)| member.clone()).collect();
        let (source_id, last) = decide(&candidates, order)?;
        let source = candidates.iter().find(|member| member.raft_id == source_id).map(|member| member.node.clone());
        let of_source = replies.iter().find(|(member, _)| member.raft_id == source_id).and_then(|(_, reply)| *reply);
        // Any member may know of a commit that the source has not seen.
        let committed = replies
            .iter()
            .filter_map(|(_, reply)| reply.map(|reply| reply.committed))
            .max()
            .unwrap_or(LogIndex::new(0));
        let given_up = candidates.iter().filter(|member| !order.named.contains(&member.node));
        Ok(Plan {
            source: source.unwrap_or_else(|| NodeName::new("?")),
            source_id,
            known: Known { last, committed, heard_ms: of_source.and_then(|reply| reply.heard_ms) },
            given_up: given_up.map(|member| member.node.clone()).collect(),
        })
    }

    /// Has every surviving node that is connected record the lost nodes in its hard state, and fails if one does not.
    /// This node does so last.
    async fn declare_lost(
        &self,
        survivors: &BTreeSet<RaftNodeId>,
        lost: &BTreeSet<RaftNodeId>,
    ) -> Result<(), ForcedRecoveryError> {
        let request = &DeclareLost(lost.clone());
        let nodes = survivors.iter().copied().map(NodeId::from_member_id);
        let calls = nodes.filter(|node| self.nodes.is_linked(*node)).map(|node| async move {
            let answer = peer::call(&self.transport, node, request, ASK_TIMEOUT).await;
            let name = self.nodes.node_label(node);
            answer.map_err(|e| ForcedRecoveryError::NotDeclared(NodeName::new(name), e.to_string()))
        });
        for result in join_all(calls).await {
            result?;
        }
        let own = NodeName::new(self.nodes.own_name().to_owned());
        let lost = lost.clone();
        let declared = self.store.update_identity(move |identity| identity.declare_lost(&lost)).await;
        declared.map_err(|e| ForcedRecoveryError::NotDeclared(own, format!("{e:#}")))
    }
}

/// Milliseconds since the member last heard from a quorum, if it leads, or from a leader. The other members may have
/// acknowledged entries since then, which this member would lack.
fn heard_ms(raft: &RaftGroup, state: &GroupState) -> Option<u64> {
    let led = state.quorum_ack_ms.filter(|_| state.role == Role::Leader);
    let followed = raft.leader_heard().map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX));
    led.into_iter().chain(followed).min()
}

/// Why a node did not record the lost nodes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordLostError {
    #[error("the list of lost nodes includes this node")]
    NamesThisNode,
    #[error(transparent)]
    NotSaved(#[from] IdentityError),
}
