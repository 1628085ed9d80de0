//! The messages whose fan-out is unfinished, and where each continues.

use std::collections::VecDeque;
use std::sync::Arc;

use headwater_core::table::Map;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::memory::Held;
use crate::message::Source;
use crate::payloads::Payload;
use crate::state::subscription::Subscription;

/// Units of fan-out work in one turn: about 2 ms, or 8 MiB of output.
pub(crate) const TURN_UNITS: usize = 32 << 10;

/// Where a fan-out continues. It holds keys, so it stays valid while subscriptions come and go.
pub(crate) enum Cursor<C> {
    Start,
    Plain { filter: u64, next: Arc<Subscription<C>> },
    Queue(Box<[u8]>),
}

pub(crate) struct Backlog<C> {
    /// Units that publishers may still spend on large fan-outs. Each turn of the backlog's task renews it.
    pub(crate) credit: usize,
    pub(crate) messages: VecDeque<Queued<C>>,
    /// The number of queued messages that match each filter.
    pub(crate) filters: Map<u64, usize>,
    pub(crate) dropped: u64,
}

impl<C> Default for Backlog<C> {
    fn default() -> Self {
        Self { credit: TURN_UNITS, messages: VecDeque::new(), filters: Map::default(), dropped: 0 }
    }
}

pub(crate) struct Queued<C> {
    /// Destination, queue groups, subject, headers and payload.
    pub(crate) parts: [Box<[u8]>; 5],
    /// The payload as its receivers share it, once it has been looked up.
    pub(crate) shared: Option<Arc<Payload>>,
    pub(crate) reply: Option<Box<[u8]>>,
    pub(crate) source: Source,
    pub(crate) serial_end: u64,
    pub(crate) cursor: Cursor<C>,
    pub(crate) filters: SmallVec<[u64; 2]>,
    /// Dropping it resumes the publisher's session.
    pub(crate) _done: Option<oneshot::Sender<()>>,
    pub(crate) _memory: Held,
}

impl<C> Backlog<C> {
    /// Whether a queued message matches this filter.
    pub(crate) fn blocks(&self, filter: u64) -> bool {
        !self.filters.is_empty() && self.filters.contains_key(&filter)
    }

    pub(crate) fn finish(&mut self, queued: &Queued<C>) {
        for filter in &queued.filters {
            match self.filters.get_mut(filter) {
                Some(count @ 2..) => *count -= 1,
                _ => {
                    self.filters.remove(filter);
                }
            }
        }
    }
}
