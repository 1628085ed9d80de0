//! One node: what it consists of, and the order in which it starts and stops.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::{BufMut, Bytes, BytesMut};
use futures::future::join_all;
use headwater_core::ban::Ban;
use headwater_core::catalog::{Addresses, CatalogCommand, CatalogResponse, NodeName, NodeState, StreamEntry};
use headwater_core::ids::{Generation, GroupId, RaftNodeId, StreamId, Term};
use headwater_protocol::api::stream::StreamInfo;
use headwater_storage::disk::{Disk, NoSyncs};
use headwater_storage::flusher::Flusher;
use headwater_storage::wal::{LogEnd, PinnedGroup, Wal};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

mod peers;

use self::peers::{Local, LogSeen, Peers};
use crate::config::NodeConfig;
use crate::format_level::ClusterLevel;
use crate::identity::{Identity, OpenedStore};
use crate::jetstream::{self, Forwards};
use crate::meta::{self, Meta, bootstrap};
use crate::repair::{self, Repair};
use crate::space::{self, Space};
pub(crate) use crate::stream::Owner;
use crate::stream::acks::AckWriter;
use crate::stream::{self, Streams};
use headwater_broker::Broker;
use headwater_raft::{Directory, RaftGroup, RaftNet, Receiver};
use headwater_transport::{Kind, NodeId, PeerHandler, Target, Transport};

/// The only account at this stage.
pub(crate) const ACCOUNT: &str = headwater_core::ids::GLOBAL_ACCOUNT;
/// The cluster's name, as clients are told.
pub(crate) const CLUSTER_NAME: &str = "headwater";
/// How often every replica is looked at.
const TICK: Duration = Duration::from_millis(100);
/// How long it takes to hear from peers that are told to stop at the same moment.
const LEAVING_HEARD_IN: Duration = Duration::from_millis(100);
/// Grace for handing leadership over at a stop.
const HANDOVER_PATIENCE: Duration = Duration::from_secs(5);
/// Grace for writing what is applied to the stores at a stop.
const FLUSH_PATIENCE: Duration = Duration::from_secs(20);

/// Everything that the node's parts share.
pub(crate) struct Context {
    pub(crate) config: NodeConfig,
    pub(crate) node_id: NodeId,
    pub(crate) boot_id: String,
    pub(crate) identity: Arc<Identity>,
    pub(crate) last_run: crate::identity::LastRunFacts,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) wal: Wal,
    pub(crate) flusher: Flusher,
    pub(crate) broker: Broker,
    pub(crate) transport: Transport,
    pub(crate) net: RaftNet,
    pub(crate) receiver: Receiver,
    pub(crate) meta: Meta,
    pub(crate) streams: Streams,
    pub(crate) members: Arc<MemberNodes>,
    /// Which formats may be written.
    pub(crate) format_level: ClusterLevel,
    pub(crate) holds: crate::balance::Holds,
    pub(crate) forwards: Forwards,
    pub(crate) held: jetstream::Held,
    pub(crate) pauses: jetstream::pauses::Pauses,
    pub(crate) deletions: jetstream::events::Deletions,
    pub(crate) runtime: tokio::runtime::Handle,
    /// The catalogue or a leadership changed: look at what is open and what is configured.
    changed: Notify,
    /// What empty peers said of themselves, for founding a cluster.
    heard: Mutex<BTreeMap<String, bootstrap::Heard>>,
    heard_changed: Notify,
    /// Room on the store's file system, here and at the peers.
    pub(crate) space: Space,
    pub(crate) repair: Repair,
    pub(crate) scrub: stream::scrub::ScrubStats,
    /// Held while members of groups are looked after: one pass at a time.
    pub(crate) keeping_members: tokio::sync::Mutex<()>,
    /// Held while the catalogue's group is made to go on without its majority.
    pub(crate) regrouping: tokio::sync::Mutex<()>,
    /// Peers that said they are about to stop.
    leaving: Mutex<BTreeSet<NodeId>>,
    /// Members that this node refuses to talk to, by name, and why.
    refused: Mutex<BTreeMap<String, String>>,
    /// How far the logs of peers were synced, as they said: a log that ends before that has lost records, or is a copy.
    logs_seen: Mutex<BTreeMap<NodeId, LogSeen>>,
    api_total: AtomicU64,
    api_errors: AtomicU64,
    /// The routes of the admin API, once it is served: peers call them too.
    pub(crate) admin: OnceLock<axum::Router>,
    /// The client listener is open.
    pub(crate) serving: AtomicBool,
    pub(crate) started: std::time::Instant,
    /// SIGTERM or Ctrl-C has come.
    pub(crate) told_to_stop: CancellationToken,
    /// Clients have nothing to look for here: they go to other nodes.
    pub(crate) turned_away: CancellationToken,
    /// Nothing is served any more.
    pub(crate) stopping: CancellationToken,
}

