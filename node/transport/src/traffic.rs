//! Counts what passes over the links to and from each peer. Keepalives and bulk connections do not count.
//!
//! A reader or writer counts frames by itself, and adds them to the peer's total once for each read or write.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;

use super::NodeId;
use super::frame::Role;

/// With this many entries, the peers that have no link are forgotten.
const PEERS_REMEMBERED: usize = 1024;

/// A number of messages, and their bytes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, derive_more::Add)]
pub struct Tally {
    pub msgs: u64,
    pub bytes: u64,
}

impl Tally {
    /// One message.
    #[inline]
    pub fn of(bytes: usize) -> Tally {
        Tally { msgs: 1, bytes: bytes as u64 }
    }

    #[inline]
    pub(crate) fn count_frame(&mut self, role: Role, body_bytes: usize) {
        if !matches!(role, Role::Ping | Role::Pong) {
            *self = *self + Tally::of(body_bytes);
        }
    }
}

/// Counts in both directions, since the start of the node.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, derive_more::Add)]
pub struct Traffic {
    pub sent: Tally,
    pub received: Tally,
}

/// One peer's total, which its links share. No other lock is taken while this one is held.
#[derive(Debug, Default)]
pub(super) struct Meter(Mutex<Traffic>);

impl Meter {
    pub(super) fn add_sent(&self, sent: Tally) {
        self.record(Traffic { sent, received: Tally::default() });
    }

    pub(super) fn add_received(&self, received: Tally) {
        self.record(Traffic { sent: Tally::default(), received });
    }

    fn record(&self, more: Traffic) {
        if more != Traffic::default() {
            let mut total = self.0.lock();
            *total = *total + more;
        }
    }

    fn total(&self) -> Traffic {
        *self.0.lock()
    }
}

/// The meters of all peers. They outlast the links, so that no count falls when a peer reconnects.
#[derive(Default)]
pub(super) struct Meters {
    /// The peers are numbered from 1, in the order of their first links.
    peers: BTreeMap<NodeId, (u64, Arc<Meter>)>,
    last_number: u64,
    forgotten: Traffic,
}

impl Meters {
    /// The meter for a new link to or from `peer`.
    pub(super) fn for_link(&mut self, peer: NodeId) -> Arc<Meter> {
        let Meters { peers, last_number, forgotten } = self;
        if peers.len() >= PEERS_REMEMBERED {
            peers.retain(|_, (_, meter)| {
                let is_linked = Arc::strong_count(meter) > 1;
                if !is_linked {
                    *forgotten = *forgotten + meter.total();
                }
                is_linked
            });
        }
        let (_, meter) = peers.entry(peer).or_insert_with(|| {
            *last_number += 1;
            (*last_number, Arc::default())
        });
        Arc::clone(meter)
    }

    /// A peer's number and traffic.
    pub(super) fn of(&self, peer: NodeId) -> Option<(u64, Traffic)> {
        self.peers.get(&peer).map(|(number, meter)| (*number, meter.total()))
    }

    pub(super) fn total(&self) -> Traffic {
        self.peers.values().fold(self.forgotten, |sum, (_, meter)| sum + meter.total())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgetting_peers_keeps_the_total_and_the_linked_ones() {
        let mut meters = Meters::default();
        let linked = meters.for_link(NodeId::new(1));
        for id in 2..=3000 {
            meters.for_link(NodeId::new(id)).add_sent(Tally::of(10));
        }
        linked.add_received(Tally::of(7));
        assert!(meters.peers.len() <= PEERS_REMEMBERED);
        assert_eq!(meters.total(), Traffic { sent: Tally { msgs: 2999, bytes: 29_990 }, received: Tally::of(7) });
        assert_eq!(meters.of(NodeId::new(1)), Some((1, Traffic { sent: Tally::default(), received: Tally::of(7) })));
    }
}
