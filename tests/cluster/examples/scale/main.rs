//! `make scale`: the cost of many streams, subjects, consumers and connections, and of much data. The parts run one
//! after the other on local nodes. It prints figures and asserts nothing.

mod client;
mod usage;

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use async_nats::jetstream::{self, consumer::pull, stream::Config};
use client::{Outcome, Plan};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use headwater_cluster_tests::Cluster;
use usage::Usage;

const IDLE_TIME: Duration = Duration::from_secs(20);

fn say(line: &str) -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}

fn number(name: &str, default: u64) -> anyhow::Result<u64> {
    std::env::var(name).map_or(Ok(default), |text| text.parse().with_context(|| format!("{name}={text}")))
}

fn config(name: &str, replicas: usize, mode: &str) -> Config {
    let mut config = Cluster::stream_config(name, replicas);
    config.metadata.insert("headwater.sync_mode".into(), mode.into());
    if mode == "interval" {
        config.metadata.insert("headwater.sync_interval".into(), "2m".into());
    }
    config
}

/// The address of the node that leads `name`.
async fn leader(cluster: &mut Cluster, name: &str) -> anyhow::Result<String> {
    let leader = cluster.leader_of(name).await?;
    Ok(cluster.nodes()[leader].url().trim_start_matches("nats://").to_owned())
}

fn latencies(outcome: &Outcome) -> String {
    format!(
        "{:.0} msg/s, acknowledged after {:.1} ms (p50), {:.1} (p99), {:.1} (p99.9)",
        outcome.rate(),
        outcome.latency_ms(0.5),
        outcome.latency_ms(0.99),
        outcome.latency_ms(0.999)
    )
}

async fn fresh(nodes: usize) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::prepare(nodes)?;
    cluster.start_all().await?;
    Ok(cluster)
}

/// Creates R3 streams, and reports what they cost while idle.
async fn idle(count: u64) -> anyhow::Result<Cluster> {
    let cluster = fresh(3).await?;
    let (started, empty) = (Instant::now(), Usage::of(&cluster)?);
    let context = cluster.jetstream().await?;
    let create = |i| {
        let context = &context;
        async move { context.create_stream(config(&format!("S{i}"), 3, "always")).await.map(drop) }
    };
    stream::iter((0..count).map(create)).buffer_unordered(32).try_collect::<()>().await?;
    let took = started.elapsed();
    tokio::time::sleep(2 * IDLE_TIME).await;
    let before = Usage::of(&cluster)?;
    tokio::time::sleep(IDLE_TIME).await;
    let after = Usage::of(&cluster)?;
    say(&format!(
        "{count} idle streams: {:.1} % of a core and {:.0} MiB on the busiest node \
         ({:.0} MiB without streams); created in {:.0} s",
        after.busiest_since(&before),
        after.largest_mib(),
        empty.largest_mib(),
        took.as_secs_f64(),
    ))?;
    Ok(cluster)
}

/// Many streams, each with some messages a second.
async fn streams() -> anyhow::Result<()> {
    let count = number("STREAMS", 1000)?;
    let cluster = idle(count).await?;
    let address = cluster.nodes()[0].url().trim_start_matches("nats://").to_owned();
    for each in [2, 5, 10] {
        let rate = count * each;
        let plan = Plan { messages: rate * 20, rate: Some(rate), window: u64::MAX / 2, size: 128 };
        let before = Usage::of(&cluster)?;
        let outcome =
            client::publish(&address, &plan, |i, out| out.extend_from_slice(format!("S{}.x", i % count).as_bytes()))?;
        let after = Usage::of(&cluster)?;
        let busiest = after.busiest_since(&before);
        say(&format!(
            "  {each} messages a second to each: {}; {busiest:.0} % of a core on the busiest node",
            latencies(&outcome)
        ))?;
    }
    Ok(())
}

