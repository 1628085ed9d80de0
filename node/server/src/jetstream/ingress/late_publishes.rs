//! The last publishes of a client that this node is about to close, because it is leaving (ADR 82).
//!
//! They are stored only once the client can get their acks on another node. The other nodes are told, so that the
//! client's next publishes do not overtake them there: see [`arrivals`](super::arrivals).

use std::collections::BTreeSet;
use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::Bytes;
use headwater_broker::{ConnHandle, Inbound, Turn};
use headwater_core::ids::{Account, StreamId};
use headwater_protocol::fast_ingest;
use headwater_transport::Kind;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::Ingress;
use super::arrivals::inboxes_of;
use super::departures::{POLL, TASK_BYTES};
use super::wire::Frame;
use crate::runtime::spawn;
use crate::shard::held::{Lane, OwnedMessage};

type Publish = (StreamId, OwnedMessage);

/// The publishes that wait, in order, by the id of their connection.
#[derive(Default)]
pub(super) struct LatePublishes(Mutex<HashMap<u64, Vec<Publish>>>);

impl Ingress {
    /// Keeps a publish that `is_late`, and every publish that follows one. False if the caller must handle it.
    pub(crate) fn defer_publish(
        self: &Arc<Self>,
        conn: &ConnHandle,
        stream: StreamId,
        msg: &Inbound<'_>,
        is_late: bool,
    ) -> bool {
        if !conn.is_dismissed() || !self.may_defer() {
            return false;
        }
        let first_reply = msg.reply.filter(|reply| is_late && self.can_be_acked_elsewhere(conn, reply));
        let mut by_connection = self.late_publishes.0.lock();
        let (queue, first_reply) = match by_connection.entry(conn.id()) {
            Entry::Occupied(queue) => (queue.into_mut(), None),
            Entry::Vacant(_) if first_reply.is_none() => {
                return is_late && conn.is_closed() && self.reject_when_reconnected(conn, stream, msg);
            }
            Entry::Vacant(queue) => (queue.insert(Vec::new()), first_reply),
        };
        let msg = OwnedMessage::new(msg);
        self.departing_bytes.fetch_add(TASK_BYTES + msg.bytes(), Relaxed);
        queue.push((stream, msg));
        drop(by_connection);
        if let Some(reply) = first_reply {
            self.announce_departure(conn.account(), reply, false);
            let (this, conn, reply) = (Arc::clone(self), conn.clone(), Bytes::copy_from_slice(reply));
            let reconnected = self.until_reconnected(&conn, reply.clone());
            spawn(async move { this.store_deferred(&conn, &reply, reconnected.await).await });
        }
        true
    }

    fn reject_when_reconnected(self: &Arc<Self>, conn: &ConnHandle, stream: StreamId, msg: &Inbound<'_>) -> bool {
        let (this, from) = (Arc::clone(self), conn.clone());
        self.defer_until_reconnected(conn, msg, move |msg| this.reject(stream, Some(&from), msg))
    }

    /// The next node knows the client only by the subscription that covers all its inboxes. If the client is there
    /// already, its later publishes may have been stored.
    fn can_be_acked_elsewhere(&self, conn: &ConnHandle, reply: &[u8]) -> bool {
        let other_inbox = [inboxes_of(reply), b"_"].concat();
        let router = self.broker.router(conn.account());
        conn.awaits_acks_after_reconnect()
            && self.streams.settles_doubts()
            && !fast_ingest::is_fast(reply)
            && router.is_subscriber(conn, &other_inbox)
            && !router.has_remote_subscriber(reply, router.filter_of(conn, reply).as_deref())
    }

    fn announce_departure(&self, account: &Account, reply: &[u8], is_done: bool) {
        let frame = [Frame::Departure { inboxes: inboxes_of(reply), is_done }.encode()];
        for peer in self.transport.peers() {
            let _unreachable = self.transport.send_in(account, peer.node(), Kind::Service, &frame);
        }
    }

    async fn store_deferred(self: &Arc<Self>, conn: &ConnHandle, reply: &[u8], has_reconnected: bool) {
        let publishes = self.late_publishes.0.lock().remove(&conn.id()).unwrap_or_default();
        for (stream, msg) in &publishes {
            let msg = msg.get();
            let is_wanted = has_reconnected || msg.reply.is_none();
            if is_wanted && !self.publish(&mut Turn::default(), conn.account(), None, *stream, &msg) {
                self.reject(*stream, Some(conn), &msg);
            }
        }
        self.turn_end();
        self.until_stored(&publishes).await;
        self.announce_departure(conn.account(), reply, true);
        // The node stays until this notice and the acks have left it.
        sleep(POLL).await;
        let bytes = publishes.iter().map(|(_, msg)| TASK_BYTES + msg.bytes()).sum();
        self.departing_bytes.fetch_sub(bytes, Relaxed);
    }

    async fn until_stored(&self, publishes: &[Publish]) {
        self.streams.threads().finish_posted().await;
        for stream in BTreeSet::from_iter(publishes.iter().map(|(stream, _)| *stream)) {
            self.streams.held().until_drained((stream, Lane::Publish)).await;
        }
        self.streams.forwards().until_answered(Instant::now()).await;
    }
}
