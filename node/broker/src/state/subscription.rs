//! One subscription of one client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use headwater_protocol::subject;
use serde::Serialize;
use smallvec::SmallVec;

/// A subscription of the connection `C`. Subscriptions are compared by their key.
#[derive(Debug)]
pub(crate) struct Subscription<C> {
    pub(crate) conn: Arc<C>,
    pub(crate) key: SubscriptionKey,
    pub(crate) filter: Box<[u8]>,
    pub(crate) queue: Option<Box<[u8]>>,
    /// How many entries had been added to the index before this one.
    pub(crate) serial: u64,
    /// It was admitted from the reserve.
    pub(crate) reserved: bool,
    /// It matches subjects that its user may not receive.
    pub(crate) is_filtered: AtomicBool,
    delivered: AtomicU64,
    /// Deliveries after which it ends; zero for none.
    max: AtomicU64,
}

/// Ordered by connection first, so that one connection's subscriptions are adjacent.
#[derive(Debug, Default, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SubscriptionKey {
    pub(crate) conn: u64,
    /// The client's name for the subscription.
    pub(crate) sid: SmallVec<[u8; 8]>,
}

impl SubscriptionKey {
    pub(crate) fn new(conn: u64, sid: &[u8]) -> Self {
        Self { conn, sid: SmallVec::from_slice(sid) }
    }
}

impl<C> Ord for Subscription<C> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key.cmp(&other.key)
    }
}

impl<C> PartialOrd for Subscription<C> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<C> PartialEq for Subscription<C> {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl<C> Eq for Subscription<C> {}

/// A subscription as the monitoring pages list it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct SubscriptionDetail {
    pub(crate) subject: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    qgroup: String,
    sid: String,
    msgs: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    max: Option<u64>,
    cid: u64,
}

impl SubscriptionDetail {
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.subject.len() + self.qgroup.len() + self.sid.len()
    }
}

/// An estimate of the memory that one subscription takes, and so of the work of adding or removing it.
pub(crate) fn cost_bytes(filter: &[u8], queue: Option<&[u8]>) -> usize {
    const ENTRY_BYTES: usize = 512;
    const TRIE_NODE_BYTES: usize = 256;
    let trie_nodes = if subject::has_wildcards(filter) { subject::tokens(filter).count() } else { 0 };
    ENTRY_BYTES + 3 * filter.len() + trie_nodes * TRIE_NODE_BYTES + queue.map_or(0, |name| ENTRY_BYTES + 2 * name.len())
}

impl<C> Subscription<C> {
    pub(crate) fn new(
        conn: Arc<C>,
        filter: &[u8],
        queue: Option<&[u8]>,
        key: SubscriptionKey,
        serial: u64,
        reserved: bool,
    ) -> Self {
        Self {
            conn,
            key,
            filter: filter.into(),
            queue: queue.map(Into::into),
            serial,
            reserved,
            is_filtered: AtomicBool::new(false),
            delivered: AtomicU64::new(0),
            max: AtomicU64::new(0),
        }
    }

    pub(crate) fn cost_bytes(&self) -> usize {
        cost_bytes(&self.filter, self.queue.as_deref())
    }

    pub(crate) fn detail(&self) -> SubscriptionDetail {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        SubscriptionDetail {
            subject: text(&self.filter),
            qgroup: text(self.queue.as_deref().unwrap_or_default()),
            sid: text(&self.key.sid),
            msgs: self.delivered.load(Ordering::Relaxed),
            max: Some(self.max.load(Ordering::Relaxed)).filter(|max| *max > 0),
            cid: self.key.conn,
        }
    }

    /// Claims one delivery. `None` when its maximum is reached already, `Some(true)` when this is the last one.
    pub(crate) fn claim(&self) -> Option<bool> {
        let max = self.max.load(Ordering::Relaxed);
        let delivered = self.delivered.fetch_add(1, Ordering::Relaxed) + 1;
        if max == 0 || delivered < max {
            return Some(false);
        }
        (delivered == max).then_some(true)
    }

    /// Whether it may end by a maximum.
    pub(crate) fn is_limited(&self) -> bool {
        self.max.load(Ordering::Relaxed) != 0
    }

    /// Sets the maximum, counted from its start; false when that many were delivered already.
    pub(crate) fn limit(&self, max: u64) -> bool {
        self.max.store(max, Ordering::Relaxed);
        self.delivered.load(Ordering::Relaxed) < max
    }
}
