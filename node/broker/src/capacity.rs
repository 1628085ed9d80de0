//! Reserves memory for the messages of senders that can wait: consumers, gets and large replies (ADR 84).
//!
//! For a client of this node, the capacity follows from the output that is queued and reserved. Another node is asked
//! for an [`Offer`] whenever half of its last one is used up. The request travels behind the messages, so the answer
//! counts all of them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use headwater_core::memory::{Capacity, Permit, Purpose};
use headwater_transport::{Kind, NodeId, RequestError};

use crate::memory::Use;
use crate::offer::{self, Offer, SMALL_BYTES_MAX};
use crate::outbox::LAGGING_BYTES_MIN;
use crate::state::conn::Conn;
use crate::state::interest::peers::Window;
use crate::state::router::{Router, Routes};
use crate::state::{Group, Interest, Subscribers};

/// The eighths of the output's share that an account and the whole node may fill for a receiver that is behind.
const FOR_ANY: (usize, usize) = (3, 4);
/// The same for a receiver that has read everything.
const FOR_IDLE: (usize, usize) = (4, 5);
/// The same for small messages to such a receiver.
const FOR_SMALL: (usize, usize) = (5, 6);
/// What is reserved may all be sent in one turn, so it has a limit however much memory there is.
const RESERVED_BYTES_MAX: usize = 64 << 20;
/// A sender waits only if all of this many subscribers lag, so one slow subscriber does not delay the others.
const RECEIVERS_MAX: usize = 8;
/// What a peer is sent before its first answer.
const FIRST_OFFER: Offer = Offer::of(256 << 10);
/// What a node offers while only idle receivers have capacity.
const TIGHT_OFFER_BYTES: usize = 1 << 20;
/// Stands for the answer of an earlier release, which rejects the request.
const ASSUMED_OFFER: Offer = Offer::of(16 << 20);
const OFFER_TIMEOUT: Duration = Duration::from_secs(5);
/// The most bytes of an offer with its lagging filters.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// After an offer with lagging filters, the next request waits this long for each.
const PAUSE_PER_FILTER: Duration = Duration::from_micros(20);

impl Router {
    /// Reserves memory for a message of `bytes` to the subject `to`, and for further ones up to `wanted` bytes in all.
    #[doc(hidden)]
    pub fn reserve(&self, to: &[u8], bytes: usize, wanted: usize) -> Capacity {
        let (routes, interest) = (&self.inner, &*self.inner.interest.lock());
        if let Some(only) = interest.last_delivery.get(to, &interest.backlog) {
            return routes.reserve_here(&only.conn, bytes, wanted).map_or(Capacity::Full, Capacity::Reserved);
        }
        let hits = interest.index.filters.matches(to);
        // The most specific filter is the receiver's. An observer of everything neither delays it nor speaks for it.
        let has_receivers = |all: &Subscribers| {
            let mut groups = all.groups().take(RECEIVERS_MAX);
            groups.any(|group| !group.clients.is_empty() || interest.peers.reachable(group).next().is_some())
        };
        let longest = hits.iter().filter(|all| has_receivers(all)).map(|all| all.literal_len).max();
        let specific = || hits.iter().filter(|all| Some(all.literal_len) == longest);
        let groups = || specific().flat_map(|all| all.groups().take(RECEIVERS_MAX).map(|group| (all.id, group)));
        let clients = groups().flat_map(|(_, group)| clients_of(group)).take(RECEIVERS_MAX);
        let here = clients.map(|conn| routes.reserve_here(conn, bytes, wanted));
        let nodes = groups().flat_map(|(id, group)| interest.peers.reachable(group).map(move |node| (id, node)));
        let there = nodes.take(RECEIVERS_MAX).map(|(filter, node)| {
            routes.reserve_there(node, &interest.peers.by_node[&node].window, filter, bytes, wanted)
        });
        let mut attempts = here.chain(there).peekable();
        if attempts.peek().is_none() {
            return Capacity::Unneeded;
        }
        attempts.flatten().next().map_or(Capacity::Full, Capacity::Reserved)
    }

