//! Background publishers that record a ledger while a test injects faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use async_nats::Client;
use headwater_audit::{Ledger, Published, Publisher, PublisherError, Until};
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::client::connect;
use crate::cluster::Cluster;

/// The shape of a [`Load`].
#[derive(Debug, Clone)]
pub struct LoadOptions {
    /// Subjects are `<prefix>.<n>`.
    pub prefix: String,
    pub publishers: u32,
    /// Messages per second and publisher.
    pub rate: f64,
    /// Payload bytes.
    pub size: usize,
    pub subjects: u64,
    /// Pins the first publisher to the first node, the second to the second, and so on. Otherwise each uses any node
    /// that is up.
    pub each_with_one_node: bool,
    /// How long a publisher waits for an ack before it retries.
    pub ack_timeout: Duration,
    /// How long a publisher retries a message before it records the outcome as unknown.
    pub give_up: Duration,
}

impl LoadOptions {
    /// Two publishers of 400 messages a second each. That is a few thousand messages per test, few enough to read back
    /// from three nodes with four methods.
    pub fn on(prefix: &str) -> LoadOptions {
        LoadOptions {
            prefix: prefix.to_owned(),
            publishers: 2,
            rate: 400.0,
            size: 256,
            subjects: 16,
            each_with_one_node: false,
            ack_timeout: Duration::from_millis(500),
            give_up: Duration::from_secs(60),
        }
    }

    #[must_use]
    pub fn publishers(mut self, publishers: u32) -> LoadOptions {
        self.publishers = publishers;
        self
    }

    #[must_use]
    pub fn rate(mut self, rate: f64) -> LoadOptions {
        self.rate = rate;
        self
    }

    #[must_use]
    pub fn give_up(mut self, after: Duration) -> LoadOptions {
        self.give_up = after;
        self
    }

    #[must_use]
    pub fn size(mut self, bytes: usize) -> LoadOptions {
        self.size = bytes;
        self
    }
}

/// Running publishers.
pub struct Load {
    stop: Arc<AtomicBool>,
    connections: Connections,
    tasks: Vec<JoinHandle<Result<Published, PublisherError>>>,
}

impl Load {
    /// Starts publishers, each on its own connection. They are always numbered from 1, so a ledger can be reused only
    /// after its previous load has finished.
    ///
    /// # Errors
    /// If a publisher can't connect.
    pub async fn start(cluster: &Cluster, stream: &str, ledger: &Ledger, options: LoadOptions) -> anyhow::Result<Load> {
        let stop = Arc::new(AtomicBool::new(false));
        let connections = Connections::new()?;
        let mut tasks = Vec::new();
        for id in 1..=options.publishers {
            let mut servers = cluster.urls();
            if options.each_with_one_node {
                servers = vec![servers[(id as usize - 1) % servers.len()].clone()];
            }
            let client: Client = connections.runtime.spawn(connect(servers)).await??;
            let (ledger, stream, stop, options) =
                (ledger.clone(), stream.to_owned(), Arc::clone(&stop), options.clone());
            tasks.push(connections.runtime.spawn(async move {
                let publisher = Publisher::new(id)
                    .payload(options.size)
                    .rate(options.rate)
                    .ack_timeout(options.ack_timeout)
                    .give_up(options.give_up);
                let subject = |n: u64| format!("{}.{}", options.prefix, n % options.subjects);
                publisher.run(&client, &stream, &ledger, subject, &Until::stopped(stop)).await
            }));
        }
        Ok(Load { stop, connections, tasks })
    }

    /// Stops publishing, waits for the messages in flight, and returns each publisher's result.
    ///
    /// # Errors
    /// If a publisher failed.
    pub async fn finish(self) -> anyhow::Result<Vec<Published>> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for task in self.tasks {
            all.push(task.await??);
        }
        drop(self.connections);
        Ok(all)
    }
}

/// A thread for the publishers' connections, which close when it ends. That keeps messages that a disconnected client
/// has buffered from reaching a server that starts later.
struct Connections {
    runtime: Handle,
    end: Option<(oneshot::Sender<()>, thread::JoinHandle<()>)>,
}

impl Connections {
    fn new() -> std::io::Result<Connections> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (end, ended) = oneshot::channel();
        let thread = thread::spawn(move || drop(runtime.block_on(ended)));
        Ok(Connections { runtime: handle, end: Some((end, thread)) })
    }
}

impl Drop for Connections {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.end.take() {
            drop(end);
            let _ended = thread.join();
        }
    }
}

/// The longest time that any publisher went without an acknowledgement.
pub fn longest_gap(published: &[Published]) -> Duration {
    published.iter().map(|run| run.longest_gap).max().unwrap_or_default()
}
