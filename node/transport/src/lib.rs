//! Node-to-node connections: one outgoing link per peer for messages and requests, separate ones for bulk transfers.
//!
//! Every node dials every target. The link a node dialed carries its one-way messages and requests, in the order they
//! were issued; answers come back on the same link. All that was queued for a peer during one turn of the event loop
//! leaves in one vectored write, unless a link thread starts on it sooner.
//!
//! The exception to that order is a large frame, which heartbeats, votes and answers overtake (see `outqueue`).
//!
//! Two nodes that cannot reach each other are linked through a third (see `relay`).

mod accept;
mod connect;
mod decode_any;
mod dial;
mod frame;
mod hello;
pub mod in_account;
mod incoming;
mod keepalive;
mod kind;
mod link;
mod link_threads;
mod one_shot;
mod outqueue;
mod pending;
mod rejection;
mod relay;
mod secret;
mod switch;
#[cfg(test)]
mod test_support;
#[cfg(test)]
mod tests;
mod tls;
mod traffic;
mod turns;
mod typed;

#[cfg(test)]
extern crate self as headwater_transport;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use headwater_core::ban::Ban;
use headwater_core::memory::{MemoryBudget, Pool};
use headwater_core::message_size::{OLDER_PAYLOAD_BYTES_MAX, exceeds_level};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use accept::Caller;
pub use accept::Respond;
pub use decode_any::decode_any;
use dial::Dialer;
use frame::Role;
use hello::HandshakeError;
pub use hello::{LocalHello, PeerHello, Refusal};
pub use keepalive::Timing;
pub use kind::Kind;
use link::Link;
use link_threads::LinkThreads;
pub use one_shot::ask_once;
use outqueue::{NotQueued, QueuePool};
use pending::Waiting;
pub use rejection::{Rejection, Response};
pub use rustls::pki_types::ServerName;
pub use secret::{ClusterSecret, InvalidSecret};
pub use tls::{Duplex, PeerCertificates, PeerTls, Socket};
use traffic::Meters;
#[doc(hidden)]
pub use traffic::{Tally, Traffic};
#[doc(hidden)]
pub use typed::NodeTransport;

/// A node's incarnation: a random number that identifies its store. It is also the node's member id in the catalog's
/// Raft group. Code that also handles Raft ids uses the distinct type `headwater_core::ids::NodeId`.
pub type NodeId = headwater_core::ids::RaftNodeId;

/// Bytes that may wait for one peer, besides large frames.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// How many logged refusals are remembered, so that a refused peer does not fill the log.
const REFUSALS_REMEMBERED: usize = 256;
/// A refusal that keeps occurring is logged again after this time.
const REFUSAL_LOGGED_EVERY: Duration = Duration::from_secs(60);

