//! What peers say to a node: who they are, and messages for its parts.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use headwater_core::ban::Ban;
use headwater_core::catalog::{CatalogRefusal, NodeName, NodeState};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{Generation, RaftNodeId, StreamId, Term};
use headwater_storage::wal::LogEnd;

use super::Context;
use crate::config::NodeConfig;
use crate::identity::Identity;
use crate::meta::{self, bootstrap};
use crate::{format_level, jetstream, regroup, space, stream};
use headwater_host::watched_files::Watched;
use headwater_transport::{
    BulkStream, ClusterSecret, Kind, LocalHello, NodeId, PeerHandler, PeerHello, Refusal, Rejection, Respond,
};

/// How often it is looked whether the catalogue's log has been read.
const CATALOGUE_LOOK: Duration = Duration::from_millis(100);
/// Looks until the log counts as one that cannot be read.
const CATALOGUE_LOOKS_MAX: u32 = 300;

/// Messages from peers, sorted to whom they belong. The context is set once it exists.
#[derive(Default)]
pub(super) struct Peers(pub(super) OnceLock<Arc<Context>>, pub(super) OnceLock<Local>);

/// What is known of this node before its context exists.
pub(super) struct Local {
    pub(super) identity: Arc<Identity>,
    pub(super) config: NodeConfig,
    pub(super) last_boot_epoch: u64,
    pub(super) log_end: Option<LogEnd>,
}

impl Peers {
    fn context(&self) -> Option<&Arc<Context>> {
        self.0.get()
    }

    /// Whether this node talks to a peer.
    fn admits(&self, peer: &PeerHello) -> Result<(), Refusal> {
        let Local { identity, config, .. } = self.1.get().expect("set before the transport starts");
        // It would vote in groups that have gone on without it.
        if identity.is_lost(peer.node_id) {
            return Err(Refusal::Banned(CatalogRefusal::NodeLost.into()));
        }
        if peer.node_name == config.name {
            return Err(format!("two nodes are called {:?}", peer.node_name).into());
        }
        let context = self.context();
        let level = context.map_or(FormatLevel::ONE, |context| context.meta.read(|c| c.format_level()));
        if peer.format_level < level {
            return Err(format_level::below(&peer.node_name, peer.format_level, level).into());
        }
        match (identity.cluster_id(), &peer.cluster_id) {
            (Some(ours), Some(theirs)) if ours != *theirs => {
                return Err(format!("cluster {theirs} is not ours, {ours}").into());
            }
            // An empty node votes nowhere yet; what it may join as is decided when it asks.
            (_, None) => return Ok(()),
            _ => {}
        }
        // Before it can vote: a disk that has forgotten a vote could give it twice.
        let Some(context) = context else { return Ok(()) };
        let (name, id) = (NodeName::new(peer.node_name.clone()), peer.node_id);
        let admitted = context.meta.read(|c| c.admits(&name, id, peer.boot_epoch, peer.last_boot_epoch));
        let seen = context.logs_seen.lock().get(&peer.node_id).copied();
        let lost = seen.and_then(|seen| seen.contradicts(peer));
        let ban = admitted.err().map(Ban::from).or(lost.map(Ban::Quarantined));
        ban.map_or(Ok(()), |ban| Err(Refusal::Banned(ban)))
    }
}

