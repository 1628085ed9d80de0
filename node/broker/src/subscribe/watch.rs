//! Tells a push consumer when a subscription to its deliver subject begins or ends, on any node.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use headwater_core::ids::StreamId;

use crate::state::interest::watch::OnChange;
use crate::state::router::Router;

/// Ends the watch when dropped.
pub struct Watch {
    router: Router,
    subject: Box<[u8]>,
    on_change: OnChange,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.router.inner.interest.lock().index.watches.remove(&self.subject, &self.on_change);
    }
}

impl Router {
    /// Calls `on_change` whenever a subscription to exactly `subject` begins or ends.
    pub fn watch(&self, subject: &[u8], on_change: OnChange) -> Watch {
        self.inner.interest.lock().index.watches.add(subject, Arc::clone(&on_change));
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
