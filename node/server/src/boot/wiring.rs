//! Creates the components, layer by layer, and gives each its collaborators.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use headwater_core::catalog::NodeName;
use headwater_core::ids::Account;
use headwater_core::memory::Pressure;
use headwater_host::shard_threads::ShardThreads;
use headwater_raft::{RaftNet, Receiver};
use headwater_replica::Replicas;
use headwater_replica::ports::{Env, Node};
use headwater_transport::{NodeTransport, Transport};

use super::listeners::{Listeners, serve_clients, start_broker};
use super::nats_process::announce;
use super::peer_router::{PeerRouter, Recipients};
use super::stop::Stopper;
use super::tick::Ticker;
use super::wal_release::WalRelease;
use crate::admin;
use crate::admin::cluster::fence::Fences;
use crate::admin::cluster::nodes::NodeAdmin;
use crate::admin::cluster::replace_check::ReplaceChecker;
use crate::admin::http::relay::AdminRelay;
use crate::admin::monitoring::health::Probes;
use crate::admin::monitoring::jsz::Jsz;
use crate::admin::monitoring::metrics::node::NodeMetrics;
use crate::admin::monitoring::metrics::store::StoreMetrics;
use crate::admin::monitoring::monitor::Varz;
use crate::admin::monitoring::system::SystemApi;
use crate::admin::node::maintenance::MaintenanceMode;
use crate::admin::node::recovery::Reporter;
use crate::admin::node::repairs::Repairs;
use crate::admin::streams::async_mode::AsyncModes;
use crate::admin::streams::consumer_api::AdminConsumers;
use crate::admin::streams::planner::Planner;
use crate::admin::streams::steps::Steps;
use crate::cluster::account_watch::AccountWatch;
use crate::cluster::admission::PeerAdmission;
use crate::cluster::balance::Balancer;
use crate::cluster::balance::holds::Holds;
use crate::cluster::balance::mover::Mover;
use crate::cluster::clock_watch::ClockWatch;
use crate::cluster::fitness_watch::FitnessWatch;
use crate::cluster::follow::{CatalogFollower, dial_targets};
use crate::cluster::join::Joiner;
use crate::cluster::level_raiser::LevelRaiser;
use crate::cluster::members::MemberKeeper;
use crate::cluster::memory_watch::watch_memory;
use crate::cluster::meta_member::MetaMember;
use crate::cluster::quarantine::Quarantine;
use crate::cluster::register::Registration;
use crate::cluster::regroup::ForcedRecovery;
use crate::cluster::space_watch::SpaceWatch;
use crate::cluster::websocket_urls::advertise_websocket_urls;
use crate::config::NodeConfig;
use crate::jetstream::account::AccountApi;
use crate::jetstream::api::ApiRelay;
use crate::jetstream::api_slots::ApiSlots;
use crate::jetstream::backup::nats::SnapshotApi;
use crate::jetstream::backup::{Backups, Transfers};
use crate::jetstream::client_api::{ApiStats, ClientApi};
use crate::jetstream::consumers::ConsumerApi;
use crate::jetstream::copy::remotes::Remotes;
use crate::jetstream::copy::requests::CopyApi;
use crate::jetstream::copy::supervisor::{CopySupervisor, delete_abandoned_consumers};
use crate::jetstream::endpoints::Endpoints;
use crate::jetstream::ingress::Ingress;
use crate::jetstream::removals::Removals;
use crate::jetstream::service::Service;
use crate::jetstream::stream_catalog::StreamCatalog;
use crate::jetstream::stream_info::StreamInfos;
use crate::jetstream::streams::StreamApi;
use crate::meta::Meta;
use crate::meta::accounts::Accounts;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::meta::placer::Placer;
use crate::meta::replica::MetaReplica;
use crate::runtime::{Shutdown, shared, spawn};
use crate::shard::advisories::Advisories;
use crate::shard::catch_up::CatchUp;
use crate::shard::forwards::Forwards;
use crate::shard::held::Held;
use crate::shard::leadership::Leadership;
use crate::shard::pauses::Pauses;
use crate::shard::ports::catalog::CatalogPort;
use crate::shard::ports::clients::ClientsPort;
use crate::shard::ports::host::HostPort;
use crate::shard::ports::peers::PeersPort;
use crate::shard::ports::routing::RoutingPort;
use crate::shard::quorum_watch::watch_quorums;
use crate::shard::routes::Routes;
use crate::shard::scrub::Scrubber;
use crate::shard::threads::Threads;
use crate::shard::{Handles, LocalStreams};
use crate::store::Store;
use crate::store::limits::NodeLimits;
use crate::store::memory::Memory;
use crate::store::repair::StoreOrigin;
use crate::store::space::Space;
use crate::store::wal_mark::advance_wal_mark;

