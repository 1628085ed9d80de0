//! What is kept of closed connections, for monitoring.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use headwater_core::ids::Account;
use parking_lot::Mutex;

use super::subscription::SubscriptionDetail;

/// The totals of an account's closed connections.
#[derive(Debug, Default)]
pub(crate) struct Retired {
    pub(crate) slow_consumers: AtomicU64,
    pub(crate) connections: AtomicU64,
    pub(crate) subscriptions: AtomicU64,
    pub(crate) in_messages: AtomicU64,
    pub(crate) in_bytes: AtomicU64,
    pub(crate) out_messages: AtomicU64,
    pub(crate) out_bytes: AtomicU64,
}

/// The most recently closed connections, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Closed(pub(crate) Mutex<VecDeque<Arc<Snapshot>>>);

/// The name, language and version from the client's CONNECT.
#[derive(Debug, Default, Clone)]
pub(crate) struct ClientNames {
    pub(crate) name: String,
    pub(crate) lang: String,
    pub(crate) version: String,
}

/// A connection at one instant: now, or when it closed.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) cid: u64,
    pub(crate) client_type: &'static str,
    pub(crate) remote: Option<SocketAddr>,
    pub(crate) client: ClientNames,
    /// `None` while it has not logged in.
    pub(crate) account: Option<Account>,
    pub(crate) user: String,
    pub(crate) started_ns: u64,
    pub(crate) started: Instant,
    pub(crate) last_active: Instant,
    pub(crate) taken: Instant,
    pub(crate) rtt: Option<Duration>,
    pub(crate) pending_bytes: usize,
    pub(crate) in_msgs: u64,
    pub(crate) in_bytes: u64,
    pub(crate) out_msgs: u64,
    pub(crate) out_bytes: u64,
    pub(crate) subscriptions: usize,
    pub(crate) close_reason: Option<&'static str>,
    /// Filled in when it closes. An open connection's are read only if they are listed.
    pub(crate) last_subscriptions: Vec<SubscriptionDetail>,
}
