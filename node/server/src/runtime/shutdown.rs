//! The stages in which a node stops.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::Machine;

/// Clones share their signals.
#[derive(Clone)]
pub(crate) struct Shutdown {
    /// The node moves its clients and its leadership away, and will then request its stop.
    pub(crate) lame_duck: CancellationToken,
    /// SIGTERM or Ctrl-C has arrived.
    pub(crate) requested: CancellationToken,
    /// Clients must use other nodes, because this one has stopped or is quarantined.
    pub(crate) clients_rejected: CancellationToken,
    /// Nothing is served any more.
    pub(crate) stopped: CancellationToken,
    machine: Arc<dyn Machine>,
}

impl Shutdown {
    pub(crate) fn new(machine: &Arc<dyn Machine>, requested: CancellationToken) -> Self {
        let stopped = CancellationToken::new();
        let (lame_duck, clients_rejected) = (CancellationToken::new(), stopped.child_token());
        Self { lame_duck, requested, clients_rejected, stopped, machine: Arc::clone(machine) }
    }

    /// Sleeps. Returns false, early, if the node stops.
    pub(crate) async fn sleep(&self, time: Duration) -> bool {
        self.stopped.run_until_cancelled(tokio::time::sleep(time)).await.is_some()
    }

    /// Ends the process, for its supervisor to start it again on the same store.
    pub(crate) fn restart(&self) -> ! {
        self.stopped.cancel();
        self.machine.exit(70)
    }
}
