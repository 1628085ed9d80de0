//! Reports changes of this node's memory pressure to the peers, and logs them.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::memory::{MemoryBudget, Pressure};
use headwater_host::memory::release_if_short;
use tokio::sync::watch;

use super::space_watch::SpaceWatch;
use crate::runtime::Shutdown;
use crate::shard::LocalStreams;

const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn watch_memory(
    mut changes: watch::Receiver<Pressure>,
    budget: Arc<MemoryBudget>,
    space_watch: Arc<SpaceWatch>,
    streams: Arc<LocalStreams>,
    shutdown: Shutdown,
) {
    let (mut known, threads) = (Pressure::Normal, streams.threads());
    loop {
        let pressure = *changes.borrow_and_update();
        if pressure != known {
            space_watch.report_to_peers();
            let (used, limit) = (budget.used(), budget.limit());
            if pressure > known && pressure >= Pressure::High {
                tracing::warn!(used, limit, ?pressure, "near the memory limit: rejecting what needs more memory");
            } else if known >= Pressure::High && pressure < Pressure::High {
                tracing::info!(used, limit, "memory is available again");
            }
            known = pressure;
        }
        tokio::select! {
            Ok(()) = changes.changed() => {}
            () = tokio::time::sleep(RELEASE_INTERVAL), if pressure >= Pressure::High => {
                (0..threads.count()).for_each(|shard| threads.spawn(shard, async { release_if_short() }));
            }
            () = shutdown.stopped.cancelled() => return,
        }
    }
}
