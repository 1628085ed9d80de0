//! Hands each frame and link event to the component that it is for.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use headwater_broker::Broker;
use headwater_core::ban::Ban;
use headwater_core::catalog::{Catalog, CatalogRefusal};
use headwater_core::ids::Account;
use headwater_core::memory::MemoryBudget;
use headwater_raft::Receiver;
use headwater_replica::ports::PeerRequest;
use headwater_transport::{
    BulkStream, ClusterSecret, Kind, LocalHello, NodeId, PeerHandler, PeerHello, Refusal, Rejection, Respond,
};

use crate::admin::repairs::Repairs;
use crate::cluster::admission::Admission;
use crate::cluster::balance::Balancer;
use crate::cluster::join::Joiner;
use crate::cluster::level_raiser::LevelRaiser;
use crate::cluster::quarantine::Quarantine;
use crate::cluster::regroup::Regrouper;
use crate::cluster::space_watch::SpaceWatch;
use crate::jetstream::account::AccountApi;
use crate::jetstream::api::ApiRelay;
use crate::jetstream::ingress::Ingress;
use crate::jetstream::stream_info::StreamInfos;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::peer::messages::{Claim, Leads, Leaving};
use crate::peer::requests::{ApiCall, AppliedQuery, InfoQuery, StandingQuery, UsageQuery};
use crate::peer::{receive, serve};
use crate::shard::Shard;

/// The frames that name a stream by its name carry no account.
static PEER_ACCOUNT: Account = Account::GLOBAL;

/// The transport's handler. The components need the transport, so they are connected once it exists.
pub(super) struct PeerRouter {
    admission: Arc<Admission>,
    budget: Arc<MemoryBudget>,
    recipients: OnceLock<Arc<Recipients>>,
}

/// The components that peers talk to.
pub(super) struct Recipients {
    pub(super) broker: Broker,
    pub(super) receiver: Receiver,
    pub(super) meta: Arc<Meta>,
    pub(super) nodes: Arc<Nodes>,
    pub(super) shard: Arc<Shard>,
    pub(super) balancer: Arc<Balancer>,
    pub(super) joiner: Arc<Joiner>,
    pub(super) level_raiser: Arc<LevelRaiser>,
    pub(super) quarantine: Arc<Quarantine>,
    pub(super) regrouper: Arc<Regrouper>,
    pub(super) space_watch: Arc<SpaceWatch>,
    pub(super) account_api: Arc<AccountApi>,
    pub(super) api_relay: Arc<ApiRelay>,
    pub(super) ingress: Arc<Ingress>,
    pub(super) stream_infos: Arc<StreamInfos>,
    pub(super) repairs: Arc<Repairs>,
    pub(super) admin_routes: axum::Router,
}

impl PeerRouter {
    pub(super) fn new(admission: &Arc<Admission>, budget: &Arc<MemoryBudget>) -> Arc<Self> {
        Arc::new(Self { admission: Arc::clone(admission), budget: Arc::clone(budget), recipients: OnceLock::new() })
    }

    pub(super) fn connect(&self, recipients: Recipients) {
        assert!(self.recipients.set(Arc::new(recipients)).is_ok(), "the node was started twice");
    }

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

    fn budget(&self) -> Arc<MemoryBudget> {
        Arc::clone(&self.budget)
    }

    fn on_hello(&self, peer: &PeerHello) -> Result<(), Refusal> {
        self.admission.check(peer)
    }

    fn on_banned(&self, ban: &Ban) {
        if let Some(to) = self.recipients.get().filter(|to| to.meta.replica().failure().is_none()) {
            let (quarantine, ban) = (Arc::clone(&to.quarantine), ban.clone());
            tokio::spawn(async move { quarantine.on_ban(ban).await });
        }
    }

    fn on_called(&self, _peer: &PeerHello) {
        // The caller may be new or have a new address, so the dial targets are recomputed.
        if let Some(to) = self.recipients.get() {
            to.meta.replica().notify_changed();
        }
    }

    fn on_up(&self, peer: &PeerHello) {
        let Some(to) = self.recipients.get() else { return };
        let (node, shard) = (peer.node_id, Arc::clone(&to.shard));
        to.joiner.on_peer_up(peer);
        to.broker.peer_up(node);
        to.nodes.clear_leaving(node);
        tokio::spawn(
            async move { shard.for_each_replica(|replica| shard.leadership().announce_to(node, replica)).await },
        );
        to.meta.replica().notify_changed();
    }

    fn on_down(&self, node: NodeId) {
        let Some(to) = self.recipients.get() else { return };
        to.receiver.on_down(node);
        to.shard.forwards().on_down(node);
        to.broker.peer_down(node);
        to.space_watch.on_peer_down(node);
        to.nodes.clear_leaving(node);
    }