impl Context {
    pub(crate) fn catalogue_changed(&self) {
        self.changed.notify_one();
    }

    /// The node that a group's member is on.
    pub(crate) fn node_of(&self, raft_id: RaftNodeId) -> NodeId {
        self.members.node_of(raft_id)
    }

    /// Node names by incarnation, and by the Raft ids of replicas that have rejoined.
    pub(crate) fn node_names(&self) -> HashMap<NodeId, String> {
        let mut names: HashMap<NodeId, String> =
            self.meta.read(|c| c.nodes().map(|n| (n.incarnation, n.name.as_str().to_owned())).collect());
        for (id, node) in &*self.members.0.read() {
            if let Some(name) = names.get(node).cloned() {
                names.insert(*id, name);
            }
        }
        names
    }

    pub(crate) fn is_clustered(&self) -> bool {
        !self.config.peers.is_empty()
    }

    pub(crate) fn cluster_name(&self) -> String {
        CLUSTER_NAME.to_owned()
    }

    /// Nodes that this one cannot reach now, or that are about to stop: no place for a new stream if others are up.
    pub(crate) fn unreachable_nodes(&self) -> BTreeSet<NodeName> {
        let is_away = |node: NodeId| {
            if node == self.node_id {
                self.told_to_stop.is_cancelled()
            } else {
                !self.transport.is_up(node) || self.is_leaving(node)
            }
        };
        self.meta.read(|c| c.nodes().filter(|n| is_away(n.incarnation)).map(|n| n.name.clone()).collect())
    }

    /// A name nobody else has.
    pub(crate) fn random_name(&self) -> String {
        format!("{:08x}", rand::random::<u32>())
    }

    pub(crate) fn api_requests(&self, n: u64) {
        self.api_total.fetch_add(n, Ordering::Relaxed);
    }

    pub(crate) fn api_errors(&self, n: u64) {
        self.api_errors.fetch_add(n, Ordering::Relaxed);
    }

    pub(crate) fn api_counts(&self) -> (u64, u64) {
        (self.api_total.load(Ordering::Relaxed), self.api_errors.load(Ordering::Relaxed))
    }

