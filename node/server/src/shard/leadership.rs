//! Planned leadership transfers that publishers and ordered consumers do not notice.
//!
//! A plain Raft transfer would fail the publishes that are in flight. So the leader first pauses the stream:
//!
//! 1. Every node holds new requests for the stream (see [`super::pauses`]).
//! 2. The leader answers the requests that are in flight.
//! 3. Leadership moves, and the *open batches* (unfinished atomic and fast-ingest batch publishes) are sent to the new
//!    leader. From format level 4, so are the waiting pulls of consumers without acks.
//! 4. The pause ends, and the held requests go to the new leader.
//!
//! No publish is sent twice, so a step that times out cannot cause a duplicate. The transfer is safe without the pause,
//! which only avoids failed publishes. Below format level 3 there is no pause.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use headwater_core::catalog::NodeName;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{NodeId, RaftNodeId, Term};
use headwater_raft::{RaftGroup, Role};
use headwater_replica::Replica;
use headwater_transport::{Kind, NodeTransport};

use super::pauses::{Pause, Pauses};
use super::routes::Routes;
use super::threads::Threads;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::peer;
use crate::peer::messages::{LeaderAnnouncement, Leads};
use crate::runtime::{Shutdown, TimeSlice};

/// Leadership must have moved within this time.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a transfer checks that the successor is still up.
const SUCCESSOR_POLL: Duration = Duration::from_millis(50);
/// How many transfers run at once when a node transfers all its streams.
const CONCURRENT_TRANSFERS: usize = 32;
/// The same on a node that is unfit to lead, whose transfers mostly wait and whose streams may not be served meanwhile.
const UNFIT_CONCURRENT_TRANSFERS: usize = 128;
/// The limit for one step. A step that times out before the pause fails the transfer. After the pause has begun, the
/// transfer continues without the step, because a leader with a stalled disk or peer must still step down.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit for all steps between the start of the pause and the transfer. Held publishes expire after 4 s.
const QUIESCE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The same on a node that is unfit to lead, where those steps may be waiting for the faulty disk or link.
const UNFIT_QUIESCE_TIMEOUT: Duration = Duration::from_millis(100);
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(20);

/// Announces and transfers the leadership of groups.
#[derive(Clone)]
pub(crate) struct Leadership {
    pub(crate) transport: NodeTransport,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) pauses: Arc<Pauses>,
    pub(crate) threads: Arc<Threads>,
    pub(crate) shutdown: Shutdown,
}

/// Why a transfer failed. Leadership may move all the same: see [`TransferError::is_in_doubt`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error("a stream with one replica cannot transfer leadership; add replicas first")]
    NotReplicated,
    #[error("no follower that is up can take over")]
    NoSuccessor,
    #[error("the chosen follower is too far behind")]
    SuccessorBehind,
    #[error("the chosen follower is down or stopping")]
    SuccessorGone,
    #[error("the chosen follower went down or began to stop during the transfer")]
    SuccessorLost,
    #[error("another leadership transfer is in progress")]
    InProgress,
    #[error("leadership did not move in time")]
    TimedOut,
    #[error("the group has stopped")]
    Stopped,
}

impl TransferError {
    /// Whether the Raft transfer may have begun, so that leadership may have moved or may still move.
    pub(crate) fn is_in_doubt(&self) -> bool {
        match self {
            Self::SuccessorLost | Self::TimedOut | Self::Stopped => true,
            Self::NotReplicated
            | Self::NoSuccessor
            | Self::SuccessorBehind
            | Self::SuccessorGone
            | Self::InProgress => false,
        }
    }
}

impl Leadership {
    /// Tells every peer that this node leads the stream.
    pub(super) fn announce(&self, replica: &Replica, term: Term) {
        let (stream, group, is_r1) = (replica.spec().stream, Some(replica.spec().group), !replica.is_replicated());
        self.routes.record_announcement(stream, LeaderAnnouncement { term, node: self.nodes.own_id(), group, is_r1 });
        peer::broadcast(&self.transport, &Leads { stream, term, group, is_r1 });
    }

    /// Repeats the announcement for a peer whose link has come up, if the replica leads.
    pub(crate) fn announce_to(&self, to: NodeId, replica: &Replica) {
        let state = replica.raft().map(|raft| raft.role_state());
        if replica.leads() && state.as_ref().is_none_or(|state| state.role == Role::Leader) {
            // An R1 stream has no Raft group, and so no term of its own.
            let term = state.map_or(Term::new(1), |state| state.term);
            let (spec, is_r1) = (replica.spec(), !replica.is_replicated());
            peer::send(&self.transport, to, &Leads { stream: spec.stream, term, group: Some(spec.group), is_r1 });
        }
    }

