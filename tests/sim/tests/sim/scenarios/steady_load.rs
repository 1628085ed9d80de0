//! A publisher that neither waits nor retries, and so sees exactly how long a stream is unavailable through one node.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use headwater_sim::sleep_ms;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::client::Connection;

const EVERY_MS: u64 = 25;
/// How long the last publishes may take.
const DRAIN_MS: u64 = 300;

#[derive(Clone, Debug, Default)]
pub(super) struct Outcome {
    /// The longest time without an acknowledgement.
    pub(super) longest_gap_ms: u64,
    pub(super) errors: usize,
    pub(super) unanswered: usize,
}

#[derive(Default)]
struct Seen {
    outcome: Outcome,
    last_ack_ms: u64,
    /// The number and the sequence of each acknowledged publish.
    acks: Vec<(u64, u64)>,
}

impl Seen {
    fn end_gap(&mut self, now_ms: u64) {
        let gap_ms = now_ms - std::mem::replace(&mut self.last_ack_ms, now_ms);
        self.outcome.longest_gap_ms = self.outcome.longest_gap_ms.max(gap_ms);
    }
}

pub(super) struct SteadyLoad {
    stream: Arc<Stream>,
    pub(super) connection: Arc<Connection>,
    seen: Mutex<Seen>,
    has_started: AtomicBool,
    stopped: CancellationToken,
}

impl SteadyLoad {
    pub(super) async fn through(stream: &Arc<Stream>, host: usize) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            connection: crate::client::Client::new(&stream.world).to(host).await.context("no connection")?,
            stream: Arc::clone(stream),
            seen: Mutex::default(),
            has_started: AtomicBool::new(false),
            stopped: CancellationToken::new(),
        }))
    }

    /// Starts to publish, unless it already does.
    pub(super) fn start(self: &Arc<Self>) {
        if self.has_started.swap(true, Ordering::Relaxed) {
            return;
        }
        self.seen.lock().last_ack_ms = self.stream.world.now_ms();
        let this = Arc::clone(self);
        tokio::spawn(self.stopped.clone().run_until_cancelled_owned(async move {
            loop {
                tokio::spawn(Arc::clone(&this).publish());
                sleep_ms(EVERY_MS).await;
            }
        }));
    }

    async fn publish(self: Arc<Self>) {
        let (stream, mut inbox) = (&self.stream, self.connection.inbox());
        let number = stream.next_message.fetch_add(1, Ordering::Relaxed);
        let payload = format!("{number}-");
        self.connection.publish(&format!("{}.c.0", stream.name), Some(&inbox.subject), &[], payload.as_bytes());
        self.seen.lock().outcome.unanswered += 1;
        let Some(answer) = inbox.next(REJOINED_MS).await else { return };
        let seen = &mut *self.seen.lock();
        seen.outcome.unanswered -= 1;
        match answer.acked_seq() {
            Some(seq) => {
                stream.check(|audit| audit.revealed(seq, payload.as_bytes()));
                seen.acks.push((number, seq));
                seen.end_gap(stream.world.now_ms());
            }
            None => seen.outcome.errors += 1,
        }
    }

    /// Fails if the acknowledged publishes were stored out of order.
    pub(super) async fn stop(&self) -> Result<Outcome> {
        self.stopped.cancel();
        self.seen.lock().end_gap(self.stream.world.now_ms());
        self.stream.world.run_for(DRAIN_MS).await?;
        let seen = &mut *self.seen.lock();
        seen.acks.sort_unstable();
        ensure!(seen.acks.is_sorted_by_key(|(_, seq)| seq), "publishes were reordered: {:?}", seen.acks);
        Ok(seen.outcome.clone())
    }
}
