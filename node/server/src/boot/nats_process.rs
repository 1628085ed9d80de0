//! What supervisors and test harnesses expect of a nats-server process: signals, files and log lines.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::extract::State;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::process::StopSignals;
use crate::admin::monitoring::health::{Probes, readyz};
use crate::config::{NodeConfig, WebSocketSettings};
use crate::meta::Meta;
use crate::runtime::{Shutdown, blocking, spawn};

const READY_POLL: Duration = Duration::from_millis(10);

/// SIGTERM and SIGINT stop the node, SIGUSR2 starts lame duck mode, and SIGHUP reloads. SIGUSR1 asks to reopen the log
/// file, which happens every second anyway.
///
/// `headwater node` has nothing to reload, but administrators send SIGHUP out of habit after they edit a file.
pub(super) fn handle_signals(config: &NodeConfig, shutdown: &Shutdown) -> anyhow::Result<()> {
    let catch = |kind| signal(kind).context("cannot catch signals");
    let mut stop = StopSignals::catch()?;
    let (mut reload, mut lame_duck) = (catch(SignalKind::hangup())?, catch(SignalKind::user_defined2())?);
    let _stays_caught = catch(SignalKind::user_defined1())?;
    let (has_lame_duck, shutdown) = (config.nats.lame_duck.is_some(), shutdown.clone());
    spawn(async move {
        loop {
            // Kubernetes sends SIGTERM right after the hook that starts lame duck mode, so both may be pending.
            tokio::select! {
                biased;
                _ = lame_duck.recv() => if has_lame_duck { shutdown.lame_duck.cancel() } else { break },
                kind = stop.recv() => {
                    if kind == SignalKind::interrupt() || !shutdown.lame_duck.is_cancelled() {
                        break;
                    }
                    tracing::info!("SIGTERM is ignored in lame duck mode; SIGINT stops the node at once");
                }
            }
        }
        shutdown.requested.cancel();
    });
    let config = Arc::new(config.clone());
    spawn(async move {
        while reload.recv().await.is_some() {
            let Some(launch) = config.nats.launch.clone() else {
                tracing::info!("SIGHUP is ignored: credential files reload when they change; settings need a restart");
                continue;
            };
            let config = Arc::clone(&config);
            blocking(move || launch.reload(&config)).await;
        }
    });
    Ok(())
}

/// The files that must not outlast the process. Dropping this deletes them.
#[derive(Default)]
pub(super) struct ProcessFiles {
    files: Vec<PathBuf>,
    store: Option<PathBuf>,
}

impl ProcessFiles {
    /// Writes the PID file and the ports file.
    pub(super) fn write(config: &NodeConfig) -> anyhow::Result<Self> {
        let Some(launch) = &config.nats.launch else { return Ok(Self::default()) };
        let (mut written, pid) =
            (Self { files: Vec::new(), store: launch.disposable_store.clone() }, std::process::id());
        if let Some(file) = launch.settings.get("pid-file") {
            written.add(file.text.clone().into(), &pid.to_string()).context(file.origin.to_string())?;
        }
        if let Some(directory) = launch.settings.get("ports-file-dir") {
            let mut ports = json!({"nats": [url(if config.tls.is_some() { "tls" } else { "nats" }, config.listen)]});
            if !config.nats.no_http {
                ports["monitoring"] = json!([url(config.admin_port.scheme(), config.http)]);
            }
            if config.is_clustered() {
                ports["cluster"] = json!([url("nats", config.cluster_listen)]);
            }
            if let Some(port) = &config.websocket {
                ports["websocket"] = json!([url(websocket_scheme(port), port.listen)]);
            }
            let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
            let name = format!("{}_{pid}.ports", program.file_name().unwrap_or_default().display());
            written
                .add(Path::new(&directory.text).join(name), &ports.to_string())
                .context(directory.origin.to_string())?;
        }
        Ok(written)
    }

    #[expect(clippy::disallowed_methods, reason = "no file of the store")]
    fn add(&mut self, path: PathBuf, text: &str) -> anyhow::Result<()> {
        std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
        // Only a regular file is deleted later, not /dev/null for example.
        if path.symlink_metadata().is_ok_and(|found| found.is_file()) {
            self.files.push(path);
        }
        Ok(())
    }
}

impl Drop for ProcessFiles {
    fn drop(&mut self) {
        let removals =
            self.files.iter().map(std::fs::remove_file).chain(self.store.iter().map(std::fs::remove_dir_all));
        for error in removals.filter_map(Result::err) {
            tracing::warn!(%error, "cannot delete the PID file, the ports file or the temporary store");
        }
    }
}

fn websocket_scheme(port: &WebSocketSettings) -> &'static str {
    if port.tls.is_some() { "wss" } else { "ws" }
}

fn url(scheme: &str, mut address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    format!("{scheme}://{address}")
}

/// Logs the lines that test harnesses wait for. A standalone node first waits until it can create streams. A clustered
/// node does not, because a harness may start the next node only after it has seen these lines.
pub(super) async fn announce(config: Arc<NodeConfig>, meta: Arc<Meta>, probes: Arc<Probes>) {
    if config.nats.launch.is_none() {
        return;
    }
    let ready = || readyz(State(Arc::clone(&meta)), State(Arc::clone(&probes)));
    while !(probes.is_serving() && (config.is_clustered() || ready().await.0.is_success())) {
        tokio::time::sleep(READY_POLL).await;
    }
    if !config.nats.no_http {
        tracing::info!("Starting {} monitor on {}", config.admin_port.scheme(), config.http);
    }
    if config.is_clustered() {
        tracing::info!("Listening for route connections on {}", config.cluster_listen);
    }
    if let Some(port) = &config.websocket {
        tracing::info!("Listening for websocket clients on {}://{}", websocket_scheme(port), port.listen);
    }
    tracing::info!("Listening for client connections on {}", config.listen);
    tracing::info!("Server is ready");
}