    /// Answers a peer that asks how much more this account's clients take.
    #[doc(hidden)]
    pub fn offer(&self) -> Bytes {
        let (routes, interest) = (&self.inner, &mut *self.inner.interest.lock());
        // Every peer may use its offer at the same time, and so may this node.
        let (senders, reserved) = (interest.peers.up().count().max(2), routes.reserved());
        let [any, idle, small] = [FOR_ANY, FOR_IDLE, FOR_SMALL].map(|tier| routes.free(tier, reserved) / senders);
        let bytes_max = (2 * receiver_bytes_max(routes.node.standard.limits.pending_bytes_max)).div_ceil(senders);
        let bytes = any.max(idle.min(TIGHT_OFFER_BYTES)).min(bytes_max);
        if bytes < TIGHT_OFFER_BYTES.min(bytes_max) {
            routes.node.want_output();
        }
        let small_bytes = small.min(TIGHT_OFFER_BYTES).min(bytes_max).max(bytes);
        let mut answer = Offer { bytes, small_bytes, largest_bytes: routes.node.memory.largest_bytes() }.encode();
        routes.put_lagging_filters(interest, &mut answer);
        answer.into()
    }
}

fn clients_of(group: &Group) -> impl Iterator<Item = &Conn> {
    group.clients.after(|_| false).map(|subscription| &*subscription.conn)
}

/// The bytes that may wait for one client. Another node's offer and the last message come on top.
fn receiver_bytes_max(pending_bytes_max: usize) -> usize {
    (pending_bytes_max / 4).clamp(1, RESERVED_BYTES_MAX / 4)
}

impl Routes {
    fn reserved(&self) -> usize {
        self.node.memory.budget().reserved(Purpose::Deliveries)
    }

    /// The bytes that are left below one of the `FOR_*` limits.
    fn free(&self, (for_account, for_node): (usize, usize), reserved: usize) -> usize {
        let memory = &self.node.memory;
        let eighth = memory.share(Use::Output) / 8;
        let of_account =
            (for_account * eighth).saturating_sub(self.output.bytes().saturating_sub(memory.largest_bytes()));
        of_account.min((for_node * eighth).saturating_sub(memory.output_bytes())).saturating_sub(reserved)
    }

    /// Whether `conn` must read before it gets more. It may have half of what is free, so something always stays free.
    fn lags(&self, conn: &Conn, queued: usize, reserved: usize) -> bool {
        let bytes_max = receiver_bytes_max(conn.out.pending_bytes_max());
        queued >= bytes_max || (queued >= LAGGING_BYTES_MIN && queued >= self.free(FOR_ANY, reserved) / 2)
    }

    fn reserve_here(&self, conn: &Conn, bytes: usize, wanted: usize) -> Option<Permit> {
        let queued = conn.out.pending_bytes() + conn.destination.reserved();
        let mut permit = Permit::towards(self.node.memory.budget(), Purpose::Deliveries, &conn.destination);
        // Reserved first, so that two threads cannot both take the last bytes.
        if !permit.try_grow_to(wanted) {
            return None;
        }
        let reserved = self.reserved().saturating_sub(wanted);
        if self.lags(conn, queued, reserved) {
            return None;
        }
        let is_idle = queued < LAGGING_BYTES_MIN;
        let free = self.free(if is_idle { FOR_IDLE } else { FOR_ANY }, reserved);
        let offer = Offer {
            bytes: free.min(RESERVED_BYTES_MAX.saturating_sub(reserved)),
            small_bytes: if is_idle && free < SMALL_BYTES_MAX { self.free(FOR_SMALL, reserved) } else { free },
            largest_bytes: self.node.memory.largest_bytes(),
        };
        let Some(granted) = offer.grant(bytes, wanted.min(receiver_bytes_max(conn.out.pending_bytes_max())).max(bytes))
        else {
            if is_idle {
                self.node.want_output();
            }
            return None;
        };
        permit.shrink_to(granted);
        Some(permit)
    }

