//! Process setup: the start time, stop signals and file permissions.

use std::sync::OnceLock;

use anyhow::Context as _;
use headwater_replica::recorder::Start;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::runtime::spawn;

/// SIGTERM and Ctrl-C.
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub(super) fn catch() -> anyhow::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate()).context("cannot catch SIGTERM")?,
            interrupt: signal(SignalKind::interrupt()).context("cannot catch Ctrl-C")?,
        })
    }

    /// Cancel safe.
    pub(super) async fn recv(&mut self) -> SignalKind {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => SignalKind::interrupt(),
            _ = self.terminate.recv() => SignalKind::terminate(),
        }
    }
}

/// Installs the signal handlers, and returns a token that SIGTERM or Ctrl-C cancels.
pub fn stop_signal() -> anyhow::Result<CancellationToken> {
    let (mut signals, token) = (StopSignals::catch()?, CancellationToken::new());
    let stop = token.clone();
    spawn(async move {
        signals.recv().await;
        stop.cancel();
    });
    Ok(token)
}

/// `dev` and `demo` start nodes that must not outlive them.
pub(super) fn die_with_parent() {
    let Some(parent) = std::env::var("HEADWATER_PARENT").ok().and_then(|p| p.parse::<i32>().ok()) else { return };
    if let Err(error) = headwater_platform::platform().terminate_with_parent() {
        tracing::warn!(%error, "this node may outlive the command that started it");
    }
    // The parent may have exited before the call above took effect.
    if rustix::process::getppid().map(rustix::process::Pid::as_raw_nonzero).is_none_or(|p| p.get() != parent) {
        tracing::warn!("the command that started this node is gone");
        #[expect(clippy::exit, reason = "nothing has been started yet")]
        std::process::exit(1);
    }
}

/// Sets the umask so that other users cannot read new files. The group may read them only in a setgid directory, which
/// is how Kubernetes shares a volume with its `fsGroup`.
pub(super) fn make_files_private(store_dir: &std::path::Path) {
    use rustix::fs::Mode;
    let nearest = store_dir.ancestors().find_map(|dir| rustix::fs::stat(dir).ok());
    let is_shared = nearest.is_some_and(|dir| Mode::from_raw_mode(dir.st_mode).contains(Mode::SGID));
    let wanted = Mode::from_raw_mode(if is_shared { 0o027 } else { 0o077 });
    let inherited = rustix::process::umask(wanted);
    rustix::process::umask(inherited | wanted);
}

/// The time of the first call, from which recoveries are measured.
pub fn process_start() -> Start {
    static START: OnceLock<Start> = OnceLock::new();
    *START.get_or_init(|| Start::new(headwater_host::clock::now()))
}
