//! Counters of the broker, and lists of its connections and subscriptions.

mod connections;
mod subscriptions;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use headwater_core::ids::Account;
use headwater_protocol::info::Info;
use headwater_transport::Traffic;
use serde::Serialize;

use crate::broker::Broker;
use crate::state::router::Router;
pub use connections::{ConnOrder, ConnSelection, ConnState, Subs};

/// The part of a list that a monitoring page returns.
#[derive(Debug, Clone, Copy)]
pub struct Paging {
    pub offset: usize,
    pub limit: usize,
}

impl Default for Paging {
    fn default() -> Self {
        Self { offset: 0, limit: 1024 }
    }
}

impl Paging {
    fn of<T>(self, all: &[T]) -> impl Iterator<Item = &T> {
        all.iter().skip(self.offset).take(self.limit)
    }
}

/// Counts since the start of the node, as of now.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct BrokerStats {
    pub connections: usize,
    pub total_connections: u64,
    pub subscriptions: usize,
    pub total_subscriptions: u64,
    pub in_msgs: u64,
    pub in_bytes: u64,
    pub out_msgs: u64,
    pub out_bytes: u64,
    pub slow_consumers: u64,
}

impl Broker {
    /// The counts of all accounts together.
    pub fn stats(&self) -> BrokerStats {
        let mut all =
            BrokerStats { total_connections: self.inner.last_conn.load(Ordering::Relaxed), ..Default::default() };
        for stats in self.stats_by_account().into_values() {
            all.connections += stats.connections;
            all.subscriptions += stats.subscriptions;
            all.total_subscriptions += stats.total_subscriptions;
            all.in_msgs += stats.in_msgs;
            all.in_bytes += stats.in_bytes;
            all.out_msgs += stats.out_msgs;
            all.out_bytes += stats.out_bytes;
            all.slow_consumers += stats.slow_consumers;
        }
        all
    }

    /// The counts of each account that has been used. A client is in the global account until it has logged in.
    pub fn stats_by_account(&self) -> BTreeMap<Account, BrokerStats> {
        let of_router = |router: Router| {
            let (retired, subscriptions) = (&router.inner.retired, router.inner.interest.lock().clients.len());
            let stats = BrokerStats {
                connections: 0,
                total_connections: retired.connections.load(Ordering::Relaxed),
                subscriptions,
                total_subscriptions: retired.subscriptions.load(Ordering::Relaxed),
                in_msgs: retired.in_messages.load(Ordering::Relaxed),
                in_bytes: retired.in_bytes.load(Ordering::Relaxed),
                out_msgs: retired.out_messages.load(Ordering::Relaxed),
                out_bytes: retired.out_bytes.load(Ordering::Relaxed),
                slow_consumers: retired.slow_consumers.load(Ordering::Relaxed),
            };
            (router.inner.account.clone(), stats)
        };
        let mut all: BTreeMap<_, _> = self.routers().into_iter().map(of_router).collect();
        for conn in self.inner.conns.lock().values() {
            let (stats, out) = (all.entry(conn.router().inner.account.clone()).or_default(), conn.out.lock());
            stats.connections += 1;
            stats.total_connections += 1;
            stats.total_subscriptions += conn.total_subscriptions.load(Ordering::Relaxed);
            stats.out_msgs += out.messages;
            stats.out_bytes += out.message_bytes;
            stats.in_msgs += conn.in_messages.load(Ordering::Relaxed);
            stats.in_bytes += conn.in_bytes.load(Ordering::Relaxed);
        }
        all
    }

    /// The messages of an account that crossed between this node and its peers on their way to subscribers.
    #[doc(hidden)]
    pub fn routed_traffic(&self, account: &Account) -> Traffic {
        let router =
            if *account == Account::GLOBAL { Some(self.global.clone()) } else { self.existing_router(account) };
        let Some(router) = router else { return Traffic::default() };
        let interest = router.inner.interest.lock();
        Traffic { sent: interest.peers.routed_out.get(), received: interest.peers.routed_in }
    }

    /// INFO without the fields that describe a connection.
    pub fn server_info(&self) -> Info {
        self.info_for(false)
    }

    /// The cluster's WebSocket addresses, as WebSocket clients are told them.
    #[doc(hidden)]
    pub fn websocket_urls(&self) -> Vec<String> {
        self.inner.websocket_urls.lock().clone()
    }
}

/// As nats-server writes it: `1d2h3m4s`, from the largest unit that is not zero.
fn uptime(elapsed: Duration) -> String {
    let seconds = elapsed.as_secs();
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m{}s", seconds % 60),
        (0, _, _) => format!("{hours}h{minutes}m{}s", seconds % 60),
        _ => format!("{days}d{hours}h{minutes}m{}s", seconds % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptime_starts_with_the_largest_unit() {
        for (seconds, expected) in [(5, "5s"), (65, "1m5s"), (3_600, "1h0m0s"), (90_061, "1d1h1m1s")] {
            assert_eq!(uptime(Duration::from_secs(seconds)), expected);
        }
    }
}
