//! Closes the slowest clients when the output of all clients exceeds its share of memory. Output that the node itself
//! holds up is no client's fault, and closes one only at twice the share.

use std::collections::BinaryHeap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::conn::CloseReason;
use super::node::Node;
use crate::memory::Use;

/// Healthy clients get this long to read a burst.
const GRACE: Duration = Duration::from_millis(20);

impl Node {
    pub(crate) fn schedule_eviction(self: &Arc<Self>) {
        if !self.evicting.swap(true, Relaxed) {
            self.runtime.spawn(Arc::clone(self).evict());
        }
    }

    async fn evict(self: Arc<Self>) {
        tokio::time::sleep(GRACE).await;
        let conns = self.all_conns();
        let (mut largest, mut held_up) = (BinaryHeap::new(), 0);
        for (at, conn) in conns.iter().enumerate() {
            conn.out.trim();
            let spared = conn.out.is_held_up().then(|| conn.out.held_bytes());
            held_up += spared.unwrap_or(0);
            largest.push((conn.out.pending_bytes(), at, spared));
            tokio::task::consume_budget().await;
        }
        // Stopping just below the share would start the next scan at once.
        while self.memory.used(Use::Output) > self.memory.share(Use::Output) / 8 * 7
            && let Some((1.., at, spared)) = largest.pop()
        {
            let (used, share) = (self.memory.used(Use::Output), self.memory.share(Use::Output));
            let must_close =
                if spared.is_some() { used / 2 > share } else { used.saturating_sub(held_up) > share / 8 * 7 };
            if must_close && conns[at].out.pending_bytes() > 0 {
                held_up -= spared.unwrap_or(0);
                conns[at].out.discard();
                conns[at].slow(CloseReason::SlowPending);
            }
            tokio::task::consume_budget().await;
        }
        self.evicting.store(false, Relaxed);
    }
}
