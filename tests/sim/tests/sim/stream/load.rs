//! Publishers, consumers and an administrator of a stream with a ledger, which checks every answer that they get.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result};
use headwater_core::ids::StreamSeq;
use headwater_core::stream::{Command, DeleteMessage, Purge};
use headwater_sim::{awake_ms, random, sleep_ms};
use serde_json::json;
use tokio::time::timeout;

use super::Stream;
use crate::client::{Connection, Message, REQUEST_TIMEOUT_MS, TIMEOUT_MS};
use crate::disk::MARKER;
use crate::invariants::{Audit, Publish};
use crate::world::Phase;

const PULL_EXPIRES_MS: u64 = 500;

/// The audit of an answer. The request and its answer take time, so a suffix can be lost in between.
struct Exchange {
    stream: Arc<Stream>,
    losses_before: usize,
}

impl Exchange {
    fn begin(stream: &Arc<Stream>) -> Self {
        Self { stream: Arc::clone(stream), losses_before: stream.audit.lock().history.losses }
    }

    /// Runs `check`, unless the answer may be about a history that is gone.
    fn check(&self, check: impl FnOnce(&mut Audit) -> Result<()>) {
        self.stream.check(|audit| if audit.history.losses == self.losses_before { check(audit) } else { Ok(()) });
    }
}

impl Stream {
    /// Publishes one message of at least `size` bytes, retrying under the same id until it is acknowledged.
    async fn publish(self: &Arc<Self>, subject: &str, size: usize) -> u64 {
        let marker = if self.is_in_memory { MARKER } else { "" };
        let id = format!("{marker}{}", self.next_message.fetch_add(1, Ordering::Relaxed));
        let (subject, mut payload) = (format!("{}.{subject}{marker}", self.name), format!("{id}-"));
        while payload.len() < size {
            payload += &format!("{:x}", random::next());
        }
        let sent_ms = awake_ms();
        loop {
            let (connection, exchange) = (self.connection().await, Exchange::begin(self));
            let ack = connection.request(&subject, &[("Nats-Msg-Id", &id)], payload.as_bytes()).await;
            if let Some(seq) = ack.and_then(|ack| ack.acked_seq()) {
                exchange.check(|audit| match self.is_in_memory {
                    true => audit.memory.revealed(seq, payload.as_bytes()),
                    false => audit.revealed(seq, payload.as_bytes()),
                });
                // Scenarios destroy synced data without telling the audit.
                if !self.is_in_memory && *self.world.phase.lock() != Phase::Setup {
                    exchange.check(|audit| audit.published(seq, Publish { sent_ms, acked_ms: awake_ms() }));
                }
                self.acknowledged.lock()[connection.host] += 1;
                self.world.journal.count("acknowledged", 1);
                return seq;
            }
            sleep_ms(50 + random::below(100)).await;
        }
    }

    /// Publishes to a stream that must be available.
    pub(crate) async fn publish_now(self: &Arc<Self>, subject: &str, size: usize) -> Result<u64> {
        timeout(Duration::from_secs(10), self.publish(subject, size))
            .await
            .with_context(|| format!("{} takes no message", self.name))
    }

