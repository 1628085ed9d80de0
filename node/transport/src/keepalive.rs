//! Detects a silent peer: one that has crashed, is unreachable or is paused.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::frame::Role;
use super::outqueue::OutQueue;

/// The keepalive, backoff and connection timeouts.
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    /// A ping goes out after this much silence in either direction.
    pub ping_after: Duration,
    /// The link is closed after this many intervals of `ping_after` without a byte from the peer.
    pub silent_intervals_max: u32,
    /// First and longest pause between two dials.
    pub backoff_min: Duration,
    pub backoff_max: Duration,
    /// The timeout for connecting to one address. It is short, because the node may have moved to another.
    pub connect_max: Duration,
    /// The timeout for a DNS lookup or a handshake.
    pub handshake_max: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            ping_after: Duration::from_secs(1),
            silent_intervals_max: 4,
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            connect_max: Duration::from_secs(1),
            handshake_max: Duration::from_secs(3),
        }
    }
}

/// A link's activity in both directions, which the keepalive timer samples.
#[derive(Debug, Default)]
pub(super) struct Pulse {
    reads: AtomicU64,
    sent: AtomicBool,
}

impl Pulse {
    pub(super) fn note_received(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn note_sent(&self) {
        self.sent.store(true, Ordering::Relaxed);
    }

    /// Returns when the peer has been silent for too long. The dialing side also sends the pings.
    ///
    /// Silence is counted in timer ticks of this process, not in elapsed time. So a node that was paused reads what has
    /// arrived meanwhile before it declares a peer silent.
    pub(super) async fn until_silent(&self, timing: &Timing, pings: Option<&OutQueue>) {
        let mut ticks = interval_at(Instant::now() + timing.ping_after, timing.ping_after);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut seen, mut silent_intervals) = (self.reads.load(Ordering::Relaxed), 0);
        loop {
            ticks.tick().await;
            let reads = self.reads.load(Ordering::Relaxed);
            silent_intervals = if reads == seen { silent_intervals + 1 } else { 0 };
            seen = reads;
            if silent_intervals >= timing.silent_intervals_max {
                return;
            }
            let has_sent = self.sent.swap(false, Ordering::Relaxed);
            if let Some(out) = pings
                && (silent_intervals > 0 || !has_sent)
            {
                // If the queue is full, its bytes already show the peer that this node is alive.
                let _ = out.push(Role::Ping, 0, 0, &[]);
            }
        }
    }
}
