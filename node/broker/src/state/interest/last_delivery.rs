//! Where the last delivery went. A consumer sends runs of messages to one inbox, and these need only one lookup.

use std::sync::Arc;

use super::backlog::Backlog;
use super::index::Subscribers;
use crate::state::subscription::Subscription;

/// Valid until the index changes.
#[derive(Default)]
pub(crate) struct LastDelivery {
    subject: Vec<u8>,
    /// The only subscriber to `subject`, and its filter's id.
    target: Option<(Arc<Subscription>, u64)>,
}

impl LastDelivery {
    /// The only subscriber to `subject`, if it is known and no earlier message waits for it.
    pub(crate) fn get(&self, subject: &[u8], backlog: &Backlog) -> Option<&Arc<Subscription>> {
        let (subscription, filter) = self.target.as_ref()?;
        (self.subject == subject && !backlog.blocks(*filter)).then_some(subscription)
    }

    /// `all` belongs to the only filter that matches `subject`.
    pub(crate) fn set(&mut self, subject: &[u8], all: &Subscribers) {
        if let Some(subscription) = all.sole_client() {
            subject.clone_into(&mut self.subject);
            self.target = Some((Arc::clone(subscription), all.id));
        }
    }

    pub(crate) fn clear(&mut self) {
        self.target = None;
    }
}