    fn on_message(&self, from: NodeId, kind: Kind, body: Bytes) {
        let Some(to) = self.unless_lost(from) else { return };
        match kind {
            Kind::AppendClose => to.receiver.on_close(from, body),
            _ if kind.is_broker() => to.broker.on_peer_message(from, kind, body),
            Kind::PublishBatch => to.ingress.on_publish_batch(from, body),
            Kind::PublishAcks => to.shard.forwards().on_acks(from, body),
            Kind::Service => to.ingress.on_forwarded_call(&PEER_ACCOUNT, &body),
            Kind::TransferStep => receive(from, body, |step| to.shard.pauses().on_step(from, step)),
            Kind::Leads => receive(from, body, |Leads { stream, term }| {
                to.shard.routes().record_claim(stream, Claim { term, node: from })
            }),
            Kind::Leaving => receive(from, body, |Leaving| to.nodes.mark_leaving(from)),
            Kind::Synced => receive(from, body, |synced| self.admission.on_wal_synced(from, synced)),
            Kind::LowSpace => receive(from, body, |report| to.space_watch.on_report(from, report)),
            Kind::StartOver => to.shard.replicas().on_start_over(body),
            Kind::Drained => to.shard.replicas().on_drained(body),
            _ => tracing::warn!(from = from.get(), ?kind, "unknown message from a peer"),
        }
    }

    fn on_request(&self, from: NodeId, kind: Kind, body: Bytes, respond: Respond) {
        match self.recipients.get() {
            None => respond.send(Err(Rejection::Starting)),
            Some(_) if self.admission.is_lost(from) => respond.send(Err(Rejection::failed(CatalogRefusal::NodeLost))),
            Some(to) if kind.is_raft() => to.receiver.on_request(from, kind, body, respond),
            Some(to) => route_request(Arc::clone(to), kind, body, respond),
        }
    }

    fn on_turn_end(&self, _from: NodeId) {
        if let Some(to) = self.recipients.get() {
            to.shard.forwards().turn_end();
        }
    }

    fn is_behind(&self) -> bool {
        self.recipients.get().is_some_and(|to| to.broker.is_behind())
    }

    fn on_bulk(&self, from: NodeId, bulk: BulkStream) {
        let Some(to) = self.unless_lost(from).cloned() else { return };
        tokio::spawn(async move {
            if bulk.header.starts_with(crate::store::repair::REQUEST) {
                to.repairs.serve(from, bulk).await;
            } else if let Err(error) = to.receiver.on_bulk(bulk.header, bulk.stream).await {
                tracing::warn!(from = from.get(), %error, "snapshot transfer failed; the leader sends it again");
            }
        });
    }
}

fn route_request(to: Arc<Recipients>, kind: Kind, body: Bytes, respond: Respond) {
    match kind {
        Kind::Standing => ask_replicas(&to.shard, PeerRequest::Standing, body, respond),
        Kind::RemoveLearner => ask_replicas(&to.shard, PeerRequest::RemoveLearner, body, respond),
        Kind::ReadIndex => ask_replicas(&to.shard, PeerRequest::ReadIndex, body, respond),
        Kind::OpenBatches => ask_replicas(&to.shard, PeerRequest::OpenBatches, body, respond),
        Kind::CatalogWrite => serve(body, respond, |r| async move { to.meta.serve_write(r).await }),
        Kind::CatalogApplied => serve(body, respond, |AppliedQuery| async move { Ok(to.meta.read(Catalog::applied)) }),
        Kind::Join => serve(body, respond, |r| async move { or_reject(to.joiner.serve_join(r).await) }),
        Kind::Bootstrap => serve(body, respond, |r| async move { or_reject(to.joiner.accept(r).await) }),
        Kind::FormatLevel => serve(body, respond, |r| async move { or_reject(to.level_raiser.serve(r).await) }),
        Kind::GroupStanding => {
            serve(body, respond, |StandingQuery(group)| async move { Ok(to.regrouper.report(group)) })
        }
        Kind::DeclareLost => serve(body, respond, |r| async move { or_reject(to.regrouper.record_lost(r).await) }),
        Kind::Balance => serve(body, respond, |r| async move { or_reject(to.balancer.answer(r).await) }),
        Kind::ApiCall => serve(body, respond, |call: ApiCall| async move {
            Ok(to.api_relay.call(&PEER_ACCOUNT, call.hops, &call.subject, &call.headers, &call.payload).await)
        }),
        Kind::Usage => {
            serve(body, respond, |UsageQuery| async move { Ok(to.account_api.led_here(&PEER_ACCOUNT).await) })
        }
        Kind::StreamInfo => serve(body, respond, |InfoQuery(name)| async move {
            to.stream_infos.serve_info(&PEER_ACCOUNT, &name).await.ok_or(Rejection::NotLeader)
        }),
        Kind::AdminCall => {
            serve(
                body,
                respond,
                |r| async move { or_reject(crate::admin::relay::serve(to.admin_routes.clone(), r).await) },
            )
        }
        _ => respond.send(Err(Rejection::UnknownRequest(kind as u8))),
    }
}

/// Answers at once where possible, so that the request keeps its place among the publishes on the link.
fn ask_replicas(shard: &Shard, request: PeerRequest, body: Bytes, respond: Respond) {
    let replicas = shard.replicas().clone();
    let mut answer =
        Box::pin(async move { respond.send(or_reject(replicas.serve(request, body).await).map(|body| vec![body])) });
    if futures::FutureExt::now_or_never(&mut answer).is_none() {
        tokio::spawn(answer);
    }
}

fn or_reject<T>(result: Result<T, impl std::error::Error>) -> Result<T, Rejection> {
    result.map_err(Rejection::failed)
}
