//! Where the last delivery went. A consumer sends runs of messages to one inbox, and these need only one lookup.

use std::sync::Arc;

use super::backlog::Backlog;
use super::index::Subscribers;
use crate::state::subscription::Subscription;

/// Valid until the index changes.
pub(crate) struct LastDelivery<C> {
    subject: Vec<u8>,
    /// The only subscriber to `subject`, and its filter's id.
    target: Option<(Arc<Subscription<C>>, u64)>,
}

impl<C> Default for LastDelivery<C> {
    fn default() -> Self {
        Self { subject: Vec::new(), target: None }
    }
}

impl<C> LastDelivery<C> {
    /// The only subscriber to `subject`, if it is known and no earlier message waits for it.
    pub(crate) fn get(&self, subject: &[u8], backlog: &Backlog<C>) -> Option<&Arc<Subscription<C>>> {
        let (subscription, filter) = self.target.as_ref()?;
        (self.subject == subject && !backlog.blocks(*filter)).then_some(subscription)
    }

    /// `all` belongs to the only filter that matches `subject`.
    pub(crate) fn set(&mut self, subject: &[u8], all: &Subscribers<C>) {
        if let Some(subscription) = all.sole_client() {
            subject.clone_into(&mut self.subject);
            self.target = Some((Arc::clone(subscription), all.id));
        }
    }

    pub(crate) fn clear(&mut self) {
        self.target = None;
    }
}
