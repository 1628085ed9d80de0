//! When a link takes a [relay], and when it leaves it again (ADR 83).

use std::sync::atomic::Ordering;
use std::time::Duration;

use headwater_core::backoff::Backoff;
use headwater_core::format_level::FormatLevel;
use tokio::time::sleep;

use super::{Dialer, Linked, NoLink, Path, chain};
use crate::connect::{greet, open};
use crate::frame::Role;
use crate::hello::{HandshakeError, Purpose};
use crate::link::Link;
use crate::link_threads::Mover;
use crate::switch::Switch;
use crate::{Inner, NodeId, relay};

const POLL: Duration = Duration::from_millis(100);
/// How much longer than the probes a link may be silent. Giving it up loses the core messages that are in it, so TCP
/// first gets the time for two retransmissions.
const GRACE: Duration = Duration::from_millis(300);

impl Dialer {
    /// The relay for the attempt with this number. They take turns, because none is known to reach the target.
    fn choose_relay(&self, inner: &Inner, attempt: usize) -> Option<NodeId> {
        let mut relays = inner.handler.relays_to(&self.target().name);
        relays.retain(|relay| inner.link(*relay).is_ok_and(|link| relay::is_hop(inner, &link)));
        let relay = *relays.get(attempt.checked_rem(relays.len())?)?;
        let is_supported = inner.handler.local_hello().format_level >= FormatLevel::RELAYED_LINKS;
        (is_supported && !self.is_refused.load(Ordering::Relaxed)).then_some(relay)
    }

    /// Runs beside the direct dials, which get a head start unless `proven` has just reached the target.
    pub(super) async fn dial_through_relay<'a>(&self, inner: &'a Inner, mut proven: Option<NodeId>) -> Linked<'a> {
        let (mut attempt, own_name) = (0, inner.handler.local_hello().node_name);
        let mut backoff = Backoff::new(POLL, inner.timing.backoff_max);
        loop {
            if proven.is_none() {
                sleep(backoff.pause()).await;
            }
            let target = self.target();
            let is_needed =
                target.name != own_name && inner.links.lock().values().all(|link| link.peer.node_name != target.name);
            let Some(relay) = proven.take().or_else(|| is_needed.then(|| self.choose_relay(inner, attempt))?) else {
                backoff.reset();
                continue;
            };
            match self.connect(inner, &target, Path::Relay(relay)).await {
                Ok(linked) => return linked,
                Err(NoLink::NotNeeded) => {}
                Err(NoLink::Failed(error)) => {
                    tracing::debug!(peer = %target.name, %relay, error = %chain(&error), "peer not reached through a relay");
                }
            }
            attempt += 1;
            backoff.advance();
        }
    }

    /// Returns a relay through which the peer answers, while it does not on `link`. A peer that is paused or overloaded
    /// answers on neither, and keeps its link.
    pub(super) async fn until_bypassed(&self, inner: &Inner, link: &Link) -> NodeId {
        let mut attempt = 0;
        loop {
            sleep(POLL).await;
            if !inner.handler.is_silent(link.first_hop()) {
                continue;
            }
            let reads = link.pulse.reads();
            let is_silent = || link.pulse.reads() == reads && inner.handler.is_silent(link.first_hop());
            // If the queue is full, its bytes already ask for an answer.
            let _ = link.out.push(Role::Ping, 0, 0, &[]);
            sleep(GRACE).await;
            let Some(relay) = self.choose_relay(inner, attempt).filter(|_| is_silent()) else { continue };
            attempt += 1;
            if answers_through(inner, link, relay).await.is_ok() {
                // A peer that has just resumed may answer the handshake first.
                sleep(POLL).await;
                if is_silent() {
                    return relay;
                }
            }
        }
    }

    /// Moves a relayed link to a direct connection as soon as there is one. Fails if that is refused.
    pub(super) async fn leave_relay(&self, inner: &Inner, link: &Link, switch: Switch) -> Result<(), HandshakeError> {
        let (mut backoff, mut address_failed) =
            (Backoff::new(inner.timing.backoff_min, inner.timing.backoff_max), false);
        loop {
            sleep(backoff.advance()).await;
            // Requests would wait for the probes, which TCP may retransmit seconds later.
            if inner.handler.is_silent(link.peer.node_id) {
                continue;
            }
            let ((target, path), mover) = (self.direct_target(inner, address_failed), Mover::default());
            address_failed = path == Path::Configured;
            let opened = async {
                let mut stream = open(inner, &target.addr, &mover).await?;
                greet(inner, &mut stream, link.peer.node_id, Purpose::Switch).await.map(|()| stream)
            };
            match opened.await {
                Ok(stream) => {
                    tracing::info!(peer = %link.peer.node_name, addr = %target.addr, "peer link is direct again");
                    inner.link_threads.prepare(&mover);
                    let _link_has_ended = switch.send(stream);
                    link.set_direct(target.addr);
                    return Ok(());
                }
                Err(error) => {
                    self.note_failure(inner, &target, &error);
                    if self.is_refused.load(Ordering::Relaxed) {
                        return Err(error);
                    }
                }
            }
        }
    }
}

async fn answers_through(inner: &Inner, link: &Link, relay: NodeId) -> Result<(), HandshakeError> {
    let mut stream = relay::open_through(inner, relay, &link.peer.node_name, &Mover::default()).await?;
    greet(inner, &mut stream, link.peer.node_id, Purpose::Check).await
}