impl PeerHandler for Peers {
    fn local_hello(&self) -> LocalHello {
        let Local { identity, config, last_boot_epoch, log_end } =
            self.1.get().expect("set before the transport starts");
        LocalHello {
            cluster_id: identity.cluster_id(),
            node_name: config.name.clone(),
            node_id: identity.node_id(),
            boot_epoch: identity.boot_epoch(),
            last_boot_epoch: Some(*last_boot_epoch),
            log_end: log_end.map(|end| (end.segment, end.offset)),
            client_addr: config.client_advertise.clone(),
            cluster_addr: config.cluster_advertise.clone(),
            http_addr: config.http.to_string(),
            empty: identity.cluster_id().is_none(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            format_level: config.format_level,
        }
    }

    fn secret(&self) -> Option<Arc<ClusterSecret>> {
        let Local { config, .. } = self.1.get().expect("set before the transport starts");
        config.cluster_secret.as_ref().map(Watched::now)
    }

    fn on_hello(&self, peer: &PeerHello) -> Result<(), Refusal> {
        let admitted = self.admits(peer);
        if let Some(context) = self.context() {
            let is_member = context.meta.read(|c| c.node(&NodeName::new(&*peer.node_name)).is_some());
            match &admitted {
                Err(refusal) if is_member => {
                    context.refused.lock().insert(peer.node_name.clone(), refusal.to_string());
                }
                _ => {
                    context.refused.lock().remove(&peer.node_name);
                }
            }
        }
        admitted
    }

    fn on_banned(&self, ban: &Ban) {
        let Some(context) = self.context().cloned() else { return };
        if context.meta.replica.failure().is_some() {
            return;
        }
        tokio::spawn(banned(context, ban.clone()));
    }

    fn on_called(&self, _peer: &PeerHello) {
        // It may be new, or somewhere else than before: it is dialled where it says that it is.
        if let Some(context) = self.context() {
            context.catalogue_changed();
        }
    }

    fn on_up(&self, peer: &PeerHello) {
        let Some(context) = self.context() else { return };
        let heard = match &peer.cluster_id {
            Some(cluster_id) => bootstrap::Heard::Member { cluster_id: cluster_id.clone() },
            None => bootstrap::Heard::Empty { node_id: peer.node_id },
        };
        context.heard.lock().insert(peer.node_name.clone(), heard);
        context.heard_changed.notify_one();
        context.broker.peer_up(peer.node_id);
        context.leaving.lock().remove(&peer.node_id);
        for replica in context.streams.all_local().into_iter().filter(|r| r.leads()) {
            let term = replica.raft().map_or(Term::new(1), |r| r.state().term);
            context.send_claim(peer.node_id, replica.spec.stream, term);
        }
        context.catalogue_changed();
    }

    fn on_down(&self, node: NodeId) {
        let Some(context) = self.context() else { return };
        context.receiver.on_down(node);
        context.forwards.on_down(node);
        context.broker.peer_down(node);
        context.space.on_down(node);
        context.leaving.lock().remove(&node);
    }

    fn on_message(&self, from: NodeId, message: Kind, body: Bytes) {
        let Some(context) = self.context().filter(|context| !context.identity.is_lost(from)) else { return };
        let n = |at: usize| body.get(at..at + 8).and_then(|b| b.try_into().ok()).map(u64::from_le_bytes);
        match message {
            Kind::AppendClose => context.receiver.on_close(from, body),
            _ if message.is_broker() => context.broker.on_peer_message(from, message, body),
            Kind::PublishBatch => jetstream::on_publish_batch(context, from, body),
            Kind::PublishAcks => context.forwards.on_acks(context, from, body),
            Kind::Service => jetstream::on_service(context, &body),
            Kind::TransferStep => jetstream::pauses::on_message(context, from, body),
            Kind::Leads => {
                if let (Some(stream), Some(term)) = (n(0).map(StreamId::new), n(8).map(Term::new)) {
                    context.streams.claimed(stream, term, from);
                }
            }
            Kind::Leaving => {
                context.leaving.lock().insert(from);
            }
            Kind::Synced => {
                if let (Some(boot_epoch), Some(segment), Some(offset)) = (n(0), n(8), n(16)) {
                    let now = LogSeen { boot_epoch, synced: (segment, offset) };
                    context.logs_seen.lock().insert(from, now);
                }
            }
            Kind::LowSpace => space::on_low_space(context, from, &body),
            Kind::StartOver => stream::rejoin::on_start_over(context, &body),
            Kind::Drained => {
                if let (Some(stream), Some(generation), Some(replica)) = (n(0), n(8), n(16))
                    && let Some(leader) = context.streams.local(StreamId::new(stream)).filter(|r| r.leads())
                {
                    tokio::spawn(async move {
                        // The replica reports again if it did not take.
                        let _again = leader.complete(Generation::new(generation), RaftNodeId::new(replica)).await;
                    });
                }
            }
            other => tracing::warn!(%from, kind = ?other, "unknown message from a peer"),
        }
    }

    fn on_request(&self, from: NodeId, request: Kind, body: Bytes, respond: Respond) {
        let Some(context) = self.context().cloned() else {
            respond.send(Err(Rejection::Starting));
            return;
        };
        // A link that was up when its node was declared lost.
        if context.identity.is_lost(from) {
            return respond.send(Err(Rejection::failed(CatalogRefusal::NodeLost)));
        }
        match request {
            _ if request.is_raft() => context.receiver.on_request(from, request, body, respond),
            Kind::CatalogWrite => {
                tokio::spawn(
                    async move { respond.send(context.meta.serve_write(body).await.map_err(Rejection::failed)) },
                );
            }
            Kind::ApiCall => {
                tokio::spawn(async move {
                    respond.send(jetstream::serve_api_call(&context, body).await.map_err(Rejection::failed))
                });
            }
            Kind::Usage => {
                tokio::spawn(async move { respond.send(Ok(jetstream::serve_usage(&context).await)) });
            }
            Kind::CatalogApplied => respond.send(Ok(meta::catch_up::serve_applied(&context))),
            Kind::OpenBatches => {
                respond.send(stream::transfer::serve_open_batches(&context, body).map_err(Rejection::failed))
            }
            Kind::ReadIndex => respond.send(stream::reads::serve_read_index(&context, body).map_err(Rejection::failed)),
            Kind::Standing => respond.send(stream::rejoin::serve_standing(&context, &body).map_err(Rejection::failed)),
            Kind::RemoveLearner => {
                tokio::spawn(async move {
                    respond.send(stream::rejoin::serve_remove_learner(&context, &body).await.map_err(Rejection::failed))
                });
            }
            Kind::GroupStanding => respond.send(regroup::serve_standing(&context, &body).map_err(Rejection::failed)),
            Kind::DeclareLost => {
                tokio::spawn(async move {
                    respond.send(regroup::serve_declare_lost(&context, &body).await.map_err(Rejection::failed))
                });
            }
            Kind::StreamInfo => {
                let (name, context) = (String::from_utf8_lossy(&body).into_owned(), Arc::clone(&context));
                tokio::spawn(async move {
                    let info = jetstream::serve_info(&context, &name).await;
                    respond.send(match info {
                        Some(info) => Ok(vec![Bytes::from(serde_json::to_vec(&info).expect("plain data"))]),
                        None => Err(Rejection::NotLeader),
                    });
                });
            }
            Kind::AdminCall => {
                tokio::spawn(async move {
                    respond.send(crate::admin::peer::serve(context, body).await.map_err(Rejection::failed))
                });
            }
            Kind::Balance => {
                tokio::spawn(async move {
                    respond.send(crate::balance::serve(&context, body).await.map_err(Rejection::failed))
                });
            }
            Kind::FormatLevel => {
                tokio::spawn(async move {
                    respond.send(format_level::serve(&context, body).await.map_err(Rejection::failed))
                });
            }
            Kind::Join => {
                tokio::spawn(async move {
                    respond.send(crate::join::serve_join(&context, body).await.map_err(Rejection::failed))
                });
            }
            Kind::Bootstrap => {
                tokio::spawn(async move {
                    respond.send(crate::join::serve_found(&context, from, body).await.map_err(Rejection::failed))
                });
            }
            other => respond.send(Err(Rejection::UnknownRequest(other as u8))),
        }
    }

    fn on_turn_end(&self, _from: NodeId) {
        if let Some(context) = self.context() {
            context.forwards.turn_end(context);
        }
    }

    fn on_bulk(&self, from: NodeId, bulk: BulkStream) {
        let Some(context) = self.context().filter(|context| !context.identity.is_lost(from)).cloned() else { return };
        if bulk.header.starts_with(crate::repair::REQUEST) {
            tokio::spawn(crate::repair::serve(context, from, bulk));
            return;
        }
        tokio::spawn(async move {
            if let Err(error) = context.receiver.on_bulk(bulk.header, bulk.stream).await {
                tracing::warn!(%from, %error, "snapshot transfer failed; the leader sends it again");
            }
        });
    }
}

/// What a peer said of its log in one of its boots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogSeen {
    boot_epoch: u64,
    synced: (u64, u64),
}

