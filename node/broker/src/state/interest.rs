//! Everything that an account's interest lock guards. `C` is the connection, which these tables hold but never call.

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
use super::subscription::{Subscription, SubscriptionKey};
use crate::peer_wire::InterestKey;

/// The lock is taken before any output lock. The large tables are ordered, so that work on them can stop and resume.
pub(crate) struct Interest<C> {
    pub(crate) index: Index<C>,
    pub(crate) clients: BTreeMap<SubscriptionKey, Arc<Subscription<C>>>,
    pub(crate) streams: BTreeMap<StreamId, Vec<Box<[u8]>>>,
    pub(crate) peers: Peers,
    pub(crate) backlog: Backlog<C>,
    pub(crate) last_delivery: LastDelivery<C>,
    /// Closed connections that still have subscriptions in the index.
    pub(crate) closed: VecDeque<Arc<C>>,
    /// Outdated interest of peers that is still in the index.
    pub(crate) stale: VecDeque<(Remote, BTreeSet<InterestKey>)>,
    pub(crate) upkeep_running: bool,
    /// The index's bytes as last added to the node's total.
    pub(crate) charged_bytes: usize,
}

impl<C> Default for Interest<C> {
    fn default() -> Self {
        Self {
            index: Index::default(),
            clients: BTreeMap::new(),
            streams: BTreeMap::new(),
            peers: Peers::default(),
            backlog: Backlog::default(),
            last_delivery: LastDelivery::default(),
            closed: VecDeque::new(),
            stale: VecDeque::new(),
            upkeep_running: false,
            charged_bytes: 0,
        }
    }
}

impl<C> Interest<C> {
    pub(crate) fn subscriptions_of(&self, conn: u64) -> impl Iterator<Item = &Arc<Subscription<C>>> {
        Self::of_connection(&self.clients, conn)
    }

    pub(crate) fn of_connection(
        clients: &BTreeMap<SubscriptionKey, Arc<Subscription<C>>>,
        id: u64,
    ) -> impl Iterator<Item = &Arc<Subscription<C>>> {
        let keys = SubscriptionKey::new(id, b"")..SubscriptionKey::new(id + 1, b"");
        clients.range(keys).map(|(_, subscription)| subscription)
    }
}