    fn reserve_there(
        self: &Arc<Self>,
        node: NodeId,
        window: &Window,
        filter: u64,
        bytes: usize,
        wanted: usize,
    ) -> Option<Permit> {
        let transport = self.node.transport.get()?;
        let offer = window.offer.unwrap_or(FIRST_OFFER);
        let used = window.destination.total().wrapping_sub(window.confirmed_bytes);
        // A link that replication keeps crowded still carries one grant for each round trip.
        let is_crowded = used > 0 && transport.is_crowded(transport.queued_bytes(node) + window.destination.reserved());
        let is_unknown = window.offer.is_none() && bytes > offer.bytes;
        let must_wait = is_crowded || is_unknown || window.lagging.contains(&filter);
        let permit = offer.less(used).grant(bytes, wanted).filter(|_| !must_wait).and_then(|granted| {
            let mut permit = Permit::towards(self.node.memory.budget(), Purpose::RemoteDeliveries, &window.destination);
            permit.try_grow_to(granted).then_some(permit)
        });
        if (permit.is_none() || used > offer.bytes / 2) && !window.is_asking.swap(true, Relaxed) {
            self.ask_for_offer(node, window);
        }
        permit
    }

    fn ask_for_offer(self: &Arc<Self>, node: NodeId, window: &Window) {
        let Some(transport) = self.node.transport.get() else { return };
        // A permit is dropped after its messages are sent, so all but the reserved bytes precede the request.
        let sent_bytes = window.destination.total().wrapping_sub(window.destination.reserved());
        let asked = transport.ask_in(&self.account, node, Kind::InterestRequest, &[]);
        let (this, destination) = (Arc::clone(self), Arc::clone(&window.destination));
        self.node.runtime.spawn(async move {
            let answer = match asked {
                Ok(asked) => asked.answer(OFFER_TIMEOUT).await,
                Err(error) => Err(error),
            };
            let offer = match &answer {
                Ok(body) => Offer::decode(body),
                Err(RequestError::Remote(_)) => Some((ASSUMED_OFFER, Vec::new())),
                Err(_) => None,
            };
            // The link may have been replaced, and its window with it.
            let is_current = |window: &&mut Window| Arc::ptr_eq(&window.destination, &destination);
            if let Some((offer, filters)) = offer {
                {
                    let Interest { index, peers, .. } = &mut *this.interest.lock();
                    let Some(window) = peers.by_node.get_mut(&node).map(|it| &mut it.window).filter(is_current) else {
                        return;
                    };
                    window.lagging = filters.iter().filter_map(|it| Some(index.filters.get_mut(it)?.id)).collect();
                    (window.offer, window.confirmed_bytes) = (Some(offer), sent_bytes);
                }
                if !filters.is_empty() {
                    tokio::time::sleep(PAUSE_PER_FILTER * filters.len() as u32).await;
                }
            }
            let peers = &mut this.interest.lock().peers;
            if let Some(window) = peers.by_node.get_mut(&node).map(|it| &mut it.window).filter(is_current) {
                window.is_asking.store(false, Relaxed);
            }
        });
    }

    /// Appends the filters all of whose subscribers here lag, and forgets the connections that have caught up.
    fn put_lagging_filters(&self, interest: &mut Interest, answer: &mut Vec<u8>) {
        let reserved = self.reserved();
        let lags = |conn: &Conn| self.lags(conn, conn.out.pending_bytes() + conn.destination.reserved(), reserved);
        let all_lag = |all: &mut Box<Subscribers>| all.groups().flat_map(clients_of).take(RECEIVERS_MAX).all(lags);
        let listed = self.lagging.lock().clone();
        let Interest { clients, index, .. } = interest;
        for id in listed {
            let mut subscriptions = Interest::of_connection(clients, id).peekable();
            let Some(conn) = subscriptions.peek().map(|first| Arc::clone(&first.conn)) else { continue };
            if conn.out.pending_bytes() <= LAGGING_BYTES_MIN {
                conn.is_listed_as_lagging.store(false, Relaxed);
                self.lagging.lock().remove(&id);
                continue;
            }
            let count = if lags(&conn) { ANSWER_BYTES_MAX / 16 } else { 0 };
            for subscription in subscriptions.take(count) {
                if answer.len() >= ANSWER_BYTES_MAX {
                    break;
                } else if index.filters.get_mut(&subscription.filter).is_some_and(all_lag) {
                    offer::put_filter(answer, &subscription.filter);
                }
            }
        }
    }
}
