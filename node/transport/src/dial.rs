//! Links this node opens to its peers, one task per target.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{FusedFuture as _, FutureExt as _};
use parking_lot::Mutex;
use tokio::io::{AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::accept::BULK_HEADER_BYTES_MAX;
use super::frame::{FrameBuffer, Role};
use super::hello::{self, HandshakeError, PeerHello, Purpose};
use super::keepalive::{Pulse, Timing};
use super::link_threads::{Direction, Mover};
use super::outqueue::OutQueue;
use super::pending::PendingRequests;
use super::tls::{self, Socket};
use super::traffic::Tally;
use super::{Inner, NodeId, QUEUE_BYTES_MAX, Rejection, RequestError, Target};

/// Resolved addresses of one target tried per dial.
const ADDRESSES_MAX: usize = 4;

/// Longest pause between two dials of a node that has a link to this one.
const CALLER_PAUSE_MAX: Duration = Duration::from_millis(200);

/// An outgoing link that is up.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) peer: PeerHello,
    /// Address the link was dialed at; bulk connections go there too.
    pub(super) addr: String,
    pub(super) since: Instant,
    pub(super) out: OutQueue,
    pub(super) pending: PendingRequests,
    /// Cancelled when the peer is found to have restarted since this link came up.
    pub(super) peer_restarted: CancellationToken,
    pulse: Pulse,
}

/// Reserves the single outgoing link to a node, because two targets may lead to the same node.
struct Claim<'a> {
    inner: &'a Inner,
    node: NodeId,
}

impl<'a> Claim<'a> {
    fn new(inner: &'a Inner, node: NodeId) -> Option<Claim<'a>> {
        let claimed = inner.claimed.lock().insert(node);
        claimed.then(|| Claim { inner, node })
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.inner.claimed.lock().remove(&self.node);
    }
}

impl Link {
    pub(super) fn note_sent(&self) {
        self.pulse.note_sent();
    }
}

/// Keeps one target dialed.
#[derive(Debug)]
pub(super) struct Dialer {
    target: Mutex<Target>,
    /// The node at this target, once known. Its link may belong to this dialer or to that of another target.
    reached: Mutex<Option<NodeId>>,
    /// The configured address that last answered, and the name of the node there.
    answered: Mutex<Option<Target>>,
    /// Whether this dialer owns the link to that node.
    linked: AtomicBool,
    pub(super) stop: CancellationToken,
}

/// How one dial ended without a link.
enum NoLink {
    /// The target is this very node, or a node that is linked already.
    NotNeeded,
    Failed(HandshakeError),
}

impl From<HandshakeError> for NoLink {
    fn from(error: HandshakeError) -> NoLink {
        NoLink::Failed(error)
    }
}

impl From<io::Error> for NoLink {
    fn from(error: io::Error) -> NoLink {
        NoLink::Failed(error.into())
    }
}

impl Dialer {
    pub(super) fn new(target: Target, stop: CancellationToken) -> Arc<Dialer> {
        Arc::new(Dialer {
            target: Mutex::new(target),
            reached: Mutex::new(None),
            answered: Mutex::new(None),
            linked: AtomicBool::new(false),
            stop,
        })
    }

    pub(super) fn target(&self) -> Target {
        self.target.lock().clone()
    }

    pub(super) fn set_target(&self, target: Target) {
        *self.target.lock() = target;
    }

    pub(super) fn reached(&self) -> Option<NodeId> {
        *self.reached.lock()
    }

    pub(super) fn name_at(&self, addr: &str) -> Option<String> {
        self.answered.lock().as_ref().filter(|target| target.addr == addr).map(|target| target.name.clone())
    }

    pub(super) fn linked(&self) -> bool {
        self.linked.load(Ordering::Relaxed)
    }

