//! What the applications share: a stream, and a publisher that retries each numbered message until it is acknowledged.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use async_nats::jetstream::stream::{Config, Stream};
use async_nats::{Client, HeaderMap, jetstream};
use futures::future::LocalBoxFuture;
use headwater_cluster_tests::{Cluster, Durable, noise};
use serde::Deserialize;
use tokio::task::JoinHandle;

use super::{NODES, TIMEOUT};
use crate::sleep;

const PUBLISH_EVERY_MS: u64 = 150;
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);
/// Sent as a header, because a counter's messages have no payload.
const PADDING_BYTES: usize = 60_000;

/// A ledger that client tasks write and the test reads.
#[derive(Default)]
pub(super) struct Shared<T>(Mutex<T>);

impl<T> Shared<T> {
    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().expect("no client task panics")
    }
}

pub(super) trait Application {
    /// Compares the final state with the ledger. It is retried until it succeeds or times out.
    fn check<'a>(&'a self, outcome: &'a Outcome) -> LocalBoxFuture<'a, anyhow::Result<()>>;

    /// How many messages its workers have handled, if it has workers.
    fn consumed(&self) -> Option<usize> {
        None
    }

    /// The leader died at `_at`, and all it sent has arrived. Fails if the fault found no work in progress.
    fn leader_died(&self, _at: Instant) -> anyhow::Result<()> {
        Ok(())
    }
}

pub(super) struct Publish {
    pub(super) subject: String,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) payload: String,
}

#[derive(Clone, Deserialize)]
pub(super) struct PubAck {
    pub(super) seq: u64,
    /// A counter's new value.
    pub(super) val: Option<String>,
    error: Option<serde_json::Value>,
}

#[derive(Default)]
pub(super) struct Publisher {
    /// Indexed by message number. Message `acks.len()` may be in flight.
    pub(super) acks: Vec<PubAck>,
    pub(super) stopped: bool,
    padded: bool,
    started: bool,
    retries: usize,
    last_error: String,
}

/// A stream after its publisher has stopped.
pub(super) struct Outcome {
    pub(super) stream: Stream,
    pub(super) acks: Vec<PubAck>,
    /// The first message that no fault was allowed to lose.
    pub(super) first_promised: usize,
}

impl Outcome {
    pub(super) fn promised(&self) -> std::ops::Range<usize> {
        self.first_promised..self.acks.len()
    }

    pub(super) fn is_lossless(&self) -> bool {
        self.first_promised == 0
    }
}

/// Creates the applications of one durability setting.
pub(super) struct Setup<'a> {
    pub(super) cluster: &'a mut Cluster,
    /// One client for each node.
    pub(super) clients: Vec<Client>,
    durable: Durable,
}

impl<'a> Setup<'a> {
    pub(super) async fn new(cluster: &'a mut Cluster, durable: Durable) -> anyhow::Result<Self> {
        let mut clients = Vec::new();
        for node in 0..NODES {
            clients.push(cluster.client(node).await?);
        }
        Ok(Self { cluster, clients, durable })
    }

    /// Creates a stream on `<name>.>`, and returns its name.
    pub(super) async fn stream(&mut self, prefix: &str, edit: impl FnOnce(&mut Config)) -> anyhow::Result<String> {
        let Durable { mode, async_flush, replicas } = self.durable;
        let name = format!("{prefix}-{}-{}-R{replicas}", mode.name(), if async_flush { "async" } else { "sync" });
        let mut config = Cluster::durable_config(&name, self.durable);
        edit(&mut config);
        Box::pin(self.cluster.create_stream(config)).await.with_context(|| name.clone())?;
        Ok(name)
    }

