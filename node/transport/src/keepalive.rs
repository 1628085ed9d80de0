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
    /// How often the timer has run.
    samples: AtomicU64,
}

impl Pulse {
    pub(super) fn note_received(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    /// A number that changes whenever bytes arrive.
    pub(super) fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    pub(super) fn note_sent(&self) {
        self.sent.store(true, Ordering::Relaxed);
    }

    /// Returns when the peer has been silent for too long. The dialing side also sends the pings.
    ///
    /// Silence is counted in timer ticks of this process, not in elapsed time. So a node that was paused reads what has
    /// arrived meanwhile before it declares a peer silent.
    pub(super) async fn until_silent(&self, timing: &Timing, pings: Option<&OutQueue>) {
        until_unchanged(&self.reads, timing, |silent_intervals| {
            self.samples.fetch_add(1, Ordering::Relaxed);
            let has_sent = self.sent.swap(false, Ordering::Relaxed);
            if let Some(out) = pings
                && (silent_intervals > 0 || !has_sent)
            {
                // If the queue is full, its bytes already show the peer that this node is alive.
                let _ = out.push(Role::Ping, 0, 0, &[]);
            }
        })
        .await;
    }

    /// Returns when [`until_silent`](Self::until_silent) has stopped running, because its thread hangs.
    pub(super) async fn until_unwatched(&self, timing: &Timing) {
        until_unchanged(&self.samples, timing, |_| ()).await;
    }
}

/// Keeps an incoming link up while its frames are handled slowly. The peer's pings wait behind those frames, so each end
/// would otherwise take the other for silent, and the rest of the frames would be lost with the link.
pub(super) struct Busy<'a> {
    pulse: &'a Pulse,
    out: &'a OutQueue,
    interval: Duration,
    due: Instant,
}

impl<'a> Busy<'a> {
    pub(super) fn new(pulse: &'a Pulse, out: &'a OutQueue, timing: &Timing) -> Self {
        Self { pulse, out, interval: timing.ping_after, due: Instant::now() + timing.ping_after }
    }

    /// Call it while frames are being handled. Once in each interval, it acts as if a ping had arrived.
    pub(super) fn keep_link_up(&mut self) {
        let now = Instant::now();
        if now >= self.due {
            self.due = now + self.interval;
            self.pulse.note_received();
            // If the queue is full, its bytes already show the peer that this node is alive.
            let _ = self.out.push(Role::Pong, 0, 0, &[]);
        }
    }
}

/// Returns when a counter has stayed the same for too long. Until then, each tick tells `on_tick` for how many it has.
async fn until_unchanged(counter: &AtomicU64, timing: &Timing, mut on_tick: impl FnMut(u32)) {
    let mut ticks = interval_at(Instant::now() + timing.ping_after, timing.ping_after);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut seen, mut intervals) = (counter.load(Ordering::Relaxed), 0);
    loop {
        ticks.tick().await;
        let count = counter.load(Ordering::Relaxed);
        intervals = if count == seen { intervals + 1 } else { 0 };
        seen = count;
        if intervals >= timing.silent_intervals_max {
            return;
        }
        on_tick(intervals);
    }
}
