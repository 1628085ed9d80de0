//! `headwater demo`: kills two nodes of a stream under load, changes its durability, and then audits every message.

mod live;
mod load;

use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use async_nats::Client;
use headwater_admin::lists::capped;
use headwater_audit::{Ledger, Report, Verifier, Way};
use headwater_crds::ReplicaRole;
use headwater_manifest::File;
use headwater_plan::ACCOUNT;

use self::live::{Live, grouped};
use self::load::{DEFAULT_MESSAGES, Load, connect_only};
use super::dev::keeper::Keeper;
use super::dev::manifests::Manifests;
use super::dev::{members, reconciler, wait_until_ready};
use super::local::{LocalCluster, free_base_port};
use super::recovery::{self, Seen};
use crate::cli::planner::{AdminClient, Member};
use headwater_server::boot::stop_signal;

/// Not `examples/orders.yaml`, which the quickstart has its readers edit.
const MANIFEST: &str = "\
apiVersion: headwater.dev/v1alpha1
kind: Stream
metadata:
  name: orders
spec:
  name: ORDERS
  subjects: [orders.>]
  replicas: 3
  allowDirect: true
  allowAsyncFlush: true
  syncMode: always
";
const MANIFEST_NAME: &str = "a manifest for the stream ORDERS";
/// The line of the manifest that the demo edits, before and after.
const FLIP: (&str, &str) = ("allowAsyncFlush: true", "allowAsyncFlush: false");
const STREAM: &str = "ORDERS";
const PREFIX: &str = "orders";
const NODES: u16 = 3;
/// Single gets would cost a round trip per message and node. These two ways read the same in a fraction of the time.
const READ_WAYS: [Way; 2] = [Way::DirectBatch, Way::Consumer];

/// How often the nodes are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a manifest may take to be applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the load, with both crashes, may take for each `DEFAULT_MESSAGES` or part of it.
const LOAD_TIMEOUT: Duration = Duration::from_secs(50);
/// How long a killed node stays down.
const DOWNTIME: Duration = Duration::from_millis(2_500);
/// How long the replicas may take to converge after publishing has stopped.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Exit code after Ctrl-C, by the convention of shells.
const INTERRUPTED: u8 = 130;

/// Arguments of `headwater demo`.
#[derive(clap::Args)]
pub(crate) struct DemoArgs {
    /// Minimum number of messages; publishing continues until both killed nodes have recovered
    #[arg(long, value_name = "N", default_value_t = DEFAULT_MESSAGES)]
    #[arg(value_parser = clap::value_parser!(u64).range(1_000..=2_000_000))]
    msgs: u64,
    /// Print the result as JSON, and the events on standard error
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: DemoArgs) -> anyhow::Result<ExitCode> {
    let stop = stop_signal()?;
    let started = Instant::now();
    let dir = std::env::temp_dir().join(format!("headwater-demo-{}", std::process::id()));
    std::fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let mut cluster = LocalCluster::new(NODES, free_base_port(NODES)?, &dir, true)?;
    let mut live = Live::new(args.json);

    let outcome = tokio::select! {
        outcome = run_scenario(&mut cluster, &mut live, args.msgs) => Some(outcome),
        () = stop.cancelled() => None,
    };
    live.clear();
    cluster.stop(STOP_TIMEOUT).await;
    let code = match outcome {
        None => {
            live.say("interrupted");
            ExitCode::from(INTERRUPTED)
        }
        Some(Err(error)) => {
            live.say(&format!("\nfailed: {error:#}"));
            ExitCode::FAILURE
        }
        Some(Ok(report)) if args.json => conclude_as_json(&report, started),
        Some(Ok(report)) => conclude(&report, started),
    };
    clean_up(&dir, code != ExitCode::FAILURE);
    Ok(code)
}

fn conclude(report: &Report, started: Instant) -> ExitCode {
    println!();
    println!("  acked       {}", grouped(report.confirmed));
    println!("  lost        {}", report.lost);
    println!("  duplicated  {}", report.duplicated);
    println!("  reordered   {}", report.reordered);
    println!("  seconds     {:.1}", started.elapsed().as_secs_f64());
    if report.is_clean() {
        return ExitCode::SUCCESS;
    }
    println!("\nfailed: the audit found");
    for finding in capped(&report.findings, super::LISTED_MAX) {
        println!("  {finding}");
    }
    ExitCode::FAILURE
}

