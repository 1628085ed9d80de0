//! Delivers one message to the clients and peers that subscribe to it. A large fan-out can stop and resume.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use headwater_transport::{Kind, NodeId, Tally};
use smallvec::SmallVec;

use crate::message::{Envelope, Inbound, Source};
use crate::outbox::LAGGING_BYTES_MIN;
use crate::payloads::{Payload, SHARED_BYTES_MIN};
use crate::peer_wire;
use crate::state::conn::ConnHandle;
use crate::state::interest::peers::Peers;
use crate::state::node::Node;
use crate::state::router::Routes;
use crate::state::{Cursor, Group, Interest, Subscribers, Subscription};

/// A unit of work is one small delivery, or copying this many bytes: about 50 ns.
const UNIT_BYTES: usize = 256;
/// Extra units for choosing a queue group's member.
const QUEUE_UNITS: usize = 4;
/// Extra units for removing a subscription that has reached its maximum.
const REMOVAL_UNITS: usize = 64;
/// A delivery costs this many times more if the node is behind with its receiver, so that the turn ends sooner.
const BEHIND_FACTOR: usize = 8;
/// The longest wait for the node's own threads.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// The wire format counts a message's queue groups in one byte.
const ROUTED_QUEUES_MAX: usize = 255;

/// The outcome of routing a message.
#[derive(Debug, Default)]
pub struct Reach {
    /// At least one subscriber, peer or stream received it.
    pub any: bool,
    /// Bytes that wait in the fullest queue it was put into.
    pub pending_bytes: usize,
    /// A receiver is close to its limit, so the sender should pause.
    pub crowded: bool,
}

/// A receiver that is so far behind that publishers should pause for it.
pub(crate) enum Lagging {
    Client(ConnHandle),
    Peer(NodeId),
}

impl Lagging {
    /// A peer comes before a client, because Raft and other clients wait behind what is queued for it.
    pub(crate) fn keep_if_worst(self, worst: &mut Option<Lagging>) {
        if matches!(self, Lagging::Peer(_)) || !matches!(worst, Some(Lagging::Peer(_))) {
            *worst = Some(self);
        }
    }

    /// Waits until it has caught up. After `timeout` the publisher continues, and the receiver may reach its limit.
    pub(crate) async fn wait(self, node: &Node, timeout: Duration) {
        match self {
            Lagging::Client(conn) => {
                let _timed_out = tokio::time::timeout(timeout, conn.until_drained()).await;
            }
            Lagging::Peer(peer) => {
                if let Some(Ok(ping)) = node.transport.get().map(|transport| transport.ping(peer)) {
                    let _timed_out = ping.answer(timeout).await;
                }
            }
        }
    }
}

/// The receiver with the most output among those that the node is behind with. TLS and compression serve their clients
/// in turn, so waiting for this one is waiting for all.
#[derive(Clone)]
pub(crate) struct Behind {
    conn: ConnHandle,
    waiting: usize,
}

impl Behind {
    pub(crate) fn keep_if_worst(self, worst: &mut Option<Behind>) {
        if worst.as_ref().is_none_or(|worst| worst.waiting <= self.waiting) {
            *worst = Some(self);
        }
    }

    /// Waits until the node has caught up, or the client's socket is full.
    pub(crate) async fn wait(self) {
        let _timed_out = tokio::time::timeout(CATCH_UP_TIMEOUT, self.conn.0.out.until_caught_up()).await;
    }
}

/// What a fan-out has done.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) reach: Reach,
    pub(crate) lagging: Option<Lagging>,
    pub(crate) behind: Option<Behind>,
    /// Subscriptions that have reached their maximum.
    pub(crate) ended: Vec<Arc<Subscription>>,
    /// A peer wanted the message, but a subject of it is too long to be sent there.
    pub(crate) is_unroutable: bool,
    /// A peer wanted a client's message, but lacks the format level for its size.
    pub(crate) is_too_large: bool,
}

