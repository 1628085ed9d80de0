//! Becoming and staying a member: founding a cluster, joining one, and keeping groups' members as the catalogue says.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use headwater_core::catalog::{CatalogCommand, CatalogResponse, NodeEntry, NodeName, NodeState, Replica};
use headwater_core::durability::SyncMode;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::format_level;
use crate::meta::membership::{Change, MetaMembers, MetaNode};
use crate::meta::{self, bootstrap, membership};
use crate::node::{self, Context};
use crate::stream::resize;
use headwater_raft::{EffectiveSync, GroupKind, GroupParams, RaftGroup, Role};
use headwater_transport::{Kind, NodeId, PeerHello};

const CALL_PATIENCE: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(200);
/// How often a node that is part of no cluster says so.
const WAITS_LONG: Duration = Duration::from_secs(15);

/// How long it takes to link back to a node that asks to join.
const LINK_PATIENCE: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// `JOIN`: an empty node introduces itself.
#[derive(Serialize, Deserialize)]
struct Newcomer {
    node_id: NodeId,
    name: String,
}

/// `FOUND`: a member tells an empty node which cluster it is part of.
#[derive(Serialize, Deserialize)]
struct Introduction {
    cluster_id: String,
    node_id: NodeId,
    name: String,
}

/// Opens this node's meta member: with what its disk holds, or by founding or joining a cluster.
pub(crate) async fn start_meta(context: &Arc<Context>) -> anyhow::Result<()> {
    context.meta.replica.begin_recovery(context.last_run);
    if context.identity.cluster_id().is_some() {
        open_meta(context).await?;
        return Ok(());
    }
    let seeds: Vec<String> = context.config.peers.iter().map(|p| p.name.clone()).collect();
    let (mut told, mut answered) = (None, None);
    let mut warn_at = tokio::time::Instant::now() + WAITS_LONG;
    loop {
        // A member may have told this node meanwhile.
        if context.identity.cluster_id().is_some() {
            if context.meta.raft().is_none() {
                open_meta(context).await?;
            }
            return Ok(());
        }
        let heard = context.heard();
        let next = bootstrap::decide(&context.config.name, context.node_id, &seeds, &heard);
        if told.as_ref() != Some(&next) {
            tracing::info!(?next, "the disk is empty");
            told = Some(next.clone());
        }
        if tokio::time::Instant::now() >= warn_at {
            tracing::warn!(
                ?next,
                "still part of no cluster: to join one, --peers must list a running member; to bootstrap one, \
                 all listed nodes must run with the same --peers"
            );
            warn_at += WAITS_LONG;
        }
        match next {
            bootstrap::Move::Found { voters } => return found(context, voters).await,
            bootstrap::Move::Join { .. } | bootstrap::Move::AwaitCluster => {
                // Given up at a stop: the wait below ends then too.
                let _stopped = context.told_to_stop.run_until_cancelled(ask_to_join(context, &mut answered)).await;
            }
            bootstrap::Move::Refuse { clusters } => {
                bail!("the peers belong to different clusters: {}", clusters.join(", "))
            }
            bootstrap::Move::AwaitFounder { .. } | bootstrap::Move::Ask { .. } => {}
        }
        tokio::select! {
            () = context.heard_again() => {}
            () = tokio::time::sleep(RETRY) => {}
            () = context.told_to_stop.cancelled() => bail!("stopped before this node was part of a cluster"),
        }
    }
}

/// Opens this node's member of the meta group on its log.
pub(crate) async fn open_meta(context: &Arc<Context>) -> anyhow::Result<RaftGroup> {
    let raft = RaftGroup::start(GroupParams {
        kind: GroupKind::Meta,
        group: meta::GROUP,
        raft_id: context.node_id,
        wal: context.wal.clone(),
        sync: EffectiveSync::new(SyncMode::Always),
        replica: Arc::new(meta::Machine(Arc::clone(&context.meta.replica))),
        net: context.net.clone(),
        receiver: context.receiver.clone(),
        staging: context.config.store_dir.join("meta.incoming"),
        own_files: None,
    })
    .await
    .with_context(|| {
        let store = context.config.store_dir.display();
        format!("the catalogue in {store} cannot be opened; while its peers run, this node may join them as a new one, with {store} moved away")
    })?;
    context.meta.replica.with(|inner| inner.phase.loaded());
    tokio::spawn(raft.clone().stand_early(|| true));
    let stopped = context.meta.started(raft.clone());
    tokio::spawn(follow_meta(Arc::clone(context), raft.clone(), stopped));
    Ok(raft)
}