    /// Runs what waits for the disk away from the data thread, which serves everybody else meanwhile.
    pub(crate) async fn aside<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let this = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&this)).await.expect("it ends, and its panic has been reported")
    }

    /// Tells every peer that this node leads a stream.
    pub(crate) fn claim_leadership(&self, stream: StreamId, term: Term) {
        self.streams.claimed(stream, term, self.node_id);
        for peer in self.transport.peers() {
            self.send_claim(peer.node_id, stream, term);
        }
    }

    fn send_claim(&self, to: NodeId, stream: StreamId, term: Term) {
        let mut out = BytesMut::with_capacity(16);
        out.put_u64_le(stream.get());
        out.put_u64_le(term.get());
        // A peer that is down hears it when it comes up.
        let _down = self.transport.send(to, Kind::Leads, &[out.freeze()]);
    }

    pub(crate) fn report_drained(&self, leader: NodeId, stream: StreamId, generation: Generation, replica: RaftNodeId) {
        let mut out = BytesMut::with_capacity(24);
        for n in [stream.get(), generation.get(), replica.get()] {
            out.put_u64_le(n);
        }
        // Reported again on the next tick.
        let _down = self.transport.send(leader, Kind::Drained, &[out.freeze()]);
    }

    /// Tells every peer how far this node's log is synced: whoever hears it will not accept less of it later.
    fn tell_synced(&self, end: LogEnd) {
        let mut out = BytesMut::with_capacity(24);
        for n in [self.identity.boot_epoch(), end.segment, end.offset] {
            out.put_u64_le(n);
        }
        let out = out.freeze();
        for peer in self.transport.peers() {
            // A peer that is down hears it when it comes up.
            let _down = self.transport.send(peer.node_id, Kind::Synced, std::slice::from_ref(&out));
        }
    }

    pub(crate) async fn ask_stream_info(&self, node: NodeId, stream: &str) -> Option<StreamInfo> {
        let name = Bytes::copy_from_slice(stream.as_bytes());
        let body = self.transport.request(node, Kind::StreamInfo, &[name], Duration::from_secs(2)).await.ok()?;
        serde_json::from_slice(&body).ok()
    }

    pub(crate) fn heard(&self) -> BTreeMap<String, bootstrap::Heard> {
        self.heard.lock().clone()
    }

    pub(crate) async fn heard_again(&self) {
        self.heard_changed.notified().await;
    }

    pub(crate) fn hear_again(&self) {
        self.heard_changed.notify_one();
    }

    /// Whether a peer is about to stop.
    pub(crate) fn is_leaving(&self, node: NodeId) -> bool {
        self.leaving.lock().contains(&node)
    }

    /// Why this node refused to talk to the one with this name when that tried last.
    pub(crate) fn refused(&self, name: &str) -> Option<String> {
        self.refused.lock().get(name).cloned()
    }

    /// Whether a node id belongs to a current member, by the catalogue or by the meta group itself.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.meta.current_nodes().contains(&node) || self.meta.state().is_some_and(|s| s.members.nodes.contains(&node))
    }

    /// The cluster remembers more than this disk holds: nothing here may vote or serve.
    pub(crate) async fn quarantine(&self, why: &str) {
        self.turned_away.cancel();
        for replica in self.streams.all_local() {
            replica.quarantine(&mut replica.lock(), why);
        }
        self.meta.replica.quarantine(why);
        if let Some(raft) = self.meta.raft() {
            raft.shutdown().await;
        }
    }

    /// The cluster refuses this node's store for good: it is kept out at once, and at every later start.
    pub(crate) async fn is_refused(self: &Arc<Self>, why: &str) {
        let ban = Ban::Quarantined(why.to_owned());
        tokio::join!(self.quarantine(why), self.aside(move |context| context.identity.refuse(&ban)));
    }

    /// Writes acks of a stream that has no replica here.
    pub(crate) fn ack_writer(&self, stream: StreamId) -> Option<AckWriter> {
        let name = self.meta.read(|c| c.stream(stream).map(|s| s.key.name.clone()))?;
        Some(AckWriter::new(self.broker.clone(), self.transport.clone(), &name))
    }

    /// Ends what is left of links from nodes that were forgotten while they ran: at the next word they are told so.
    fn hang_up_on_forgotten(&self) {
        let forgotten: BTreeSet<NodeId> = self
            .meta
            .read(|c| c.nodes().filter(|node| node.state == NodeState::Removed).map(|node| node.incarnation).collect());
        for node in forgotten {
            self.transport.hang_up(node);
        }
    }

    /// Where the node with this name is dialled.
    pub(crate) fn dialled_at(&self, name: &str) -> Option<String> {
        self.targets().into_iter().find(|target| target.name == name).map(|target| target.addr)
    }

    /// The nodes to dial. A seed's name is resolved at every dial, so it stays right when addresses move. Others say
    /// themselves where they are: on a link from them, which newcomers open first, or in the catalogue.
    fn targets(&self) -> Vec<Target> {
        let mut targets = BTreeMap::new();
        self.meta.read(|c| {
            for node in c.nodes().filter(|node| node.state != NodeState::Removed) {
                targets.insert(node.name.as_str().to_owned(), node.addresses.cluster.clone());
            }
            for caller in self.transport.callers() {
                // Two with one name: the one that runs keeps its place.
                let known = c.node(&NodeName::new(&*caller.node_name)).map(|node| node.incarnation);
                if known.is_none_or(|id| id == caller.node_id || !self.transport.is_up(id)) {
                    targets.insert(caller.node_name, caller.cluster_addr);
                }
            }
        });
        targets.extend(self.config.peers.iter().map(|peer| (peer.name.clone(), peer.addr.clone())));
        targets.remove(&self.config.name);
        targets.into_iter().map(|(name, addr)| Target { name, addr }).collect()
    }
}