impl LogSeen {
    /// Why a later boot of the peer cannot be trusted, if its log ends before what was synced.
    fn contradicts(&self, peer: &PeerHello) -> Option<String> {
        let ends = peer.log_end.unwrap_or((0, 0));
        (peer.boot_epoch != self.boot_epoch && ends < self.synced).then(|| {
            let at = |(segment, offset): (u64, u64)| match offset {
                u64::MAX => format!("the end of segment {segment}"),
                _ => format!("byte {offset} of segment {segment}"),
            };
            format!(
                "its log ends at {}, and was synced up to {}: it was put back from an older copy, or has lost records",
                at(ends),
                at(self.synced)
            )
        })
    }
}

/// Acts on a ban of this node's store, whether a peer or the catalog reported it.
pub(super) async fn banned(context: Arc<Context>, ban: Ban) {
    match ban {
        Ban::Forgotten => forgotten(context).await,
        Ban::Quarantined(why) => refused(context, why).await,
    }
}

/// Keeps this node and its store out of the cluster.
async fn refused(context: Arc<Context>, why: String) {
    tracing::error!(why, "the cluster refuses this node: it serves nothing");
    context.is_refused(&why).await;
}

/// Somebody says that this node has left the cluster and was forgotten. Whoever says so may be a stranger, or a node that
/// was itself left behind: the store is given up only if this node's own catalogue has it leaving, with nothing left on it.
async fn forgotten(context: Arc<Context>) {
    // Its log may not have been read yet.
    let opened = async {
        while context.meta.raft().is_none() {
            tokio::time::sleep(CATALOGUE_LOOK).await;
        }
    };
    let _never = tokio::time::timeout(CATALOGUE_LOOK * CATALOGUE_LOOKS_MAX, opened).await;
    let name = NodeName::new(context.config.name.clone());
    let has_left = context.meta.read(|catalog| {
        let leaves = catalog.node(&name).is_some_and(|node| node.state != NodeState::Active);
        leaves && catalog.streams().all(|stream| stream.replica_on(name.as_str()).is_none())
    });
    if has_left {
        context.aside(|context| context.identity.start_anew()).await;
    } else {
        let why = format!("{}, which its own copy of the catalogue does not confirm", CatalogRefusal::NodeForgotten);
        refused(context, why).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_ends_before_what_was_synced_is_noticed() {
        let seen = LogSeen { boot_epoch: 7, synced: (3, 900) };
        let peer = |boot_epoch: u64, log_end: Option<(u64, u64)>| PeerHello {
            boot_epoch,
            log_end,
            ..serde_json::from_value(serde_json::json!({ "node_name": "n1", "node_id": 1 })).unwrap()
        };
        assert_eq!(seen.contradicts(&peer(7, None)), None, "the same boot goes on");
        for sound in [(3, 900), (3, u64::MAX), (4, 64)] {
            assert_eq!(seen.contradicts(&peer(8, Some(sound))), None, "{sound:?}");
        }
        for lost in [Some((3, 896)), Some((2, u64::MAX)), None] {
            assert!(seen.contradicts(&peer(8, lost)).is_some(), "{lost:?}");
        }
        let why = seen.contradicts(&peer(8, Some((2, u64::MAX)))).unwrap();
        assert!(why.contains("ends at the end of segment 2, and was synced up to byte 900 of segment 3"), "{why}");
    }
}
