//! `headwater-audit keep`: publishers that run while a test disrupts the cluster, and audit the stream on request.
//!
//! Each line of standard input is a command, and each line of standard output is a reply in JSON:
//!
//! | command | action | reply |
//! |---|---|---|
//! | `publish` | starts or resumes publishing | `{}` |
//! | `rest` | stops publishing, and waits until every message sent has an outcome | a [`Summary`] |
//! | `audit A,B,C` | reads the stream back from these servers; not while publishing | a [`headwater_audit::Report`] |
//!
//! The reply to a failed command is `{"error": "…"}`, and the ledger is kept. The program exits at the end of its
//! input.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail};
use async_nats::{Client, ConnectOptions};
use clap::Args;
use headwater_audit::{Ledger, Published, Publisher, PublisherError, Until, Verifier, Way};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

/// How long a publisher waits for an ack before it resends the message under the same id.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A client reconnects to another server after twice this long without a reply.
const PING_EVERY: Duration = Duration::from_secs(1);

#[derive(Args)]
pub(crate) struct KeepArgs {
    /// Servers to publish through, comma-separated; the others are discovered from them
    #[arg(long, default_value = "nats://127.0.0.1:4222", value_delimiter = ',')]
    servers: Vec<String>,
    /// The stream
    #[arg(long)]
    stream: String,
    /// Subject to publish to; `{n}` becomes the message's number modulo 16
    #[arg(long)]
    subject: String,
    /// Publishers, each on its own connection
    #[arg(long, default_value_t = 2)]
    publishers: u32,
    /// Messages per second for each publisher
    #[arg(long, default_value_t = 50.0)]
    rate: f64,
    /// Messages that the stream keeps of each subject; default: all
    #[arg(long)]
    history: Option<usize>,
}

/// What happened between `publish` and `rest`, over all publishers.
#[derive(Debug, Default, Serialize)]
struct Summary {
    confirmed: u64,
    refused: u64,
    /// Messages that got no answer within 60 s.
    unknown: u64,
    retries: u64,
    /// The longest time that a publisher went without an acknowledgement, in seconds.
    longest_gap: f64,
    seconds: f64,
}

/// The ledger and the publishers that write it.
struct Keeper {
    args: KeepArgs,
    ledger: Ledger,
    /// Empty until the first `publish`.
    clients: Vec<Client>,
    stop: Arc<AtomicBool>,
    publishers: Vec<JoinHandle<Result<Published, PublisherError>>>,
}

/// Executes commands until standard input ends.
///
/// # Errors
/// If reading standard input or writing standard output fails.
pub(crate) async fn keep(args: KeepArgs) -> anyhow::Result<ExitCode> {
    let mut keeper =
        Keeper { args, ledger: Ledger::new(), clients: Vec::new(), stop: Arc::default(), publishers: Vec::new() };
    loop {
        // Reading a terminal or pipe blocks, and the publishers run on this thread.
        let line = tokio::task::spawn_blocking(|| io::stdin().lines().next().transpose()).await??;
        let Some(line) = line else { return Ok(ExitCode::SUCCESS) };
        let answer = keeper.execute(line.trim()).await.unwrap_or_else(|why| json!({ "error": format!("{why:#}") }));
        writeln!(io::stdout(), "{answer}")?;
    }
}

impl Keeper {
    async fn execute(&mut self, command: &str) -> anyhow::Result<Value> {
        match command.split_once(' ').unwrap_or((command, "")) {
            ("publish", "") => self.publish().await.map(|()| json!({})),
            ("rest", "") => Ok(serde_json::to_value(self.stop_publishing().await?)?),
            ("audit", servers) if !servers.is_empty() => self.audit(servers).await,
            _ => bail!("{command:?} is not a command; the commands are: publish, rest, audit SERVER,SERVER"),
        }
    }

    async fn publish(&mut self) -> anyhow::Result<()> {
        if !self.publishers.is_empty() {
            bail!("already publishing");
        }
        let Self { args, ledger, clients, .. } = self;
        while clients.len() < args.publishers as usize {
            let options = ConnectOptions::new().connection_timeout(CONNECT_TIMEOUT).ping_interval(PING_EVERY);
            let client = options.connect(&args.servers).await;
            clients.push(client.with_context(|| format!("connecting to {}", args.servers.join(", ")))?);
        }
        self.stop = Arc::default();
        for (id, client) in (1..).zip(clients.iter().cloned()) {
            let publisher = Publisher::new(id).rate(args.rate).ack_timeout(ACK_TIMEOUT);
            let (stream, subject) = (args.stream.clone(), args.subject.clone());
            let (ledger, until) = (ledger.clone(), Until::stopped(Arc::clone(&self.stop)));
            self.publishers.push(tokio::spawn(async move {
                let subject = |n: u64| subject.replace("{n}", &(n % 16).to_string());
                publisher.run(&client, &stream, &ledger, subject, &until).await
            }));
        }
        Ok(())
    }

    async fn stop_publishing(&mut self) -> anyhow::Result<Summary> {
        if self.publishers.is_empty() {
            bail!("not publishing");
        }
        self.stop.store(true, Ordering::Relaxed);
        let mut sum = Summary::default();
        for task in std::mem::take(&mut self.publishers) {
            let run = task.await.context("a publisher panicked")??;
            sum.confirmed += run.confirmed;
            sum.refused += run.refused;
            sum.unknown += run.unknown;
            sum.retries += run.retries;
            sum.longest_gap = sum.longest_gap.max(run.longest_gap.as_secs_f64());
            sum.seconds = sum.seconds.max(run.elapsed.as_secs_f64());
        }
        Ok(sum)
    }

    async fn audit(&self, servers: &str) -> anyhow::Result<Value> {
        if !self.publishers.is_empty() {
            bail!("still publishing: send `rest` before `audit`");
        }
        let mut nodes = Vec::new();
        for server in servers.split(',') {
            let options = ConnectOptions::new().connection_timeout(CONNECT_TIMEOUT).ignore_discovered_servers();
            let client = options.connect(server).await.with_context(|| format!("connecting to {server}"))?;
            nodes.push((server.to_owned(), client));
        }
        let mut verifier = Verifier::new().ways(&[Way::DirectBatch, Way::Consumer]);
        if let Some(history) = self.args.history {
            verifier = verifier.keeping(history);
        }
        Ok(serde_json::to_value(verifier.verify(&nodes, &self.args.stream, &self.ledger).await?)?)
    }
}
