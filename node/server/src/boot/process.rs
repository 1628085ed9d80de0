//! Signals and limits of the process.

use std::sync::OnceLock;

use anyhow::Context as _;
use headwater_replica::recorder::Start;
use tokio_util::sync::CancellationToken;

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

/// Raises the soft limit of open files to the hard one and returns it.
pub(super) fn raise_file_limit() -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }) {
        tracing::warn!(%error, "the limit of open files stays as it is");
    }
    let now = getrlimit(Resource::Nofile).current;
    now.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX))
}

/// Clients at a time, so that the stores, the log and the peers never lack a file descriptor.
pub(super) fn connections_max(files: usize) -> usize {
    files - (files / 4).max(256.min(files / 2))
}

/// `dev` and `demo` start nodes that must not outlive them.
pub(super) fn die_with_parent() {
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

/// The time of the first call, from which recoveries are measured.
pub fn process_start() -> Start {
    static START: OnceLock<Start> = OnceLock::new();
    *START.get_or_init(|| Start::new(headwater_host::clock::now()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_file_descriptors_to_the_stores() {
        assert_eq!([150, 1024, 65_536, 1 << 20].map(connections_max), [75, 768, 49_152, 786_432]);
    }
}
