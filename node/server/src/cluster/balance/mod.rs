//! Runs the balancer: the catalog leader polls every node, plans with [`headwater_core::balance`], and asks the
//! leaders of the streams to make the moves.

pub(crate) mod holds;
pub(crate) mod mover;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use headwater_core::balance::{Balancer as Policy, NodeLoad, Pace, Reports};
use headwater_core::catalog::{CatalogRefusal, NodeName};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::NodeId;
use headwater_replica::Replica;
use headwater_transport::NodeTransport;

use self::holds::Holds;
use self::mover::Mover;
use crate::meta::formats::Formats;
use crate::meta::moves::NotReversible;
use crate::meta::nodes::Nodes;
use crate::meta::placer::Placer;
use crate::meta::{Meta, MetaError};
use crate::peer;
use crate::peer::requests::BalanceRequest;
use crate::peer::{CallError, Payload as _};
use crate::runtime::{Shutdown, blocking};
use crate::shard::leadership::{Leadership, TransferError};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Longer than a leadership transfer may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Concurrent moves. Each transfer is an election, which syncs the WAL on every replica.
const CONCURRENCY: usize = 32;

/// Plans moves while this node leads the catalog, and serves the requests of the catalog's leader.
pub(crate) struct Balancer {
    pub(crate) transport: NodeTransport,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) holds: Arc<Holds>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) placer: Arc<Placer>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) mover: Arc<Mover>,
}

impl Balancer {
    /// Runs until shutdown is requested.
    pub(crate) async fn run(self: Arc<Self>, shutdown: Shutdown) {
        let (mut policy, mut pace) = (Policy::default(), Pace::default());
        while shutdown.requested.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
            let is_enabled = self.mover.is_enabled() && self.formats.allows(FormatLevel::STREAM_FEATURES);
            if !is_enabled || !self.meta.leads() {
                (policy, pace) = Default::default();
                continue;
            }
            let (applied, streams) = self.meta.read(|c| (c.applied(), c.stream_count()));
            if !pace.take_poll((applied, self.nodes_up()), streams, self.now_ms()) {
                continue;
            }
            match self.round(&mut policy).await {
                Ok(0) => {}
                Ok(_) => pace.moved(self.now_ms()),
                Err(error) => tracing::debug!(%error, "balancing skipped: a node did not report"),
            }
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.nodes.uptime().as_millis()).unwrap_or(u64::MAX)
    }

    fn nodes_up(&self) -> BTreeMap<NodeName, NodeId> {
        let mut nodes: BTreeMap<NodeName, NodeId> =
            self.meta.read(|c| c.nodes().map(|node| (node.name.clone(), node.id())).collect());
        nodes.retain(|_, id| self.nodes.is_up(*id));
        nodes
    }

    pub(crate) async fn answer(&self, request: BalanceRequest) -> Result<Bytes, BalanceError> {
        match request {
            BalanceRequest::Report => {
                let load = self.mover.report().await;
                return Ok(blocking(move || load.encode()).await);
            }
            BalanceRequest::Move(planned) => self.mover.execute(&planned).await?,
            BalanceRequest::Pin { stream, term, expires } => self.holds.pin(stream, term, expires),
        }
        Ok(Bytes::new())
    }

    /// Transfers leadership on request, and pins the new leader so that the balancer does not undo the transfer. The
    /// pin lasts for the leader's whole term if `to` names it, and otherwise for [`holds::AFTER_TRANSFER`]. A transfer
    /// during a durability change, or below format level 3, pins nothing.
    pub(crate) async fn transfer_and_pin(&self, replica: &Replica, to: Option<&NodeName>) -> Result<(), TransferError> {
        let pins = self.formats.allows(FormatLevel::STREAM_FEATURES) && !mover::is_changing_durability(replica);
        self.leadership.transfer(replica, to).await?;
        let elected = replica.raft_state().and_then(|state| Some((state.leader?, state.term)));
        if let Some((leader, term)) = elected.filter(|_| pins) {
            let pin = BalanceRequest::Pin { stream: replica.spec().stream, term, expires: to.is_none() };
            if let Err(error) = self.ask(self.nodes.node_of(leader), pin).await {
                let stream = &replica.spec().name;
                tracing::warn!(stream, %error, "the new leader is not pinned: the balancer may move it");
            }
        }
        Ok(())
    }

    /// Returns how many moves were planned.
    async fn round(&self, policy: &mut Policy) -> Result<usize, BalanceError> {
        let nodes = self.nodes_up();
        if nodes.len() < 2 {
            return Ok(0);
        }
        let loads = try_join_all(nodes.values().map(|id| self.poll(*id))).await?;
        let reports: Reports = nodes.keys().cloned().zip(loads).collect();
        // Planning ranks every replica of every stream. The copy of the catalog shares its entries.
        let (mut planning, catalog, now) = (std::mem::take(policy), self.meta.read(Clone::clone), self.now_ms());
        let (mut moves, planning) = blocking(move || (planning.plan(&catalog, &reports, now), planning)).await;
        *policy = planning;
        moves.retain(|planned| {
            planned.replica_from.is_none() || !self.placer.lacks_storage(&planned.to, planned.stream)
        });
        for batch in moves.chunks(CONCURRENCY) {
            let asked =
                batch.iter().map(|planned| self.ask(nodes[&planned.leader], BalanceRequest::Move(planned.clone())));
            let results = join_all(asked).await;
            for (planned, result) in batch.iter().zip(&results) {
                if let Err(error) = result {
                    tracing::info!(stream = %planned.stream, to = %planned.to, %error, "a balancing move failed");
                }
                policy.record(planned, result.is_ok(), self.now_ms());
            }
            if results.iter().any(Result::is_err) {
                // The rest of the plan may be stale too.
                break;
            }
        }
        Ok(moves.len())
    }

    async fn poll(&self, node: NodeId) -> Result<NodeLoad, BalanceError> {
        let answer = self.ask(node, BalanceRequest::Report).await?;
        Ok(blocking(move || NodeLoad::decode(answer)).await.map_err(CallError::from)?)
    }

    async fn ask(&self, node: NodeId, request: BalanceRequest) -> Result<Bytes, BalanceError> {
        if node == self.nodes.own_id() {
            return self.answer(request).await;
        }
        Ok(peer::call(&self.transport, node, &request, REQUEST_TIMEOUT).await?)
    }
}

/// Why a report or a move failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BalanceError {
    #[error("the stream has no replica here")]
    NoReplica,
    #[error("the leader has changed")]
    LeaderChanged,
    #[error("balancing is paused")]
    Paused,
    #[error("the leader is pinned, or the target has fallen behind")]
    PinnedOrBehind,
    #[error("the target has too little memory for the replica")]
    NoMemory,
    #[error("{0} won the election instead")]
    OtherElected(String),
    #[error("the stream was deleted")]
    Deleted,
    #[error("another move is in progress")]
    MoveInProgress,
    #[error("the replicas have changed")]
    ReplicasChanged,
    #[error("the only replica is recovering or corrupt")]
    Unhealthy,
    #[error(transparent)]
    NotReversible(#[from] NotReversible),
    #[error(transparent)]
    Transfer(#[from] TransferError),
    #[error(transparent)]
    Rejected(#[from] CatalogRefusal),
    #[error(transparent)]
    Meta(#[from] MetaError),
    #[error(transparent)]
    Call(#[from] CallError),
}
