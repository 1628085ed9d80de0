//! What the snapshot transfers of one node share: the throttle, the limit for each peer, the pins and the counters.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::ids::NodeId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::log_pins::LogPins;
use super::transfer::Throttle;

/// Concurrent transfers of streams to one node. On both sides, each takes two file descriptors and a chunk of memory.
const PER_PEER_MAX: usize = 4;
/// Failed transfers to one node are logged this far apart, because thousands of streams can fail for one reason.
const LOGGED_EVERY: Duration = Duration::from_secs(10);

/// A node's snapshot transfers since it started, for metrics.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct TransferStats {
    pub sent: u64,
    /// Includes the bytes of transfers that failed.
    pub sent_bytes: u64,
    pub send_failures: u64,
    pub receive_failures: u64,
    /// The groups whose logs are pinned now.
    pub pinned_logs: usize,
    pub broken_pins: u64,
}

struct Peer {
    permits: Arc<Semaphore>,
    logged_at: Option<Instant>,
    /// Failures since `logged_at`.
    unlogged: u64,
}

impl Default for Peer {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(PER_PEER_MAX)), logged_at: None, unlogged: 0 }
    }
}

#[derive(Default)]
pub(super) struct Transfers {
    pub(super) throttle: Throttle,
    pub(super) pins: LogPins,
    /// Without the figures of `pins`.
    pub(super) counters: Mutex<TransferStats>,
    peers: Mutex<HashMap<NodeId, Peer>>,
}

impl Transfers {
    pub(super) fn throttled(bytes_per_second: u64) -> Self {
        Self { throttle: Throttle::new(bytes_per_second), ..Self::default() }
    }

    /// Waits until another transfer to `node` may run.
    pub(super) async fn permit(&self, node: NodeId) -> OwnedSemaphorePermit {
        let permits = Arc::clone(&self.peers.lock().entry(node).or_default().permits);
        permits.acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Counts a failed transfer to `node`. If it is to be logged, returns how many others were not.
    pub(super) fn send_failed(&self, node: NodeId) -> Option<u64> {
        self.counters.lock().send_failures += 1;
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_default();
        if peer.logged_at.is_some_and(|at| at.elapsed() < LOGGED_EVERY) {
            peer.unlogged += 1;
            return None;
        }
        peer.logged_at = Some(Instant::now());
        Some(std::mem::take(&mut peer.unlogged))
    }

    pub(super) fn stats(&self) -> TransferStats {
        let counters = *self.counters.lock();
        TransferStats { pinned_logs: self.pins.groups().len(), broken_pins: self.pins.broken(), ..counters }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn every_failure_is_counted_and_few_are_logged_for_each_peer() {
        let transfers = Transfers::default();
        let fail = |node| transfers.send_failed(NodeId::new(node));
        assert_eq!([2, 2, 2, 3].map(fail), [Some(0), None, None, Some(0)]);
        tokio::time::advance(LOGGED_EVERY).await;
        assert_eq!((fail(2), transfers.stats().send_failures), (Some(2), 5));
    }
}