impl Routes {
    pub(crate) fn remove_ended(self: &Arc<Self>, interest: &mut Interest, outcome: &mut Outcome) {
        while let Some(subscription) = outcome.ended.pop() {
            self.remove(interest, &subscription);
            self.touch(interest);
        }
    }
}

/// What one peer is asked to deliver.
struct PeerShare<'a> {
    node: NodeId,
    plain: bool,
    queues: Vec<&'a [u8]>,
}

/// The node of the member at `position`, given how many members each node has.
fn node_of_member(mut nodes: impl Iterator<Item = (NodeId, usize)>, position: usize) -> Option<NodeId> {
    let mut passed = 0;
    nodes.find_map(|(node, members)| {
        passed += members;
        (position < passed).then_some(node)
    })
}

/// One slice of a fan-out, under the interest lock.
pub(crate) struct Fanout<'a> {
    routes: &'a Routes,
    node: &'a Node,
    peers: &'a Peers,
    envelope: Envelope<'a>,
    /// Subscriptions from this serial on began after the message was published.
    serial_end: u64,
    /// Units of work left.
    budget: &'a mut usize,
    outcome: &'a mut Outcome,
    shares: SmallVec<[PeerShare<'a>; 2]>,
    /// Once a large payload is shared, further deliveries neither compare nor copy it.
    shared: Option<Arc<Payload>>,
}

impl<'a> Fanout<'a> {
    pub(crate) fn new(
        routes: &'a Routes,
        peers: &'a Peers,
        envelope: Envelope<'a>,
        serial_end: u64,
        budget: &'a mut usize,
        outcome: &'a mut Outcome,
    ) -> Self {
        Self {
            routes,
            node: &routes.node,
            peers,
            envelope,
            serial_end,
            budget,
            outcome,
            shares: SmallVec::new(),
            shared: None,
        }
    }