/// Wakes whoever waits for the catalogue's leader, and reports checkpoints to Raft, until the member is `stopped` to be
/// opened anew.
async fn follow_meta(context: Arc<Context>, raft: RaftGroup, stopped: CancellationToken) {
    let mut watch = raft.watch();
    let mut announced = None;
    loop {
        let now = raft.standing();
        if now.role == Role::Leader && announced.replace(now.term) != Some(now.term) {
            crate::jetstream::events::catalog_leader_elected(&context, &raft);
        }
        tokio::select! {
            () = stopped.cancelled() => return,
            alive = watch.changed() => {
                if !alive || raft.fatal().is_some() {
                    let why = raft.fatal().unwrap_or_else(|| "stopped".to_owned());
                    // Looked at once the end is seen: the token is cancelled first, and then the member stopped.
                    let is_meant = stopped.is_cancelled() || context.stopping.is_cancelled();
                    if is_meant || context.meta.replica.failure().is_some() {
                        return;
                    }
                    // Nothing on this node works without its catalogue; a restart reopens it on the same storage.
                    tracing::error!(why, "the meta group's task died: this node restarts");
                    context.stopping.cancel();
                    #[expect(clippy::exit, reason = "the process is restarted by whoever runs it, on the same storage")]
                    std::process::exit(70);
                }
                context.catalogue_changed();
            }
            () = context.meta.replica.persisted_moved.notified() => raft.persisted_moved().await,
        }
    }
}

async fn found(context: &Arc<Context>, voters: Vec<(String, NodeId)>) -> anyhow::Result<()> {
    let cluster_id = format!("{:016x}", rand::random::<u64>());
    tracing::info!(cluster_id, ?voters, "founding the cluster");
    let raft = open_meta(context).await?;
    // First the group's membership in the log, then the cluster id in hard state, then the others: a crash between any
    // two of these finds an empty node that founds again, never a member of a cluster that nobody founded.
    if let Err(why) = raft.initialize(voters.iter().map(|(_, id)| *id).collect()).await {
        bail!("the meta group could not be founded: {why}");
    }
    join_cluster(context, &cluster_id).await?;
    for (_, node) in voters.iter().filter(|(_, id)| *id != context.node_id) {
        // Whoever cannot be told now is told on every tick.
        if let Err(error) = invite(context, *node).await {
            tracing::debug!(%node, error, "invitation not taken");
        }
    }
    // The first votes were requested before the others could give them.
    tokio::spawn(raft.stand_early(|| true));
    let context = Arc::clone(context);
    tokio::spawn(async move {
        let command = CatalogCommand::InitCluster { cluster_id };
        while !matches!(context.meta.write(None, command.clone()).await, Ok(CatalogResponse::Cluster { .. })) {
            tokio::time::sleep(RETRY).await;
        }
        format_level::raise_at_bootstrap(&context).await;
    });
    Ok(())
}

/// Asks every member that is up; the first that can reach the leader registers this node, and an invitation follows.
/// `told` is what was answered last.
async fn ask_to_join(context: &Arc<Context>, told: &mut Option<String>) {
    // What a peer said of its cluster was true when its link came up: it may have become a member since.
    for peer in context.transport.peers() {
        let newcomer = Newcomer { node_id: context.node_id, name: context.config.name.clone() };
        let body = Bytes::from(serde_json::to_vec(&newcomer).expect("plain data"));
        match context.transport.request(peer.node_id, Kind::Join, &[body], CALL_PATIENCE).await {
            Ok(_) => return,
            Err(error) => {
                let error = error.to_string();
                if told.as_ref() != Some(&error) {
                    tracing::warn!(peer = peer.node_name, error, "not admitted yet");
                    *told = Some(error);
                }
            }
        }
    }
}