    /// Once started, the workload publishes `message(stream, 0)`, `message(stream, 1)` and so on.
    pub(super) async fn publish(
        &self,
        stream: String,
        publisher: Arc<Shared<Publisher>>,
        application: impl Application + 'static,
        message: impl Fn(&str, usize) -> Publish + Send + 'static,
    ) -> anyhow::Result<Workload> {
        let (client, ledger, name) = (self.cluster.any_client().await?, Arc::clone(&publisher), stream.clone());
        let task = tokio::spawn(async move {
            while !ledger.lock().started {
                sleep(PUBLISH_EVERY_MS).await;
            }
            for number in (0..).take_while(|_| !ledger.lock().stopped) {
                let message = message(&name, number);
                publish_until_acknowledged(&client, &ledger, number, &message).await;
                sleep(PUBLISH_EVERY_MS).await;
            }
        });
        let application = Box::new(application);
        Ok(Workload { stream, durable: self.durable, application, publisher, task, first_promised: 0 })
    }
}

async fn publish_until_acknowledged(client: &Client, ledger: &Shared<Publisher>, number: usize, message: &Publish) {
    let mut headers = HeaderMap::new();
    headers.insert("Nats-Msg-Id", number.to_string());
    for (name, value) in &message.headers {
        headers.insert(*name, value.as_str());
    }
    if ledger.lock().padded {
        let padding: String = noise(0, PADDING_BYTES).iter().map(|byte| char::from(b'a' + byte % 26)).collect();
        headers.insert("Padding", padding);
    }
    loop {
        match publish_once(client, message, headers.clone()).await {
            Ok(ack) => return ledger.lock().acks.push(ack),
            Err(error) => {
                let mut ledger = ledger.lock();
                ledger.retries += 1;
                ledger.last_error = format!("{error:#}");
            }
        }
        sleep(PUBLISH_EVERY_MS).await;
    }
}

async fn publish_once(client: &Client, message: &Publish, headers: HeaderMap) -> anyhow::Result<PubAck> {
    let request = client.request_with_headers(message.subject.clone(), headers, message.payload.clone().into());
    let reply = tokio::time::timeout(PUBLISH_TIMEOUT, request).await??;
    let ack: PubAck = serde_json::from_slice(&reply.payload).with_context(|| format!("{:?}", reply.payload))?;
    ensure!(ack.error.is_none(), "{:?}", reply.payload);
    Ok(ack)
}

/// A running application.
pub(super) struct Workload {
    pub(super) stream: String,
    pub(super) durable: Durable,
    pub(super) application: Box<dyn Application>,
    publisher: Arc<Shared<Publisher>>,
    task: JoinHandle<()>,
    first_promised: usize,
}

impl Workload {
    pub(super) fn published(&self) -> usize {
        self.publisher.lock().acks.len()
    }

    pub(super) fn retries(&self) -> usize {
        self.publisher.lock().retries
    }

    pub(super) fn last_error(&self) -> String {
        self.publisher.lock().last_error.clone()
    }

    pub(super) fn allow_loss_so_far(&mut self) {
        self.first_promised = self.published();
    }

    pub(super) fn start(&self) {
        self.publisher.lock().started = true;
    }

    pub(super) fn set_padded(&self, padded: bool) {
        self.publisher.lock().padded = padded;
    }

    pub(super) fn stop(&self) {
        self.publisher.lock().stopped = true;
    }

    /// Waits until the stream and its consumers match the ledger.
    pub(super) async fn verify(&self, context: &jetstream::Context) -> anyhow::Result<()> {
        let started = Instant::now();
        while let Err(error) = self.check(context).await {
            ensure!(started.elapsed() < TIMEOUT, "{}: {error:#}", self.stream);
            sleep(500).await;
        }
        Ok(())
    }

    async fn check(&self, context: &jetstream::Context) -> anyhow::Result<()> {
        ensure!(self.task.is_finished(), "the last publish is not acknowledged: {}", self.last_error());
        let acks = self.publisher.lock().acks.clone();
        ensure!(acks.len() > self.first_promised, "nothing was published after the last fault");
        ensure!(acks[self.first_promised..].is_sorted_by(|a, b| a.seq < b.seq), "a sequence was reused");
        let stream = context.get_stream(&self.stream).await?;
        self.application.check(&Outcome { stream, acks, first_promised: self.first_promised }).await
    }
}
