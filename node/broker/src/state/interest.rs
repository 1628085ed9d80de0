//! Everything that an account's interest lock guards.

pub(crate) mod backlog;
pub(crate) mod index;
mod last_delivery;
pub(crate) mod peers;
mod singled_out;
pub(crate) mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use headwater_core::ids::StreamId;

use self::backlog::Backlog;
use self::index::{Index, Remote};
use self::last_delivery::LastDelivery;
use self::peers::Peers;
use super::conn::Conn;
use super::subscription::{Subscription, SubscriptionKey};
use crate::peer_wire::InterestKey;

/// The lock is taken before any output lock. The large tables are ordered, so that work on them can stop and resume.
#[derive(Default)]
pub(crate) struct Interest {
    pub(crate) index: Index,
    pub(crate) clients: BTreeMap<SubscriptionKey, Arc<Subscription>>,
    pub(crate) streams: BTreeMap<StreamId, Vec<Box<[u8]>>>,
    pub(crate) peers: Peers,
    pub(crate) backlog: Backlog,
    pub(crate) last_delivery: LastDelivery,
    /// Closed connections that still have subscriptions in the index.
    pub(crate) closed: VecDeque<Arc<Conn>>,
    /// Outdated interest of peers that is still in the index.
    pub(crate) stale: VecDeque<(Remote, BTreeSet<InterestKey>)>,
    pub(crate) upkeep_running: bool,
    /// The index's bytes as last added to the node's total.
    pub(crate) charged_bytes: usize,
}

impl Interest {
    pub(crate) fn subscriptions_of(&self, conn: &Conn) -> impl Iterator<Item = &Arc<Subscription>> {
        Self::of_connection(&self.clients, conn.id)
    }

    pub(crate) fn of_connection(
        clients: &BTreeMap<SubscriptionKey, Arc<Subscription>>,
        id: u64,
    ) -> impl Iterator<Item = &Arc<Subscription>> {
        let keys = SubscriptionKey::new(id, b"")..SubscriptionKey::new(id + 1, b"");
        clients.range(keys).map(|(_, subscription)| subscription)
    }
}
