//! Connections that peers open to this node.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{FusedFuture as _, FutureExt as _};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::frame::Role;
use super::hello::{self, HandshakeError, PeerHello, Purpose};
use super::incoming::Incoming;
use super::keepalive::{Busy, Pulse};
use super::link_threads::{Direction, MovableTcp, Mover};
use super::outqueue::OutQueue;
use super::switch::{Switch, switchable};
use super::tls::{self, Socket};
use super::traffic::Tally;
use super::turns::Turns;
use super::{BulkStream, Inner, Kind, NodeId, QUEUE_BYTES_MAX, Rejection, Response, connect, relay};

/// Longest header in front of a bulk stream.
pub(super) const BULK_HEADER_BYTES_MAX: usize = 1 << 20;
/// Frames handled before other tasks run. One read can hold 50,000.
const TURN_FRAMES_MAX: usize = 2048;
/// A direct connection proves itself for this long, until the peer's probes have found it too.
const SWITCH_IS_RECENT: Duration = Duration::from_millis(2_500);
const BEHIND_POLL: Duration = Duration::from_millis(1);

/// A link that a peer has opened to this node.
pub(super) struct Caller {
    pub(super) peer: PeerHello,
    /// Closes the link.
    pub(super) stop: CancellationToken,
    /// The source address, unless it is a relay's.
    pub(super) addr: Option<SocketAddr>,
    /// `None` unless it was opened through a relay.
    relayed: Option<Relayed>,
}

struct Relayed {
    opened: Instant,
    switch: Option<Switch>,
    switched: Option<Instant>,
}

impl Caller {
    pub(super) fn relayed_age(&self) -> Option<Duration> {
        let Relayed { opened, switched, .. } = self.relayed.as_ref()?;
        switched.is_none_or(|at| at.elapsed() < SWITCH_IS_RECENT).then(|| opened.elapsed())
    }
}

/// The one answer to a request; dropping it answers with an error.
#[derive(Debug)]
pub struct Respond {
    out: Option<Arc<OutQueue>>,
    id: u64,
}

impl Respond {
    /// Sends the answer. It is silently dropped if the requester has disconnected.
    pub fn send(mut self, answer: Response) {
        self.deliver(answer);
    }

    fn deliver(&mut self, answer: Response) {
        let Some(out) = self.out.take() else { return };
        let pushed = match answer {
            Ok(parts) => out.push(Role::Response, 0, self.id, &parts),
            Err(why) => out.push(Role::ResponseError, 0, self.id, &[Bytes::from(why.to_string())]),
        };
        if let Err(why) = pushed {
            // This is small enough to be queued unless the link is closed, and then the request has already failed.
            let text = Bytes::from(format!("answer not sent: {why:?}"));
            let _ = out.push(Role::ResponseError, 0, self.id, &[text]);
        }
    }
}

impl Drop for Respond {
    fn drop(&mut self) {
        self.deliver(Err(Rejection::Dropped));
    }
}

/// Accepts until the transport shuts down.
pub(super) async fn run(inner: Arc<Inner>, listener: tokio::net::TcpListener) {
    loop {
        let accepted = tokio::select! {
            () = inner.stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                let inner = Arc::clone(&inner);
                tokio::spawn(async move { serve(inner, stream).await });
            }
            Err(error) => {
                tracing::warn!(%error, "peer connection not accepted");
                sleep(inner.timing.backoff_min).await;
            }
        }
    }
}