/// An empty node asks this member. Its addresses come from its hello.
pub(crate) async fn serve_join(context: &Arc<Context>, body: Bytes) -> Result<Vec<Bytes>, String> {
    let newcomer: Newcomer = serde_json::from_slice(&body).map_err(|e| e.to_string())?;
    if context.identity.cluster_id().is_none() {
        return Err("it is part of no cluster itself".to_owned());
    }
    // By its name it would take the place of one that runs, and of its data.
    let known = context.meta.read(|c| c.node(&NodeName::new(&*newcomer.name)).map(|node| node.incarnation));
    if known.is_some_and(|id| id != newcomer.node_id && (id == context.node_id || context.transport.is_up(id))) {
        return Err(format!(
            "a node called {} runs already: this one needs another --name, or that one to stop",
            newcomer.name
        ));
    }
    let hello = linked_back(context, newcomer.node_id).await.ok_or_else(|| {
        let dialled = context.dialled_at(&newcomer.name);
        format!(
            "there is no link back to {}, which is dialled at {}; unless it comes up in a moment, its address is \
                 another (--cluster-advertise, --peers), or a node with that name runs already",
            newcomer.name,
            dialled.as_deref().unwrap_or("no address")
        )
    })?;
    let command = CatalogCommand::RegisterNode {
        name: NodeName::new(hello.node_name.clone()),
        incarnation: hello.node_id,
        addresses: headwater_core::catalog::Addresses {
            client: hello.client_addr.clone(),
            cluster: hello.cluster_addr.clone(),
            http: hello.http_addr.clone(),
        },
        boot_epoch: hello.boot_epoch,
        last_boot_epoch: None,
        tags: BTreeSet::new(),
        zone: None,
    };
    match context.meta.write(None, command).await {
        Ok(CatalogResponse::Refused(why)) => Err(why.to_string()),
        Ok(_) => {
            invite(context, hello.node_id).await?;
            Ok(vec![])
        }
        Err(e) => Err(e.to_string()),
    }
}

