//! Builds a node from its components, and starts and stops them in order.

mod lame_duck;
mod listeners;
mod nats_process;
mod os;
mod peer_router;
mod process;
mod stop;
mod tick;
mod wal_release;
mod wiring;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use headwater_core::format_level::FormatLevel;
use headwater_core::memory::Pressure;
use headwater_host::descriptors::DescriptorBudget;
use headwater_storage::resources::Resources;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::listeners::Listeners;
use crate::config::{NodeConfig, revocations};
use crate::meta::replica::MetaReplica;
use crate::runtime::{Shutdown, spawn};
use crate::store::repair::StoreOrigin;
use crate::store::{Store, corruption, repair};

pub use self::process::{process_start, stop_signal};
#[doc(hidden)]
pub use crate::runtime::Machine;

/// How often a node that cannot start on a full disk tries again.
const FULL_DISK_RETRY: Duration = Duration::from_secs(1);

/// Runs a node on this thread until SIGTERM or Ctrl-C.
// Not async, so that the node's loop is compiled with this crate's optimization level and not the caller's.
pub fn serve(runtime: &tokio::runtime::Runtime, config: NodeConfig) -> anyhow::Result<ExitCode> {
    // As a task, the node can also be stopped while a WAL write hangs.
    headwater_host::data_thread::block_on(runtime, runtime.spawn(run(config)))??
}

/// Runs a node on another machine than the real one, until `stop` is cancelled.
#[doc(hidden)]
pub fn serve_on(
    machine: Arc<dyn Machine>,
    config: NodeConfig,
    stop: CancellationToken,
) -> futures::future::BoxFuture<'static, anyhow::Result<ExitCode>> {
    Box::pin(async move {
        let (_monitor, pressure) = watch::channel(Pressure::Normal);
        run_node(&machine, config, Shutdown::new(&machine, stop), pressure).await
    })
}

async fn run(config: NodeConfig) -> anyhow::Result<ExitCode> {
    process::die_with_parent();
    process::make_files_private(&config.store_dir);
    headwater_raft::timing::set_max_round_trip(config.max_round_trip_ms);
    let machine: Arc<dyn Machine> = Arc::new(os::Os);
    let shutdown = Shutdown::new(&machine, CancellationToken::new());
    nats_process::handle_signals(&config, &shutdown)?;
    let pressure = start_memory_monitor(&config)?;
    run_node(&machine, config, shutdown, pressure).await
}

async fn run_node(
    machine: &Arc<dyn Machine>,
    mut config: NodeConfig,
    shutdown: Shutdown,
    pressure: watch::Receiver<Pressure>,
) -> anyhow::Result<ExitCode> {
    let (listeners, store, origin) = tokio::select! {
        opened = open_or_repair(machine, &config) => opened?,
        () = shutdown.requested.cancelled() => return Ok(ExitCode::SUCCESS),
        () = shutdown.lame_duck.cancelled() => return Ok(ExitCode::SUCCESS),
    };
    listeners.record_ports(&mut config).context("cannot read the bound ports")?;
    let _until_the_end = nats_process::ProcessFiles::write(&config)?;
    let config = Arc::new(config);
    let (node_id, boot) = (store.node_id(), store.identity().boot_epoch());
    tracing::info!(node = config.name, node_id = node_id.get(), boot, store = %config.store_dir.display(), "starting");
    let pool = machine.start_read_pool().context("no threads for the read pool")?;
    store.wal().attach(&Resources::new(Arc::clone(&config.budget), DescriptorBudget::of_process().block_files, pool));
    follow_files(&config);
    let meta_replica = MetaReplica::open(&store, &config.budget).context("the catalog cannot be opened")?;
    meta_replica.begin_recovery(store.last_run(), machine.started());

    let threads = machine
        .start_data_threads(config.threads, &shutdown.stopped)
        .with_context(|| format!("--threads {}: cannot start them", config.threads))?;

    let node = wiring::assemble(
        Arc::clone(&config),
        shutdown.clone(),
        listeners,
        Arc::new(store),
        origin,
        meta_replica,
        pressure,
        &threads,
    );
    if config.format_level >= FormatLevel::LIVENESS_PROBES {
        machine.start_thread("liveness", node.probes).context("no thread for the probes between nodes")?;
    }
    for (index, task) in node.links.into_iter().enumerate() {
        machine.start_thread(&format!("link-{index}"), task).context("no thread for the links to other nodes")?;
    }
    let http = spawn(node.http);
    let clients = spawn(node.clients);
    if let Some(times) = config.nats.lame_duck {
        spawn(lame_duck::run(times, Arc::clone(&node.stopper), shutdown.clone()));
    }
    match node.joiner.start(&shutdown.requested).await {
        Ok(()) => {
            for task in node.member_tasks {
                spawn(task);
            }
            tracing::info!(clients = %config.listen, http = %config.http, threads = config.threads, "serving");
            shutdown.requested.cancelled().await;
        }
        // Shutdown was requested before the node had joined a cluster.
        Err(_) if shutdown.requested.is_cancelled() => {}
        Err(error) => return Err(error),
    }
    node.stopper.stop(clients).await;
    http.abort();
    Ok(ExitCode::SUCCESS)
}