/// The transport's callbacks into its owner. Every method is called on the data thread and must not block.
pub trait PeerHandler: Send + Sync + 'static {
    /// This node's hello. Called for each handshake, because the node may learn its cluster id later.
    fn local_hello(&self) -> LocalHello;
    /// The secret that peers must know; called for each handshake. Without one, no proof is required.
    fn secret(&self) -> Option<Arc<ClusterSecret>> {
        None
    }
    /// The TLS settings; called for each connection. Without them, connections are not encrypted.
    fn tls(&self) -> Option<PeerTls> {
        None
    }
    /// The budget that bounds the send queues; called once.
    fn budget(&self) -> Arc<MemoryBudget> {
        MemoryBudget::unlimited()
    }
    /// A peer introduces itself, on a connection of either direction. An error refuses it and is logged on both sides.
    fn on_hello(&self, peer: &PeerHello) -> Result<(), Refusal>;
    /// A member of the cluster has permanently banned this node's store.
    fn on_banned(&self, ban: &Ban);
    /// A peer has opened a link to this node; see [`Transport::callers`].
    fn on_called(&self, peer: &PeerHello);
    /// The first bytes have arrived on a link that the peer has opened. What it tried to send before is lost.
    #[doc(hidden)]
    fn on_first_bytes(&self, _peer: &PeerHello) {}
    /// The outgoing link to `peer` is up. Also called after a reconnect.
    fn on_up(&self, peer: &PeerHello);
    /// The outgoing link to the node is gone.
    fn on_down(&self, node_id: NodeId);
    /// A one-way message; `body` is a slice of the read buffer, so what is kept for long should be copied.
    fn on_message(&self, from: NodeId, kind: Kind, body: Bytes);
    /// A request; `respond` may be used at any time.
    fn on_request(&self, from: NodeId, kind: Kind, body: Bytes, respond: Respond);
    /// The frames of one socket read, or a bounded batch of them, have been delivered.
    fn on_turn_end(&self, from: NodeId);
    /// Whether work from earlier frames has piled up. Links are then read more slowly, which is backpressure on
    /// senders.
    fn is_behind(&self) -> bool {
        false
    }
    /// How long a link pauses for that at a time. It is short, because Raft's heartbeats arrive on the same link.
    #[doc(hidden)]
    fn behind_wait_max(&self) -> Duration {
        Duration::from_millis(250)
    }
    /// Whether a linked node has stopped answering on direct connections.
    #[doc(hidden)]
    fn is_silent(&self, _node: NodeId) -> bool {
        false
    }
    /// The nodes that may be able to relay a link to the one with this name, the likeliest first.
    #[doc(hidden)]
    fn relays_to(&self, _name: &str) -> Vec<NodeId> {
        Vec::new()
    }
    /// A peer opened a bulk connection.
    fn on_bulk(&self, from: NodeId, stream: BulkStream);
}

/// An accepted bulk connection: the header that says what it is for, and the raw stream that follows.
pub struct BulkStream {
    pub header: Bytes,
    pub stream: Socket,
}

/// A node to dial. `addr` is `host:port` and resolved at every dial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub name: String,
    pub addr: String,
}

/// Why a message was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unreachable {
    #[error("no link to the node")]
    Down,
    #[error("too much is queued for the node")]
    Full,
    #[error("message is longer than a frame may be")]
    TooLong,
}

impl From<NotQueued> for Unreachable {
    fn from(why: NotQueued) -> Unreachable {
        match why {
            NotQueued::Closed => Unreachable::Down,
            NotQueued::Full => Unreachable::Full,
            NotQueued::TooLong => Unreachable::TooLong,
        }
    }
}

/// Why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("request not sent: {0}")]
    Unreachable(Unreachable),
    #[error("no answer in time")]
    Timeout,
    /// The request may or may not have been carried out.
    #[error("link lost before the answer")]
    LinkLost,
    #[error("{0}")]
    Remote(Rejection),
}

/// A request that was sent. Dropping it discards the answer.
pub struct Asked {
    link: Arc<Link>,
    id: u64,
    answer: Waiting,
}

impl Asked {
    /// Waits for the answer. It arrives on the link that carried the request, so it is lost if that link fails.
    pub async fn answer(mut self, timeout: Duration) -> Result<Bytes, RequestError> {
        let answer = tokio::time::timeout(timeout, poll_fn(|cx| self.poll_answer(cx)));
        answer.await.unwrap_or(Err(RequestError::Timeout))
    }

    /// The answer, or that the link was lost before it came; must not be polled again after that.
    pub fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, RequestError>> {
        Pin::new(&mut self.answer).poll(cx).map(|answer| answer.unwrap_or(Err(RequestError::LinkLost)))
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        self.link.pending.forget(self.id);
    }
}

/// Handle to the running transport; clones share it.
#[derive(Clone)]
pub struct Transport {
    inner: Arc<Inner>,
}

struct Inner {
    handler: Arc<dyn PeerHandler>,
    timing: Timing,
    queues: Arc<QueuePool>,
    runtime: Handle,
    link_threads: LinkThreads,
    links: Mutex<HashMap<NodeId, Arc<Link>>>,
    /// Nodes with an outgoing link that is up or being established.
    claimed: Mutex<HashSet<NodeId>>,
    links_changed: Notify,
    dialers: Mutex<Vec<Arc<Dialer>>>,
    incoming: Mutex<HashMap<NodeId, Caller>>,
    meters: Mutex<Meters>,
    /// When each refusal was last logged, by host and reason.
    refusals: Mutex<HashMap<(String, String), Instant>>,
    stop: CancellationToken,
}

