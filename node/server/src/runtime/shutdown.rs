//! The stages in which a node stops.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

/// Clones share their signals.
#[derive(Clone)]
pub(crate) struct Shutdown {
    /// SIGTERM or Ctrl-C has arrived.
    pub(crate) requested: CancellationToken,
    /// Clients must use other nodes, because this one has stopped or is quarantined.
    pub(crate) clients_rejected: CancellationToken,
    /// Nothing is served any more.
    pub(crate) stopped: CancellationToken,
}

impl Shutdown {
    pub(crate) fn new(requested: CancellationToken) -> Self {
        let stopped = CancellationToken::new();
        Self { requested, clients_rejected: stopped.child_token(), stopped }
    }

    /// Sleeps. Returns false, early, if the node stops.
    pub(crate) async fn sleep(&self, time: Duration) -> bool {
        self.stopped.run_until_cancelled(tokio::time::sleep(time)).await.is_some()
    }

    /// Ends the process, for its supervisor to start it again on the same store.
    pub(crate) fn restart(&self) -> ! {
        self.stopped.cancel();
        std::process::exit(70)
    }
}