/// Which node a member of a group is on. Its Raft id is the node's incarnation, unless it has rejoined: those are here.
#[derive(Default)]
pub(crate) struct MemberNodes(RwLock<HashMap<RaftNodeId, NodeId>>);

impl MemberNodes {
    /// Takes in what the catalogue says of a stream.
    pub(crate) fn know(&self, entry: &StreamEntry) {
        if !entry.rejoined.is_empty() {
            let mut known = self.0.write();
            known.extend(entry.rejoined.iter().map(|(id, rejoined)| (*id, rejoined.incarnation)));
        }
    }

    fn node_of(&self, raft_id: RaftNodeId) -> NodeId {
        self.0.read().get(&raft_id).copied().unwrap_or(raft_id)
    }
}

impl Directory for MemberNodes {
    fn node_of(&self, _group: GroupId, raft_id: RaftNodeId) -> Option<NodeId> {
        Some(MemberNodes::node_of(self, raft_id))
    }
}

/// How often a node that has no room to start looks whether there is some.
const LOOK_FOR_ROOM: Duration = Duration::from_secs(1);

/// Where a node listens.
struct Ports {
    clients: std::net::TcpListener,
    http: std::net::TcpListener,
    cluster: std::net::TcpListener,
}

impl Ports {
    fn bind(config: &NodeConfig) -> anyhow::Result<Self> {
        let bind = |what: &str, addr: std::net::SocketAddr| {
            std::net::TcpListener::bind(addr).with_context(|| format!("--{what} {addr}: cannot listen"))
        };
        Ok(Self {
            clients: bind("listen", config.listen)?,
            http: bind("http", config.http)?,
            cluster: bind("cluster-listen", config.cluster_listen)?,
        })
    }
}

/// Opens the store, waiting for free space or repairing it if needed. The ports are closed meanwhile.
async fn open_store(config: &NodeConfig) -> anyhow::Result<(Ports, OpenedStore, Repair)> {
    let mut repaired = Repair::default();
    let (mut ports, mut last) = (Some(Ports::bind(config)?), None);
    loop {
        match crate::identity::open_store(config, &mut last) {
            Err(error) if lacks_room(&error) => {
                if ports.take().is_some() {
                    tracing::error!(
                        error = format!("{error:#}"),
                        "the disk is full: this node starts when there is room"
                    );
                }
                tokio::time::sleep(LOOK_FOR_ROOM).await;
            }
            Err(error) if repair::is_corruption(&error) && !repaired.has_set_store_aside() => {
                drop(ports.take());
                repaired = Box::pin(repair::run(config, &error)).await?;
                last = None;
            }
            opened => {
                let opened = opened?;
                return Ok((ports.map_or_else(|| Ports::bind(config), Ok)?, opened, repaired));
            }
        }
    }
}

fn lacks_room(error: &anyhow::Error) -> bool {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    causes.any(|cause| matches!(cause.kind(), StorageFull | QuotaExceeded))
}

