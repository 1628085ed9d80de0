//! Writes a reply straight to the connection that asked, if no one else subscribes to its inbox.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::message::Inbound;
use crate::outbox::OutState;
use crate::reply_cache::parent;
use crate::state::Subscription;
use crate::state::conn::{Conn, ConnHandle};
use crate::state::router::Routes;

impl ConnHandle {
    /// Writes a message to this connection's own subscription that matches `reply`. False when that subscription is not
    /// the only subscriber to `reply`; the caller must then use [`crate::Router::publish`].
    pub fn reply_direct(&self, reply: &[u8], headers: &[u8], payload: &[u8]) -> bool {
        self.deliver_direct(reply, &Inbound { subject: reply, reply: None, headers, payload })
    }

    /// The connection as an opaque token, for crates that do not depend on the broker. Does not allocate.
    pub fn erase(&self) -> Arc<dyn Any + Send + Sync> {
        Arc::<Conn>::clone(&self.0)
    }

    /// As [`ConnHandle::reply_direct`], for a token from [`ConnHandle::erase`].
    pub fn reply_erased(conn: &(dyn Any + Send + Sync), reply: &[u8], headers: &[u8], payload: &[u8]) -> bool {
        let msg = Inbound { subject: reply, reply: None, headers, payload };
        conn.downcast_ref().is_some_and(|conn| Batch { conn, state: None }.deliver(reply, &msg))
    }

    /// As [`ConnHandle::reply_direct`], for a message whose subject differs from the inbox `to` that it is sent to.
    pub(crate) fn deliver_direct(&self, to: &[u8], msg: &Inbound<'_>) -> bool {
        self.batch().deliver(to, msg)
    }

    /// Locks the output for several messages in a row. No other broker method may be called while the batch is held.
    pub(crate) fn batch(&self) -> Batch<'_> {
        Batch { conn: &self.0, state: Some(self.0.out.lock()) }
    }
}

/// The output of one connection, locked for several messages in a row.
pub(crate) struct Batch<'a> {
    conn: &'a Conn,
    state: Option<parking_lot::MutexGuard<'a, OutState<Arc<Subscription>>>>,
}

impl Batch<'_> {
    /// As [`ConnHandle::deliver_direct`].
    pub(crate) fn deliver(&mut self, to: &[u8], msg: &Inbound<'_>) -> bool {
        let broker = &self.conn.router().inner;
        let state = self.state.get_or_insert_with(|| self.conn.out.lock());
        // Under the output lock, so that nothing is written after the PONG that follows an UNSUB.
        let generation = broker.generation.load(Ordering::Acquire);
        if let Some(subscription) = state.replies.get(to, generation).cloned() {
            return subscription.claim().is_some() && self.conn.deliver_locked(state, &subscription, msg).is_some();
        }
        // The interest lock comes before the output lock everywhere.
        self.state = None;
        let Some(found) = broker.sole_subscriber(self.conn, to) else { return false };
        let state = self.state.get_or_insert_with(|| self.conn.out.lock());
        if broker.generation.load(Ordering::Acquire) != found.generation {
            return false;
        }
        if let Some(parent) = found.parent.filter(|_| !state.is_finished()) {
            state.replies.put(parent, found.generation, Arc::clone(&found.subscription));
        }
        let Some(last) = found.subscription.claim() else { return false };
        let delivered = self.conn.deliver_locked(state, &found.subscription, msg).is_some();
        if last {
            self.state = None;
            broker.unsubscribe(&found.subscription);
        }
        delivered
    }
}

/// The only subscription that matches a subject.
struct SoleSubscriber<'a> {
    subscription: Arc<Subscription>,
    generation: u64,
    /// Set when all subjects below this parent go the same way.
    parent: Option<&'a [u8]>,
}

impl Routes {
    /// The subscription of `conn` that matches `to`, if no other does.
    fn sole_subscriber<'a>(&self, conn: &Conn, to: &'a [u8]) -> Option<SoleSubscriber<'a>> {
        let interest = self.interest.lock();
        let [all] = interest.index.filters.matches(to)[..] else { return None };
        let subscription =
            all.sole_client().filter(|only| only.key.conn == conn.id && !only.is_filtered.load(Ordering::Relaxed))?;
        if interest.backlog.blocks(all.id) {
            return None;
        }
        let generation = self.generation.load(Ordering::Acquire);
        let parent = parent(to).filter(|parent| !subscription.is_limited() && interest.index.is_uniform_below(parent));
        Some(SoleSubscriber { subscription: Arc::clone(subscription), generation, parent })
    }
}
