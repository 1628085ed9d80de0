//! The demo's publishers. Each has its own connection, fails over between the nodes, and records its acknowledgments
//! in the audit's ledger.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use async_nats::Client;
use headwater_audit::{Ledger, Published, Publisher, PublisherError, Until};
use tokio::task::JoinHandle;

/// The default of `--msgs`, which at `RATE_MAX` is about what is published during both crashes.
pub(super) const DEFAULT_MESSAGES: u64 = 100_000;
const PUBLISHERS: u32 = 4;
/// Messages per second of each publisher: a real load, but slow enough to last through both crashes.
const RATE_MAX: f64 = 3_000.0;
/// Payload bytes.
const PAYLOAD: usize = 128;
/// A publisher may send this many times its share, if the nodes are slow to recover.
const OVERRUN_FACTOR: u64 = 4;
/// The number of distinct subjects.
const SUBJECTS: u64 = 64;
/// How long a publisher waits before it sends a message again, with the same id.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The running publishers.
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<Result<Published, PublisherError>>>,
}

/// The totals of all publishers.
#[derive(Debug, Default)]
pub(super) struct Sum {
    pub(super) refused: u64,
    pub(super) unknown: u64,
    pub(super) retries: u64,
    pub(super) longest_gap: Duration,
}

impl Load {
    /// Starts publishing to `<prefix>.<n>` until [`Load::finish`].
    pub(super) async fn start(
        urls: &[String],
        stream: &str,
        prefix: &str,
        wanted: u64,
        ledger: &Ledger,
    ) -> anyhow::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        // The crashes take the same time however few messages are wanted.
        let most = wanted.max(DEFAULT_MESSAGES).div_ceil(u64::from(PUBLISHERS)).saturating_mul(OVERRUN_FACTOR);
        let mut tasks = Vec::new();
        for id in 1..=PUBLISHERS {
            let client = connect(urls).await?;
            let (stream, prefix, ledger) = (stream.to_owned(), prefix.to_owned(), ledger.clone());
            let until = Until::count_or_stopped(most, Arc::clone(&stop));
            tasks.push(tokio::spawn(async move {
                let publisher = Publisher::new(id).payload(PAYLOAD).rate(rate(wanted)).ack_timeout(ACK_TIMEOUT);
                let subject = |n: u64| format!("{prefix}.{}", n % SUBJECTS);
                publisher.run(&client, &stream, &ledger, subject, &until).await
            }));
        }
        Ok(Self { stop, tasks })
    }

    /// Whether a publisher has exited before [`Load::finish`].
    pub(super) fn has_ended(&self) -> bool {
        self.tasks.iter().any(JoinHandle::is_finished)
    }

    /// Stops, and waits until the outcome of every message is known.
    pub(super) async fn finish(mut self) -> anyhow::Result<Sum> {
        self.stop.store(true, Ordering::Relaxed);
        let mut sum = Sum::default();
        for task in std::mem::take(&mut self.tasks) {
            let run = task.await.context("a publisher failed")??;
            sum.refused += run.refused;
            sum.unknown += run.unknown;
            sum.retries += run.retries;
            sum.longest_gap = sum.longest_gap.max(run.longest_gap);
        }
        Ok(sum)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// A smaller load is published more slowly, so that it lasts through both crashes without far exceeding `wanted`.
fn rate(wanted: u64) -> f64 {
    RATE_MAX * wanted.min(DEFAULT_MESSAGES) as f64 / DEFAULT_MESSAGES as f64
}

async fn connect(urls: &[String]) -> anyhow::Result<Client> {
    let options = async_nats::ConnectOptions::new()
        .connection_timeout(CONNECT_TIMEOUT)
        .ping_interval(Duration::from_secs(2))
        // Lost connections are the point of the demo.
        .event_callback(|_| async {});
    options.connect(urls).await.with_context(|| format!("cannot connect to {}", urls.join(", ")))
}

/// Connects to one node, and never fails over to another.
pub(super) async fn connect_only(url: &str) -> anyhow::Result<Client> {
    let options = async_nats::ConnectOptions::new().connection_timeout(CONNECT_TIMEOUT).ignore_discovered_servers();
    options.connect(url).await.with_context(|| format!("cannot connect to {url}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_load_lasts_as_long_as_the_default_one() {
        let seconds = |wanted: u64| (wanted as f64 / rate(wanted)).round() as u64;
        assert_eq!(seconds(5_000), seconds(DEFAULT_MESSAGES));
        assert!(seconds(2_000_000) > seconds(DEFAULT_MESSAGES));
    }
}
