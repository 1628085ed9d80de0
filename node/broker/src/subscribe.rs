//! Changes an account's interest. Clients and streams do that here, and other nodes in `peers`.

mod peers;
pub(crate) mod upkeep;
pub(crate) mod watch;

use std::collections::btree_map::Entry;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use headwater_core::ids::StreamId;
use headwater_protocol::subject;
use headwater_protocol::wire_error::WireError;

use crate::memory::Admission;
use crate::state::conn::ConnHandle;
use crate::state::interest::index::Subscriber;
use crate::state::router::{Router, Routes};
use crate::state::subscription::{SubscriptionKey, cost_bytes};
use crate::state::{Interest, Subscription};

impl Router {
    /// Lets messages to `subjects` be stored by `stream`, in place of the subjects it had. Invalid ones are skipped.
    pub fn add_stream(&self, stream: StreamId, subjects: &[String]) {
        let mut interest = self.inner.interest.lock();
        // This is called whenever the node reconciles with the catalog, and a change invalidates every cached route.
        let same = |kept: &Vec<Box<[u8]>>| kept.iter().map(|s| &**s).eq(subjects.iter().map(String::as_bytes));
        if interest.streams.get(&stream).is_some_and(same) {
            return;
        }
        remove_stream(&mut interest, stream);
        let mut kept = Vec::with_capacity(subjects.len());
        for subject in subjects {
            if interest.index.insert(subject.as_bytes(), None, Subscriber::Stream(stream)).is_some() {
                kept.push(subject.as_bytes().into());
            } else {
                tracing::warn!(stream = stream.get(), %subject, "stream subject is invalid");
            }
        }
        interest.streams.insert(stream, kept);
        self.inner.touch(&mut interest);
    }

    pub fn remove_stream(&self, stream: StreamId) {
        let mut interest = self.inner.interest.lock();
        remove_stream(&mut interest, stream);
        self.inner.touch(&mut interest);
    }

    /// A client's SUB. A sid that is in use already keeps its subscription.
    pub(crate) fn subscribe(
        &self,
        conn: &ConnHandle,
        filter: &[u8],
        queue: Option<&[u8]>,
        sid: &[u8],
    ) -> Result<(), WireError> {
        if !subject::is_valid(filter) || queue.is_some_and(|name| name.len() > subject::ROUTED_BYTES_MAX) {
            return Err(WireError::InvalidSubject);
        }
        let (conn, key) = (&conn.0, SubscriptionKey::new(conn.id(), sid));
        let interest = &mut *self.inner.interest.lock();
        // Under the lock, so that a review of the subscriptions finds every one that older permissions allowed.
        let permissions = conn.permissions();
        if permissions.as_ref().is_some_and(|permissions| !permissions.subscribe.allows(filter, queue)) {
            return Err(WireError::SubscriptionPermission { subject: text(filter), queue: queue.map(text) });
        }
        let Entry::Vacant(slot) = interest.clients.entry(key.clone()) else { return Ok(()) };
        let count = conn.subscriptions.load(Ordering::Relaxed);
        let admission = self.inner.node.memory.admit_subscription(count, cost_bytes(filter, queue));
        let reserved = admission.ok_or(WireError::SubscriptionsExceeded)? == Admission::Reserve;
        conn.total_subscriptions.fetch_add(1, Ordering::Relaxed);
        let subscription = Subscription::new(Arc::clone(conn), filter, queue, key, interest.index.inserted, reserved);
        let is_filtered = permissions.is_some_and(|permissions| permissions.subscribe.must_filter(filter));
        subscription.is_filtered.store(is_filtered, Ordering::Relaxed);
        let subscription = slot.insert(Arc::new(subscription));
        conn.subscriptions.fetch_add(1, Ordering::Relaxed);
        self.inner.unpaced_bytes.fetch_add(subscription.cost_bytes(), Ordering::Relaxed);
        let clients = interest.index.insert(filter, queue, Subscriber::Client(subscription)).unwrap_or(1);
        // A sync may have passed this subscription's key without having reached the group's other members.
        if clients == 1 || queue.is_some() || self.inner.syncing.load(Ordering::Relaxed) {
            self.inner.announce(interest, clients, filter, queue);
        }
        self.inner.touch(interest);
        Ok(())
    }