impl Inner {
    fn link(&self, to: NodeId) -> Result<Arc<Link>, Unreachable> {
        self.links.lock().get(&to).cloned().ok_or(Unreachable::Down)
    }

    /// A handshake was refused, by this node or by the other.
    fn refused(&self, addr: &str, error: &HandshakeError) {
        if let HandshakeError::RefusedByPeer(Refusal::Banned(ban)) = error {
            self.handler.on_banned(ban);
        }
        self.log_refusal(addr, &error.to_string());
    }

    /// Logs a refused handshake, at a limited rate for each host and reason.
    fn log_refusal(&self, addr: &str, why: &str) {
        // Incoming connections come from a new port each time.
        let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
        let mut refusals = self.refusals.lock();
        if refusals.len() >= REFUSALS_REMEMBERED {
            refusals.clear();
        }
        let logged = refusals.entry((host.to_owned(), why.to_owned()));
        let is_due = match &logged {
            Entry::Occupied(logged) => logged.get().elapsed() >= REFUSAL_LOGGED_EVERY,
            Entry::Vacant(_) => true,
        };
        if is_due {
            logged.insert_entry(Instant::now());
            tracing::warn!(%addr, why, "peer refused");
        }
    }
}

impl Transport {
    /// Starts accepting on `listen`. Must be called on the runtime that will own the connections.
    pub fn start(listen: std::net::TcpListener, handler: Arc<dyn PeerHandler>) -> Transport {
        Transport::start_with(listen, handler, Timing::default())
    }

    /// As [`Transport::start`], with other keep-alive and redial times.
    pub fn start_with(listen: std::net::TcpListener, handler: Arc<dyn PeerHandler>, timing: Timing) -> Transport {
        let listening = listen.set_nonblocking(true).and_then(|()| tokio::net::TcpListener::from_std(listen));
        Transport::launch(listening, handler, timing)
    }

    /// As [`Transport::start`], on a listener of the runtime, which may be simulated.
    pub fn start_on(listener: tokio::net::TcpListener, handler: Arc<dyn PeerHandler>) -> Transport {
        Transport::launch(Ok(listener), handler, Timing::default())
    }

    /// As [`Transport::start_on`], with other keep-alive and redial times.
    #[doc(hidden)]
    pub fn start_on_with(
        listener: tokio::net::TcpListener,
        handler: Arc<dyn PeerHandler>,
        timing: Timing,
    ) -> Transport {
        Transport::launch(Ok(listener), handler, timing)
    }

    fn launch(
        listening: io::Result<tokio::net::TcpListener>,
        handler: Arc<dyn PeerHandler>,
        timing: Timing,
    ) -> Transport {
        let inner = Arc::new(Inner {
            queues: Arc::new(QueuePool { budget: handler.budget() }),
            handler,
            timing,
            runtime: Handle::current(),
            link_threads: LinkThreads::default(),
            links: Mutex::default(),
            claimed: Mutex::default(),
            links_changed: Notify::new(),
            dialers: Mutex::default(),
            incoming: Mutex::default(),
            meters: Mutex::default(),
            refusals: Mutex::default(),
            stop: CancellationToken::new(),
        });
        match listening {
            Ok(listener) => {
                tokio::spawn(accept::run(Arc::clone(&inner), listener));
            }
            Err(error) => tracing::error!(%error, "cluster listener cannot be used: peers cannot reach this node"),
        }
        Transport { inner }
    }

