//! Links this node opens to its peers, one task per target.

mod detour;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::OptionFuture;
use headwater_core::backoff::Backoff;
use headwater_core::text::chain;
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::connect::open;
use super::hello::{self, HandshakeError, Purpose};
use super::link::{Link, Route};
use super::link_threads::Mover;
use super::switch::switchable;
use super::tls::Socket;
use super::{Inner, NodeId, Target, relay};

/// Longest pause between two dials of a node that has a link to this one.
const CALLER_PAUSE_MAX: Duration = Duration::from_millis(200);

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

/// Where one dial goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Path {
    Configured,
    /// The source address of the peer's own link.
    Back,
    Relay(NodeId),
}

/// A link whose handshake has ended.
struct Linked<'a> {
    link: Arc<Link>,
    claim: Claim<'a>,
    stream: Socket,
    mover: Mover,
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
    /// Whether either node has refused the last direct handshake. No relay may get around that.
    is_refused: AtomicBool,
    pub(super) stop: CancellationToken,
}

/// How one dial ended without a link.
#[derive(derive_more::From)]
enum NoLink {
    /// The target is this very node, or a node that is linked already.
    NotNeeded,
    #[from]
    Failed(HandshakeError),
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
            is_refused: AtomicBool::new(false),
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
        let (mut is_redial, mut relay) = (false, None);
        loop {
            let linked = tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                linked = self.dial_directly(&inner, is_redial) => linked,
                linked = self.dial_through_relay(&inner, relay) => linked,
            };
            (is_redial, relay) = (true, self.serve(&inner, linked).await);
            inner.links_changed.notify_waiters();
        }
    }

    async fn dial_directly<'a>(&self, inner: &'a Inner, is_redial: bool) -> Linked<'a> {
        let (mut backoff, mut failing, mut address_failed) =
            (Backoff::new(inner.timing.backoff_min, inner.timing.backoff_max), false, false);
        if is_redial {
            self.pause(inner, &mut backoff, inner.links_changed.notified()).await;
        }
        loop {
            let (target, path) = self.direct_target(inner, address_failed);
            // Listen before dialing, so that a peer that returns during this attempt is dialed again without a pause.
            let changed = inner.links_changed.notified();
            match self.connect(inner, &target, path).await {
                Ok(linked) => {
                    self.is_refused.store(false, Ordering::Relaxed);
                    return linked;
                }
                Err(NoLink::NotNeeded) => {
                    backoff.saturate();
                    failing = false;
                }
                Err(NoLink::Failed(error)) => {
                    if !self.note_failure(inner, &target, &error) && !failing {
                        tracing::info!(peer = %target.name, addr = %target.addr, error = %chain(&error), "peer not reached");
                    }
                    failing = true;
                }
            }
            address_failed = path == Path::Configured;
            self.pause(inner, &mut backoff, changed).await;
        }
    }

    /// DNS may still have the address of the peer's previous pod. Attempts alternate, because behind NAT or a proxy only
    /// the configured address works.
    fn direct_target(&self, inner: &Inner, address_failed: bool) -> (Target, Path) {
        let target = self.target();
        let back = if address_failed { dial_back(inner, &target) } else { None };
        back.map_or((target, Path::Configured), |back| (back, Path::Back))
    }

    /// Records why a direct dial has failed. Returns whether that was logged as a refusal.
    fn note_failure(&self, inner: &Inner, target: &Target, error: &HandshakeError) -> bool {
        let is_refused = matches!(error, HandshakeError::RefusedByPeer(_) | HandshakeError::RefusedHere(_));
        self.is_refused.store(is_refused, Ordering::Relaxed);
        let is_logged = is_refused || matches!(error, HandshakeError::TlsUnanswered);
        if is_logged {
            inner.refused(&target.addr, error);
        }
        is_logged
    }

    async fn pause(&self, inner: &Inner, backoff: &mut Backoff, changed: impl Future<Output = ()>) {
        let name = self.target().name;
        let has_incoming = inner.incoming.lock().values().any(|caller| caller.peer.node_name == name);
        // A peer with a link to this node is running, so retry soon: only its address is unknown.
        let pause = if has_incoming { CALLER_PAUSE_MAX.min(backoff.advance()) } else { backoff.advance() };
        // Jitter, so that nodes that lost their links at the same time do not redial in step.
        let pause = pause.mul_f64(0.75 + (tokio::random() % 500) as f64 / 1000.0);
        let _unchanged = timeout(pause, changed).await;
    }

    async fn connect<'a>(&self, inner: &'a Inner, target: &Target, path: Path) -> Result<Linked<'a>, NoLink> {
        let mover = Mover::default();
        let mut stream = match path {
            Path::Relay(relay) => relay::open_through(inner, relay, &target.name, &mover).await?,
            Path::Configured | Path::Back => open(inner, &target.addr, &mover).await?,
        };
        let handshake = self.handshake(inner, target, path, &mut stream);
        let (link, claim) =
            timeout(inner.timing.handshake_max, handshake).await.map_err(|_| HandshakeError::TooSlow)??;
        Ok(Linked { link, claim, stream, mover })
    }

    async fn handshake<'a>(
        &self,
        inner: &'a Inner,
        target: &Target,
        path: Path,
        stream: &mut Socket,
    ) -> Result<(Arc<Link>, Claim<'a>), NoLink> {
        let (purpose, relay) = match path {
            Path::Relay(relay) => (Purpose::RelayedLink, Some(relay)),
            Path::Configured | Path::Back => (Purpose::Link, None),
        };
        let local = inner.handler.local_hello();
        let peer = hello::introduce(stream, purpose, &local, inner.handler.secret().as_deref()).await?;
        if path != Path::Configured && peer.node_name != target.name {
            hello::decline(stream).await?;
            return Err(io::Error::other("another node answers at this address").into());
        }
        *self.reached.lock() = Some(peer.node_id);
        if path == Path::Configured {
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
        Ok((Link::new(inner, peer, Route { addr: target.addr.clone(), relay }), claim))
    }

    /// Returns the relay for the next link, if this one was given up for it.
    async fn serve(&self, inner: &Inner, Linked { link, claim, stream, mover }: Linked<'_>) -> Option<NodeId> {
        let (stream, returning) = if link.relay().is_some() {
            let (stream, switch) = switchable(stream);
            (stream, Some(self.leave_relay(inner, &link, switch)))
        } else {
            (stream, None)
        };
        let mut next_relay = None;
        let closed = async {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => Ok(()),
                Some(Err(error)) = OptionFuture::from(returning) => Err(io::Error::other(error)),
                relay = self.until_bypassed(inner, &link) => {
                    next_relay = Some(relay);
                    Err(io::Error::new(io::ErrorKind::TimedOut, "peer is silent, but answers through a relay"))
                }
            }
        };
        self.linked.store(true, Ordering::Relaxed);
        link.serve(inner, (stream, &mover), Box::pin(closed)).await;
        self.linked.store(false, Ordering::Relaxed);
        drop(claim);
        next_relay
    }
}

/// The target with the source IP address of its incoming link, if it has such a link and no direct outgoing one.
fn dial_back(inner: &Inner, target: &Target) -> Option<Target> {
    let port = target.addr.rsplit_once(':')?.1.parse().ok()?;
    let is_direct = |node| inner.link(node).is_ok_and(|link| link.relay().is_none());
    let incoming = inner.incoming.lock();
    let callers = incoming.values().filter(|caller| caller.peer.node_name == target.name);
    let mut addr = callers.filter(|caller| !is_direct(caller.peer.node_id)).find_map(|caller| caller.addr)?;
    addr.set_port(port);
    Some(Target { name: target.name.clone(), addr: addr.to_string() })
}