/// Measures ack latency at several rates. The last is half of what one connection can publish.
async fn tail() -> anyhow::Result<()> {
    for mode in ["interval", "always"] {
        let mut cluster = fresh(3).await?;
        cluster.create_stream(config("TAIL", 3, mode)).await?;
        cluster.wait_replicas("TAIL").await?;
        let address = leader(&mut cluster, "TAIL").await?;
        let subject = |_, out: &mut Vec<u8>| out.extend_from_slice(b"TAIL.x");
        let plan = Plan { messages: 3_000_000, rate: None, window: 4000, size: 128 };
        let peak = client::publish(&address, &plan, subject)?;
        say(&format!("{mode}, one connection, 4 000 in flight: {}", latencies(&peak)))?;
        let half = (peak.rate() / 2.0) as u64;
        for rate in [100_000, 200_000, half] {
            let plan = Plan { messages: rate * 20, rate: Some(rate), window: u64::MAX / 2, size: 128 };
            say(&format!("  for 20 s: {}", latencies(&client::publish(&address, &plan, subject)?)))?;
        }
    }
    Ok(())
}

/// Publishes the same number of messages to a thousand subjects, and then to one subject each.
async fn subjects() -> anyhow::Result<()> {
    let count = number("SUBJECTS", 10_000_000)?;
    let mut few_rate = 0.0;
    let mut few_memory = 0.0;
    for distinct in [1000, count] {
        let mut cluster = fresh(3).await?;
        cluster.create_stream(config("KEYS", 3, "interval")).await?;
        cluster.wait_replicas("KEYS").await?;
        let address = leader(&mut cluster, "KEYS").await?;
        let before = Usage::of(&cluster)?;
        let subject = |offset: u64| {
            move |i: u64, out: &mut Vec<u8>| {
                // Scattered, as keys are, and each once.
                let key = (offset + i).wrapping_mul(7_368_787) % distinct;
                out.extend_from_slice(format!("KEYS.user.{key:08}").as_bytes());
            }
        };
        let last = count / 10;
        let plan = |messages| Plan { messages, rate: None, window: 4000, size: 16 };
        client::publish(&address, &plan(count - last), subject(0))?;
        let end = client::publish(&address, &plan(last), subject(count - last))?;
        tokio::time::sleep(Duration::from_secs(3)).await;
        let more = Usage::of(&cluster)?.more_than(&before) / 3.0;
        say(&format!(
            "{count} messages to {distinct} subjects: the last tenth {}; {:.0} MiB a node",
            latencies(&end),
            more / 1_048_576.0
        ))?;
        if distinct == 1000 {
            (few_rate, few_memory) = (end.rate(), more);
        } else {
            let each = (more - few_memory) / count as f64;
            say(&format!("  {each:.0} bytes for each subject, {:.0} % of the rate", end.rate() / few_rate * 100.0))?;
        }
    }
    Ok(())
}

/// Consumers that each get every message, while one connection publishes.
async fn consumers() -> anyhow::Result<()> {
    const CONSUMERS: usize = 200;
    const MESSAGES: u64 = 5000;
    let mut cluster = fresh(3).await?;
    cluster.create_stream(config("FAN", 3, "always")).await?;
    cluster.wait_replicas("FAN").await?;
    let address = leader(&mut cluster, "FAN").await?;
    let client = async_nats::connect(format!("nats://{address}")).await?;
    let source = jetstream::new(client).get_stream("FAN").await?;
    let mut readers = Vec::new();
    for n in 0..CONSUMERS {
        let durable = pull::Config { durable_name: Some(format!("c{n}")), ..pull::Config::default() };
        let mut messages = source.create_consumer(durable).await?.messages().await?.take(usize::try_from(MESSAGES)?);
        readers.push(tokio::spawn(async move {
            while let Some(message) = messages.next().await {
                message?.ack().await.map_err(|e| anyhow::anyhow!("{e}"))?;
            }
            anyhow::Ok(())
        }));
    }
    let started = Instant::now();
    let plan = Plan { messages: MESSAGES, rate: Some(250), window: u64::MAX / 2, size: 128 };
    let publisher =
        tokio::task::spawn_blocking(move || client::publish(&address, &plan, |_, out| out.extend_from_slice(b"FAN.x")));
    for reader in readers {
        reader.await??;
    }
    let took = started.elapsed().as_secs_f64();
    let outcome = publisher.await??;
    let delivered = CONSUMERS as f64 * MESSAGES as f64;
    say(&format!(
        "{CONSUMERS} consumers: {delivered:.0} deliveries, each acknowledged, in {took:.1} s ({:.0} a second); publishers meanwhile: {}",
        delivered / took,
        latencies(&outcome)
    ))
}

