//! A minimal publisher, so that the server is the bottleneck. It sends at a given rate, or as fast as a window of
//! unacknowledged messages allows, and records each ack's latency.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};

/// What is sent, and how fast.
pub(crate) struct Plan {
    pub(crate) messages: u64,
    /// Messages a second; `None` is as fast as `window` allows.
    pub(crate) rate: Option<u64>,
    /// The maximum number of unacknowledged messages.
    pub(crate) window: u64,
    pub(crate) size: usize,
}

/// The result of a run.
pub(crate) struct Outcome {
    /// From the first publish to the last ack.
    pub(crate) took: Duration,
    /// The ack latencies, sorted.
    latencies: Vec<Duration>,
}

impl Outcome {
    /// Messages a second.
    pub(crate) fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.took.as_secs_f64()
    }

    /// The latency that the fraction `part` of all messages did not exceed, in milliseconds.
    pub(crate) fn latency_ms(&self, part: f64) -> f64 {
        let at = ((self.latencies.len() as f64 * part) as usize).min(self.latencies.len().saturating_sub(1));
        self.latencies.get(at).map_or(0.0, |wait| wait.as_secs_f64() * 1e3)
    }
}

/// Opens a connection and sends `CONNECT`.
pub(crate) fn connect(address: &str) -> anyhow::Result<TcpStream> {
    let mut socket = TcpStream::connect(address).with_context(|| format!("connecting to {address}"))?;
    socket.set_nodelay(true)?;
    socket
        .write_all(b"CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true,\"protocol\":1}\r\nPING\r\n")?;
    Ok(socket)
}

/// Incompressible bytes.
pub(crate) fn noise(len: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    std::iter::repeat_with(next).take(len).collect()
}

/// Publishes message `i` to `subject(i)`, with the number of the message as the last token of its reply subject.
pub(crate) fn publish(address: &str, plan: &Plan, subject: impl Fn(u64, &mut Vec<u8>)) -> anyhow::Result<Outcome> {
    let mut socket = connect(address)?;
    socket.write_all(b"SUB _INBOX.scale.* 1\r\n")?;
    let started = Instant::now();
    let sent_at: Arc<Vec<AtomicU64>> = Arc::new((0..plan.messages).map(|_| AtomicU64::new(0)).collect());
    let acknowledged = Arc::new(AtomicU64::new(0));
    let reader = {
        let (sent_at, acknowledged, socket) = (Arc::clone(&sent_at), Arc::clone(&acknowledged), socket.try_clone()?);
        thread::spawn(move || read_acks(socket, &sent_at, &acknowledged, started))
    };
    let payload = noise(plan.size);
    let mut out = Vec::with_capacity(1 << 16);
    let mut next = 0;
    while next < plan.messages {
        if reader.is_finished() {
            break;
        }
        let due = plan.rate.map_or(plan.messages, |rate| (started.elapsed().as_secs_f64() * rate as f64) as u64 + 1);
        let until = due.min(acknowledged.load(Ordering::Relaxed) + plan.window).min(plan.messages).min(next + 256);
        if next >= until {
            thread::sleep(Duration::from_micros(100));
            continue;
        }
        out.clear();
        let now = u64::try_from(started.elapsed().as_nanos())?;
        for i in next..until {
            out.extend_from_slice(b"PUB ");
            subject(i, &mut out);
            write!(out, " _INBOX.scale.{i} {}\r\n", payload.len())?;
            out.extend_from_slice(&payload);
            out.extend_from_slice(b"\r\n");
            sent_at[usize::try_from(i)?].store(now, Ordering::Relaxed);
        }
        socket.write_all(&out)?;
        next = until;
    }
    let mut latencies = reader.join().map_err(|_| anyhow!("the reader panicked"))??;
    let took = started.elapsed();
    latencies.sort_unstable();
    Ok(Outcome { took, latencies })
}

fn read_acks(
    socket: TcpStream,
    sent_at: &[AtomicU64],
    acknowledged: &AtomicU64,
    started: Instant,
) -> anyhow::Result<Vec<Duration>> {
    socket.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut answer = socket.try_clone()?;
    let mut reader = BufReader::with_capacity(1 << 16, socket);
    let (mut line, mut body) = (Vec::new(), Vec::new());
    let mut latencies = Vec::with_capacity(sent_at.len());
    while latencies.len() < sent_at.len() {
        line.clear();
        if reader.read_until(b'\n', &mut line)? == 0 {
            bail!("the server closed the connection");
        }
        if line.starts_with(b"PING") {
            answer.write_all(b"PONG\r\n")?;
        }
        if line.starts_with(b"-ERR") || line.starts_with(b"HMSG") {
            bail!("{}", String::from_utf8_lossy(&line).trim());
        }
        if !line.starts_with(b"MSG") {
            continue;
        }
        let text = std::str::from_utf8(&line)?;
        let mut words = text.split_ascii_whitespace().skip(1);
        let subject = words.next().context("a message without a subject")?;
        let len: usize = words.last().context("a message without a length")?.parse()?;
        let number: usize = subject.rsplit('.').next().unwrap_or_default().parse()?;
        body.resize(len + 2, 0);
        reader.read_exact(&mut body)?;
        if !body.starts_with(b"{\"stream\"") {
            bail!("{}", String::from_utf8_lossy(&body).trim());
        }
        let now = u64::try_from(started.elapsed().as_nanos())?;
        latencies.push(Duration::from_nanos(now - sent_at[number].load(Ordering::Relaxed)));
        acknowledged.fetch_add(1, Ordering::Relaxed);
    }
    Ok(latencies)
}
