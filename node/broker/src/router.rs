//! The subject namespace of one account.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use headwater_core::ids::{Account, StreamId};
use headwater_protocol::wire_error::WireError;
use parking_lot::Mutex;

use crate::interest::{Interest, Taker};
use crate::subscription::Subscription;
use crate::{ConnHandle, Inner};

/// Routes messages among one account's clients, streams and peers. Clones share it.
#[derive(Clone)]
pub struct Router {
    pub(crate) inner: Arc<Routes>,
}

pub(crate) struct Routes {
    pub(crate) account: Account,
    pub(crate) node: Arc<Inner>,
    pub(crate) interest: Mutex<Interest>,
    /// Changes with the index, under its lock.
    pub(crate) generation: AtomicU64,
    pub(crate) api_watchers: AtomicUsize,
}

impl Router {
    pub(crate) fn new(account: Account, node: Arc<Inner>) -> Router {
        let (generation, api_watchers) = (AtomicU64::new(1), AtomicUsize::new(0));
        Router { inner: Arc::new(Routes { account, node, interest: Mutex::default(), generation, api_watchers }) }
    }

    /// Lets messages to `subjects` be stored by `stream`, in place of the subjects it had. Invalid ones are skipped.
    pub fn add_stream(&self, stream: StreamId, subjects: &[String]) {
        let mut interest = self.inner.interest.lock();
        // Asked for at every look at the catalogue; each change costs every connection its cached routes.
        let same = |kept: &Vec<Box<[u8]>>| kept.iter().map(|s| &**s).eq(subjects.iter().map(String::as_bytes));
        if interest.streams.get(&stream).is_some_and(same) {
            return;
        }
        remove_stream(&mut interest, stream);
        let mut kept = Vec::with_capacity(subjects.len());
        for subject in subjects {
            if interest.insert(subject.as_bytes(), None, Taker::Stream(stream)) {
                kept.push(subject.as_bytes().into());
            } else {
                tracing::warn!(%stream, %subject, "stream subject is invalid");
            }
        }
        interest.streams.insert(stream, kept);
        self.inner.touch(&interest);
    }

    pub fn remove_stream(&self, stream: StreamId) {
        let mut interest = self.inner.interest.lock();
        remove_stream(&mut interest, stream);
        self.inner.touch(&interest);
    }

    /// A client's SUB. A sid that is in use already keeps its subscription.
    pub(crate) fn subscribe(
        &self,
        conn: &ConnHandle,
        filter: &[u8],
        queue: Option<&[u8]>,
        sid: &[u8],
    ) -> Result<(), WireError> {
        if !headwater_protocol::subject::is_valid(filter) {
            return Err(WireError::InvalidSubject);
        }
        {
            let table = conn.0.subscriptions.lock();
            if table.contains_key(sid) {
                return Ok(());
            }
            if self.inner.node.limits.subscriptions_max.is_some_and(|max| table.len() >= max) {
                return Err(WireError::SubscriptionsExceeded);
            }
        }
        let subscription = Arc::new(Subscription::new(Arc::clone(&conn.0), filter, queue, sid));
        let mut interest = self.inner.interest.lock();
        if !interest.add_client(&subscription) {
            return Err(WireError::InvalidSubject);
        }
        conn.0.subscriptions.lock().insert(sid.into(), subscription);
        self.inner.announce(&mut interest, true, filter, queue);
        self.inner.touch(&interest);
        Ok(())
    }

    /// A client's UNSUB: at once, or after `max` deliveries counted from the start of the subscription.
    pub(crate) fn unsubscribe(&self, conn: &ConnHandle, sid: &[u8], max: Option<u64>) {
        let Some(subscription) = conn.0.subscriptions.lock().get(sid).cloned() else { return };
        if max.is_some_and(|max| subscription.limit(max)) {
            // Answers remembered for this subscription do not know of its maximum.
            self.inner.touch(&self.inner.interest.lock());
            return;
        }
        self.inner.unsubscribe(&subscription);
    }

    pub(crate) fn unsubscribe_all(&self, conn: &ConnHandle) {
        let subscriptions = std::mem::take(&mut *conn.0.subscriptions.lock());
        if !subscriptions.is_empty() {
            let mut interest = self.inner.interest.lock();
            for subscription in subscriptions.values() {
                self.inner.remove(&mut interest, subscription);
            }
            self.inner.touch(&interest);
        }
    }
}

impl Routes {
    pub(crate) fn unsubscribe(&self, subscription: &Arc<Subscription>) {
        let mut interest = self.interest.lock();
        self.remove(&mut interest, subscription);
        self.touch(&interest);
    }

    /// Takes a client's subscription out of the index and of its connection's table.
    pub(crate) fn remove(&self, interest: &mut Interest, subscription: &Arc<Subscription>) {
        if interest.remove_client(subscription) {
            self.announce(interest, false, &subscription.filter, subscription.queue.as_deref());
        }
        let mut table = subscription.conn.subscriptions.lock();
        // The client may have subscribed under the same sid again.
        if table.get(&subscription.sid).is_some_and(|kept| Arc::ptr_eq(kept, subscription)) {
            table.remove(&subscription.sid);
        }
    }
}

fn remove_stream(interest: &mut Interest, stream: StreamId) {
    for filter in interest.streams.remove(&stream).unwrap_or_default() {
        interest.remove(&filter, None, Taker::Stream(stream));
    }
}