    /// Returns a task for a thread of its own, which then does the I/O of some of the links that come up later.
    #[doc(hidden)]
    pub fn add_link_thread(&self) -> futures::future::BoxFuture<'static, ()> {
        self.inner.link_threads.add()
    }

    /// Replaces the nodes to dial. Links to targets that stay, under the same name or address, are kept.
    pub fn set_targets(&self, targets: Vec<Target>) {
        let inner = &self.inner;
        if inner.stop.is_cancelled() {
            return;
        }
        let mut dialers = inner.dialers.lock();
        let mut before = std::mem::take(&mut *dialers);
        let mut missing = Vec::new();
        for target in targets {
            if dialers.iter().any(|dialer| dialer.target() == target) {
                continue;
            }
            let kept = [
                before.iter().position(|dialer| dialer.target() == target),
                before.iter().position(|dialer| dialer.target().addr == target.addr),
                before.iter().position(|dialer| dialer.target().name == target.name),
            ];
            match kept.into_iter().flatten().next() {
                Some(at) => {
                    let dialer = before.swap_remove(at);
                    dialer.set_target(target);
                    dialers.push(dialer);
                }
                None => missing.push(target),
            }
        }
        for removed in before {
            // Two targets may lead to one node. If the removed target's dialer owns the link, it takes the other target
            // and replaces that target's dialer, so that the link stays up.
            let held = removed.reached().filter(|_| removed.linked());
            let heir = held.and_then(|node| dialers.iter().position(|dialer| dialer.reached() == Some(node)));
            if let Some(heir) = heir {
                removed.set_target(dialers[heir].target());
                std::mem::replace(&mut dialers[heir], removed).stop.cancel();
            } else {
                removed.stop.cancel();
            }
        }
        for target in missing {
            let dialer = Dialer::new(target, inner.stop.child_token());
            let _runtime = inner.runtime.enter();
            tokio::spawn(Arc::clone(&dialer).run(Arc::clone(inner)));
            dialers.push(dialer);
        }
    }

    /// Queues a one-way message. Parts of 4 KiB and more are not copied.
    pub fn send(&self, to: NodeId, kind: Kind, parts: &[Bytes]) -> Result<(), Unreachable> {
        let link = self.inner.link(to)?;
        link.pulse.note_sent();
        Ok(link.out.push(Role::OneWay, kind as u8, 0, parts)?)
    }

    /// Queues a request, after everything already queued for that node. Parts are as for [`Transport::send`].
    pub fn ask(&self, to: NodeId, kind: Kind, parts: &[Bytes]) -> Result<Asked, RequestError> {
        self.enqueue(to, Role::Request, kind as u8, parts)
    }

    /// Queues a ping, which the peer answers once it has handled everything sent before.
    pub fn ping(&self, to: NodeId) -> Result<Asked, RequestError> {
        self.enqueue(to, Role::Ping, 0, &[])
    }

    fn enqueue(&self, to: NodeId, role: Role, kind: u8, parts: &[Bytes]) -> Result<Asked, RequestError> {
        let link = self.inner.link(to).map_err(RequestError::Unreachable)?;
        let (id, answer) = link.pending.register().ok_or(RequestError::LinkLost)?;
        let asked = Asked { link, id, answer };
        asked.link.pulse.note_sent();
        asked.link.out.push(role, kind, id, parts).map_err(|why| RequestError::Unreachable(why.into()))?;
        Ok(asked)
    }

    /// Sends a request and waits for its answer.
    pub async fn request(
        &self,
        to: NodeId,
        kind: Kind,
        parts: &[Bytes],
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        self.ask(to, kind, parts)?.answer(timeout).await
    }

    /// Whether the outgoing link to `node` is up.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.inner.links.lock().contains_key(&node)
    }

    /// The peers to which this node has a link, but which have none to this node.
    #[doc(hidden)]
    pub fn one_way_peers(&self) -> Vec<NodeId> {
        let mut peers: Vec<NodeId> = self.inner.links.lock().keys().copied().collect();
        let incoming = self.inner.incoming.lock();
        peers.retain(|peer| !incoming.contains_key(peer));
        peers
    }

    /// Whether `node` is linked, and lacks the format level for a client's message of this size.
    #[doc(hidden)]
    pub fn is_too_large_for(&self, node: NodeId, bytes: usize) -> bool {
        // The first condition saves the lock.
        bytes > OLDER_PAYLOAD_BYTES_MAX
            && self.inner.link(node).is_ok_and(|link| exceeds_level(bytes, link.peer.format_level))
    }

    /// The hellos of the nodes to which an outgoing link is up, sorted by node name.
    pub fn peers(&self) -> Vec<PeerHello> {
        let mut peers: Vec<_> = self.inner.links.lock().values().map(|link| link.peer.clone()).collect();
        peers.sort_by(|one, other| one.node_name.cmp(&other.node_name));
        peers
    }

    /// The name of the node, which may be this one, that last answered at a target's address.
    pub fn name_at(&self, addr: &str) -> Option<String> {
        self.inner.dialers.lock().iter().find_map(|dialer| dialer.name_at(addr))
    }

    /// The hellos of the nodes that have a link to this one.
    pub fn callers(&self) -> Vec<PeerHello> {
        self.inner.incoming.lock().values().map(|caller| caller.peer.clone()).collect()
    }

    /// Ends the link that `from` has to this node; it may open another.
    pub fn hang_up(&self, from: NodeId) {
        if let Some(caller) = self.inner.incoming.lock().remove(&from) {
            caller.stop.cancel();
        }
    }

    /// Bytes waiting for `to`; zero if there is no link.
    pub fn queued_bytes(&self, to: NodeId) -> usize {
        self.inner.links.lock().get(&to).map_or(0, |link| link.out.bytes())
    }

    /// The traffic with a peer, and a small number that identifies the peer until this node restarts.
    #[doc(hidden)]
    pub fn traffic_with(&self, peer: NodeId) -> Option<(u64, Traffic)> {
        self.inner.meters.lock().of(peer)
    }

    /// The traffic with all peers, including those that are gone.
    #[doc(hidden)]
    pub fn traffic(&self) -> Traffic {
        self.inner.meters.lock().total()
    }

    /// How long the outgoing link to a node has been up.
    #[doc(hidden)]
    pub fn link_age(&self, to: NodeId) -> Option<Duration> {
        self.inner.links.lock().get(&to).map(|link| link.since.elapsed())
    }

    /// The bytes that may wait for all peers together.
    pub fn capacity(&self) -> usize {
        self.inner.queues.budget.capacity(Pool::Peers)
    }

    /// Whether senders should pause for a peer with `queued` bytes waiting.
    pub fn is_crowded(&self, queued: usize) -> bool {
        queued > (self.capacity() / 4).min(QUEUE_BYTES_MAX / 2)
    }

    /// Opens a connection of its own to a linked node; `header` (at most 1 MiB) says what it is for.
    pub async fn open_bulk(&self, to: NodeId, header: Bytes) -> io::Result<Socket> {
        let link = self.inner.link(to).map_err(|why| io::Error::new(io::ErrorKind::NotConnected, why))?;
        connect::open_bulk(&self.inner, &link, link.relay(), &header).await
    }

    /// As [`Transport::open_bulk`], but never through a relay.
    #[doc(hidden)]
    pub async fn open_direct(&self, to: NodeId, header: Bytes) -> io::Result<Socket> {
        let link = self.inner.link(to).map_err(|why| io::Error::new(io::ErrorKind::NotConnected, why))?;
        connect::open_bulk(&self.inner, &link, None, &header).await
    }

    /// The node that the link to `to` leads to first: that node, or a relay. `None` without a link.
    #[doc(hidden)]
    pub fn first_hop(&self, to: NodeId) -> Option<NodeId> {
        self.inner.links.lock().get(&to).map(|link| link.first_hop())
    }

    /// Whether this node relays a connection to or from `node`.
    #[doc(hidden)]
    pub fn is_relaying(&self, node: NodeId) -> bool {
        self.inner.links.lock().get(&node).is_some_and(|link| Arc::strong_count(&link.relayed) > 1)
    }

    /// How long ago `from` has opened its link to this node, if that link is relayed or has only just left its relay.
    #[doc(hidden)]
    pub fn relayed_caller_age(&self, from: NodeId) -> Option<Duration> {
        self.inner.incoming.lock().get(&from)?.relayed_age()
    }

    /// Closes every link and stops listening and dialing. What is queued is still written if the peer takes it soon.
    pub fn shutdown(&self) {
        self.inner.stop.cancel();
    }
}
