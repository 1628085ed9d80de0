//! Probes the peers, and keeps the promises that they answer with.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use headwater_core::backoff::Backoff;
use headwater_core::cluster::liveness::{PROBE_EVERY_MS, PROMISE_MS_MAX, RoundTrip, Support, reliable_ms};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::NodeId;
use headwater_transport::{NodeTransport, Socket};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{HEADER, Liveness, SILENCE_MAX};
use crate::clock::{BootInstant, sleep_until};
use crate::timing;

const PROBE_EVERY: Duration = Duration::from_millis(PROBE_EVERY_MS);
/// The pause between attempts to connect doubles up to this.
const REDIAL_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Stands for the epoch of a peer that takes no probes, and so withdraws nothing. No peer sends it.
const NO_EPOCH: u64 = 0;

/// A peer that has been sent a probe, and may therefore withdraw its promise at any time after `until`.
pub(super) struct Probed {
    epoch: u64,
    /// When the first answer of this epoch arrived.
    since: BootInstant,
    until: BootInstant,
    connection: Connection,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Connection {
    Closed,
    Answers,
    /// A probe has gone unanswered for as long as a promise lasts.
    Silent,
}

impl Probed {
    pub(super) fn answers(&self) -> bool {
        self.connection == Connection::Answers
    }

    fn renew(&mut self, epoch: u64, sent: BootInstant, promise_ms: u64) {
        let until = sent + Duration::from_millis(reliable_ms(promise_ms));
        if epoch == self.epoch {
            self.until = self.until.max(until);
        } else {
            (self.epoch, self.since, self.until) = (epoch, BootInstant::now(), until);
        }
    }
}

impl Liveness {
    /// Probes every peer that has a link, and never returns. It should run on a thread of its own, so that a busy data
    /// thread does not cost the node its leaders.
    pub async fn probe_peers(self, transport: NodeTransport, boot_epoch: u64) {
        let header = Bytes::from([HEADER, &boot_epoch.to_le_bytes()].concat());
        let mut probers = BTreeMap::new();
        loop {
            let mut former = std::mem::take(&mut probers);
            for peer in transport.peers() {
                let key @ (node, _) = (peer.node(), peer.boot_epoch);
                if peer.format_level >= FormatLevel::LIVENESS_PROBES {
                    let start = || self.start_prober(&transport, node, &header).drop_guard();
                    probers.insert(key, former.remove(&key).unwrap_or_else(start));
                } else if let Some(rolled_back) = self.0.lock().probed.get_mut(&node) {
                    rolled_back.renew(NO_EPOCH, BootInstant::now(), PROMISE_MS_MAX);
                }
            }
            former.into_keys().for_each(|(node, _)| self.set_connection(node, Connection::Closed));
            sleep(PROBE_EVERY).await;
        }
    }

    /// Whether `node` has stopped answering, although its link may not have timed out yet.
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.0.lock().probed.get(&node).is_some_and(|probed| probed.connection == Connection::Silent)
    }

    /// What `node` has promised as of `now`. `None` if it was never probed.
    pub(crate) fn support(&self, node: NodeId, now: BootInstant) -> Option<Support> {
        let state = self.0.lock();
        let Probed { since, until, .. } = state.probed.get(&node)?;
        Some(Support { age_ms: millis(now - *since), left_ms: millis(*until - now) })
    }

    fn start_prober(&self, transport: &NodeTransport, node: NodeId, header: &Bytes) -> CancellationToken {
        let (this, transport, header) = (self.clone(), transport.clone(), header.clone());
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = stopped => {}
                () = this.keep_connected(&transport, node, header) => {}
            }
        });
        stop
    }

    async fn keep_connected(&self, transport: &NodeTransport, node: NodeId, header: Bytes) {
        let mut backoff = Backoff::new(PROBE_EVERY / 2, REDIAL_PAUSE_MAX);
        loop {
            if let Ok(socket) = transport.open_direct(node, header.clone()).await {
                let Err(error) = self.probe(node, socket).await;
                tracing::debug!(%node, %error, "the connection for probes has ended");
                self.set_connection(node, Connection::Closed);
                backoff.reset();
            }
            sleep(backoff.advance()).await;
        }
    }

    /// One probe is in flight at a time, so the probes also stop when only the answers are lost.
    async fn probe(&self, node: NodeId, mut socket: Socket) -> io::Result<Infallible> {
        let (mut round_trip, mut due) = (RoundTrip::default(), BootInstant::now());
        let unpromised = Probed { epoch: NO_EPOCH, since: due, until: due, connection: Connection::Closed };
        self.0.lock().probed.entry(node).or_insert(unpromised);
        loop {
            let (sent, promise_ms) = (BootInstant::now(), round_trip.promise_ms(timing::promise_ms_min()));
            self.send(&mut socket, promise_ms).await?;
            let silence = async {
                sleep(Duration::from_millis(promise_ms)).await;
                self.set_connection(node, Connection::Silent);
                sleep(SILENCE_MAX).await;
            };
            let epoch = self.receive(&mut socket, node, silence).await?;
            if let Some(probed) = self.0.lock().probed.get_mut(&node) {
                probed.renew(epoch, sent, promise_ms);
                probed.connection = Connection::Answers;
            }
            // This includes the time for which this thread was kept waiting for a CPU.
            round_trip.observe(millis(due.elapsed()));
            due = BootInstant::now().max(sent + PROBE_EVERY);
            sleep_until(due).await;
        }
    }

    fn set_connection(&self, node: NodeId, connection: Connection) {
        if let Some(probed) = self.0.lock().probed.get_mut(&node) {
            probed.connection = connection;
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
