//! Closes the clients that keep memory for output from others.
//!
//! That happens at once when output exceeds its share, which only senders that cannot wait bring about. It also happens
//! when senders wait for memory, but then only to clients that have held it for seconds. Output that the node itself
//! holds up is no client's fault, and closes one only at twice the share.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::conn::{CloseReason, Conn};
use super::node::Node;
use crate::memory::Use;
use crate::outbox::{Holding, LAGGING_BYTES_MIN};

/// Healthy clients get this long to read a burst.
const GRACE: Duration = Duration::from_millis(20);
/// A client that holds memory without progress for this long is closed if others are waiting for it.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5);

impl Node {
    pub(crate) fn schedule_eviction(self: &Arc<Self>) {
        if !self.evicting.swap(true, Relaxed) {
            self.runtime.spawn(Arc::clone(self).evict());
        }
    }

    /// Reports that a receiver which keeps up has to wait for the output of others.
    pub(crate) fn want_output(self: &Arc<Self>) {
        self.is_output_wanted.store(true, Relaxed);
        self.schedule_eviction();
    }

    async fn evict(self: Arc<Self>) {
        // The second inspection shows who has read meanwhile. That matters only beyond the share.
        if self.memory.output_bytes() > self.memory.share(Use::Output) {
            self.inspect_outboxes().await;
        }
        sleep(GRACE).await;
        let mut holders = self.inspect_outboxes().await;
        let share = self.memory.share(Use::Output);
        holders.sort_by_cached_key(|(conn, holding)| {
            let is_stalled = holding.bytes > LAGGING_BYTES_MIN && !holding.stalled_for.is_zero();
            Reverse((conn.router().inner.output.bytes() > share / 2, is_stalled, holding.bytes))
        });
        let is_wanted = self.is_output_wanted.swap(false, Relaxed);
        // A closed client's writer frees its bytes a moment later, so they are deducted here.
        let mut used = self.memory.output_bytes();
        let mut held_up: usize = holders.iter().filter(|(conn, _)| conn.out.is_held_up()).map(|(_, it)| it.bytes).sum();
        for (conn, holding) in holders {
            let is_held_up = conn.out.is_held_up();
            let is_overdue =
                holding.bytes > LAGGING_BYTES_MIN && holding.stalled_for.max(holding.hoarding_for) >= STALL_TIMEOUT;
            // Writers go on meanwhile.
            used = used.min(self.memory.output_bytes());
            // Stopping just below the share would start the next scan at once.
            let must_close = match is_held_up {
                true => used / 2 > share,
                false => used.saturating_sub(held_up) > share / 8 * 7 || (is_wanted && is_overdue),
            };
            if must_close && conn.out.pending_bytes() > 0 {
                used = used.saturating_sub(holding.bytes - holding.exempt_bytes);
                held_up = held_up.saturating_sub(if is_held_up { holding.bytes } else { 0 });
                conn.out.discard();
                conn.slow(CloseReason::SlowPending);
            }
            tokio::task::consume_budget().await;
        }
        self.evicting.store(false, Relaxed);
    }

    /// Frees spare buffers, and returns the connections that have output pending.
    async fn inspect_outboxes(&self) -> Vec<(Arc<Conn>, Holding)> {
        let (now, hoard_bytes, mut holders) = (Instant::now(), self.memory.share(Use::Output) / 3, Vec::new());
        for conn in self.all_conns() {
            conn.out.trim();
            holders.extend(conn.out.inspect(now, hoard_bytes).map(|holding| (conn, holding)));
            tokio::task::consume_budget().await;
        }
        holders
    }
}
