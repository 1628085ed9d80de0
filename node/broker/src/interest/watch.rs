//! Tells a push consumer when a subscription to its deliver subject begins or ends, on any node.

use headwater_core::ids::StreamId;
use headwater_core::table::Map;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::Router;

/// Called under the interest lock, so it must not call the broker.
type OnChange = Arc<dyn Fn() + Send + Sync>;

#[derive(Default)]
pub(super) struct Watches(Map<Box<[u8]>, Vec<OnChange>>);

impl Watches {
    pub(super) fn changed(&self, filter: &[u8]) {
        for on_change in self.0.get(filter).into_iter().flatten() {
            on_change();
        }
    }
}

/// Ends the watch when dropped.
pub struct Watch {
    router: Router,
    subject: Box<[u8]>,
    on_change: OnChange,
}

impl Drop for Watch {
    fn drop(&mut self) {
        let watches = &mut self.router.inner.interest.lock().index.watches.0;
        let Some(watching) = watches.get_mut(&self.subject) else { return };
        watching.retain(|other| !Arc::ptr_eq(other, &self.on_change));
        if watching.is_empty() {
            watches.remove(&self.subject);
        }
    }
}

impl Router {
    /// Calls `on_change` whenever a subscription to exactly `subject` begins or ends.
    pub fn watch(&self, subject: &[u8], on_change: OnChange) -> Watch {
        self.inner
            .interest
            .lock()
            .index
            .watches
            .0
            .get_or_insert_with(subject.into(), Vec::new)
            .push(Arc::clone(&on_change));
        Watch { router: self.clone(), subject: subject.into(), on_change }
    }

    /// Whether exactly `subject` has a subscriber in `group`, or a plain one without a group. A wildcard does not
    /// count, as in nats-server: watching `>` must not drain push consumers. Nor does their own stream, `origin`.
    pub fn is_bound(&self, origin: StreamId, subject: &[u8], group: Option<&[u8]>) -> bool {
        let interest = self.inner.interest.lock();
        let Some(all) = interest.index.filters.literal(subject) else { return false };
        (group.is_none() && all.streams.iter().any(|stream| *stream != origin))
            || all.group(group).is_some_and(|group| interest.peers.can_reach(group))
    }

    /// Changes whenever a subscription begins or ends.
    pub fn generation(&self) -> u64 {
        self.inner.generation.load(Ordering::Acquire)
    }
}
