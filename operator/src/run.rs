//! The `run` command: serve probes, reach the API server, acquire the Lease, run the controllers and shut down
//! gracefully.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use kube_client::{Api, Client, Config};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use headwater_admin_client::AdminClient;

use crate::cli::{Settings, lease_name};
use crate::kubernetes::lease::{Elector, Timing};
use crate::kubernetes::{calls, definitions, served};
use crate::observer::Observer;
use crate::reconciler::claim::Claims;
use crate::reconciler::context::Context;
use crate::stop::{self, until_stopped};
use crate::telemetry::events::Events;
use crate::telemetry::http::{self, Probes};
use crate::telemetry::metrics::Metrics;
use crate::{access, backup, cluster, reconciler};

/// Longest wait for an answer of the API server to a call that must not be retried.
const QUICK_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for running reconciles after SIGTERM; Kubernetes kills after 30 s by default.
const DRAIN_LIMIT: Duration = Duration::from_secs(20);

/// The longest wait for the nodes to release this process's fences.
const FENCE_RELEASE_LIMIT: Duration = Duration::from_secs(3);

/// Runs until SIGTERM or SIGINT.
///
/// # Errors
/// When there is no usable kubeconfig, the address is taken, the Lease is lost, or a controller ends by itself.
pub(crate) async fn run(settings: &Settings) -> anyhow::Result<()> {
    headwater_admin_client::files::check_variables(&["KUBECONFIG", "SSL_CERT_FILE"])?;
    let mut config = Config::infer().await.context("no kubeconfig and not inside a cluster")?;
    if config.proxy_url.take().is_some() {
        warn!("not using the configured proxy: the operator connects directly to the API server and the nodes");
    }
    config.read_timeout = Some(crate::kubernetes::watches::READ_TIMEOUT);
    config.reset_reader_on_write = true;
    let client = Client::try_from(config.clone()).context("cannot build a Kubernetes client")?;
    // The default client retries 429 and 503 for minutes: a renewal that waits that long has outlived its deadline.
    let mut quick = config.clone();
    quick.default_retry = false;
    quick.connect_timeout = Some(QUICK_TIMEOUT);
    quick.read_timeout = Some(QUICK_TIMEOUT);
    quick.write_timeout = Some(QUICK_TIMEOUT);
    let quick = Client::try_from(quick).context("cannot build a Kubernetes client")?;
    let (client, quick) = (calls::traced(client), calls::traced(quick));

    let metrics = Arc::new(Metrics::new());
    let probes = Arc::new(Probes::new(Arc::clone(&metrics)));
    let (stop_http, http_stopped) = watch::channel(false);
    let listener = TcpListener::bind(cluster::detect::listen_address(settings.http))
        .await
        .with_context(|| format!("--http: cannot listen on {}", settings.http))?;
    info!(address = %settings.http, identity = %settings.identity, "serving probes and metrics");
    let server = tokio::spawn(http::serve(listener, Arc::clone(&probes), http_stopped));

    let stop = stop::on_signal()?;
    let outcome = lead(settings, client, quick, metrics, probes, stop, &config.default_namespace).await;
    // The server may have stopped already, which makes this send fail.
    let _ = stop_http.send(true);
    server.await.context("the HTTP server panicked")?.context("the HTTP server failed")?;
    outcome
}

/// Waits for the API server, acquires the Lease, runs the controllers and releases the Lease.
async fn lead(
    settings: &Settings,
    client: Client,
    quick: Client,
    metrics: Arc<Metrics>,
    probes: Arc<Probes>,
    stop: watch::Receiver<bool>,
    own_namespace: &str,
) -> anyhow::Result<()> {
    tokio::spawn(served::follow(quick.clone()));
    tokio::select! {
        () = served::until_clusters_are_served() => {}
        () = until_stopped(stop.clone()) => return Ok(()),
    }
    let namespace = settings.lease_namespace.as_deref().or(settings.namespace.as_deref()).unwrap_or(own_namespace);
    let lease = lease_name(settings.namespace.is_some());
    let elector = Elector::new(Api::namespaced(quick.clone(), namespace), lease, &settings.identity, Timing::default());
    let Some(mut held) = elector.acquire(|usable| probes.set_ready(usable), until_stopped(stop.clone())).await else {
        return Ok(());
    };
    info!(namespace, transitions = held.transitions(), "leading");
    metrics.leading(held.transitions());

    let nodes = AdminClient::new(None).context("cannot build the client of the nodes' admin API")?;
    let context = Context::new(
        client.clone(),
        quick.clone(),
        settings.node_image.clone(),
        Observer::new(client.clone(), nodes, Arc::clone(&metrics), &settings.identity),
        Events::new(client, &settings.identity),
        Arc::clone(&metrics),
        held.tenure(),
        Claims::new(quick, namespace, settings.namespace.is_some()),
        settings.namespace.clone(),
        Duration::from_secs(settings.resync_s),
    );
    let context = Arc::new(context.with_deadline(settings.reconcile_timeout_s.map(Duration::from_secs)));
    // Whatever waits for the API server belongs in this race, so that the Lease is renewed meanwhile.
    let mut controllers = std::pin::pin!(controllers(Arc::clone(&context), stop.clone()));
    let lost = tokio::select! {
        ended = &mut controllers => {
            ended?;
            None
        }
        lost = held.renew_until_lost() => Some(lost),
        () = drained(stop.clone()) => {
            warn!(limit_s = DRAIN_LIMIT.as_secs(), "reconciles did not finish in time; stopping anyway");
            None
        }
    };
    metrics.stopped_leading();
    match lost {
        // Running reconciles end with the process. The nodes reject any late request by its stale fencing token.
        Some(lost) => Err(anyhow!(lost).context("leadership lost")),
        None => {
            let (released, _) = tokio::join!(
                timeout(FENCE_RELEASE_LIMIT, context.observer.release_fences()),
                timeout(FENCE_RELEASE_LIMIT, reconciler::failure_condition::withdraw(&context)),
            );
            if released.is_err() {
                warn!("fences not released in time; they will expire");
            }
            held.release().await;
            Ok(())
        }
    }
}

async fn controllers(context: Arc<Context>, stop: watch::Receiver<bool>) -> anyhow::Result<()> {
    tokio::select! {
        () = definitions::follow(context.quick.clone()) => {}
        () = until_stopped(stop.clone()) => return Ok(()),
    }
    let streams = reconciler::controller::run(Arc::clone(&context), stop.clone());
    let access = Box::pin(access::controller::run(Arc::clone(&context), stop.clone()));
    let backups = Box::pin(backup::controller::run(Arc::clone(&context), stop.clone()));
    let clusters = cluster::controller::run(context, stop.clone());
    futures::future::join4(streams, access, backups, clusters).await;
    if *stop.borrow() {
        info!("controllers stopped");
        Ok(())
    } else {
        Err(anyhow!("the controllers ended without being asked to"))
    }
}

/// Resolves some time after `stop`, when waiting longer would end in SIGKILL.
async fn drained(stop: watch::Receiver<bool>) {
    until_stopped(stop).await;
    sleep(DRAIN_LIMIT).await;
}