/// Connections that do nothing, and one that publishes beside them.
async fn connections() -> anyhow::Result<()> {
    const CONNECTIONS: usize = 2000;
    let mut cluster = fresh(3).await?;
    cluster.create_stream(config("CONN", 3, "always")).await?;
    cluster.wait_replicas("CONN").await?;
    let address = leader(&mut cluster, "CONN").await?;
    let before = Usage::of(&cluster)?;
    let mut open = Vec::new();
    for n in 0..CONNECTIONS {
        let mut socket = client::connect(&address)?;
        socket.write_all(format!("SUB idle.{n} 1\r\nPING\r\n").as_bytes())?;
        open.push(socket);
    }
    for socket in &mut open {
        let mut heard = Vec::new();
        while heard.windows(4).filter(|four| four == b"PONG").count() < 2 {
            let mut some = [0; 2048];
            match socket.read(&mut some)? {
                0 => bail!("the server closed a connection"),
                n => heard.extend_from_slice(&some[..n]),
            }
        }
    }
    let more = Usage::of(&cluster)?.more_than(&before);
    let plan = Plan { messages: 100_000, rate: Some(10_000), window: u64::MAX / 2, size: 128 };
    let outcome = client::publish(&address, &plan, |_, out| out.extend_from_slice(b"CONN.x"))?;
    say(&format!(
        "{CONNECTIONS} connections: {:.0} KiB each; beside them {}",
        more / 1024.0 / CONNECTIONS as f64,
        latencies(&outcome)
    ))
}

/// Measures one replica's CPU time per message as the stream grows.
async fn stored() -> anyhow::Result<()> {
    const SIZE: usize = 4096;
    let gigabytes = number("GB", 50)?;
    let mut cluster = fresh(1).await?;
    cluster.create_stream(config("MUCH", 1, "interval")).await?;
    let address = leader(&mut cluster, "MUCH").await?;
    let plan = Plan { messages: 1_000_000_000 / SIZE as u64, rate: None, window: 1000, size: SIZE };
    for gigabyte in 1..=gigabytes {
        let before = Usage::of(&cluster)?;
        let outcome = client::publish(&address, &plan, |_, out| out.extend_from_slice(b"MUCH.x"))?;
        let after = Usage::of(&cluster)?;
        if gigabyte == 1 || gigabyte % 10 == 0 {
            let each = after.cpu_since(&before).as_secs_f64() * 1e6 / plan.messages as f64;
            let memory = after.largest_mib();
            say(&format!(
                "{gigabyte} GB in one replica: {each:.1} µs of processor time for each 4 KiB, {:.0} msg/s, {memory:.0} MiB",
                outcome.rate()
            ))?;
        }
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let only = std::env::var("ONLY").unwrap_or_default();
    let is_wanted = |part: &str| only.is_empty() || only.split(',').any(|name| name == part);
    if is_wanted("streams") {
        streams().await?;
    }
    if is_wanted("idle") {
        idle(number("STREAMS", 10_000)?).await?;
    }
    if is_wanted("tail") {
        tail().await?;
    }
    if is_wanted("consumers") {
        consumers().await?;
    }
    if is_wanted("connections") {
        connections().await?;
    }
    if is_wanted("subjects") {
        subjects().await?;
    }
    if is_wanted("stored") {
        stored().await?;
    }
    Ok(())
}