    /// Dials, serves the link, and dials again, until stopped.
    pub(super) async fn run(self: Arc<Self>, inner: Arc<Inner>) {
        let mut backoff = inner.timing.backoff_min;
        let mut failing = false;
        let mut address_failed = false;
        while !self.stop.is_cancelled() {
            // DNS may still have the address of the peer's previous pod. Attempts alternate, because behind NAT or a
            // proxy only the configured address works.
            let target = self.target();
            let back = if address_failed { dial_back(&inner, &target) } else { None };
            let is_dial_back = back.is_some();
            let target = back.unwrap_or(target);
            // Listen before dialing, so that a peer that returns during this attempt is dialed again without a pause.
            let mut changed = std::pin::pin!(inner.links_changed.notified());
            changed.as_mut().enable();
            let mover = Mover::default();
            let linked = tokio::select! {
                () = self.stop.cancelled() => return,
                linked = self.connect(&inner, &target, is_dial_back, &mover) => linked,
            };
            address_failed = linked.is_err() && !is_dial_back;
            match linked {
                Ok((link, claim, stream)) => {
                    backoff = inner.timing.backoff_min;
                    failing = false;
                    self.serve(&inner, link, stream, &mover).await;
                    drop(claim);
                    inner.links_changed.notify_waiters();
                    changed.set(inner.links_changed.notified());
                }
                Err(NoLink::NotNeeded) => {
                    backoff = inner.timing.backoff_max;
                    failing = false;
                }
                Err(NoLink::Failed(error)) => {
                    if matches!(error, HandshakeError::RefusedByPeer(_) | HandshakeError::RefusedHere(_)) {
                        inner.refused(&target.addr, &error);
                    } else if !failing {
                        tracing::info!(peer = %target.name, addr = %target.addr, error = %chain(&error), "peer not reached");
                    }
                    failing = true;
                }
            }
            let has_incoming = inner.incoming.lock().values().any(|(peer, ..)| peer.node_name == target.name);
            // A peer with a link to this node is running, so retry soon: only its address is unknown.
            let pause = if has_incoming { backoff.min(CALLER_PAUSE_MAX) } else { backoff };
            // Jitter, so that nodes that lost their links at the same time do not redial in step.
            let pause = pause.mul_f64(0.75 + (tokio::random() % 500) as f64 / 1000.0);
            backoff = (backoff * 2).min(inner.timing.backoff_max);
            tokio::select! {
                () = self.stop.cancelled() => return,
                () = changed => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    async fn connect<'a>(
        &self,
        inner: &'a Inner,
        target: &Target,
        is_dial_back: bool,
        mover: &Mover,
    ) -> Result<(Arc<Link>, Claim<'a>, Socket), NoLink> {
        let mut stream = open(inner, &target.addr, mover).await?;
        let handshake = self.handshake(inner, target, is_dial_back, &mut stream);
        let (link, claim) =
            timeout(inner.timing.handshake_max, handshake).await.map_err(|_| HandshakeError::TooSlow)??;
        Ok((link, claim, stream))
    }

    async fn handshake<'a>(
        &self,
        inner: &'a Inner,
        target: &Target,
        is_dial_back: bool,
        stream: &mut Socket,
    ) -> Result<(Arc<Link>, Claim<'a>), NoLink> {
        let local = inner.handler.local_hello();
        let peer = hello::introduce(stream, Purpose::Link, &local, inner.handler.secret().as_deref()).await?;
        if is_dial_back && peer.node_name != target.name {
            hello::decline(stream).await?;
            return Err(io::Error::other("another node answers at this address").into());
        }
        *self.reached.lock() = Some(peer.node_id);
        if !is_dial_back {
            *self.answered.lock() = Some(Target { name: peer.node_name.clone(), addr: target.addr.clone() });
        }
        let claim = Claim::new(inner, peer.node_id).filter(|_| peer.node_id != local.node_id);
        let Some(claim) = claim else {
            hello::decline(stream).await?;
            return Err(NoLink::NotNeeded);
        };
        if let Err(refusal) = inner.handler.on_hello(&peer) {
            hello::refuse(stream, &refusal).await?;
            return Err(HandshakeError::RefusedHere(refusal).into());
        }
        hello::confirm(stream).await?;
        let meter = inner.meters.lock().for_link(peer.node_id);
        let link = Link {
            out: OutQueue::new(QUEUE_BYTES_MAX, &inner.queues).with_meter(meter).for_peer_at(peer.format_level),
            peer,
            addr: target.addr.clone(),
            since: Instant::now(),
            pending: PendingRequests::default(),
            peer_restarted: CancellationToken::new(),
            pulse: Pulse::default(),
        };
        Ok((Arc::new(link), claim))
    }

    async fn serve(&self, inner: &Inner, link: Arc<Link>, stream: Socket, mover: &Mover) {
        let node_id = link.peer.node_id;
        inner.links.lock().insert(node_id, Arc::clone(&link));
        self.linked.store(true, Ordering::Relaxed);
        tracing::info!(peer = %link.peer.node_name, node_id = node_id.get(), addr = %link.addr, "peer link up");
        inner.handler.on_up(&link.peer);
        let (read, write) = tokio::io::split(stream);
        let place = inner.link_threads.assign(Direction::Outgoing, mover);
        let watched = place.is_link_thread().then_some(inner.timing);
        let mut writing = std::pin::pin!(place.run(send(write, Arc::clone(&link), watched)).fuse());
        let ended = tokio::select! {
            biased;
            () = self.stop.cancelled() => Ok(()),
            () = link.peer_restarted.cancelled() => Err(io::Error::other("the peer has restarted")),
            ended = place.run(receive(read, Arc::clone(&link), inner.stop.clone())) => ended,
            ended = &mut writing => ended,
            () = link.pulse.until_silent(&inner.timing, Some(&link.out)) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "peer is silent"))
            }
        };
        inner.links.lock().remove(&node_id);
        self.linked.store(false, Ordering::Relaxed);
        link.out.close();
        if inner.stop.is_cancelled() && !writing.is_terminated() {
            // Flush the frames that were queued just before the shutdown. The peer may already be gone.
            let _ = timeout(inner.timing.ping_after, writing).await;
        }
        link.pending.fail_all();
        match ended {
            Ok(()) => tracing::info!(peer = %link.peer.node_name, node_id = node_id.get(), "peer link closed"),
            Err(error) => {
                tracing::info!(peer = %link.peer.node_name, node_id = node_id.get(), %error, "peer link lost")
            }
        }
        inner.handler.on_down(node_id);
    }
}