/// Runs a node until SIGTERM or Ctrl-C.
pub async fn run(config: NodeConfig) -> anyhow::Result<ExitCode> {
    die_with_parent();
    headwater_raft::timing::set_max_round_trip(config.max_round_trip_ms);
    let told_to_stop = stop_signal()?;
    let (ports, opened, repaired) = tokio::select! {
        opened = open_store(&config) => opened?,
        () = told_to_stop.cancelled() => return Ok(ExitCode::SUCCESS),
    };
    let identity = Arc::clone(&opened.identity);
    let node_id = identity.node_id();
    tracing::info!(node = config.name, %node_id, boot = identity.boot_epoch(), store = %config.store_dir.display(), "starting");

    follow_files(&config);
    let peers = Arc::new(Peers::default());
    // Set once, right here.
    let local = Local {
        identity: Arc::clone(&identity),
        config: config.clone(),
        last_boot_epoch: opened.last_run.boot_epoch,
        log_end: opened.log_end,
    };
    let _first = peers.1.set(local);
    let transport = Transport::start(ports.cluster, Arc::clone(&peers) as Arc<dyn PeerHandler>);
    let mut info = headwater_broker::ServerInfo::new(format!("HW{node_id:X}"), config.name.clone());
    info.host = config.listen.ip().to_string();
    info.port = config.listen.port();
    info.client_advertise = Some(config.client_advertise.clone());
    if !config.peers.is_empty() {
        CLUSTER_NAME.clone_into(&mut info.cluster);
    }
    info.jetstream = true;
    info.limits.payload_bytes_max = config.max_payload;
    info.limits.connections_max = connections_max(raise_file_limit()).min(info.limits.connections_max);
    info.credentials.clone_from(&config.credentials);
    info.tls.clone_from(&config.tls);
    let broker = Broker::new(info);
    if let Some(credentials) = config.credentials.clone() {
        let broker = broker.clone();
        tokio::spawn(async move { broker.follow_credentials(&credentials).await });
    }
    let meta_replica = meta::MetaReplica::open(
        Arc::clone(&opened.disk),
        opened.wal.clone(),
        config.store_dir.join("meta"),
        crate::identity::meta_phase(&opened),
    )
    .context("the catalogue cannot be opened")?;
    let _no_syncs = NoSyncs::begin();
    let meta = Meta::new(meta_replica, transport.clone());
    let (members, stopping) = (Arc::<MemberNodes>::default(), CancellationToken::new());
    let context = Arc::new(Context {
        node_id,
        boot_id: format!("{node_id:x}-{}", identity.boot_epoch()),
        identity,
        last_run: opened.last_run,
        disk: opened.disk,
        wal: opened.wal,
        flusher: opened.flusher,
        net: RaftNet::new(transport.clone(), Arc::clone(&members) as Arc<dyn Directory>),
        receiver: Receiver::new(),
        broker: broker.clone(),
        transport,
        meta,
        streams: Streams::default(),
        members,
        format_level: ClusterLevel::default(),
        holds: crate::balance::Holds::default(),
        forwards: Forwards::default(),
        held: jetstream::Held::default(),
        pauses: jetstream::pauses::Pauses::default(),
        deletions: jetstream::events::Deletions::default(),
        runtime: tokio::runtime::Handle::current(),
        changed: Notify::new(),
        heard: Mutex::default(),
        heard_changed: Notify::new(),
        space: Space::default(),
        repair: repaired,
        scrub: stream::scrub::ScrubStats::default(),
        keeping_members: tokio::sync::Mutex::default(),
        regrouping: tokio::sync::Mutex::default(),
        leaving: Mutex::default(),
        refused: Mutex::default(),
        logs_seen: Mutex::default(),
        api_total: AtomicU64::new(0),
        api_errors: AtomicU64::new(0),
        admin: OnceLock::new(),
        serving: AtomicBool::new(false),
        started: std::time::Instant::now(),
        told_to_stop,
        turned_away: stopping.child_token(),
        stopping,
        config,
    });
    broker.set_jetstream(Arc::new(jetstream::Service::new(Arc::clone(&context))));
    tokio::spawn(broker.clone().store_emitted());
    broker.set_transport(context.transport.clone());
    if peers.0.set(Arc::clone(&context)).is_err() {
        bail!("the node was started twice");
    }
    context.transport.set_targets(context.targets());

    let http = tokio::spawn(crate::admin::serve(ports.http, Arc::clone(&context)));
    let clients = tokio::spawn(serve_clients(ports.clients, Arc::clone(&context)));
    match crate::join::start_meta(&context).await {
        // Told to stop before it was part of a cluster: as good an end as any.
        Err(_) if context.told_to_stop.is_cancelled() => {
            stop(&context, clients).await;
            return Ok(ExitCode::SUCCESS);
        }
        started => started?,
    }
    tokio::spawn(follow_catalogue(Arc::clone(&context)));
    tokio::spawn(crate::join::register(Arc::clone(&context)));
    tokio::spawn(crate::planner::run(Arc::clone(&context)));
    tokio::spawn(crate::balance::run(Arc::clone(&context)));
    tokio::spawn(tick(Arc::clone(&context)));
    crate::watchdog::start(context.stopping.clone()).context("no thread for the watchdog")?;
    tokio::spawn(headwater_raft::pace::keep(context.receiver.clone(), context.stopping.clone()));
    tokio::spawn(jetstream::events::watch_quorums(Arc::clone(&context)));
    tokio::spawn(repair::delete_when_due(Arc::clone(&context)));
    tokio::spawn(space::watch(Arc::clone(&context)));
    tokio::spawn(stream::scrub::run(Arc::clone(&context)));
    tracing::info!(clients = %context.config.listen, http = %context.config.http, "serving");

    context.told_to_stop.cancelled().await;
    stop(&context, clients).await;
    http.abort();
    Ok(ExitCode::SUCCESS)
}

