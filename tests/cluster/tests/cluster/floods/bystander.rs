//! A well-behaved client on each node, which pings and publishes during a flood. Each has a thread of its own.

use std::fmt;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use headwater_cluster_tests::Cluster;

pub(super) const STREAM: &str = "BYSTANDER";
pub(super) const SUBJECT: &str = "BYSTANDER.x";
const PAUSE: Duration = Duration::from_millis(50);
const READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Seen {
    slowest_ping: Duration,
    slowest_publish: Duration,
    /// A rejection is an answer too.
    rejected: usize,
    /// The highest that was acknowledged.
    pub(super) last_seq: u64,
}

impl Seen {
    pub(super) fn slowest(&self) -> Duration {
        self.slowest_ping.max(self.slowest_publish)
    }
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { slowest_ping, slowest_publish, rejected, last_seq } = self;
        write!(
            f,
            "slowest ping {slowest_ping:.0?}, publish {slowest_publish:.0?}; {last_seq} stored, {rejected} rejected"
        )
    }
}

pub(super) struct Bystander {
    threads: Vec<JoinHandle<anyhow::Result<Seen>>>,
    is_stopped: Arc<AtomicBool>,
}

impl Bystander {
    pub(super) async fn start(cluster: &mut Cluster) -> anyhow::Result<Self> {
        cluster.wait_replicas(STREAM).await?;
        let (mut threads, is_stopped) = (Vec::new(), Arc::new(AtomicBool::new(false)));
        for node in cluster.nodes() {
            let (name, is_stopped) = (node.name().to_owned(), Arc::clone(&is_stopped));
            let mut conn = BufReader::new(TcpStream::connect(super::loads::address_of(node))?);
            conn.get_ref().set_nodelay(true)?;
            conn.get_ref().set_read_timeout(Some(READ_TIMEOUT))?;
            let hello = r#"CONNECT {"verbose":false,"headers":true,"no_responders":true}"#;
            exchange(&mut conn, &format!("{hello}\r\nSUB bystander.{name} 1\r\nPING\r\n"), &["PONG"])?;
            threads.push(std::thread::spawn(move || {
                watch(conn, &name, &is_stopped).with_context(|| format!("the bystander on {name}"))
            }));
        }
        Ok(Self { threads, is_stopped })
    }

    pub(super) fn stop(mut self) -> anyhow::Result<Seen> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let mut all = Seen::default();
        for thread in self.threads.drain(..) {
            let seen = thread.join().expect("the bystander does not panic")?;
            all.slowest_ping = all.slowest_ping.max(seen.slowest_ping);
            all.slowest_publish = all.slowest_publish.max(seen.slowest_publish);
            all.rejected += seen.rejected;
            all.last_seq = all.last_seq.max(seen.last_seq);
        }
        Ok(all)
    }
}

fn watch(mut conn: BufReader<TcpStream>, node: &str, is_stopped: &AtomicBool) -> anyhow::Result<Seen> {
    let (mut seen, publish) = (Seen::default(), format!("PUB {SUBJECT} bystander.{node} 1\r\nx\r\n"));
    while !is_stopped.load(Ordering::Relaxed) {
        seen.slowest_ping = seen.slowest_ping.max(exchange(&mut conn, "PING\r\n", &["PONG"])?.1);
        let (answer, took) = exchange(&mut conn, &publish, &["{", "NATS/1.0"])?;
        seen.slowest_publish = seen.slowest_publish.max(took);
        let ack: serde_json::Value = serde_json::from_str(&answer).unwrap_or_default();
        match ack["seq"].as_u64().filter(|_| ack.get("error").is_none()) {
            Some(seq) => seen.last_seq = seq,
            None => seen.rejected += 1,
        }
        std::thread::sleep(PAUSE);
    }
    Ok(seen)
}

/// Returns the first line with one of these starts, and how long it took.
fn exchange(conn: &mut BufReader<TcpStream>, request: &str, starts: &[&str]) -> anyhow::Result<(String, Duration)> {
    let sent = Instant::now();
    conn.get_mut().write_all(request.as_bytes())?;
    loop {
        let mut line = String::new();
        ensure!(conn.read_line(&mut line).with_context(|| format!("no answer to {request:?}"))? > 0, "it was closed");
        if starts.iter().any(|start| line.starts_with(start)) {
            return Ok((line, sent.elapsed()));
        }
    }
}