/// The parts of an assembled node that the caller still has to start, in this order.
pub(super) struct Assembled {
    /// The probes of the peers, for a thread of their own.
    pub(super) probes: BoxFuture<'static, ()>,
    /// The I/O of the links to peers, each for a thread of its own.
    pub(super) links: Vec<BoxFuture<'static, ()>>,
    pub(super) http: BoxFuture<'static, ()>,
    pub(super) clients: BoxFuture<'static, ()>,
    pub(super) joiner: Arc<Joiner>,
    /// These run once the node is a member of a cluster.
    pub(super) member_tasks: Vec<BoxFuture<'static, ()>>,
    pub(super) stopper: Arc<Stopper>,
}

/// A link thread costs each message from a peer one more hop, which pays only where the first shard could be the limit.
fn link_threads(shards: usize) -> usize {
    if shards < 4 { 0 } else { (shards / 2).min(8) }
}

/// Creates and connects every component. It never yields, so no peer is served before they all exist.
#[expect(clippy::too_many_arguments, reason = "all that exists before the components do")]
pub(super) fn assemble(
    config: Arc<NodeConfig>,
    shutdown: Shutdown,
    listeners: Listeners,
    store: Arc<Store>,
    origin: StoreOrigin,
    meta_replica: Arc<MetaReplica>,
    pressure: tokio::sync::watch::Receiver<Pressure>,
    shard_threads: &ShardThreads,
) -> Assembled {
    let (node_id, wal) = (store.node_id(), store.wal().clone());
    let budget = Arc::clone(&config.budget);
    let space = Arc::new(Space::new(node_id, config.min_free_space, config.max_store_size.clone()));
    let memory = Memory::new(node_id, &budget, config.nats.max_memory_store.clone());
    let limits = NodeLimits::new(node_id, &config);
    let admission = PeerAdmission::new(&config, &store, &meta_replica);
    let peer_router = PeerRouter::new(&admission, &budget);
    let transport =
        Transport::start_on_with(listeners.cluster, Arc::<PeerRouter>::clone(&peer_router), config.nats.peer_timing);
    let links = (0..link_threads(config.threads)).map(|_| transport.add_link_thread()).collect();
    let transport = NodeTransport::new(transport);
    let broker = start_broker(&config, node_id);
    let receiver = Receiver::staging_on(Arc::clone(store.disk()));

    // meta
    let meta = Arc::new(Meta::new(meta_replica, transport.clone()));
    let nodes = Nodes::new(&config, store.identity(), &meta, &transport, receiver.liveness(), &shutdown);
    let formats = Formats::new(&config, &store, &transport, &meta);
    let accounts = Accounts::new(&config, &meta);
    let placer = Placer::new(&space, &memory, &limits, &meta, &nodes);

    // shard
    let net = RaftNet::new(Transport::clone(&transport), Arc::<Nodes>::clone(&nodes));
    let net = net.throttling_snapshots(config.snapshot_rate);
    let threads = Threads::new(shard_threads, &budget);
    let routes = Routes::new(node_id);
    let held = Arc::new(Held::new(&budget));
    let advisories = Advisories::new(&broker, &nodes);
    let peers_port = shared!(PeersPort { transport, nodes });
    let forwards = Forwards::new(&transport, &broker, &meta, &routes, &peers_port, &threads, &budget);
    let pauses = Pauses::new(&transport, &nodes, &routes, &held, &forwards);
    let leadership = shared!(Leadership { transport, nodes, routes, formats, pauses, threads, shutdown });
    let routing = RoutingPort::new(&routes, &advisories, &leadership);
    let env = store.machine().observe(Env {
        node: this_boot(&config, &store),
        disk: Arc::clone(store.disk()),
        wal: wal.clone(),
        budget: Arc::clone(&budget),
        net: net.clone(),
        receiver: receiver.clone(),
        host: HostPort::new(&store, &space, &memory, &accounts, &threads),
        clients: ClientsPort::new(&broker, &Account::GLOBAL),
        peers: peers_port,
        catalog: shared!(CatalogPort { meta, formats, placer }),
        routing: Arc::clone(&routing) as _,
        told_to_stop: shutdown.requested.clone(),
        stopping: shutdown.stopped.clone(),
    });
    let streams_net = env.net.clone();
    let replicas = Replicas::new(env);
    let streams =
        shared!(LocalStreams { nodes, formats, replicas, routes, held, forwards, leadership, pauses, threads });
    let catch_up = CatchUp::new(&transport, &meta, &nodes, &formats, &streams);
    let handles = shared!(Handles {
        config,
        budget,
        shutdown,
        transport,
        broker,
        store,
        space,
        memory,
        meta,
        nodes,
        formats,
        accounts,
        placer,
        advisories,
        streams
    });
    let scrubber = Scrubber::new(&handles);

    // cluster
    let quarantine = shared!(Quarantine { store, meta, nodes, streams, shutdown });
    let meta_member = shared!(MetaMember { store, net, receiver, meta, advisories, shutdown });
    let level_raiser = shared!(LevelRaiser { transport, meta, nodes, formats, streams });
    let joiner = Joiner::new(&handles, &level_raiser, &meta_member);
    let member_keeper = MemberKeeper::new(&handles, &joiner, &level_raiser);
    let forced_recovery = ForcedRecovery::new(&handles, &meta_member);
    let space_watch = shared!(SpaceWatch { store, space, memory, limits, transport, meta, advisories, streams });
    let clock_watch = ClockWatch::new(&transport, &formats);
    let account_watch = AccountWatch::new(&handles);
    let holds = Arc::new(Holds::default());
    let configured = config.spread.mode;
    let mover = shared!(Mover { space, budget, meta, nodes, placer, holds, streams, member_keeper, configured });
    let balancer = shared!(Balancer { transport, meta, nodes, holds, formats, placer, leadership, mover });

    // jetstream
    let api_stats = Arc::new(ApiStats::default());
    let ingress = Ingress::new(&handles, node_id);
    let remotes = Remotes::new(&config);
    let domain = config.nats.domain.clone().unwrap_or_default();
    let stream_infos = shared!(StreamInfos { transport, meta, nodes, streams, budget, domain });
    let stream_catalog = StreamCatalog::new(&handles, &remotes, &receiver, &stream_infos);
    let stream_api = shared!(StreamApi {
        meta,
        nodes,
        streams,
        catch_up,
        balancer,
        stream_catalog,
        stream_infos,
        creations: tokio::sync::Semaphore::new(budget.concurrent_stream_creations())
    });
    let consumer_api = shared!(ConsumerApi { broker, meta, nodes, accounts, formats, streams, catch_up });
    let account_api = shared!(AccountApi {
        transport,
        meta,
        nodes,
        accounts,
        formats,
        streams,
        api_stats,
        stream_infos,
        limits: *budget.limits(),
        domain
    });
    let backups = shared!(Backups {
        budget,
        transport,
        store,
        space,
        meta,
        nodes,
        accounts,
        formats,
        streams,
        catch_up,
        stream_catalog,
        stream_infos,
        transfers: Transfers::default(),
    });
    let snapshot_api = SnapshotApi::new(&broker, &backups);
    let removals = shared!(Removals { meta, nodes, placer, streams, catch_up, mover, stream_infos });
    let endpoints =
        Endpoints::new(&handles, &account_api, &snapshot_api, &consumer_api, &stream_infos, &stream_api, &removals);
    let api_relay = ApiRelay::new(&handles, &endpoints);
    let copy_api = shared!(CopyApi { transport, meta, streams, remotes });
    routing.send_dead_letters_to(&copy_api);
    let slots = ApiSlots::new(&budget);
    let client_api =
        shared!(ClientApi { broker, advisories, catch_up, streams, api_relay, copy_api, api_stats, budget, slots });

    // admin
    let admin_relay = shared!(AdminRelay { transport, meta, nodes });
    let fences = shared!(Fences { meta, nodes });
    let reporter = shared!(Reporter { store, space, meta, nodes, formats, streams });
    let replace_checker = shared!(ReplaceChecker { transport, meta, nodes, reporter, admin_relay });
    let repairs = Repairs::new(&handles, origin, &reporter, &replace_checker);
    let maintenance = MaintenanceMode::new(&handles, &holds);
    let probes = Probes::new(&handles, &reporter);
    let jsz = shared!(Jsz { config, space, meta, nodes, accounts, streams, api_stats });
    let steps = shared!(Steps { nodes, holds, streams, balancer, fences });
    let node_admin =
        shared!(NodeAdmin { transport, meta, nodes, formats, admission, scheme: config.admin_port.scheme() });
    let sampler = admin::console::Sampler::new(&handles, &reporter);
    let admin_routes = admin::router::build(shared!(admin::router::Handlers {
        config,
        space,
        memory,
        transport,
        broker,
        meta,
        nodes,
        accounts,
        holds,
        formats,
        streams,
        catch_up,
        forced_recovery,
        backups,
        api_stats,
        stream_catalog,
        admin_consumers: shared!(AdminConsumers { meta, nodes, streams, consumer_api, fences, admin_relay }),
        fences,
        probes,
        jsz,
        maintenance,
        node_metrics: shared!(NodeMetrics { config, transport, meta, nodes, formats, maintenance, repairs }),
        store_metrics: shared!(StoreMetrics { store, space, nodes, scrubber, repairs }),
        varz: Varz::new(&handles, &jsz, &maintenance),
        console: admin::console::Console::new(&handles, &node_admin, &sampler, &admin_relay),
        sampler,
        console_leaders: admin::console::Leaders::new(&handles, &admin_relay),
        node_admin,
        reporter,
        admin_relay,
        replace_checker,
        steps,
    }));

    let release = WalRelease::new(&handles, &streams_net);
    let ticker = shared!(Ticker { store, transport, wal_release: release, meta, streams, member_keeper, shutdown });
    let planner = shared!(Planner { meta, nodes, streams, fences, reporter, admin_relay, steps });
    let mut member_tasks: Vec<BoxFuture<'static, ()>> = vec![
        Box::pin(
            shared!(CatalogFollower { config, transport, broker, meta, formats, streams, quarantine })
                .run(Arc::clone(&member_keeper), shutdown.clone()),
        ),
        Box::pin(shared!(Registration { config, store, meta, quarantine, shutdown }).run()),
        Box::pin(shared!(AsyncModes { meta, planner }).run(shutdown.clone())),
        Box::pin(planner.run(shutdown.clone())),
        Box::pin(Arc::clone(&balancer).run(shutdown.clone())),
        Box::pin(ticker.run()),
        Box::pin({
            let (streams, receiver) = (Arc::clone(&streams), receiver.clone());
            async move { streams.threads().report_stalls(|is_stalled| receiver.set_stalled(is_stalled)).await }
        }),
        Box::pin(headwater_raft::pace::keep(receiver.clone(), shutdown.stopped.clone())),
        Box::pin(watch_quorums(Arc::clone(&streams), advisories, shutdown.clone())),
        Box::pin(Arc::clone(&repairs).delete_when_due(shutdown.clone())),
        Box::pin(Arc::clone(&space_watch).run(shutdown.clone())),
        Box::pin(FitnessWatch::new(&wal, &meta, &nodes, &streams).run(shutdown.clone())),
        Box::pin(Arc::clone(&probes).shed_clients_when_cut_off(broker.clone(), shutdown.clone())),
        Box::pin(Arc::clone(&account_watch).run(shutdown.clone())),
        Box::pin(Arc::clone(&ingress).recover_requests()),
        Box::pin(scrubber.run()),
        Box::pin(advance_wal_mark(Arc::clone(&store), shutdown.clone())),
        Box::pin(Arc::clone(&joiner.discovery).run(shutdown.clone())),
        Box::pin(CopySupervisor::new(&handles, &copy_api).run()),
        Box::pin(delete_abandoned_consumers(Arc::clone(&meta), Arc::clone(&streams), shutdown.clone())),
        Box::pin(Arc::clone(&backups).sweep(shutdown.clone())),
        Box::pin(watch_memory(
            pressure,
            Arc::clone(&budget),
            Arc::clone(&space_watch),
            Arc::clone(&streams),
            shutdown.clone(),
        )),
    ];
    if config.websocket.is_some() && !config.nats.no_advertise {
        let (config, meta) = (Arc::clone(&config), Arc::clone(&meta));
        member_tasks.push(Box::pin(advertise_websocket_urls(
            config,
            transport.clone(),
            broker.clone(),
            meta,
            shutdown.clone(),
        )));
    }
    spawn(announce(Arc::clone(&config), Arc::clone(&meta), Arc::clone(&probes)));
    let probing = receiver.liveness().clone().probe_peers(transport.clone(), store.identity().boot_epoch());
    let assembled = Assembled {
        probes: Box::pin(shutdown.stopped.clone().run_until_cancelled_owned(probing).map(drop)),
        links,
        http: Box::pin(admin::http::server::serve(listeners.http, Arc::clone(&config), admin_routes.clone())),
        clients: Box::pin(serve_clients(
            (listeners.clients, listeners.websocket),
            broker.clone(),
            Arc::clone(&catch_up),
            probes,
            shard_threads.clone(),
            shutdown.clone(),
        )),
        joiner: Arc::clone(&joiner),
        member_tasks,
        stopper: shared!(Stopper { store, transport, broker, meta, streams, ingress, client_api, shutdown }),
    };

    broker.set_jetstream(shared!(Service { wal, broker, streams, client_api, ingress, snapshot_api }));
    broker.set_system(SystemApi::new(&handles, &admin_routes));
    spawn(broker.clone().store_emitted());
    spawn(Arc::clone(&clock_watch).run(shutdown));
    broker.set_transport(Transport::clone(&transport));
    let targets = dial_targets(&config, &meta, &transport);
    peer_router.connect(Recipients {
        broker,
        backups,
        receiver,
        meta,
        nodes,
        streams,
        catch_up,
        balancer,
        joiner,
        level_raiser,
        quarantine,
        forced_recovery,
        space_watch,
        clock_watch,
        account_watch,
        account_api,
        api_relay,
        copy_api,
        ingress,
        stream_infos,
        repairs,
        admin_routes,
    });
    transport.set_targets(targets);
    assembled
}

fn this_boot(config: &NodeConfig, store: &Store) -> Node {
    let last_run = store.last_run();
    Node {
        id: store.node_id().untyped(),
        name: NodeName::new(&*config.name),
        store_dir: config.store_dir.clone(),
        boot_epoch: store.identity().boot_epoch(),
        started: store.machine().started(),
        has_run_before: last_run.known,
        last_stop: last_run.stop,
        last_run_was_weak: last_run.weak_since,
    }
}
