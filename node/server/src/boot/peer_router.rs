//! Dispatches each frame from a peer, and each link event, to the component that handles it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use headwater_broker::Broker;
use headwater_core::ban::Ban;
use headwater_core::catalog::{Catalog, CatalogRefusal};
use headwater_core::ids::{NodeId, StreamId, UntypedNodeId};
use headwater_core::memory::MemoryBudget;
use headwater_raft::{Liveness, Receiver};
use headwater_replica::ports::PeerRequest;
use headwater_transport::{
    BulkStream, ClusterSecret, Kind, LocalHello, PeerHandler, PeerHello, PeerTls, Refusal, Rejection, Respond,
    in_account,
};
use parking_lot::Mutex;

use crate::admin::node::repairs::Repairs;
use crate::cluster::account_watch::AccountWatch;
use crate::cluster::admission::PeerAdmission;
use crate::cluster::balance::Balancer;
use crate::cluster::clock_watch::ClockWatch;
use crate::cluster::join::Joiner;
use crate::cluster::level_raiser::LevelRaiser;
use crate::cluster::quarantine::Quarantine;
use crate::cluster::regroup::ForcedRecovery;
use crate::cluster::space_watch::SpaceWatch;
use crate::jetstream::account::AccountApi;
use crate::jetstream::api::ApiRelay;
use crate::jetstream::backup::Backups;
use crate::jetstream::copy::requests::CopyApi;
use crate::jetstream::ingress::Ingress;
use crate::jetstream::stream_info::StreamInfos;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::peer::copy::CopyReply;
use crate::peer::messages::{LeaderAnnouncement, Leads, Leaving, TransferStep};
use crate::peer::requests::{
    ApiCall, AppliedQuery, ClockQuery, InfoQuery, MemberQuery, RoutesQuery, TargetQuery, UsageQuery,
};
use crate::peer::{receive, serve};
use crate::runtime::spawn;
use crate::shard::LocalStreams;
use crate::shard::catch_up::CatchUp;
use crate::shard::held::Lane;

/// The transport's handler. The components need the transport, so they are connected once it exists.
pub(super) struct PeerRouter {
    admission: Arc<PeerAdmission>,
    budget: Arc<MemoryBudget>,
    recipients: OnceLock<Arc<Recipients>>,
    /// The boot epoch with which each peer last used a link to this node.
    callers: Mutex<BTreeMap<NodeId, u64>>,
}

/// The components that peers talk to.
pub(super) struct Recipients {
    pub(super) broker: Broker,
    pub(super) backups: Arc<Backups>,
    pub(super) receiver: Receiver,
    pub(super) meta: Arc<Meta>,
    pub(super) nodes: Arc<Nodes>,
    pub(super) streams: Arc<LocalStreams>,
    pub(super) catch_up: Arc<CatchUp>,
    pub(super) balancer: Arc<Balancer>,
    pub(super) joiner: Arc<Joiner>,
    pub(super) level_raiser: Arc<LevelRaiser>,
    pub(super) quarantine: Arc<Quarantine>,
    pub(super) forced_recovery: Arc<ForcedRecovery>,
    pub(super) space_watch: Arc<SpaceWatch>,
    pub(super) clock_watch: Arc<ClockWatch>,
    pub(super) account_watch: Arc<AccountWatch>,
    pub(super) account_api: Arc<AccountApi>,
    pub(super) api_relay: Arc<ApiRelay>,
    pub(super) copy_api: Arc<CopyApi>,
    pub(super) ingress: Arc<Ingress>,
    pub(super) stream_infos: Arc<StreamInfos>,
    pub(super) repairs: Arc<Repairs>,
    pub(super) admin_routes: axum::Router,
}

impl Recipients {
    fn on_shard(self: &Arc<Self>, shard: usize, body: Bytes, handle: impl FnOnce(&Self, Bytes) + Send + 'static) {
        let this = Arc::clone(self);
        self.streams.threads().post(shard, body.len(), move || handle(&this, body));
    }

    /// Handles a frame that begins with a stream id on that stream's *home*, the data thread that serves it.
    fn at_home(self: &Arc<Self>, body: Bytes, handle: impl FnOnce(&Self, Bytes) + Send + 'static) {
        self.on_shard(self.streams.home_for_peer(StreamId::new(first_number(&body))), body, handle);
    }
}

