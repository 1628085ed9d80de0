//! Subscription lists for `/subsz`, `/connz` and `/routez`.
//!
//! They are built beside the data thread. Every publish needs the interest lock, so it is held for one slice at a time.

use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;

use headwater_core::ids::Account;
use headwater_protocol::subject;
use headwater_transport::NodeId;
use parking_lot::MutexGuard;

use super::Paging;
use crate::broker::Broker;
use crate::peer_wire::InterestKey;
use crate::state::conn::Conn;
use crate::state::router::Router;
use crate::state::subscription::{SubscriptionDetail, SubscriptionKey};
use crate::state::{Interest, Subscription};

const SLICE: usize = 256;

/// The memory left for one monitoring page. Its lists end when that is used up; its counts stay exact.
pub(super) struct PageSpace(usize);

impl PageSpace {
    pub(super) fn new(broker: &Broker) -> Self {
        Self(broker.inner.memory.page_bytes_max())
    }

    /// Whether an item of `bytes` fits: as itself, as a JSON object and as text.
    pub(super) fn take(&mut self, bytes: usize) -> bool {
        const JSON_OBJECT_BYTES: usize = 512;
        self.0 = self.0.saturating_sub(JSON_OBJECT_BYTES + 4 * bytes);
        self.0 > 0
    }
}

impl Broker {
    /// How many client subscriptions match the subject `test` (all, without one), and one page of them.
    pub fn list_subscriptions(
        &self,
        account: Option<&Account>,
        test: Option<&str>,
        paging: Paging,
    ) -> (usize, Vec<(Account, SubscriptionDetail)>) {
        let (mut total, mut space, mut routers) = (0, PageSpace::new(self), self.routers());
        routers.retain(|router| account.is_none_or(|account| router.inner.account == *account));
        let mut matching = (routers.iter().flat_map(|router| subscriptions(router, Unbounded)))
            .filter(|subscription| test.is_none_or(|test| subject::matches(&subscription.filter, test.as_bytes())))
            .inspect(|_| total += 1);
        let page = (matching.by_ref().skip(paging.offset).take(paging.limit))
            .map(|subscription| (subscription.conn.router().inner.account.clone(), subscription.detail()))
            .take_while(|(_, detail)| space.take(detail.memory_bytes()))
            .collect();
        if test.is_none() {
            return (routers.iter().map(|router| router.inner.interest.lock().clients.len()).sum(), page);
        }
        matching.for_each(drop);
        (total, page)
    }

    /// The accounts, subjects and queue groups that a peer's clients subscribe to, sorted.
    pub fn peer_subscriptions(&self, node: NodeId) -> Vec<(Account, String, Option<String>)> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (mut space, routers) = (PageSpace::new(self), self.routers());
        let after = |interest: &Interest, last: Option<&InterestKey>| {
            let rest =
                interest.peers.wants(node).map(|wants| wants.range((last.map_or(Unbounded, Excluded), Unbounded)));
            rest.into_iter().flatten().take(SLICE).cloned().collect()
        };
        (routers.iter().flat_map(|router| in_slices(router, after).map(move |key| (router, key))))
            .take_while(|(_, key)| space.take(key.filter.len() + key.queue.as_deref().map_or(0, <[u8]>::len)))
            .map(|(router, key)| (router.inner.account.clone(), text(&key.filter), key.queue.as_deref().map(text)))
            .collect()
    }
}

pub(super) fn subscriptions_of(conn: &Conn, space: &mut PageSpace) -> Vec<SubscriptionDetail> {
    let all = subscriptions(conn.router(), Included(SubscriptionKey::new(conn.id, b"")));
    // Half of the space is left for the connections that follow.
    let mut own = PageSpace(space.0 / 2);
    space.0 -= own.0;
    let list = details(all.take_while(|subscription| subscription.key.conn == conn.id), &mut own);
    space.0 += own.0;
    list
}

fn details(all: impl Iterator<Item = Arc<Subscription>>, space: &mut PageSpace) -> Vec<SubscriptionDetail> {
    all.map(|subscription| subscription.detail()).take_while(|detail| space.take(detail.memory_bytes())).collect()
}

fn subscriptions(router: &Router, start: Bound<SubscriptionKey>) -> impl Iterator<Item = Arc<Subscription>> {
    in_slices(router, move |interest, last: Option<&Arc<Subscription>>| {
        let start = last.map_or(start.as_ref(), |last| Excluded(&last.key));
        interest.clients.range((start, Unbounded)).take(SLICE).map(|(_, found)| Arc::clone(found)).collect()
    })
}

/// Chains the slices that `after` returns, each for the last item of the one before.
fn in_slices<T: Clone>(router: &Router, after: impl Fn(&Interest, Option<&T>) -> Vec<T>) -> impl Iterator<Item = T> {
    let mut last = None;
    let next_slice = move || {
        let interest = router.inner.interest.lock();
        let slice = after(&interest, last.as_ref());
        MutexGuard::unlock_fair(interest);
        last = Some(slice.last()?.clone());
        Some(slice)
    };
    std::iter::from_fn(next_slice).flatten()
}
