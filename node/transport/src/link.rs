//! An outgoing link that is up.

use std::io;
use std::sync::Arc;

use futures::future::{FusedFuture as _, FutureExt as _};
use parking_lot::Mutex;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::frame::{FrameBuffer, Role};
use super::hello::PeerHello;
use super::keepalive::{Pulse, Timing};
use super::link_threads::{Direction, Mover};
use super::outqueue::OutQueue;
use super::pending::PendingRequests;
use super::tls::Socket;
use super::traffic::Tally;
use super::turns::Turns;
use super::{Inner, NodeId, QUEUE_BYTES_MAX, Rejection, RequestError};

#[derive(Debug)]
pub(super) struct Link {
    pub(super) peer: PeerHello,
    route: Mutex<Route>,
    pub(super) since: Instant,
    pub(super) out: OutQueue,
    pub(super) pending: PendingRequests,
    /// Cancelled when the peer is found to have restarted since this link came up.
    pub(super) peer_restarted: CancellationToken,
    pub(super) ended: CancellationToken,
    pub(super) pulse: Pulse,
    /// Each connection that this node relays to or from the peer holds one reference.
    pub(super) relayed: Arc<()>,
}

/// How a link reaches its peer. Bulk connections go the same way.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) addr: String,
    pub(super) relay: Option<NodeId>,
}

impl Link {
    pub(super) fn new(inner: &Inner, peer: PeerHello, route: Route) -> Arc<Link> {
        let meter = inner.meters.lock().for_link(peer.node_id);
        Arc::new(Link {
            out: OutQueue::new(QUEUE_BYTES_MAX, &inner.queues).with_meter(meter).for_peer_at(peer.format_level),
            peer,
            route: Mutex::new(route),
            since: Instant::now(),
            pending: PendingRequests::default(),
            peer_restarted: CancellationToken::new(),
            ended: CancellationToken::new(),
            pulse: Pulse::default(),
            relayed: Arc::default(),
        })
    }

    pub(super) fn addr(&self) -> String {
        self.route.lock().addr.clone()
    }

    pub(super) fn relay(&self) -> Option<NodeId> {
        self.route.lock().relay
    }

    pub(super) fn first_hop(&self) -> NodeId {
        self.relay().unwrap_or(self.peer.node_id)
    }

    pub(super) fn set_direct(&self, addr: String) {
        *self.route.lock() = Route { addr, relay: None };
    }

    /// Announces the link and carries its frames, until it fails or `closed` ends.
    pub(super) async fn serve(
        self: &Arc<Self>,
        inner: &Inner,
        (stream, mover): (Socket, &Mover),
        closed: impl Future<Output = io::Result<()>>,
    ) {
        let (node_id, name) = (self.peer.node_id, &self.peer.node_name);
        inner.links.lock().insert(node_id, Arc::clone(self));
        match self.relay().and_then(|relay| inner.link(relay).ok()) {
            Some(relay) => tracing::warn!(peer = %name, relay = %relay.peer.node_name, "peer link up through a relay"),
            None => tracing::info!(peer = %name, node_id = node_id.get(), addr = %self.addr(), "peer link up"),
        }
        inner.handler.on_up(&self.peer);
        let (read, write) = tokio::io::split(stream);
        let place = inner.link_threads.assign(Direction::Outgoing, mover);
        let watched = place.is_link_thread().then_some(inner.timing);
        let mut writing = std::pin::pin!(place.run(send(write, Arc::clone(self), watched)).fuse());
        let ended = tokio::select! {
            biased;
            ended = closed => ended,
            () = self.peer_restarted.cancelled() => Err(io::Error::other("the peer has restarted")),
            ended = place.run(receive(read, Arc::clone(self), inner.stop.clone())) => ended,
            ended = &mut writing => ended,
            () = self.pulse.until_silent(&inner.timing, Some(&self.out)) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "peer is silent"))
            }
        };
        inner.links.lock().remove(&node_id);
        self.ended.cancel();
        self.out.close();
        if inner.stop.is_cancelled() && !writing.is_terminated() {
            // Flush the frames that were queued just before the shutdown. The peer may already be gone.
            let _ = timeout(inner.timing.ping_after, writing).await;
        }
        self.pending.fail_all();
        match ended {
            Ok(()) => tracing::info!(peer = %name, node_id = node_id.get(), "peer link closed"),
            Err(error) => tracing::info!(peer = %name, node_id = node_id.get(), %error, "peer link lost"),
        }
        inner.handler.on_down(node_id);
    }
}

/// With `watched`, it stops if the transport's own thread hangs. The node then handles no peer's requests, and its
/// appends must not keep their followers from electing another leader.
async fn send(mut write: WriteHalf<Socket>, link: Arc<Link>, watched: Option<Timing>) -> io::Result<()> {
    let Some(timing) = watched else { return link.out.write_to(&mut write).await };
    tokio::select! {
        biased;
        ended = link.out.write_to(&mut write) => ended,
        () = link.pulse.until_unwatched(&timing) => Err(io::Error::other("this node's first data thread has stalled")),
    }
}

async fn receive(mut read: ReadHalf<Socket>, link: Arc<Link>, stop: CancellationToken) -> io::Result<()> {
    let (mut buffer, mut turns) = (FrameBuffer::default(), Turns::default());
    loop {
        let filled = buffer.fill(&mut read).await?;
        if filled.bytes == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the peer"));
        }
        link.pulse.note_received();
        let mut received = Tally::default();
        while let Some(frame) = buffer.next().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))? {
            received.count_frame(frame.role, frame.body.len());
            match frame.role {
                // A keepalive has id 0, which no request has.
                Role::Response | Role::Pong => link.pending.answer(frame.id, Ok(frame.body)),
                Role::ResponseError => {
                    let why = Rejection::decode(&frame.body);
                    link.pending.answer(frame.id, Err(RequestError::Remote(why)));
                }
                Role::OneWay | Role::Request | Role::Ping | Role::Piece => {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "request on a link dialed by this node"));
                }
            }
        }
        link.out.meter.add_received(received);
        if stop.is_cancelled() {
            return Ok(());
        }
        if filled.more {
            turns.end_step().await;
        }
    }
}
