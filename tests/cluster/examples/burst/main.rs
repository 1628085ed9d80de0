//! `make burst`: a publisher's ack latency while others send bursts to the same stream, for nats-server and for
//! Headwater in each sync mode. It prints a table and asserts nothing. `DISK_MB=150` limits the disk to that many
//! megabytes a second for all nodes together.

mod slow_disk;

use std::io::Write as _;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use async_nats::jetstream;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use headwater_cluster_tests::{Cluster, Server};

const STREAM: &str = "BURST";
/// The pause between two messages of the measured publisher.
const PROBE_EVERY: Duration = Duration::from_millis(2);
const PROBE_BYTES: usize = 128;
const PHASE: Duration = Duration::from_secs(10);
/// The message size of the bursts, which total 20 MB a second.
const BURST_BYTES: usize = 1024;
const BURST_IN_FLIGHT: usize = 1000;
/// The period and message count of small and of large bursts. Each is sent as fast as the server takes it.
const SMALL: (Duration, usize) = (Duration::from_millis(10), 200);
const LARGE: (Duration, usize) = (Duration::from_secs(1), 20_000);

/// Name, and `headwater.sync_mode`, or `None` for nats-server.
const ROWS: [(&str, Option<&str>); 4] = [
    ("nats-server, defaults", None),
    ("Headwater, noWait", Some("noWait")),
    ("Headwater, interval 1s", Some("interval")),
    ("Headwater, always", Some("always")),
];

/// Sends a message every [`PROBE_EVERY`] without waiting for the previous ack. Returns the ack latencies, sorted.
async fn probe(context: &jetstream::Context) -> anyhow::Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    let mut acks = stream::FuturesUnordered::new();
    let mut tick = tokio::time::interval(PROBE_EVERY);
    let end = Instant::now() + PHASE;
    while Instant::now() < end || !acks.is_empty() {
        tokio::select! {
            Some(latency) = acks.next() => latencies.push(latency),
            _ = tick.tick(), if Instant::now() < end => acks.push(async {
                let sent = Instant::now();
                context.publish(format!("{STREAM}.probe"), vec![0; PROBE_BYTES].into()).await?.await?;
                anyhow::Ok(sent.elapsed())
            }),
        }
    }
    let mut latencies: Vec<Duration> = latencies.into_iter().collect::<anyhow::Result<_>>()?;
    latencies.sort_unstable();
    Ok(latencies)
}

/// Incompressible bytes.
fn noise() -> Bytes {
    let mut state = 1_u64;
    let next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    std::iter::repeat_with(next).take(BURST_BYTES).collect()
}

async fn bursts(servers: Vec<String>, (every, messages): (Duration, usize)) -> anyhow::Result<()> {
    let context = jetstream::new(async_nats::connect(servers).await?);
    let payload = noise();
    let mut tick = tokio::time::interval(every);
    let end = Instant::now() + PHASE;
    while Instant::now() < end {
        tick.tick().await;
        let one = |_| async {
            context.publish(format!("{STREAM}.burst"), payload.clone()).await?.await?;
            anyhow::Ok(())
        };
        let mut all = stream::iter(0..messages).map(one).buffer_unordered(BURST_IN_FLIGHT);
        while let Some(done) = all.next().await {
            done?;
        }
    }
    Ok(())
}

fn percentile_ms(latencies: &[Duration], part: f64) -> String {
    let at = ((latencies.len() as f64 * part) as usize).min(latencies.len().saturating_sub(1));
    latencies.get(at).map_or_else(String::new, |latency| format!("{:.1}", latency.as_secs_f64() * 1e3))
}

async fn row(mode: Option<&str>) -> anyhow::Result<Vec<Vec<Duration>>> {
    let server = match mode {
        Some(_) => Server::find()?,
        None => Server::NatsServer(PathBuf::from(
            std::env::var_os("NATS_SERVER_BIN").context("NATS_SERVER_BIN names no nats-server")?,
        )),
    };
    let mut cluster = Cluster::prepare_of(server, false, 3)?;
    cluster.start_all().await?;
    let mut config = Cluster::stream_config(STREAM, 3);
    if let Some(mode) = mode {
        config.metadata.insert("headwater.sync_mode".into(), mode.into());
    }
    if mode == Some("interval") {
        config.metadata.insert("headwater.sync_interval".into(), "1s".into());
    }
    cluster.create_stream(config).await?;
    cluster.wait_replicas(STREAM).await?;
    let mut latencies = vec![probe(&cluster.jetstream().await?).await?];
    for burst in [SMALL, LARGE] {
        let servers = cluster.urls();
        // The bursts get their own thread, so that the client does not delay the probes.
        let others = thread::spawn(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(bursts(servers, burst))
        });
        latencies.push(probe(&cluster.jetstream().await?).await?);
        others.join().map_err(|_| anyhow!("it panicked")).flatten().context("the burst")?;
    }
    Ok(latencies)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    if let Some(megabytes) = std::env::var_os("DISK_MB").filter(|given| !given.is_empty()) {
        let megabytes = megabytes.to_string_lossy().parse().context("DISK_MB is a number of megabytes a second")?;
        slow_disk::limit(&std::env::temp_dir(), megabytes)?;
    }
    let mut out = std::io::stdout();
    let columns = ["alone", "200 KB each 10 ms", "20 MB each second"];
    writeln!(out, "{:<26}{}", "ack latency in ms", columns.map(|name| format!(" {name:^26}")).concat())?;
    writeln!(out, "{:<26}{}", "", format!(" {:>8} {:>8} {:>8}", "p50", "p99", "max").repeat(columns.len()))?;
    for (name, mode) in ROWS {
        // Flushes what the previous row wrote, so that it does not slow this one.
        std::process::Command::new("sync").status()?;
        let latencies = row(mode).await.context(name)?;
        let part = |latencies: &Vec<_>| {
            [0.5, 0.99, 1.0].map(|part| format!(" {:>8}", percentile_ms(latencies, part))).concat()
        };
        writeln!(out, "{name:<26}{}", latencies.iter().map(part).collect::<String>())?;
    }
    Ok(())
}