/// The `u64` that a frame begins with. Returns 0 for a shorter frame, which its handler then reports.
fn first_number(body: &[u8]) -> u64 {
    body.first_chunk().copied().map_or(0, u64::from_le_bytes)
}

impl PeerRouter {
    pub(super) fn new(admission: &Arc<PeerAdmission>, budget: &Arc<MemoryBudget>) -> Arc<Self> {
        let (admission, budget) = (Arc::clone(admission), Arc::clone(budget));
        Arc::new(Self { admission, budget, recipients: OnceLock::new(), callers: Mutex::default() })
    }

    pub(super) fn connect(&self, recipients: Recipients) {
        assert!(self.recipients.set(Arc::new(recipients)).is_ok(), "the node was started twice");
    }

    /// `None` until the components exist, or if a forced recovery has declared `from` lost. The handshake rejects such
    /// a node, but a link that was already up stays up.
    fn unless_lost(&self, from: NodeId) -> Option<&Arc<Recipients>> {
        self.recipients.get().filter(|_| !self.admission.is_lost(from))
    }
}

impl PeerHandler for PeerRouter {
    fn local_hello(&self) -> LocalHello {
        self.admission.local_hello()
    }

    fn secret(&self) -> Option<Arc<ClusterSecret>> {
        self.admission.secret()
    }

    fn tls(&self) -> Option<PeerTls> {
        self.admission.tls()
    }

    fn budget(&self) -> Arc<MemoryBudget> {
        Arc::clone(&self.budget)
    }

    fn on_hello(&self, peer: &PeerHello) -> Result<(), Refusal> {
        self.admission.check(peer)
    }

    fn on_banned(&self, ban: &Ban) {
        if let Some(to) = self.recipients.get().filter(|to| to.meta.replica().failure().is_none()) {
            let (quarantine, ban) = (Arc::clone(&to.quarantine), ban.clone());
            spawn(async move { quarantine.on_ban(ban).await });
        }
    }

    fn on_called(&self, peer: &PeerHello) {
        if let Some(to) = self.recipients.get() {
            to.receiver.liveness().on_called(peer.node(), peer.boot_epoch);
            // The caller may be new or have a new address, so the dial targets are recomputed.
            to.meta.replica().notify_changed();
        }
    }

    fn on_first_bytes(&self, peer: &PeerHello) {
        let replaces_link = self.callers.lock().insert(peer.node(), peer.boot_epoch) == Some(peer.boot_epoch);
        match self.recipients.get().map(|to| to.streams.routes()) {
            Some(routes) if replaces_link => routes.note_link_break(peer.node()),
            Some(routes) => routes.note_first_link(peer.node()),
            None => {}
        }
    }

    fn on_up(&self, peer: &PeerHello) {
        let Some(to) = self.recipients.get() else { return };
        let (node, streams) = (peer.node(), Arc::clone(&to.streams));
        to.joiner.on_peer_up(peer);
        to.broker.peer_up(node.untyped());
        to.account_watch.on_peer_up();
        to.streams.pauses().on_peer_up(peer);
        to.nodes.clear_leaving(node);
        spawn(async move { streams.for_each_replica(|replica| streams.leadership().announce_to(node, replica)).await });
        to.meta.replica().notify_changed();
    }

    fn on_down(&self, node: UntypedNodeId) {
        let node = NodeId::from_untyped(node);
        let Some(to) = self.recipients.get() else { return };
        to.receiver.on_down(node.untyped());
        to.streams.routes().note_link_break(node);
        to.broker.peer_down(node.untyped());
        to.streams.pauses().on_peer_down(node);
        to.space_watch.on_peer_down(node);
        to.account_watch.on_peer_down(node);
        to.nodes.clear_leaving(node);
    }