    /// Transfers leadership to `preferred`, or else to the follower with the least lag.
    pub(crate) async fn transfer(&self, replica: &Replica, preferred: Option<&NodeName>) -> Result<(), TransferError> {
        self.transfer_where(replica, self.only(preferred)).await
    }

    /// Accepts the node `preferred`, or any node if there is none.
    pub(super) fn only(&self, preferred: Option<&NodeName>) -> impl Fn(NodeId) -> bool + Copy + use<> {
        let preferred = preferred.map(|name| self.nodes.id_of(name));
        move |node| preferred.is_none_or(|preferred| preferred == Some(node))
    }

    /// Transfers leadership to the follower with the least lag among those on `wanted` nodes.
    pub(crate) async fn transfer_where(
        &self,
        replica: &Replica,
        wanted: impl Fn(NodeId) -> bool,
    ) -> Result<(), TransferError> {
        let raft = replica.raft().ok_or(TransferError::NotReplicated)?;
        let to = self.choose(&raft, wanted)?;
        if self.formats.allows(FormatLevel::STREAM_FEATURES) {
            // This must run on the home thread. On any other, the pause could begin after a publish has checked for a
            // pause but before it is admitted.
            let (this, replica, home) = (self.clone(), replica.clone(), self.threads.home(replica.spec().stream));
            self.threads
                .run(home, Box::pin(async move { this.move_with_publishes_held(&replica, &raft, to).await }))
                .await
        } else {
            self.move_to(&raft, to).await
        }
    }

    /// Ends the leadership of a replica that is about to reopen with or without a Raft group. For a while after the
    /// pause, requests wait for a leader instead of being rejected.
    pub(super) async fn close_for_reopening(&self, replica: Replica) {
        let (this, home) = (self.clone(), self.threads.home(replica.spec().stream));
        let close = async move {
            let pauses = replica.leads() && this.formats.allows(FormatLevel::STREAM_FEATURES);
            let _pause = if pauses { Some((replica.park_consumers(), this.quiesce(&replica).await)) } else { None };
            replica.close_intake();
            // The end of the pause carries this to the peers. What they forward next waits here for the R1 replica.
            let (stream, own) = (replica.spec().stream, this.nodes.own_id());
            if pauses
                && replica.raft().is_some_and(|raft| raft.state().members.nodes.len() == 1)
                && let Some(announced) = this.routes.announcement(stream).filter(|announced| announced.node == own)
            {
                this.routes.record_announcement(stream, LeaderAnnouncement { is_r1: true, ..announced });
            }
        };
        self.threads.run(home, Box::pin(close)).await;
    }

    /// As [`Leadership::transfer_where`], for the catalog's Raft group, which has no publishers to pause.
    pub(crate) async fn transfer_meta(
        &self,
        raft: &RaftGroup,
        wanted: impl Fn(NodeId) -> bool,
    ) -> Result<(), TransferError> {
        self.move_to(raft, self.choose(raft, wanted)?).await
    }

    /// As [`Leadership::transfer_where`], for many streams. Returns the transfers that failed.
    pub(crate) async fn transfer_each(
        &self,
        leaders: Vec<Replica>,
        wanted: impl Fn(NodeId) -> bool + Copy,
    ) -> Vec<(Replica, TransferError)> {
        let (mut running, mut failures) = (futures::stream::FuturesUnordered::new(), Vec::new());
        let is_unfit = self.nodes.is_unfit(self.nodes.own_id());
        let at_once = if is_unfit { UNFIT_CONCURRENT_TRANSFERS } else { CONCURRENT_TRANSFERS };
        let mut slice = TimeSlice::start();
        for replica in leaders {
            if replica.is_replicated() {
                running
                    .push(async move { self.transfer_where(&replica, wanted).await.err().map(|why| (replica, why)) });
            }
            if running.len() >= at_once {
                failures.extend(running.next().await.flatten());
            }
            slice.yield_if_spent().await;
        }
        while let Some(failure) = running.next().await {
            failures.extend(failure);
        }
        failures
    }

    fn can_lead(&self, member: RaftNodeId) -> bool {
        let node = self.nodes.node_of(member);
        self.nodes.is_linked(node) && !self.nodes.is_leaving(node)
    }

    /// A node that is unfit would hand the leadership back, so it is chosen only if this node cannot keep it either.
    fn choose(&self, raft: &RaftGroup, wanted: impl Fn(NodeId) -> bool) -> Result<RaftNodeId, TransferError> {
        let (state, nodes) = (raft.state(), &self.nodes);
        let best_of = |is_eligible: &dyn Fn(NodeId) -> bool| {
            let is_chosen = |node| wanted(node) && is_eligible(node);
            let fits = |id| id != raft.raft_id() && is_chosen(nodes.node_of(id)) && self.can_lead(id);
            headwater_core::cluster::membership::successor(&state.members.voters(), &state.matched, fits)
        };
        let must_leave = nodes.is_leaving(nodes.own_id()) || nodes.is_unfit(nodes.own_id());
        best_of(&|node| nodes.answers(node) && !nodes.is_unfit(node))
            .or_else(|| best_of(&|node| must_leave || !nodes.is_unfit(node)))
            .ok_or(TransferError::NoSuccessor)
    }