/// Accepts clients once the node knows its streams. A node that has yet to join a cluster accepts them at once, and tells
/// them that JetStream is not available.
async fn serve_clients(listener: std::net::TcpListener, context: Arc<Context>) {
    context.turned_away.run_until_cancelled(meta::catch_up::after_start(&context)).await;
    context.serving.store(true, Ordering::Release);
    headwater_broker::client::listener::run(listener, context.broker.clone(), context.turned_away.clone()).await;
}

/// Secrets and certificates are read again when their files change.
fn follow_files(config: &NodeConfig) {
    tokio::spawn(crate::config::secrets_backup::keep(config.clone()));
    if let Some(tokens) = config.admin_tokens.clone() {
        tokio::spawn(tokens.follow());
    }
    if let Some(secret) = config.cluster_secret.clone() {
        tokio::spawn(secret.follow());
    }
    if let Some(credentials) = config.credentials.clone() {
        tokio::spawn(credentials.follow());
    }
    if let Some(tls) = config.tls.clone() {
        tokio::spawn(tls.follow());
    }
}

/// Keeps what is open, routed and dialled as the catalogue says.
async fn follow_catalogue(context: Arc<Context>) {
    loop {
        context.hang_up_on_forgotten();
        context.transport.set_targets(context.targets());
        // Of a cluster every client learns all addresses, this node's too: it may have come by another one.
        // A node that listens on every address and advertises none is reached where clients found it, not at 0.0.0.0.
        let reachable = |url: &String| !["0.0.0.0:", "[::]:"].iter().any(|any| url.starts_with(any));
        let mut urls: Vec<String> =
            context.meta.read(|c| c.active_nodes().map(|n| n.addresses.client.clone()).filter(reachable).collect());
        urls.sort();
        if urls.len() < 2 {
            urls.clear();
        }
        context.broker.set_connect_urls(urls);
        if let Some(why) = context.meta.replica.failure() {
            context.quarantine(&why).await;
            return;
        }
        if let Err(why) = crate::format_level::follow(&context).await {
            tracing::warn!(why, "the cluster's format level is not followed yet");
        }
        stream::reconcile(&context).await;
        tokio::select! {
            () = context.changed.notified() => {}
            () = context.meta.replica.changed.notified() => {}
            () = tokio::time::sleep(Duration::from_secs(5)) => {}
            () = context.stopping.cancelled() => return,
        }
    }
}