/// What a node said on the link from here to it, which may be about to come up: it was heard of a moment ago.
async fn linked_back(context: &Context, node: NodeId) -> Option<PeerHello> {
    let deadline = tokio::time::Instant::now() + LINK_PATIENCE;
    loop {
        let linked = context.transport.peers().into_iter().find(|peer| peer.node_id == node);
        if linked.is_some() || tokio::time::Instant::now() >= deadline {
            return linked;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Tells an empty node that it is a member now.
async fn invite(context: &Arc<Context>, node: NodeId) -> Result<(), String> {
    let cluster_id = context.identity.cluster_id().ok_or("not a member")?;
    let intro = Introduction { cluster_id, node_id: context.node_id, name: context.config.name.clone() };
    let body = Bytes::from(serde_json::to_vec(&intro).expect("plain data"));
    context
        .transport
        .request(node, Kind::Bootstrap, &[body], CALL_PATIENCE)
        .await
        .map(|_| ())
        .map_err(|e| e.to_string())
}

/// A member says that this node is part of its cluster.
pub(crate) async fn serve_found(context: &Arc<Context>, _from: NodeId, body: Bytes) -> Result<Vec<Bytes>, String> {
    let intro: Introduction = serde_json::from_slice(&body).map_err(|e| e.to_string())?;
    if context.identity.cluster_id().as_ref() != Some(&intro.cluster_id) {
        join_cluster(context, &intro.cluster_id).await.map_err(|e| e.to_string())?;
        tracing::info!(cluster_id = intro.cluster_id, by = intro.name, "joined the cluster");
        context.hear_again();
    }
    Ok(vec![])
}

async fn join_cluster(context: &Arc<Context>, cluster_id: &str) -> anyhow::Result<()> {
    let id = cluster_id.to_owned();
    context.aside(move |context| context.identity.join_cluster(&id)).await
}

/// Keeps the catalogue's record of this node current.
pub(crate) async fn register(context: Arc<Context>) {
    let mut refused = None;
    loop {
        match node::register_once(&context).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(why) => {
                if refused.as_ref() != Some(&why) {
                    tracing::error!(why, "the cluster refuses this node: it serves nothing");
                    context.quarantine(&why).await;
                    refused = Some(why);
                }
                tokio::time::sleep(Duration::from_secs(5)).await;
            }
        }
        tokio::select! {
            () = tokio::time::sleep(RETRY) => {}
            () = context.stopping.cancelled() => return,
        }
    }
}

/// Once a second: membership of the groups that are led here, invitations to members that do not know yet.
pub(crate) fn tick(context: &Arc<Context>, count: u64) {
    if !count.is_multiple_of(10) {
        return;
    }
    let empty: Vec<NodeId> = context
        .transport
        .peers()
        .into_iter()
        .filter(|p| p.cluster_id.is_none() && context.is_member(p.node_id))
        .map(|p| p.node_id)
        .collect();
    let context = Arc::clone(context);
    tokio::spawn(async move {
        let Ok(_alone) = context.keeping_members.try_lock() else { return };
        for node in empty {
            if let Err(error) = invite(&context, node).await {
                tracing::debug!(%node, error, "invitation not taken");
            }
        }
        keep_meta_members(&context).await;
        format_level::keep(&context).await;
        // What changes there is written in the catalogue first, or next.
        if context.meta.leader().is_some() {
            keep_stream_members(&context).await;
        }
    });
}

async fn keep_meta_members(context: &Arc<Context>) {
    let Some(raft) = context.meta.raft().filter(|_| context.meta.leads()) else { return };
    let state = raft.state();
    let forgotten = |n: &NodeEntry| (n.state == NodeState::Removed).then_some(n.incarnation);
    let mut past: BTreeSet<NodeId> =
        context.meta.read(|c| c.nodes().flat_map(|n| n.past.iter().copied().chain(forgotten(n))).collect());
    let lost: BTreeSet<NodeId> = context.identity.lost();
    let unsaid = context.meta.read(|c| {
        let is_unsaid = |id: &&NodeId| c.node_by_incarnation(**id).is_some_and(|n| !n.is_lost());
        lost.iter().filter(is_unsaid).map(|id| *id).collect::<BTreeSet<_>>()
    });
    if !unsaid.is_empty() {
        // Every node must know whom a person has declared lost. Said again in a second if it did not take.
        let _again = context.meta.write(None, CatalogCommand::LoseNodes { incarnations: unsaid }).await;
        return;
    }
    past.extend(lost);
    let nodes: Vec<MetaNode> = context.meta.read(|c| {
        let is_up = |id| id == context.node_id || context.transport.is_up(id);
        let node = |n: &NodeEntry| {
            let id = n.incarnation;
            MetaNode { id, stays: n.state == NodeState::Active, is_up: is_up(id) }
        };
        c.nodes().map(node).filter(|node| !past.contains(&node.id)).collect()
    });
    let MetaMembers { voters, learners } = membership::meta_members(&state.members.voters(), &past, &nodes);
    match membership::next_change(&state, &voters, &learners) {
        Some(Change::HandOver) => {
            if let Err(why) = crate::handover::hand_over_where(context, &raft, |node| voters.contains(&node)).await {
                tracing::warn!(why, "this node is to leave, and nobody takes the catalogue over");
            }
        }
        Some(change) => resize::carry_out(&raft, change, "meta").await,
        None => {}
    }
}

/// A node that came back with a new disk takes its place in every stream that had a replica on it.
async fn keep_stream_members(context: &Arc<Context>) {
    if context.meta.leads() {
        let moved = context.meta.read(|c| {
            let current =
                |r: &Replica| c.node(&r.node).filter(|n| n.state != NodeState::Removed).map(|n| n.incarnation);
            c.streams()
                .filter(|s| s.members().count() > 1)
                .filter(|s| s.replicas.iter().any(|r| current(r).is_some_and(|id| id != s.incarnation_of(r))))
                .map(|s| {
                    let replicas = s.replicas.iter().map(|r| match current(r) {
                        Some(id) if id != s.incarnation_of(r) => Replica { node: r.node.clone(), raft_id: id },
                        _ => r.clone(),
                    });
                    (s.id, replicas.collect::<Vec<_>>())
                })
                .collect::<Vec<_>>()
        });
        for (id, replicas) in moved {
            // Tried again in a second.
            let _again = context.meta.write(None, CatalogCommand::PlaceStream { id, replicas }).await;
        }
    }
    for replica in context.streams.all_local().into_iter().filter(|r| r.leads()) {
        resize::keep_members(context, &replica).await;
    }
}