/// Call this before the store opens, so that recovery obeys the memory budget too.
fn start_memory_monitor(config: &NodeConfig) -> anyhow::Result<watch::Receiver<Pressure>> {
    let available = headwater_host::memory::available_bytes();
    if let Some(limit) = config.memory_limit.filter(|limit| *limit > available && *limit != u64::MAX) {
        tracing::warn!(limit, available, "--memory-limit exceeds the available memory: the node can be OOM-killed");
    }
    headwater_host::memory::Monitor::start(Arc::clone(&config.budget), config.memory_limit)
        .context("no thread for the memory monitor")
}

/// Opens the store, waiting for free space or repairing it if needed. The ports are closed meanwhile. A process repairs
/// its store at most once.
async fn open_or_repair(
    machine: &Arc<dyn Machine>,
    config: &NodeConfig,
) -> anyhow::Result<(Listeners, Store, StoreOrigin)> {
    let bind = || Listeners::bind(&**machine, config);
    let (mut listeners, mut last_run, mut origin) = (Some(bind()?), None, StoreOrigin::AsFound);
    loop {
        match crate::store::open::open_store(machine, config, &mut last_run) {
            Ok(store) => return Ok((listeners.map_or_else(bind, Ok)?, store, origin)),
            Err(error) if is_disk_full(&error) => {
                if listeners.take().is_some() {
                    tracing::error!(
                        error = format!("{error:#}"),
                        "the disk is full: free some space or enlarge the volume, and this node will start"
                    );
                }
                tokio::time::sleep(FULL_DISK_RETRY).await;
            }
            Err(error) if corruption::is_corruption(&error) && origin == StoreOrigin::AsFound => {
                drop(listeners.take());
                Box::pin(repair::run(&**machine, config, &error)).await?;
                (last_run, origin) = (None, StoreOrigin::Repaired);
            }
            Err(error) => return Err(error),
        }
    }
}

fn is_disk_full(error: &anyhow::Error) -> bool {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    causes.any(|cause| matches!(cause.kind(), StorageFull | QuotaExceeded))
}

/// Starts the tasks that reload secrets and certificates when their files change.
fn follow_files(config: &NodeConfig) {
    spawn(crate::config::secrets_backup::keep(config.clone()));
    if let Some(tokens) = config.admin_tokens.clone() {
        spawn(tokens.follow_with(revocations::tokens));
    }
    if let Some(secret) = config.cluster_secret.clone() {
        spawn(secret.follow_with(revocations::secrets));
    }
    if let Some(credentials) = config.credentials.clone() {
        spawn(credentials.follow_with(revocations::logins));
    }
    if let Some(remotes) = config.remotes.clone() {
        spawn(remotes.follow());
    }
    for tls in config.tls.iter().chain(&config.websocket_tls).chain(&config.admin_port.tls) {
        spawn(tls.clone().follow_with(revocations::authorities));
    }
    if let Some(tls) = &config.peer_tls {
        spawn(tls.files.clone().follow_with(revocations::authorities));
    }
    crate::config::warnings::follow_credentials(config);
    spawn(crate::config::warnings::log(config.clone()));
}
