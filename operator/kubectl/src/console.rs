//! `kubectl headwater console`: serves a cluster's console on loopback.
//!
//! The plugin verifies the nodes' certificates and sends the admin token, so the browser needs neither. It relays only
//! the console's paths, under a random prefix that web pages cannot guess.

use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use clap::Args;
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready, select_ok};
use headwater_admin_client::AdminClient;
use http::{StatusCode, Uri};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Mutex;

use crate::nodes::{self, Node};
use crate::objects::Kubernetes;

/// The message browser is not relayed, because any local user who learns the address would read with the admin token.
const PATHS: [&str; 6] =
    ["/ui", "/ui/{file}", "/ui/api/view", "/ui/api/stream", "/ui/api/consumers", "/ui/api/connections"];

#[derive(Args, Debug)]
pub(crate) struct ConsoleArgs {
    /// StreamCluster name
    #[arg(default_value = headwater_crds::DEFAULT_CLUSTER, value_name = "CLUSTER")]
    cluster: String,
    /// Local port (default: any free port)
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Print the address without opening a browser
    #[arg(long)]
    no_browser: bool,
}

struct Relay {
    kubernetes: Kubernetes,
    cluster: String,
    upstream: Mutex<Option<Arc<Upstream>>>,
}

struct Upstream {
    client: AdminClient,
    node: Node,
}

/// Runs until the process is interrupted.
pub(crate) async fn run(kubernetes: Kubernetes, args: &ConsoleArgs) -> anyhow::Result<()> {
    let port = args.port.unwrap_or(0);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener.with_context(|| format!("cannot listen on port {port}; choose another with --port"))?;
    let relay = Arc::new(Relay { kubernetes, cluster: args.cluster.clone(), upstream: Mutex::default() });
    relay.upstream().await?;

    let prefix = format!("/{:032x}", rand::random::<u128>());
    let routes = PATHS.into_iter().fold(Router::new(), |routes, path| routes.route(path, get(serve)));
    let url = format!("http://{}{prefix}/ui", listener.local_addr()?);
    // Returning, instead of dying from the signal, ends `kubectl port-forward` too.
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    crate::print(&format!("{url}\n"))?;
    crate::print_stderr("The console is available at this address until you press Ctrl-C.\n");
    if !args.no_browser {
        std::thread::spawn(move || open_browser(&url));
    }
    tokio::select! {
        served = axum::serve(listener, Router::new().nest(&prefix, routes).with_state(relay)) => Ok(served?),
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

/// Uses the first of the programs that is installed.
fn open_browser(url: &str) {
    let chosen = std::env::var("BROWSER").unwrap_or_default();
    let run = |program| Command::new(program).arg(url).stdin(Stdio::null()).stderr(Stdio::null()).status().ok();
    if ![chosen.as_str(), "xdg-open", "open"].into_iter().find_map(run).is_some_and(|status| status.success()) {
        crate::print_stderr("warning: cannot start a browser; open the address yourself, or set BROWSER\n");
    }
}

async fn serve(State(relay): State<Arc<Relay>>, uri: Uri) -> Response {
    let response = async { relay.upstream().await?.get(&uri).await }.await;
    if response.is_err() {
        // The console's next poll chooses a node and reads the token again.
        *relay.upstream.lock().await = None;
    }
    response.unwrap_or_else(|error| (StatusCode::BAD_GATEWAY, crate::error_text(&error)).into_response())
}

impl Relay {
    async fn upstream(&self) -> anyhow::Result<Arc<Upstream>> {
        let mut current = self.upstream.lock().await;
        let upstream = match current.take() {
            Some(upstream) => upstream,
            None => Arc::new(Box::pin(self.connect()).await?),
        };
        Ok(Arc::clone(current.insert(upstream)))
    }

    /// The first node that serves the console's data.
    async fn connect(&self) -> anyhow::Result<Upstream> {
        let Self { kubernetes, cluster: name, .. } = self;
        let cluster = kubernetes.cluster(name).await?;
        let pods;
        let probes: Vec<BoxFuture<'_, _>> = if cluster.spec.external.is_some() {
            let (client, all) = (nodes::admin(kubernetes, &cluster).await?, nodes::all(kubernetes, &cluster).await?);
            all.into_iter().map(|node| Upstream::probe(client.clone(), ready(node)).boxed()).collect()
        } else {
            pods = kubernetes.pods(name).await?.1;
            let client = nodes::reader(kubernetes, name, &pods).await?;
            pods.iter().map(|pod| Upstream::probe(client.clone(), nodes::reach(kubernetes, pod)).boxed()).collect()
        };
        ensure!(!probes.is_empty(), "StreamCluster {name} has no pods; see `kubectl headwater why-blocked`");
        let (upstream, _) = select_ok(probes).await.with_context(|| format!("no node of {name} serves the console"))?;
        Ok(upstream)
    }
}

impl Upstream {
    async fn probe(client: AdminClient, node: impl Future<Output = Node>) -> anyhow::Result<Self> {
        let upstream = Self { client, node: node.await };
        let (status, name) = (upstream.get(&Uri::from_static("/ui/api/view")).await?.status(), &upstream.node.name);
        let name = headwater_admin_client::without_login(name);
        ensure!(status != StatusCode::NOT_FOUND, "{name} runs a release without a console; upgrade it");
        ensure!(status.is_success(), "{name} returned {status}");
        Ok(upstream)
    }

    async fn get(&self, uri: &Uri) -> anyhow::Result<Response> {
        let url = self.node.url.as_ref().map_err(|why| anyhow!("{}: {why:#}", self.node.name))?;
        let path: Vec<&str> = uri.path().split('/').skip(1).collect();
        let answer = self.client.get_raw(url, &path, uri.query()).await?;
        let (status, headers) = (answer.status(), answer.headers().clone());
        let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        ensure!(!is_denied, "the node needs a valid admin token; check the cluster's token Secret");
        Ok((status, headers, Body::from(answer.bytes().await?)).into_response())
    }
}
