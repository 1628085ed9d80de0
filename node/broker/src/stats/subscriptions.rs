//! Subscription lists for `/subsz` and `/routez`.

use std::sync::Arc;

use headwater_protocol::subject;

use super::Paging;
use crate::Broker;
use crate::interest::Taker;
use crate::subscription::{Subscription, SubscriptionDetail};
use headwater_transport::NodeId;

impl Broker {
    /// How many client subscriptions match the subject `test` (all, without one), and one page of them.
    pub fn list_subscriptions(&self, test: Option<&str>, paging: Paging) -> (usize, Vec<SubscriptionDetail>) {
        // Matching and formatting happen outside the lock, which every publish needs.
        let mut all: Vec<Arc<Subscription>> =
            self.global.inner.interest.lock().clients.iter().flatten().cloned().collect();
        if let Some(test) = test {
            all.retain(|subscription| subject::matches(&subscription.filter, test.as_bytes()));
        }
        (all.len(), paging.of(&all).map(|subscription| subscription.detail()).collect())
    }

    /// The subjects and queue groups that a peer's clients subscribe to, sorted.
    pub fn peer_subscriptions(&self, node: NodeId) -> Vec<(String, Option<String>)> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut found = Vec::new();
        self.global.inner.interest.lock().index.for_each(|filter, queue, taker| {
            if *taker == Taker::Peer(node) {
                found.push((text(filter), queue.map(text)));
            }
        });
        found.sort_unstable();
        found.dedup();
        found
    }
}
