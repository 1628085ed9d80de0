//! Counters of the broker, and lists of its connections and subscriptions.

mod connections;
mod subscriptions;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use headwater_protocol::info::Info;
use serde::Serialize;

use super::Broker;
use super::conn::Conn;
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

/// What connections that are gone had counted.
#[derive(Debug, Default)]
pub(super) struct Retired {
    closed: connections::Closed,
    subscriptions: AtomicU64,
    in_messages: AtomicU64,
    in_bytes: AtomicU64,
    out_messages: AtomicU64,
    out_bytes: AtomicU64,
}

impl Retired {
    pub(super) fn add(&self, conn: &Conn) {
        let out = conn.out.lock();
        for (total, count) in [
            (&self.subscriptions, conn.total_subscriptions.load(Ordering::Relaxed)),
            (&self.out_messages, out.messages),
            (&self.out_bytes, out.message_bytes),
            (&self.in_messages, conn.in_messages.load(Ordering::Relaxed)),
            (&self.in_bytes, conn.in_bytes.load(Ordering::Relaxed)),
        ] {
            total.fetch_add(count, Ordering::Relaxed);
        }
    }
}

impl Broker {
    pub fn stats(&self) -> BrokerStats {
        let inner = &self.inner;
        let retired = &inner.retired;
        let mut stats = BrokerStats {
            total_connections: inner.last_conn.load(Ordering::Relaxed),
            subscriptions: self.global.inner.interest.lock().clients.len(),
            total_subscriptions: retired.subscriptions.load(Ordering::Relaxed),
            in_msgs: retired.in_messages.load(Ordering::Relaxed),
            in_bytes: retired.in_bytes.load(Ordering::Relaxed),
            out_msgs: retired.out_messages.load(Ordering::Relaxed),
            out_bytes: retired.out_bytes.load(Ordering::Relaxed),
            slow_consumers: inner.slow_consumers.load(Ordering::Relaxed),
            ..BrokerStats::default()
        };
        let conns = inner.conns.lock();
        stats.connections = conns.len();
        for conn in conns.values() {
            let out = conn.out.lock();
            stats.total_subscriptions += conn.total_subscriptions.load(Ordering::Relaxed);
            stats.out_msgs += out.messages;
            stats.out_bytes += out.message_bytes;
            stats.in_msgs += conn.in_messages.load(Ordering::Relaxed);
            stats.in_bytes += conn.in_bytes.load(Ordering::Relaxed);
        }
        stats
    }

    /// INFO without the fields that describe a connection.
    pub fn server_info(&self) -> Info {
        self.inner.info.lock().clone()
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