async fn serve(inner: Arc<Inner>, stream: TcpStream) {
    let (stop, addr) = (inner.stop.child_token(), stream.peer_addr().ok());
    let mover = Mover::default();
    let pending = timeout(inner.timing.handshake_max, handshake(&inner, stream, &mover));
    let outcome = tokio::select! {
        () = stop.cancelled() => return,
        outcome = pending => outcome.unwrap_or(Err(HandshakeError::TooSlow)),
    };
    let from = addr.map(|addr| addr.to_string()).unwrap_or_default();
    let (stream, purpose, peer) = match outcome {
        Ok(accepted) => accepted,
        Err(HandshakeError::NotNeeded) => return,
        Err(error @ (HandshakeError::RefusedHere(_) | HandshakeError::RefusedByPeer(_))) => {
            inner.refused(&from, &error);
            return;
        }
        Err(error) => {
            tracing::debug!(%from, error = %error, "peer handshake failed");
            return;
        }
    };
    match purpose {
        Purpose::Bulk => serve_bulk(&inner, stream, peer.node_id).await,
        Purpose::Link => serve_link(&inner, stream, &mover, Caller { peer, stop, addr, relayed: None }).await,
        Purpose::RelayedLink => {
            let (stream, switch) = switchable(stream);
            let relayed = Some(Relayed { opened: Instant::now(), switch: Some(switch), switched: None });
            serve_link(&inner, stream, &mover, Caller { peer, stop, addr: None, relayed }).await;
        }
        Purpose::Switch => {
            if let Some(Caller { addr: source, relayed: Some(relayed), .. }) =
                inner.incoming.lock().get_mut(&peer.node_id)
                && let Some(switch) = relayed.switch.take()
            {
                inner.link_threads.prepare(&mover);
                let _link_has_ended = switch.send(stream);
                (*source, relayed.switched) = (addr, Some(Instant::now()));
            }
        }
        Purpose::Relay => {
            if let Err(error) = relay::serve(&inner, peer.node_id, stream, &mover).await {
                tracing::debug!(peer = %peer.node_name, %error, "a relayed connection has failed");
            }
        }
        Purpose::Check => {}
    }
}

async fn handshake(
    inner: &Inner,
    stream: TcpStream,
    mover: &Mover,
) -> Result<(Socket, Purpose, PeerHello), HandshakeError> {
    connect::tune(&stream)?;
    let mut socket = tls::accept(inner.handler.tls(), MovableTcp::new(stream, mover)).await?;
    let stream = &mut socket;
    let local = inner.handler.local_hello();
    let (purpose, peer) = hello::receive(stream, local.node_id, inner.handler.secret().as_deref()).await?;
    // This node may have learned its cluster id while it waited for the peer's hello.
    let local = inner.handler.local_hello();
    // A node that reaches itself finds out from the answer and declines.
    if peer.node_id != local.node_id
        && let Err(refusal) = inner.handler.on_hello(&peer)
    {
        hello::refuse(stream, &refusal).await?;
        return Err(HandshakeError::RefusedHere(refusal));
    }
    hello::answer(stream, &local).await?;
    Ok((socket, purpose, peer))
}

async fn serve_bulk(inner: &Inner, mut stream: Socket, from: NodeId) {
    let header = timeout(inner.timing.handshake_max, read_bulk_header(&mut stream)).await;
    match header {
        Ok(Ok(header)) => inner.handler.on_bulk(from, BulkStream { header, stream }),
        Ok(Err(error)) => tracing::debug!(%from, %error, "bulk connection without header"),
        Err(_) => tracing::debug!(%from, "bulk connection without header"),
    }
}

async fn read_bulk_header(stream: &mut Socket) -> io::Result<Bytes> {
    let len = stream.read_u32_le().await? as usize;
    if len > BULK_HEADER_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "bulk header is too long"));
    }
    let mut header = vec![0; len];
    stream.read_exact(&mut header).await?;
    Ok(Bytes::from(header))
}

