//! Requests to a stream without a ledger. Their callers judge the answers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::{Delivery, Pull, Stream};
use crate::client::{Client, Connection, Message};

/// A stream that is available, or about to be, answers within this time.
const ANSWERS_MS: u64 = 20_000;

impl Stream {
    /// Creates or updates the durable consumer that `config` names.
    pub(crate) async fn put_consumer(&self, config: &Value) -> Result<()> {
        let name = config["durable_name"].as_str().context("the consumer has no name")?;
        let subject = format!("CONSUMER.CREATE.{}.{name}", self.name);
        let request = json!({"stream_name": self.name, "config": config});
        self.client.api_until_done(&subject, &request).await.map(drop)
    }

    pub(crate) async fn consumer_info(&self, name: &str) -> Result<Value> {
        let subject = format!("CONSUMER.INFO.{}.{name}", self.name);
        self.client.api_until_done(&subject, &Value::Null).await
    }

    /// Waits until the consumer has nothing to deliver, and awaits no ack.
    pub(crate) async fn until_consumed(&self, name: &str, limit_ms: u64) -> Result<()> {
        let deadline = self.world.now_ms() + limit_ms;
        loop {
            let info = self.consumer_info(name).await?;
            if info["num_pending"] == 0 && info["num_ack_pending"] == 0 {
                return Ok(());
            }
            ensure!(self.world.now_ms() < deadline, "after {limit_ms} ms, a consumer is not done: {info}");
            self.world.run_for(250).await?;
        }
    }

    /// The bytes of dead letters on the replica that holds the most.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.replicas().map(|(_, replica)| replica.dead_letter_status().held_bytes).max().unwrap_or(0)
    }

    /// Reads a stream from which nothing was removed, with each message's headers as they are stored.
    pub(crate) async fn read_all(&self) -> Result<Vec<Message>> {
        let (info, get) = (format!("STREAM.INFO.{}", self.name), format!("STREAM.MSG.GET.{}", self.name));
        let info = self.client.api_until_done(&info, &Value::Null).await?;
        let last_seq = info["state"]["last_seq"].as_u64().context("the info has no last sequence")?;
        let mut messages = Vec::new();
        for seq in 1..=last_seq {
            let answer = self.client.api_until_done(&get, &json!({"seq": seq})).await?;
            let text = |field: &str| answer["message"][field].as_str().unwrap_or_default().to_owned();
            let headers = String::from_utf8(BASE64_STANDARD.decode(text("hdrs"))?)?;
            let payload = BASE64_STANDARD.decode(text("data"))?.into();
            messages.push(Message { subject: text("subject"), reply: None, headers, payload });
        }
        Ok(messages)
    }

    /// A new connection, because an older one may lead to a node that has lost power.
    pub(crate) async fn leader_connection(&self) -> Result<Arc<Connection>> {
        let deadline = self.world.now_ms() + ANSWERS_MS;
        loop {
            let client = Client::new(&self.world);
            if let Ok(host) = self.leader()
                && let Some(connection) = client.to(host).await
            {
                return Ok(connection);
            }
            ensure!(self.world.now_ms() < deadline, "{} has no leader that takes connections", self.name);
            self.world.run_for(50).await?;
        }
    }

    /// Publishes under one message id until that is acknowledged. Returns the sequence.
    pub(crate) async fn store_now(&self, subject: &str, payload: &str) -> Result<u64> {
        let id = self.next_message.fetch_add(1, Ordering::Relaxed).to_string();
        let deadline = self.world.now_ms() + ANSWERS_MS;
        loop {
            let connection = self.leader_connection().await?;
            let ack = connection.request(subject, &[("Nats-Msg-Id", &id)], payload.as_bytes()).await;
            if let Some(seq) = ack.as_ref().and_then(Message::acked_seq) {
                return Ok(seq);
            }
            ensure!(self.world.now_ms() < deadline, "{} takes no message: {ack:?}", self.name);
            self.world.run_for(100).await?;
        }
    }

    /// Up to `batch` messages. If there are fewer, the consumer has had no more to deliver for a whole pull request.
    pub(crate) async fn fetch(&self, consumer: &str, batch: usize) -> Result<Vec<Delivery>> {
        let (mut found, deadline) = (Vec::new(), self.world.now_ms() + ANSWERS_MS);
        loop {
            let connection = self.leader_connection().await?;
            let mut pull = Pull::send(connection, self, consumer, (batch - found.len()) as u64);
            while let Some(delivery) = pull.next().await {
                found.push(delivery);
            }
            if pull.has_expired || found.len() == batch {
                return Ok(found);
            }
            ensure!(self.world.now_ms() < deadline, "{consumer} serves no pull request");
            self.world.run_for(100).await?;
        }
    }

    /// Sends an ack or a term to the current leader until that replies.
    pub(crate) async fn settle(&self, delivery: &Delivery, verb: &str) -> Result<()> {
        let deadline = self.world.now_ms() + ANSWERS_MS;
        loop {
            let connection = self.leader_connection().await?;
            let answer = connection.request(delivery.ack_subject(), &[], verb.as_bytes()).await;
            if answer.is_some_and(|answer| answer.status().is_none()) {
                return Ok(());
            }
            ensure!(self.world.now_ms() < deadline, "{verb} of message {} gets no reply", delivery.seq);
            self.world.run_for(100).await?;
        }
    }

    /// Whether the consumer's deliveries have always been committed before they were sent. An R1 stream sends them
    /// first, so after a crash it can repeat consumer sequences and delivery counts.
    pub(crate) fn was_always_replicated(&self) -> bool {
        self.audit.lock().ledger.configs.values().all(|config| config.num_replicas > 1)
    }
}
