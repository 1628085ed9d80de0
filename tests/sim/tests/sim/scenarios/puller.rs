//! A client that pulls from one consumer, and checks exactly what it receives.

use anyhow::{Context as _, ensure};
use headwater_protocol::api::stream_config::StreamConfig;
use serde_json::Value;

use super::*;
use crate::client::{Connection, Inbox, Message};
use crate::stream::ALWAYS;

pub(super) const MS: u64 = 1_000_000;
/// Longer than a message takes from a leader to a client.
pub(super) const QUIET_MS: u64 = 100;
/// A host without a replica.
pub(super) const OUTSIDER: usize = 3;

/// What a pull receives.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Got {
    /// A stream sequence and a consumer sequence.
    Delivery(u64, u64),
    Status(u16),
}

/// The client of one consumer. All its pulls share an inbox, as in the SDKs.
pub(super) struct Puller {
    pub(super) connection: Arc<Connection>,
    subject: String,
    pub(super) inbox: Inbox,
}

impl Puller {
    /// Creates a consumer as the SDKs create an ordered one, and connects to `host`.
    pub(super) async fn ordered(stream: &Stream, host: usize) -> Result<Self> {
        let config = json!({"ack_policy": "none", "mem_storage": true, "num_replicas": 1});
        Self::new(stream, host, &format!("ordered{host}"), config).await
    }

    pub(super) async fn new(stream: &Stream, host: usize, name: &str, mut config: Value) -> Result<Self> {
        config["name"] = name.into();
        config["deliver_policy"] = "all".into();
        config["inactive_threshold"] = (300_000 * MS).into();
        let request = json!({"stream_name": stream.name, "config": config});
        stream.client.api_until_done(&format!("CONSUMER.CREATE.{}.{name}", stream.name), &request).await?;
        let connection = stream.client.to(host).await.context("the node accepts no connection")?;
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{name}", stream.name);
        Ok(Self { inbox: connection.subscribe(), connection, subject })
    }

    pub(super) fn send(&self, pull: &Value) {
        self.connection.publish(&self.subject, Some(&self.inbox.subject), &[], pull.to_string().as_bytes());
    }

    /// Sends a pull that outlasts the test.
    pub(super) fn pull(&self, batch: u64) {
        self.send(&json!({"batch": batch, "expires": 60_000 * MS}));
    }

    /// Everything that has arrived since the last call.
    pub(super) async fn received(&mut self) -> Vec<Got> {
        let mut all = Vec::new();
        while let Some(message) = self.inbox.next(QUIET_MS).await {
            all.push(message.status().map_or_else(|| delivery(&message), Got::Status));
        }
        all
    }

    pub(super) async fn expect(&mut self, wanted: &[Got]) -> Result<()> {
        let got = self.received().await;
        ensure!(got == wanted, "{} on n{} got {got:?}, not {wanted:?}", self.subject, self.connection.host);
        Ok(())
    }
}

fn delivery(message: &Message) -> Got {
    let token = |from_end: usize| -> Option<u64> { message.reply.as_ref()?.rsplit('.').nth(from_end)?.parse().ok() };
    Got::Delivery(token(3).expect("it has a stream sequence"), token(2).expect("it has a consumer sequence"))
}

/// An empty stream on three hosts, its leader, and a follower.
pub(super) async fn idle(world: &Arc<World>) -> Result<(Arc<Stream>, usize, usize)> {
    idle_with(world, config(ALWAYS)).await
}

pub(super) async fn idle_with(world: &Arc<World>, config: StreamConfig) -> Result<(Arc<Stream>, usize, usize)> {
    let stream = Stream::create(world, config, 0..3).await?;
    world.until_healthy(RECOVERED_MS).await?;
    // The first promises between nodes are longer, and would delay a failover.
    world.run_for(2_000).await?;
    let leader = stream.leader()?;
    Ok((stream, leader, (leader + 1) % 3))
}

pub(super) async fn publish(stream: &Arc<Stream>, count: usize) -> Result<()> {
    for _ in 0..count {
        stream.publish_now("a.0", 0).await?;
    }
    Ok(())
}