async fn tick(context: Arc<Context>) {
    let mut timer = tokio::time::interval(TICK);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut count = 0_u64;
    let mut told = None;
    loop {
        tokio::select! {
            _ = timer.tick() => {}
            () = context.stopping.cancelled() => return,
        }
        count += 1;
        // Again once a second, for peers that came meanwhile.
        let synced = context.wal.synced_end().filter(|end| told != Some(*end) || count.is_multiple_of(10));
        if let Some(end) = synced {
            context.tell_synced(end);
            told = Some(end);
        }
        if let Some(state) = context.meta.state() {
            context.meta.replica.observe_phase(context.node_id, &state);
        }
        for replica in context.streams.all_local() {
            replica.tick();
        }
        context.pauses.expire(std::time::Instant::now());
        if count.is_multiple_of(10) {
            context.forwards.tick();
            let pinned_groups = context.wal.pinned_groups();
            context
                .net
                .release_log(pinned_groups.iter().filter_map(|pinned| Some((pinned.group, pinned.release_index?))));
            for pinned in pinned_groups {
                if pinned.group == meta::GROUP {
                    context.meta.replica.checkpoint();
                    let_go(context.meta.raft(), &pinned).await;
                }
                if let Some(replica) = context.streams.all_local().into_iter().find(|r| r.spec.group == pinned.group) {
                    {
                        let mut inner = replica.lock();
                        inner.flushing.set_log_pressure();
                        replica.flush_if_due(&mut inner);
                    }
                    let_go(replica.raft(), &pinned).await;
                }
            }
        }
        if count.is_multiple_of(50) {
            context.meta.replica.checkpoint();
        }
        crate::join::tick(&context, count);
    }
}

/// An idle group must not keep the log of all others: it gives up what it keeps for followers that are behind. What is not
/// persisted yet stays, and is asked for again.
async fn let_go(raft: Option<RaftGroup>, pinned: &PinnedGroup) {
    if let (Some(raft), Some(upto)) = (raft, pinned.release_index) {
        raft.purge_log(upto).await;
    }
}

/// A token that SIGTERM or Ctrl-C cancels, from now on.
pub fn stop_signal() -> anyhow::Result<CancellationToken> {
    use tokio::signal::unix::{SignalKind, signal};
    let (mut term, mut int) = (
        signal(SignalKind::terminate()).context("cannot catch SIGTERM")?,
        signal(SignalKind::interrupt()).context("cannot catch Ctrl-C")?,
    );
    let token = CancellationToken::new();
    let stop = token.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = term.recv() => {}
            _ = int.recv() => {}
        }
        stop.cancel();
    });
    Ok(token)
}