    fn on_message(&self, from: UntypedNodeId, kind: Kind, body: Bytes) {
        let from = NodeId::from_untyped(from);
        let Some(to) = self.unless_lost(from) else { return };
        let Some((account, kind, body)) = in_account::open(kind, body) else {
            return tracing::warn!(from = from.get(), "an account's message from a peer does not parse");
        };
        match kind {
            Kind::AppendClose => to.receiver.on_close(from.untyped(), body),
            _ if kind.is_broker() => to.broker.on_peer_message(from.untyped(), &account, kind, body),
            Kind::PublishBatch => to.at_home(body, move |to, body| to.ingress.on_publish_batch(from, body)),
            Kind::PublishAcks => {
                let shard = to.streams.forwards().shard_of(first_number(&body));
                to.on_shard(shard, body, move |to, body| to.streams.forwards().on_acks(from, body));
            }
            Kind::Service => to.ingress.on_service_frame(account, body),
            Kind::TransferStep => receive(from, body, |step: TransferStep| {
                let home = to.streams.home_for_peer(step.stream);
                let boot_epoch = to.streams.pauses().boot_epoch_of(from);
                to.on_shard(home, Bytes::new(), move |to, _| to.streams.pauses().on_step(from, boot_epoch, step));
            }),
            Kind::Leads => receive(from, body, |Leads { stream, term, group, is_r1 }| {
                to.streams.routes().record_announcement(stream, LeaderAnnouncement { term, node: from, group, is_r1 })
            }),
            Kind::Leaving => receive(from, body, |Leaving| to.nodes.mark_leaving(from)),
            Kind::Synced => receive(from, body, |synced| self.admission.on_wal_synced(from, synced)),
            Kind::LowSpace => receive(from, body, |report| to.space_watch.on_report(from, report)),
            Kind::AccountUsage => receive(from, body, |usage| to.account_watch.on_report(from, usage)),
            Kind::StartOver => to.at_home(body, |to, body| to.streams.replicas().on_start_over(body)),
            Kind::Drained => to.at_home(body, |to, body| to.streams.replicas().on_drained(body)),
            _ => tracing::warn!(from = from.get(), ?kind, "unknown message from a peer"),
        }
    }

    fn on_request(&self, from: UntypedNodeId, kind: Kind, body: Bytes, respond: Respond) {
        let from = NodeId::from_untyped(from);
        match self.recipients.get() {
            None => respond.send(Err(Rejection::Starting)),
            Some(_) if self.admission.is_lost(from) => respond.send(Err(Rejection::failed(CatalogRefusal::NodeLost))),
            Some(to) if kind.is_raft() => to.receiver.on_request(from.untyped(), kind, body, respond),
            Some(to) => route_request(Arc::clone(to), from, kind, body, respond),
        }
    }

    fn on_turn_end(&self, _from: UntypedNodeId) {
        if let Some(to) = self.recipients.get() {
            to.ingress.turn_end();
        }
    }

    fn is_behind(&self) -> bool {
        self.recipients.get().is_some_and(|to| to.broker.is_behind() || to.streams.threads().is_behind())
    }

    fn is_silent(&self, node: UntypedNodeId) -> bool {
        self.recipients.get().is_some_and(|to| to.nodes.liveness().is_silent(NodeId::from_untyped(node)))
    }

    fn relays_to(&self, name: &str) -> Vec<UntypedNodeId> {
        let relays = self.recipients.get().map(|to| to.nodes.relays_to(name));
        relays.into_iter().flatten().map(NodeId::untyped).collect()
    }

    fn on_bulk(&self, from: UntypedNodeId, bulk: BulkStream) {
        let from = NodeId::from_untyped(from);
        let Some(to) = self.unless_lost(from).cloned() else { return };
        spawn(async move {
            if bulk.header.starts_with(crate::store::repair::REQUEST) {
                to.repairs.serve(from, bulk).await;
            } else if Liveness::is_header(&bulk.header) {
                to.receiver.on_probes(from, bulk.header, bulk.stream).await;
            } else if let Err(error) = to.receiver.on_bulk(bulk.header, bulk.stream).await {
                tracing::warn!(from = from.get(), %error, "snapshot transfer failed; the leader sends it again");
            }
        });
    }
}