async fn serve_link(inner: &Inner, stream: Socket, mover: &Mover, caller: Caller) {
    let (peer, stop) = (&caller.peer.clone(), caller.stop.clone());
    // A peer that dials again has abandoned its old link. Close that link, so that its unread frames are not handled
    // after newer ones.
    let replaced = inner.incoming.lock().insert(peer.node_id, caller);
    if let Some(old) = replaced {
        old.stop.cancel();
    }
    inner.handler.on_called(peer);
    // If the peer has restarted, the outgoing link to its previous process is dead, even if no timeout has shown that
    // yet.
    let link = inner.links.lock().get(&peer.node_id).cloned();
    if let Some(link) = link.filter(|link| link.peer.boot_epoch < peer.boot_epoch) {
        link.peer_restarted.cancel();
    }
    // Wake the dialers, so that messages to a peer that has returned do not wait for the end of a backoff.
    inner.links_changed.notify_waiters();
    let (read, mut write) = tokio::io::split(stream);
    let meter = inner.meters.lock().for_link(peer.node_id);
    let out = Arc::new(OutQueue::new(QUEUE_BYTES_MAX, &inner.queues).with_meter(meter).for_peer_at(peer.format_level));
    let (pulse, queue) = (Arc::new(Pulse::default()), Arc::clone(&out));
    let place = inner.link_threads.assign(Direction::Incoming, mover);
    let incoming = Incoming::new(read, &pulse, &place);
    let mut writing = std::pin::pin!(place.run(async move { queue.write_to(&mut write).await }).fuse());
    let ended = tokio::select! {
        biased;
        () = stop.cancelled() => Ok(()),
        ended = receive(inner, incoming, peer, &out, &pulse, &stop) => ended,
        ended = &mut writing => ended,
        () = pulse.until_silent(&inner.timing, None) => Err(io::Error::new(io::ErrorKind::TimedOut, "peer is silent")),
    };
    out.close();
    if inner.stop.is_cancelled() && !writing.is_terminated() {
        // Flush the answers that were queued just before the shutdown. The peer may already be gone.
        let _ = timeout(inner.timing.ping_after, writing).await;
    }
    if let Err(error) = ended {
        tracing::debug!(peer = %peer.node_name, %error, "incoming link ended");
    }
    let mut incoming = inner.incoming.lock();
    if !stop.is_cancelled() {
        incoming.remove(&peer.node_id);
    }
}

async fn end_turn(inner: &Inner, from: NodeId, busy: &mut Busy<'_>) {
    inner.handler.on_turn_end(from);
    busy.keep_link_up();
    if inner.handler.is_behind() {
        let deadline = Instant::now() + inner.handler.behind_wait_max();
        while inner.handler.is_behind() && Instant::now() < deadline {
            sleep(BEHIND_POLL).await;
            busy.keep_link_up();
        }
    }
}

async fn receive(
    inner: &Inner,
    mut incoming: Incoming,
    peer: &PeerHello,
    out: &Arc<OutQueue>,
    pulse: &Pulse,
    stop: &CancellationToken,
) -> io::Result<()> {
    let mut busy = Busy::new(pulse, out, &inner.timing);
    let (from, mut is_first, mut turns) = (peer.node_id, true, Turns::default());
    while let Some(has_more) = incoming.fill().await? {
        if std::mem::take(&mut is_first) {
            inner.handler.on_first_bytes(peer);
        }
        let (mut handled, mut received) = (0, Tally::default());
        while let Some(frame) = incoming.next()? {
            if stop.is_cancelled() {
                return Ok(());
            }
            received.count_frame(frame.role, frame.body.len());
            match frame.role {
                Role::OneWay => match Kind::from_byte(frame.kind) {
                    Some(kind) => inner.handler.on_message(from, kind, frame.body),
                    None => tracing::warn!(%from, kind = frame.kind, "unknown message from a peer"),
                },
                Role::Request => {
                    let respond = Respond { out: Some(Arc::clone(out)), id: frame.id };
                    match Kind::from_byte(frame.kind) {
                        Some(kind) => inner.handler.on_request(from, kind, frame.body, respond),
                        None => respond.send(Err(Rejection::UnknownRequest(frame.kind))),
                    }
                }
                Role::Ping => {
                    // If the queue is full, its bytes already show the peer that this node is alive.
                    let _ = out.push(Role::Pong, 0, frame.id, &[]);
                    continue;
                }
                Role::Pong | Role::Response | Role::ResponseError | Role::Piece => continue,
            }
            handled += 1;
            if handled == TURN_FRAMES_MAX {
                end_turn(inner, from, &mut busy).await;
                turns.end_step().await;
                handled = 0;
            }
        }
        out.meter.add_received(received);
        if handled > 0 {
            end_turn(inner, from, &mut busy).await;
        }
        if has_more {
            turns.end_step().await;
        }
    }
    Ok(())
}