fn conclude_as_json(report: &Report, started: Instant) -> ExitCode {
    let findings: Vec<String> = report.findings.iter().map(ToString::to_string).collect();
    let result = serde_json::json!({
        "acknowledged": report.confirmed, "lost": report.lost, "duplicated": report.duplicated,
        "reordered": report.reordered, "elapsed_ms": started.elapsed().as_millis(), "findings": findings,
    });
    println!("{result}");
    if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn clean_up(dir: &Path, remove: bool) {
    if !remove {
        eprintln!("\nthe nodes' data and logs are in {}", dir.display());
    } else if let Err(error) = std::fs::remove_dir_all(dir) {
        eprintln!("{} could not be removed: {error}", dir.display());
    }
}

/// Runs the whole demo. `Err` means that it did not get as far as the audit.
async fn run_scenario(cluster: &mut LocalCluster, live: &mut Live, msgs: u64) -> anyhow::Result<Report> {
    let client = AdminClient::new(None)?;
    cluster.start()?;
    wait_until_ready(cluster, &client).await?;
    let clients: Vec<String> = cluster.nodes.iter().map(super::local::LocalNode::client_url).collect();
    live.say(&format!("three nodes: {}", clients.join(" ")));

    live.say(&format!("\napplying {MANIFEST_NAME}"));
    let mut keeper = Keeper::new(reconciler(cluster, &client, "headwater-demo"));
    apply(&mut keeper, MANIFEST, live).await?;

    live.say(&format!("\npublishing at least {} messages of 128 bytes; two nodes are killed meanwhile", grouped(msgs)));
    let ledger = Ledger::new();
    let load = Load::start(&clients, STREAM, PREFIX, msgs, &ledger).await?;
    live.start(msgs, "acknowledged");
    let mut crashes = Crashes { cluster, live, client: &client, ledger: &ledger, load: &load, msgs };
    let load_timeout = LOAD_TIMEOUT * u32::try_from(msgs.div_ceil(DEFAULT_MESSAGES))?;
    tokio::time::timeout(load_timeout, crashes.run()).await.map_err(|_| {
        anyhow::anyhow!(
            "the load did not finish in {} s: {} acknowledged",
            load_timeout.as_secs(),
            grouped(ledger.confirmed())
        )
    })??;
    let sum = tokio::time::timeout(LOAD_TIMEOUT, load.finish()).await.context("the publishers did not finish")??;
    live.clear();
    live.say(&format!(
        "{} acknowledged, {} retries after the crashes, {} without an answer, {} refused; writes stalled for {:.1} s at most",
        grouped(ledger.confirmed()),
        grouped(sum.retries),
        sum.unknown,
        sum.refused,
        sum.longest_gap.as_secs_f64(),
    ));

    live.say(&format!("\nediting the manifest: {} (replica by replica, the leader last)", FLIP.1));
    let flipped = MANIFEST.replacen(FLIP.0, FLIP.1, 1);
    apply(&mut keeper, &flipped, live).await?;
    let seen = settled(&client, &members(cluster)).await?;
    live.say(&format!("\n{}{}", recovery::render(&seen, Some(STREAM)), recovery::LEGEND.trim_end()));
    check_rollout(&seen)?;

    live.say("\nreading every acknowledged message back from each node, with direct gets and a consumer");
    let mut nodes = Vec::new();
    for node in &cluster.nodes {
        nodes.push((node.name.clone(), connect_only(&node.client_url()).await?));
    }
    let report = read_back(&nodes, &ledger, live).await?;
    live.say(&format!(
        "{} messages read in {} passes, {:.1} s",
        grouped(report.read),
        report.views.len(),
        report.seconds
    ));
    Ok(report)
}

/// Audits the stream through every node. Its progress is the number of messages that the connections have received.
async fn read_back(nodes: &[(String, Client)], ledger: &Ledger, live: &mut Live) -> anyhow::Result<Report> {
    let verifier = Verifier::new().ways(&READ_WAYS);
    let mut audit = Box::pin(verifier.verify(nodes, STREAM, ledger));
    live.start(ledger.confirmed() * (nodes.len() * READ_WAYS.len()) as u64, "read");
    loop {
        if let Ok(report) = tokio::time::timeout(POLL_INTERVAL, &mut audit).await {
            live.clear();
            return Ok(report?);
        }
        let received = nodes.iter().map(|(_, client)| client.statistics().in_messages.load(Ordering::Relaxed));
        live.draw(received.sum(), String::new(), Vec::new());
    }
}

/// Applies a manifest with the planner, and prints its progress.
async fn apply(keeper: &mut Keeper, manifest: &str, live: &Live) -> anyhow::Result<()> {
    let mut manifests = Manifests::default();
    manifests.read(&File { name: MANIFEST_NAME.to_owned(), content: Ok(manifest.into()) });
    if let Some(remark) = manifests.remarks.into_iter().find(|r| r.is_error) {
        bail!("{remark}");
    }
    keeper.set(manifests.streams);
    let deadline = Instant::now() + APPLY_TIMEOUT;
    let mut last = String::new();
    loop {
        for line in keeper.reconcile().await {
            live.say(&format!("  {line}"));
            last = line;
        }
        if keeper.is_done() {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "the manifest was not applied after {} s; last: {last}",
            APPLY_TIMEOUT.as_secs()
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every replica has applied every committed entry, and returns their reports.
async fn settled(client: &AdminClient, members: &[Member]) -> anyhow::Result<Vec<Seen>> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let seen = recovery::poll(client, members).await;
        let mut applied = seen.iter().map(|node| {
            let group = node.report.as_ref().ok()?.stream(ACCOUNT, STREAM)?;
            Some((group.watermarks.applied, group.watermarks.applied == group.watermarks.committed))
        });
        let first = applied.next().flatten();
        if recovery::is_recovered(&seen, STREAM) && first.is_some_and(|f| f.1) && applied.all(|a| a == first) {
            return Ok(seen);
        }
        if Instant::now() >= deadline {
            bail!(
                "the replicas are not equal after {} s:\n{}",
                SETTLE_TIMEOUT.as_secs(),
                recovery::render(&seen, Some(STREAM))
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks that every replica has turned async flush off, and that the group promises so.
fn check_rollout(seen: &[Seen]) -> anyhow::Result<()> {
    for node in seen {
        let report = node.report.as_ref().map_err(|why| anyhow::anyhow!("{} does not answer: {why}", node.name))?;
        let group = report.stream(ACCOUNT, STREAM).with_context(|| format!("{} has no replica", node.name))?;
        ensure!(
            !group.effective.allow_async_flush && !group.promise.allow_async_flush,
            "the rollout is not complete: {} is {}, the promise is {}",
            node.name,
            group.effective,
            group.promise
        );
    }
    Ok(())
}

/// The part of the demo in which nodes are killed under load.
struct Crashes<'a> {
    cluster: &'a mut LocalCluster,
    live: &'a mut Live,
    client: &'a AdminClient,
    ledger: &'a Ledger,
    load: &'a Load,
    msgs: u64,
}

impl Crashes<'_> {
    /// Kills a follower and then the leader. Returns once both have recovered and `msgs` messages are acknowledged.
    async fn run(&mut self) -> anyhow::Result<()> {
        self.reach(self.msgs / 5).await?;
        let follower = self.find(ReplicaRole::Follower).await?;
        self.crash(follower, "a follower").await?;
        self.reach(self.msgs / 2).await?;
        let leader = self.find(ReplicaRole::Leader).await?;
        self.crash(leader, "the leader").await?;
        self.reach(self.msgs).await
    }

    /// Waits until this many messages are acknowledged.
    async fn reach(&mut self, acknowledged: u64) -> anyhow::Result<()> {
        while self.ledger.confirmed() < acknowledged {
            self.check_running()?;
            self.draw(None);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Index of a node whose replica has this role.
    async fn find(&mut self, role: ReplicaRole) -> anyhow::Result<usize> {
        loop {
            let seen = recovery::poll(self.client, &members(self.cluster)).await;
            let found = seen.iter().position(|node| {
                let group = node.report.as_ref().ok().and_then(|r| r.stream(ACCOUNT, STREAM));
                group.is_some_and(|g| g.role == role)
            });
            if let Some(i) = found {
                return Ok(i);
            }
            self.check_running()?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn crash(&mut self, i: usize, role: &str) -> anyhow::Result<()> {
        let name = self.cluster.nodes[i].name.clone();
        let count = grouped(self.ledger.confirmed());
        self.cluster.kill9(i).with_context(|| format!("cannot kill {name}"))?;
        self.live.say(&format!("kill -9 {name}, {role}, at {count} acknowledged"));
        let back = Instant::now() + DOWNTIME;
        while Instant::now() < back {
            self.check_running()?;
            self.draw(None);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.cluster.start_node(i)?;
        let restarted = Instant::now();
        self.live.say(&format!("{name} restarted"));
        loop {
            self.check_running()?;
            let seen = recovery::poll(self.client, &members(self.cluster)).await;
            self.draw(Some(&seen));
            if recovery::is_recovered(&seen, STREAM) {
                let count = grouped(self.ledger.confirmed());
                let seconds = restarted.elapsed().as_secs_f64();
                self.live.say(&format!("{name} has recovered after {seconds:.1} s, at {count} acknowledged"));
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if a node or a publisher has exited on its own.
    fn check_running(&mut self) -> anyhow::Result<()> {
        if let Some((name, status)) = self.cluster.ended().into_iter().next() {
            bail!("node {name} exited unexpectedly: {status}");
        }
        ensure!(!self.load.has_ended(), "a publisher ended before the load was over");
        Ok(())
    }

    fn draw(&mut self, seen: Option<&[Seen]>) {
        let (table, states) = seen.map(|seen| (recovery::render(seen, Some(STREAM)), states(seen))).unwrap_or_default();
        self.live.draw(self.ledger.confirmed(), table, states);
    }
}

/// One line for each replica, without the indexes that change all the time.
fn states(seen: &[Seen]) -> Vec<String> {
    let state = |node: &Seen| match node.report.as_ref().map(|report| report.stream(ACCOUNT, STREAM)) {
        Ok(Some(group)) => format!("{}, {}", recovery::role(group.role), group.phase.as_str()),
        Ok(None) | Err(_) => "unavailable".to_owned(),
    };
    seen.iter().map(|node| format!("{}: {}", node.name, state(node))).collect()
}