    fn spawn_load(&self, client: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.load.lock().clone().run_until_cancelled_owned(client));
    }

    /// Stops the publishers and the remover. Consumers continue.
    pub(crate) fn stop_load(&self) {
        std::mem::take(&mut *self.load.lock()).cancel();
    }

    pub(crate) fn start_publisher(self: &Arc<Self>, pause_ms_max: u64) {
        let is_audited = self.has_ledger() || self.is_in_memory;
        assert!(is_audited, "{} has no ledger, because its name does not begin with S", self.name);
        let stream = Arc::clone(self);
        self.spawn_load(async move {
            loop {
                sleep_ms(1 + random::below(pause_ms_max)).await;
                let subject = format!("{}.{}", random::pick(&["a", "b", "c"]), random::below(3));
                let burst =
                    (0..random::pick(&[1, 1, 1, 4])).map(|_| stream.publish(&subject, random::pick(&[0, 0, 100, 800])));
                futures::future::join_all(burst).await;
            }
        });
    }

    /// Waits until the publishers get new acknowledgements. They may first wait out a request to a node without power.
    pub(crate) async fn until_progress(&self, limit_ms: u64) -> Result<()> {
        let total = || self.acknowledged.lock().iter().sum::<u64>();
        // More than three publishers can have in flight.
        let goal = total() + 13;
        self.world.until(limit_ms + REQUEST_TIMEOUT_MS, "publishes are acknowledged", || total() >= goal).await
    }

    /// Purges or deletes. Returns whether that was acknowledged.
    pub(crate) async fn remove(self: &Arc<Self>, command: Command) -> bool {
        let (verb, body) = match &command {
            Command::Purge(Purge { filter, seq, keep, .. }) => {
                ("PURGE", json!({"filter": filter, "seq": seq, "keep": keep}))
            }
            Command::DeleteMessage(DeleteMessage { seq, erase }) => {
                ("MSG.DELETE", json!({"seq": seq, "no_erase": !erase}))
            }
            _ => panic!("{command:?} removes nothing"),
        };
        let (connection, exchange) = (self.connection().await, Exchange::begin(self));
        let answer = connection.api(&format!("STREAM.{verb}.{}", self.name), &body).await;
        let is_done = answer.is_some_and(|answer| answer["success"] == true);
        if is_done {
            exchange.check(|audit| audit.removal_acknowledged(&command));
            self.world.journal.count("removal-acknowledged", 1);
        }
        is_done
    }

    pub(crate) fn start_remover(self: &Arc<Self>) {
        let stream = Arc::clone(self);
        self.spawn_load(async move {
            loop {
                sleep_ms(500 + random::below(4000)).await;
                let live: Vec<u64> = stream.audit.lock().ledger.live().iter().copied().collect();
                let Some(seq) = live.get(random::index(live.len())).copied().map(StreamSeq::new) else { continue };
                let filter = random::one_in(2).then(|| format!("{}.{}.*", stream.name, random::pick(&["a", "c"])));
                let command = match random::below(8) {
                    0 => Command::Purge(Purge { filter, keep: Some(1 + random::below(20)), ..Purge::default() }),
                    1..4 => Command::Purge(Purge { filter, seq: Some(seq), ..Purge::default() }),
                    _ => Command::DeleteMessage(DeleteMessage { seq, erase: seq.get().is_multiple_of(2) }),
                };
                stream.remove(command).await;
            }
        });
    }

    /// Returns whether the consumer exists now.
    pub(crate) async fn create_consumer(&self, name: &str) -> bool {
        let filters: Vec<_> = name.chars().map(|letter| format!("{}.{letter}.*", self.name)).collect();
        let config = json!({
            "durable_name": name, "filter_subjects": filters, "deliver_policy": "all", "ack_policy": "explicit",
            "ack_wait": 1_000_000_000, "max_deliver": -1, "max_ack_pending": 100, "max_waiting": 16,
        });
        let (subject, request) =
            (format!("CONSUMER.CREATE.{}.{name}", self.name), json!({"stream_name": self.name, "config": config}));
        self.connection().await.api(&subject, &request).await.is_some_and(|answer| answer["error"].is_null())
    }

    /// Pulls and acknowledges until the run ends. Recreates the consumer if a crash has lost it.
    pub(crate) fn start_consumer(self: &Arc<Self>, name: &'static str) {
        let stream = Arc::clone(self);
        tokio::spawn(async move {
            let mut exists = false;
            loop {
                exists = exists || stream.create_consumer(name).await;
                let next_pull = tokio::time::sleep(Duration::from_millis(PULL_EXPIRES_MS));
                exists &= stream.pull(name).await;
                next_pull.await;
            }
        });
    }

    /// Returns whether the consumer has answered.
    async fn pull(self: &Arc<Self>, name: &'static str) -> bool {
        let (connection, exchange, sent_ms) = (self.connection().await, Exchange::begin(self), self.world.now_ms());
        let (mut inbox, batch) = (connection.subscribe(), random::pick(&[2, 10, 100]));
        let pull = json!({"batch": batch, "no_wait": random::one_in(2), "expires": PULL_EXPIRES_MS * 1_000_000});
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{name}", self.name);
        connection.publish(&subject, Some(&inbox.subject), &[], pull.to_string().as_bytes());
        for _ in 0..batch {
            let Some(message) = inbox.next(TIMEOUT_MS).await else { return false };
            let Some((seq, deliveries)) = message.delivery() else {
                return matches!(message.status(), Some(404 | 408));
            };
            exchange.check(|audit| audit.delivered(name, seq, &message, sent_ms));
            self.world.journal.count(if deliveries > 1 { "redelivered" } else { "delivered" }, 1);
            let exchange = Exchange { stream: Arc::clone(self), ..exchange };
            tokio::spawn(answer(exchange, Arc::clone(&connection), name, seq, message));
        }
        true
    }
}

async fn answer(exchange: Exchange, connection: Arc<Connection>, name: &'static str, seq: u64, message: Message) {
    let (stream, reply) = (&exchange.stream, message.reply.expect("it is a delivery"));
    sleep_ms(10).await;
    match random::below(30) {
        0 => {}
        1 => connection.publish(&reply, None, &[], b"-NAK"),
        _ => {
            stream.audit.lock().ledger.acks_sent.insert((name, seq));
            if connection.request(&reply, &[], b"+ACK").await.is_some_and(|answer| answer.status().is_none()) {
                exchange.check(|audit| audit.ack_confirmed(name, seq));
                stream.world.journal.count("ack-confirmed", 1);
            }
        }
    }
}