    /// Applies a client's changed permissions to its subscriptions, a slice at a time.
    pub(crate) async fn review_subscriptions(&self, conn: &ConnHandle) {
        const SLICE: usize = 256;
        let (mut start, end) =
            (Included(SubscriptionKey::new(conn.id(), b"")), SubscriptionKey::new(conn.id() + 1, b""));
        loop {
            {
                let interest = &mut *self.inner.interest.lock();
                let slice = interest.clients.range((start.as_ref(), Excluded(&end))).take(SLICE);
                let slice: Vec<_> = slice.map(|(_, subscription)| Arc::clone(subscription)).collect();
                let Some(last) = slice.last() else { return };
                start = Excluded(last.key.clone());
                let permissions = conn.0.permissions().unwrap_or_default();
                for subscription in &slice {
                    let (filter, queue) = (&subscription.filter, subscription.queue.as_deref());
                    subscription.is_filtered.store(permissions.subscribe.must_filter(filter), Ordering::Relaxed);
                    if !permissions.subscribe.allows(filter, queue) {
                        self.inner.remove(interest, subscription);
                        let (subject, queue, sid) = (text(filter), queue.map(text), text(&subscription.key.sid));
                        conn.send_error(&WireError::SubscriptionRevoked { subject, queue, sid });
                    }
                }
                self.inner.touch(interest);
            }
            if self.inner.must_pace(0) { self.inner.pace().await } else { tokio::task::consume_budget().await }
        }
    }

    /// A client's UNSUB: at once, or after `max` deliveries counted from the start of the subscription.
    pub(crate) fn unsubscribe(&self, conn: &ConnHandle, sid: &[u8], max: Option<u64>) {
        let interest = &mut *self.inner.interest.lock();
        let Some(subscription) = interest.clients.get(&SubscriptionKey::new(conn.id(), sid)).cloned() else { return };
        // Direct replies count their delivery under the output lock, using cached routes that assume no maximum.
        let output = conn.0.out.lock();
        self.inner.generation.fetch_add(1, Ordering::Release);
        let stays = max.is_some_and(|max| subscription.limit(max));
        drop(output);
        if !stays {
            self.inner.remove(interest, &subscription);
        }
        self.inner.touch(interest);
    }
}

impl Routes {
    pub(crate) fn unsubscribe(self: &Arc<Self>, subscription: &Arc<Subscription>) {
        let interest = &mut *self.interest.lock();
        self.remove(interest, subscription);
        self.touch(interest);
    }

    /// Removes a client's subscription, unless it is gone already.
    pub(crate) fn remove(self: &Arc<Self>, interest: &mut Interest, subscription: &Arc<Subscription>) {
        match interest.clients.entry(subscription.key.clone()) {
            // The client may have subscribed under the same sid again.
            Entry::Occupied(kept) if Arc::ptr_eq(kept.get(), subscription) => kept.remove(),
            _ => return,
        };
        subscription.conn.subscriptions.fetch_sub(1, Ordering::Relaxed);
        self.unpaced_bytes.fetch_add(subscription.cost_bytes(), Ordering::Relaxed);
        if subscription.reserved {
            self.node.memory.release_reserved_subscription(subscription.cost_bytes());
        }
        let (filter, queue) = (&subscription.filter, subscription.queue.as_deref());
        if let Some(clients) = interest.index.remove(filter, queue, Subscriber::Client(subscription))
            && (clients == 0 || queue.is_some())
        {
            self.announce(interest, clients, filter, queue);
        }
    }

    /// Publishes a change of the index, which invalidates all cached routes in constant time.
    pub(crate) fn touch(&self, interest: &mut Interest) {
        let before = std::mem::replace(&mut interest.charged_bytes, interest.index.bytes);
        self.node.memory.interest_changed(before, interest.index.bytes);
        self.api_watchers.store(interest.index.api_watchers, Ordering::Relaxed);
        interest.last_delivery.clear();
        self.generation.fetch_add(1, Ordering::Release);
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn remove_stream(interest: &mut Interest, stream: StreamId) {
    for filter in interest.streams.remove(&stream).unwrap_or_default() {
        interest.index.remove(&filter, None, Subscriber::Stream(stream));
    }
}
