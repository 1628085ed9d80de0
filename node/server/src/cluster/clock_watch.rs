//! Compares the system clock with the peers' clocks, and steers the node's time (ADR 47).
//!
//! A wrong clock would expire messages and message ids, which cannot be undone. So the node's time is its monotonic
//! uptime plus an offset, which [`Clocks`] chooses and *steering* puts into effect.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use headwater_core::cluster::clocks::Clocks;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::NodeId;
use headwater_host::clock;
use headwater_transport::NodeTransport;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::meta::formats::Formats;
use crate::peer;
use crate::peer::requests::{ClockQuery, ClockReading};
use crate::runtime::Shutdown;

/// A corrected system clock takes effect within this time.
const STEER_EVERY: Duration = Duration::from_millis(100);
const POLL: Duration = Duration::from_secs(1);
/// A node that has just started may lead before it knows that its clock is wrong, so it asks more often at first.
const FIRST_POLLS_FOR: Duration = Duration::from_secs(5);
/// A reading is off by at most half of this.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// Keeps [`clock::now`] on the time that the cluster agrees on.
pub(crate) struct ClockWatch {
    transport: NodeTransport,
    formats: Arc<Formats>,
    clocks: Mutex<Clocks>,
}

impl ClockWatch {
    pub(crate) fn new(transport: &NodeTransport, formats: &Arc<Formats>) -> Arc<Self> {
        let system = clock::system_offset_ns();
        clock::steer(system);
        let clocks = Mutex::new(Clocks::new(system));
        Arc::new(Self { transport: transport.clone(), formats: Arc::clone(formats), clocks })
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>, shutdown: Shutdown) {
        tokio::join!(self.steer(&shutdown), self.poll_peers(&shutdown));
    }

    pub(crate) fn reading(&self) -> ClockReading {
        ClockReading(clock::uptime_ns().saturating_add(self.clocks.lock().own()))
    }

    async fn steer(&self, shutdown: &Shutdown) {
        let mut was_wrong = false;
        while shutdown.sleep(STEER_EVERY).await {
            let error = {
                let (mut clocks, system) = (self.clocks.lock(), clock::system_offset_ns());
                clock::steer(clocks.choose(system, clock::uptime_ns()));
                clocks.error(system)
            };
            match (error, std::mem::replace(&mut was_wrong, error.is_some())) {
                (Some(ns), false) => tracing::warn!(
                    ahead_ms = ns / 1_000_000,
                    "the system clock has jumped or disagrees with the other nodes, and is ignored; check time synchronization"
                ),
                (None, true) => tracing::info!("the node follows the system clock again"),
                _ => {}
            }
        }
    }

    async fn poll_peers(&self, shutdown: &Shutdown) {
        let started = Instant::now();
        while shutdown.sleep(if started.elapsed() < FIRST_POLLS_FOR { STEER_EVERY } else { POLL }).await {
            if self.formats.allows(FormatLevel::STREAM_FEATURES) {
                join_all(self.transport.peers().into_iter().map(|peer| self.read_peer(peer.node()))).await;
            }
        }
    }

    async fn read_peer(&self, node: NodeId) {
        let asked = clock::uptime_ns();
        let Ok(ClockReading(time)) = peer::call(&self.transport, node, &ClockQuery, ROUND_TRIP_MAX).await else {
            return;
        };
        // The timeout does not catch a pause of this process.
        let answered = clock::uptime_ns();
        if Duration::from_nanos(answered.abs_diff(asked)) <= ROUND_TRIP_MAX {
            self.clocks.lock().observe_peer(node, time.saturating_sub(asked.midpoint(answered)), answered);
        }
    }
}