    /// Delivers until the budget is spent, and returns where to continue. To resume, `hits` must be sorted by id.
    pub(crate) fn run<S: AsRef<Subscribers>>(mut self, hits: &[&'a S], from: &Cursor) -> Option<Cursor> {
        let hits = hits.iter().map(|all| S::as_ref(all));
        let stopped = self.serve_plain(hits.clone(), from).break_value();
        let stopped = stopped.or_else(|| self.serve_queues(&hits, from).break_value());
        if self.outcome.behind.is_some() {
            // The next message must reach a receiver before it is deferred, or the backlog has none to wait for.
            *self.budget = (*self.budget).max(usize::from(stopped.is_none()));
        }
        // Sent before the lock is released, so that no change of interest overtakes the message.
        self.send_shares();
        stopped
    }

    fn serve_plain(
        &mut self,
        hits: impl Iterator<Item = &'a Subscribers> + Clone,
        from: &Cursor,
    ) -> ControlFlow<Cursor> {
        let (first_filter, next) = match (from, self.envelope.source) {
            (Cursor::Queue(_), _) | (_, Source::Peer { plain: false, .. }) => return ControlFlow::Continue(()),
            (Cursor::Plain { filter, next }, _) => (*filter, Some(next)),
            (Cursor::Start, Source::Peer { .. }) => (0, None),
            (Cursor::Start, _) => {
                let peers = self.peers;
                hits.clone().flat_map(|all| peers.reachable(&all.plain)).for_each(|node| self.share(node).plain = true);
                (0, None)
            }
        };
        for all in hits.filter(|all| all.id >= first_filter) {
            let next = next.filter(|_| all.id == first_filter);
            for subscription in all.plain.clients.after(|served| next.is_some_and(|next| served < next)) {
                if *self.budget == 0 {
                    return ControlFlow::Break(Cursor::Plain { filter: all.id, next: Arc::clone(subscription) });
                }
                self.spend(1);
                if subscription.serial < self.serial_end {
                    self.serve(subscription);
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn serve_queues(
        &mut self,
        hits: &(impl Iterator<Item = &'a Subscribers> + Clone),
        from: &Cursor,
    ) -> ControlFlow<Cursor> {
        if hits.clone().all(|all| all.queues.is_empty()) {
            return ControlFlow::Continue(());
        }
        let first = if let Cursor::Queue(name) = from { Some(&**name) } else { None };
        if matches!(self.envelope.source, Source::Peer { .. }) {
            let names = peer_wire::queue_names(self.envelope.queues);
            return names
                .skip_while(|name| first.is_some_and(|first| first != *name))
                .try_for_each(|name| self.serve_queue(hits.clone(), name));
        }
        let mut start = first.map_or(Bound::Unbounded, Bound::Included);
        loop {
            let firsts = hits.clone().filter_map(|all| all.queues.range::<[u8], _>((start, Bound::Unbounded)).next());
            let Some(name) = firsts.map(|(name, _)| &**name).min() else { return ControlFlow::Continue(()) };
            self.serve_queue(hits.clone(), name)?;
            start = Bound::Excluded(name);
        }
    }

    /// Serves one member of a queue group, which may span several filters.
    fn serve_queue(&mut self, hits: impl Iterator<Item = &'a Subscribers>, name: &'a [u8]) -> ControlFlow<Cursor> {
        if *self.budget == 0 {
            return ControlFlow::Break(Cursor::Queue(name.into()));
        }
        self.spend(QUEUE_UNITS);
        let groups: SmallVec<[&Group; 4]> = hits.filter_map(|all| all.group(Some(name))).collect();
        let locals = groups.iter().map(|group| group.clients.len()).sum();
        let peers = self.peers;
        let remotes = || groups.iter().flat_map(|group| peers.members(group));
        let remote_members = || remotes().map(|(_, members)| members).sum::<usize>();
        let source = self.envelope.source;
        // All of a push consumer's messages start at its leader: preferring local members would starve the others.
        let pick = self.node.random(if source == Source::Node { locals + remote_members() } else { locals });
        let is_served = pick < locals && self.serve_member(&groups, pick);
        if !is_served
            && self.reroutes() <= peer_wire::REROUTES_MAX
            && let Some(node) = node_of_member(remotes(), self.node.random(remote_members()))
        {
            self.share(node).queues.push(name);
        }
        ControlFlow::Continue(())
    }

    /// The count that the message has when it leaves this node.
    fn reroutes(&self) -> u8 {
        if let Source::Peer { reroutes, .. } = self.envelope.source { reroutes + 1 } else { 0 }
    }

    /// Serves the local member at `position`, or the next one that takes the message.
    fn serve_member(&mut self, groups: &[&Group], mut position: usize) -> bool {
        for group in groups.iter().chain(groups) {
            let mut next = group.clients.get(position);
            position = position.saturating_sub(group.clients.len());
            while let Some(member) = next {
                if self.serve(member) {
                    return true;
                }
                // Its connection is muted or closing, and may have millions of other members.
                self.spend(QUEUE_UNITS);
                next = group.clients.after(|other| other.key.conn <= member.key.conn).next();
            }
        }
        false
    }

    pub(crate) fn serve(&mut self, subscription: &Arc<Subscription>) -> bool {
        let (conn, msg) = (&subscription.conn, self.envelope.msg);
        if self.envelope.source == (Source::Client { muted: Some(conn.id) })
            || !subscription.admits(self.envelope.to, msg.subject)
        {
            return false;
        }
        let Some(is_last) = subscription.claim() else { return false };
        if is_last {
            self.spend(REMOVAL_UNITS);
            self.outcome.ended.push(Arc::clone(subscription));
        }
        // A delivery that overflows its receiver may have copied the payload too.
        self.spend(msg.size() / UNIT_BYTES);
        let is_large = msg.payload.len() >= SHARED_BYTES_MIN;
        let waiting = if is_large { self.deliver_large(subscription) } else { conn.deliver(subscription, msg) };
        let Some(waiting) = waiting else { return false };
        if waiting > LAGGING_BYTES_MIN && !conn.is_listed_as_lagging.load(Relaxed) {
            conn.is_listed_as_lagging.store(true, Relaxed);
            conn.router().inner.lagging.lock().insert(conn.id);
        }
        if conn.out.is_behind(waiting) {
            self.spend((BEHIND_FACTOR - 1) * (1 + msg.size() / UNIT_BYTES));
            Behind { conn: ConnHandle(Arc::clone(conn)), waiting }.keep_if_worst(&mut self.outcome.behind);
        }
        self.reached(waiting, conn.out.is_crowded(waiting), || Lagging::Client(ConnHandle(Arc::clone(conn))));
        true
    }

    #[cold]
    fn deliver_large(&mut self, subscription: &Subscription) -> Option<usize> {
        let (Routes { payloads, node, output, .. }, msg) = (self.routes, self.envelope.msg);
        self.shared = self.shared.take().or_else(|| payloads.share(msg.payload, &node.memory, output));
        let payload = self.shared.as_ref().map_or(msg.payload, |shared| shared.bytes());
        subscription.conn.deliver(subscription, &Inbound { payload, ..*msg })
    }

    fn share(&mut self, node: NodeId) -> &mut PeerShare<'a> {
        let at = self.shares.iter().position(|share| share.node == node).unwrap_or_else(|| {
            self.shares.push(PeerShare { node, plain: false, queues: Vec::new() });
            self.shares.len() - 1
        });
        &mut self.shares[at]
    }

    fn send_shares(&mut self) {
        let Some(transport) = self.node.transport.get().filter(|_| !self.shares.is_empty()) else { return };
        let Envelope { to, msg, .. } = self.envelope;
        if !peer_wire::is_routable(to, msg) {
            tracing::debug!(account = %self.routes.account, "a subject is too long to be sent to subscribers on other nodes");
            self.outcome.is_unroutable = true;
            return self.shares.clear();
        }
        let body = peer_wire::routed_body(msg);
        while let Some(PeerShare { node, plain, queues }) = self.shares.pop() {
            let bytes = msg.payload.len();
            if matches!(self.envelope.source, Source::Client { .. }) && transport.is_too_large_for(node, bytes) {
                tracing::warn!(%node, bytes, "a message above 32 MiB was not sent to a node without format level 4");
                self.outcome.is_too_large = true;
                continue;
            }
            let mut lists = queues.chunks(ROUTED_QUEUES_MAX);
            let first = (plain, lists.next().unwrap_or_default());
            for (plain, queues) in std::iter::once(first).chain(lists.map(|queues| (false, queues))) {
                self.spend(QUEUE_UNITS + msg.size() / UNIT_BYTES);
                let parts = [peer_wire::routed_head(to, plain, self.reroutes(), queues, msg), body.clone()];
                if transport.send_in(&self.routes.account, node, Kind::Routed, &parts).is_ok() {
                    self.peers.routed_out.update(|sent| sent + Tally::of(body.len()));
                    let waiting = transport.queued_bytes(node);
                    self.reached(waiting, transport.is_crowded(waiting), || Lagging::Peer(node));
                }
            }
        }
    }

    fn reached(&mut self, waiting: usize, is_crowded: bool, receiver: impl FnOnce() -> Lagging) {
        let Outcome { reach, lagging, .. } = &mut *self.outcome;
        reach.any = true;
        reach.pending_bytes = reach.pending_bytes.max(waiting);
        if is_crowded {
            reach.crowded = true;
            receiver().keep_if_worst(lagging);
        }
    }

    fn spend(&mut self, units: usize) {
        *self.budget = self.budget.saturating_sub(units);
    }
}