fn route_request(to: Arc<Recipients>, from: NodeId, kind: Kind, body: Bytes, respond: Respond) {
    let Some((account, kind, body)) = in_account::open(kind, body) else {
        return respond.send(Err(Rejection::UnknownRequest(kind as u8)));
    };
    match kind {
        // Answered at once, so that the offer counts exactly the messages that came before.
        Kind::InterestRequest => respond.send(Ok(vec![to.broker.router(&account).offer()])),
        Kind::Standing => ask_replicas(&to, from, PeerRequest::Standing, body, respond),
        Kind::RemoveLearner => ask_replicas(&to, from, PeerRequest::RemoveLearner, body, respond),
        Kind::ReadIndex => ask_replicas(&to, from, PeerRequest::ReadIndex, body, respond),
        Kind::OpenBatches => ask_replicas(&to, from, PeerRequest::OpenBatches, body, respond),
        Kind::Service => to.at_home(body, move |to, body| to.ingress.on_query(from, body, respond)),
        Kind::CatalogWrite => serve(body, respond, |r| async move { to.meta.serve_write(r).await }),
        // A clock query shares this kind, and differs in having a body.
        Kind::CatalogApplied if !body.is_empty() => {
            serve(body, respond, |ClockQuery| async move { Ok(to.clock_watch.reading()) })
        }
        Kind::CatalogApplied => serve(body, respond, |AppliedQuery| async move { Ok(to.meta.read(Catalog::applied)) }),
        Kind::CatalogBarrier => serve(body, respond, |r| async move { to.catch_up.serve_barrier(r).await }),
        Kind::Join => serve(body, respond, |r| async move { or_reject(to.joiner.serve_join(r).await) }),
        Kind::Routes => serve(body, respond, |RoutesQuery {}| async move { Ok(to.joiner.discovery.describe().await) }),
        Kind::Bootstrap => serve(body, respond, |r| async move { or_reject(to.joiner.accept(r).await) }),
        Kind::FormatLevel => serve(body, respond, |r| async move { or_reject(to.level_raiser.serve(r).await) }),
        Kind::GroupStanding => {
            serve(body, respond, |MemberQuery(group)| async move { Ok(to.forced_recovery.report(group)) })
        }
        Kind::DeclareLost => {
            serve(body, respond, |r| async move { or_reject(to.forced_recovery.record_lost(r).await) })
        }
        Kind::Backup => serve(body, respond, |r| async move { Ok(to.backups.serve(r).await) }),
        Kind::Balance => serve(body, respond, |r| async move { or_reject(to.balancer.answer(r).await) }),
        Kind::ApiCall => {
            serve(body, respond, |call: ApiCall| async move { Ok(to.api_relay.serve_peer(from, &account, call).await) })
        }
        Kind::Copy => serve(body, respond, |r| async move { Ok(CopyReply(to.copy_api.serve(&account, r).await)) }),
        Kind::Usage => serve(body, respond, |UsageQuery| async move { Ok(to.account_api.led_here(&account).await) }),
        // A target query shares this kind, and differs in having two names.
        Kind::StreamInfo if body.contains(&b' ') => serve(body, respond, |query: TargetQuery| async move {
            to.stream_infos.serve_target_query(&account, &query).await.ok_or(Rejection::NotLeader)
        }),
        Kind::StreamInfo => serve(body, respond, |InfoQuery(name)| async move {
            to.stream_infos.serve_info(&account, &name).await.ok_or(Rejection::NotLeader)
        }),
        Kind::AdminCall => serve(body, respond, |r| async move {
            or_reject(crate::admin::http::relay::serve(to.admin_routes.clone(), r).await)
        }),
        _ => respond.send(Err(Rejection::UnknownRequest(kind as u8))),
    }
}

/// Answers at once where possible, so that the request keeps its place among the publishes on the link.
fn ask_replicas(to: &Arc<Recipients>, from: NodeId, request: PeerRequest, body: Bytes, respond: Respond) {
    to.at_home(body, move |to, body| {
        let (replicas, stream) = (to.streams.replicas().clone(), StreamId::new(first_number(&body)));
        let mut answer =
            Box::pin(
                async move { respond.send(or_reject(replicas.serve(request, body).await).map(|body| vec![body])) },
            );
        let start = move || {
            if futures::FutureExt::now_or_never(&mut answer).is_none() {
                spawn(answer);
            }
        };
        // A read index must cover the publishes that the follower forwarded earlier, so it waits behind those that are
        // held (queued until the stream can take them).
        if request == PeerRequest::ReadIndex {
            to.streams.after_held((stream, Lane::Forwarded(from)), start)
        } else {
            start()
        }
    });
}

fn or_reject<T>(result: Result<T, impl std::error::Error>) -> Result<T, Rejection> {
    result.map_err(Rejection::failed)
}