    /// The plain Raft transfer. It succeeds once another member leads, which need not be `to`.
    async fn move_to(&self, raft: &RaftGroup, to: RaftNodeId) -> Result<(), TransferError> {
        // A transfer to a node that is gone would block writes until the next election.
        if !self.can_lead(to) {
            return Err(TransferError::SuccessorGone);
        }
        let gone = async {
            while self.can_lead(to) {
                tokio::time::sleep(SUCCESSOR_POLL).await;
            }
        };
        tokio::select! {
            biased;
            () = gone => Err(TransferError::SuccessorLost),
            moved = raft.transfer_leader(to, TRANSFER_TIMEOUT) => match moved {
                Ok(true) => Ok(()),
                Ok(false) => Err(TransferError::TimedOut),
                Err(_stopped) => Err(TransferError::Stopped),
            },
        }
    }

    async fn move_with_publishes_held(
        &self,
        replica: &Replica,
        raft: &RaftGroup,
        to: RaftNodeId,
    ) -> Result<(), TransferError> {
        let (stream, name) = (replica.spec().stream, &replica.spec().name);
        // Let the successor catch up before the pause begins, so that publishers do not wait for that.
        let committed = raft.state().committed;
        let has_caught_up = || raft.state().matched.iter().any(|(id, at)| *id == to && *at >= committed);
        if !until(|| !replica.leads() || has_caught_up()).await {
            return Err(TransferError::SuccessorBehind);
        }
        if !until(|| !self.pauses.is_paused(stream)).await {
            return Err(TransferError::InProgress);
        }
        if !replica.leads() {
            return self.move_to(raft, to).await;
        }
        let term = raft.role_state().term;
        // Deliveries stop and the consumers' positions are logged, so that the next leader continues there.
        let _parked = replica.park_consumers();
        let pause = self.quiesce(replica).await;
        let batches = replica.export_batches();
        let mut pulls = self.formats.allows(FormatLevel::CARRIED_PULLS).then(|| replica.take_pulls());
        self.move_to(raft, to).await?;
        let elected = || self.routes.announcement(stream).filter(|announcement| announcement.term > term);
        until(|| !replica.leads() && elected().is_some()).await;
        if let Some(LeaderAnnouncement { node, .. }) = elected() {
            for body in batches {
                if let Err(error) = self.transport.request(node, Kind::OpenBatches, &[body], STEP_TIMEOUT).await {
                    tracing::warn!(stream = name, %error, "open batches did not reach the new leader");
                    break;
                }
            }
            // They are older than the pulls that the pause holds, so they go first.
            if let Some(pulls) = &mut pulls
                && let Err(error) = pulls.send_to(node).await
            {
                tracing::warn!(stream = name, %error, "waiting pulls may not have reached the new leader");
            }
        }
        drop(pulls);
        drop(pause);
        if self.shutdown.requested.is_cancelled() {
            // Clients are disconnected next. The first round waits until their held publishes are forwarded, and the
            // second until the acks have returned.
            for _ in 0..2 {
                let now = Instant::now();
                until(|| !self.pauses.has_backlog(stream, now)).await;
            }
        }
        Ok(())
    }

    /// Pauses the stream on every node, and answers the requests in flight. Must run on the stream's home thread.
    async fn quiesce(&self, replica: &Replica) -> Pause<'_> {
        let pause = self.pauses.begin(replica.spec().stream);
        let limit = if self.nodes.is_unfit(self.nodes.own_id()) { UNFIT_QUIESCE_TIMEOUT } else { QUIESCE_TIMEOUT };
        let deadline = tokio::time::Instant::now() + limit;
        let paused = tokio::time::timeout_at(deadline, until(|| pause.is_acknowledged())).await.unwrap_or(false);
        let answered = tokio::time::timeout_at(deadline, replica.answer_in_flight()).await.unwrap_or(false);
        if !paused || !answered {
            tracing::warn!(
                stream = replica.spec().name,
                confirmed = paused,
                answered,
                "leadership ends with publishes in flight"
            );
        }
        pause
    }
}

/// Polls until `is_done`. Returns false if [`STEP_TIMEOUT`] passes first.
async fn until(is_done: impl Fn() -> bool) -> bool {
    let began = Instant::now();
    while !is_done() {
        if began.elapsed() >= STEP_TIMEOUT {
            return false;
        }
        tokio::time::sleep((began.elapsed() / 4).clamp(POLL_MIN, POLL_MAX)).await;
    }
    true
}