/// Tells clients, hands over leadership, persists everything, syncs, and marks the stop as clean. `clients` ends when every
/// client has taken its last bytes, or had its time for it.
async fn stop(context: &Arc<Context>, clients: JoinHandle<()>) {
    tracing::info!("stopping");
    context.broker.lame_duck();
    for peer in context.transport.peers() {
        // Who does not hear it finds out when the link goes.
        let _down = context.transport.send(peer.node_id, Kind::Leaving, &[]);
    }
    // Peers that are being stopped too say so within moments, and then are not waited for.
    tokio::time::sleep(LEAVING_HEARD_IN).await;
    let handing = async {
        let streams = context.streams.all_local().into_iter().filter(|r| r.leads()).filter_map(|r| r.raft());
        let meta = context.meta.raft().filter(|_| context.meta.leads());
        // Nobody may be up to take over; then the log is as safe as after kill -9.
        join_all(streams.chain(meta).map(|group| async move {
            let _nobody = crate::handover::hand_over(context, &group, None).await;
        }))
        .await;
    };
    // What was not handed over in time elects a new leader by itself.
    let _late = tokio::time::timeout(HANDOVER_PATIENCE, handing).await;
    for replica in context.streams.all_local() {
        replica.close_intake();
    }
    let flushing = async {
        for replica in context.streams.all_local() {
            replica.persist_all().await;
        }
        // What has failed has not been persisted, whatever it waits for.
        context.streams.all_local().iter().all(|replica| !replica.is_stopped())
    };
    let flushed = tokio::time::timeout(FLUSH_PATIENCE, flushing).await == Ok(true);
    // Every answer that may go out is in its connection's buffer now.
    context.broker.close_clients();
    context.stopping.cancel();
    for replica in context.streams.all_local() {
        if let Some(raft) = replica.raft() {
            raft.shutdown().await;
        }
    }
    if let Some(raft) = context.meta.raft() {
        raft.shutdown().await;
    }
    context.transport.shutdown();
    let wal = context.wal.clone();
    let synced = matches!(tokio::task::spawn_blocking(move || wal.shutdown()).await, Ok(Ok(())));
    if synced && flushed {
        context.aside(|context| context.identity.clean_stop()).await;
    }
    // It only fails by a panic, which the runtime has reported.
    let _ = clients.await;
    tracing::info!(flushed, synced, "stopped");
}

/// Raises the soft limit of open files to the hard one and returns it.
fn raise_file_limit() -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }) {
        tracing::warn!(%error, "the limit of open files stays as it is");
    }
    let now = getrlimit(Resource::Nofile).current;
    now.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX))
}

/// Clients at a time, so that the stores, the log and the peers never lack a file descriptor.
fn connections_max(files: usize) -> usize {
    files - (files / 4).max(256.min(files / 2))
}

/// `dev` and `demo` start nodes that must not outlive them.
fn die_with_parent() {
    let Some(parent) = std::env::var("HEADWATER_PARENT").ok().and_then(|p| p.parse::<i32>().ok()) else { return };
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM)) {
        tracing::warn!(%error, "this node may outlive the command that started it");
    }
    // The parent may have gone before the line above.
    if rustix::process::getppid().map(rustix::process::Pid::as_raw_nonzero).is_none_or(|p| p.get() != parent) {
        tracing::warn!("the command that started this node is gone");
        #[expect(clippy::exit, reason = "nothing has been started yet")]
        std::process::exit(1);
    }
}

/// Registers this node's current incarnation; `Ok(false)` if it has to be tried again.
pub(crate) async fn register_once(context: &Arc<Context>) -> Result<bool, String> {
    let name = NodeName::new(context.config.name.clone());
    let addresses = Addresses {
        client: context.config.client_advertise.clone(),
        cluster: context.config.cluster_advertise.clone(),
        http: context.config.http.to_string(),
    };
    let epoch = context.identity.boot_epoch();
    let topology = &context.config.spread.topology;
    let (tags, zone) = (topology.registered_tags(), topology.zone.clone());
    let current = context.meta.read(|c| {
        c.node(&name).is_some_and(|n| {
            n.incarnation == context.node_id
                && n.addresses == addresses
                && n.boot_epoch == epoch
                && n.tags == tags
                && n.zone == zone
        })
    });
    if current {
        return Ok(true);
    }
    let command = CatalogCommand::RegisterNode {
        name,
        incarnation: context.node_id,
        addresses,
        boot_epoch: epoch,
        last_boot_epoch: Some(context.last_run.boot_epoch),
        tags,
        zone,
    };
    match context.meta.write(None, command).await {
        Ok(CatalogResponse::Refused(why)) => {
            if why.is_final_for_the_disk() {
                peers::banned(Arc::clone(context), why.clone().into()).await;
            }
            Err(why.to_string())
        }
        Ok(_) => Ok(true),
        Err(_) => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_file_descriptors_to_the_stores() {
        assert_eq!([150, 1024, 65_536, 1 << 20].map(connections_max), [75, 768, 49_152, 786_432]);
    }
}