/// The target with the source IP address of its incoming link, if it has such a link and no outgoing one.
fn dial_back(inner: &Inner, target: &Target) -> Option<Target> {
    let port = target.addr.rsplit_once(':')?.1.parse().ok()?;
    let incoming = inner.incoming.lock();
    let callers = incoming.values().filter(|(peer, ..)| peer.node_name == target.name);
    let mut addr = callers.filter(|(peer, ..)| inner.link(peer.node_id).is_err()).find_map(|(_, _, from)| *from)?;
    addr.set_port(port);
    Some(Target { name: target.name.clone(), addr: addr.to_string() })
}

fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

async fn open(inner: &Inner, addr: &str, mover: &Mover) -> Result<Socket, HandshakeError> {
    tls::dial(inner.handler.tls(), inner.timing.handshake_max, mover, || connect_tcp(addr, &inner.timing)).await
}

/// Resolves `addr` on every call, and connects to the first address that answers.
async fn connect_tcp(addr: &str, timing: &Timing) -> io::Result<TcpStream> {
    let resolving = timeout(timing.handshake_max, tokio::net::lookup_host(addr));
    let resolved: Vec<SocketAddr> =
        resolving.await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "name not resolved in time"))??.collect();
    let mut last = io::Error::new(io::ErrorKind::NotFound, "name has no address");
    for addr in resolved.into_iter().take(ADDRESSES_MAX) {
        match timeout(timing.connect_max, TcpStream::connect(addr)).await {
            Ok(Ok(stream)) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Ok(Err(error)) => last = error,
            Err(_) => last = io::Error::new(io::ErrorKind::TimedOut, "connect timed out"),
        }
    }
    Err(last)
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
    let mut buffer = FrameBuffer::default();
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
            tokio::task::yield_now().await;
        }
    }
}

/// Opens a bulk connection to `node` at `addr` and sends `header`.
pub(super) async fn open_bulk(inner: &Inner, node: NodeId, addr: &str, header: &[u8]) -> io::Result<Socket> {
    let len = u32::try_from(header.len()).ok().filter(|_| header.len() <= BULK_HEADER_BYTES_MAX);
    let Some(len) = len else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "bulk header is too long"));
    };
    let as_io = |error| match error {
        HandshakeError::Io(error) => error,
        error => io::Error::other(error),
    };
    let mut stream = open(inner, addr, &Mover::default()).await.map_err(as_io)?;
    let handshake = async {
        let (local, secret) = (inner.handler.local_hello(), inner.handler.secret());
        let peer = hello::introduce(&mut stream, Purpose::Bulk, &local, secret.as_deref()).await?;
        if peer.node_id != node {
            hello::decline(&mut stream).await?;
            return Err(HandshakeError::RefusedHere("another node answers at this address".to_owned().into()));
        }
        hello::confirm(&mut stream).await?;
        stream.write_all(&len.to_le_bytes()).await?;
        stream.write_all(header).await?;
        Ok(())
    };
    match timeout(inner.timing.handshake_max, handshake).await {
        Ok(Ok(())) => Ok(stream),
        Ok(Err(error)) => Err(as_io(error)),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "handshake took too long")),
    }
}
