//! The loads.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use async_nats::{Client, HeaderMap, Request};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use headwater_cluster_tests::Cluster;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::ledger::{Ledger, STREAM, api, ask, payload};

/// A flood continues after its first rejection, to show that the limit holds.
const PERSIST: Duration = Duration::from_secs(10);
const SLOW_READERS: usize = 60;

/// What each request of a flood adds.
#[derive(Clone, Copy)]
pub(crate) enum Item {
    Subject,
    MessageId,
    Stream,
    Consumer,
}

pub(crate) async fn create_stream(client: &Client, name: &str) -> anyhow::Result<Value> {
    let mut config = Cluster::stream_config(name, 3);
    config.duplicate_window = Duration::from_secs(3600);
    api(client, &format!("STREAM.CREATE.{name}"), serde_json::to_value(config)?).await
}

impl Item {
    pub(crate) async fn send(self, client: &Client, number: u64) -> anyhow::Result<Value> {
        let message = Request::new().payload(payload(number).into());
        match self {
            Self::Subject => ask(client, format!("{STREAM}.{}", payload(number)), message).await,
            Self::MessageId => {
                let mut headers = HeaderMap::new();
                headers.insert("Nats-Msg-Id", format!("{number:036}"));
                ask(client, format!("{STREAM}.id"), message.headers(headers)).await
            }
            Self::Stream => create_stream(client, &format!("S{number}")).await,
            Self::Consumer => {
                let config = json!({"durable_name": format!("C{number}"), "ack_policy": "explicit"});
                let body = json!({"stream_name": STREAM, "config": config});
                api(client, &format!("CONSUMER.CREATE.{STREAM}.C{number}"), body).await
            }
        }
    }

    pub(crate) fn record(self, ledger: &mut Ledger, number: u64, answer: &Value) -> anyhow::Result<()> {
        let is_new = match self {
            Self::Subject | Self::MessageId => {
                let seq = answer["seq"].as_u64().filter(|seq| *seq > 0).with_context(|| format!("no ack: {answer}"))?;
                ledger.messages.insert(seq, number).is_none()
            }
            Self::Stream => ledger.streams.insert(format!("S{number}")),
            Self::Consumer => ledger.consumers.insert(format!("C{number}")),
        };
        ensure!(is_new, "acknowledged twice: {answer}");
        Ok(())
    }

    /// Sends through all nodes until they reject for lack of memory, and returns a summary.
    pub(crate) async fn flood(self, cluster: &mut Cluster, ledger: &mut Ledger) -> anyhow::Result<String> {
        let clients = &[cluster.client(0).await?, cluster.client(1).await?, cluster.client(2).await?];
        let in_flight = match self {
            Self::Subject | Self::MessageId => 4000,
            Self::Stream => 16,
            Self::Consumer => 128,
        };
        let send = |number: u64| async move { (number, self.send(&clients[number as usize % 3], number).await) };
        let mut answers = stream::iter(0..).map(send).buffer_unordered(in_flight);
        let (mut acked, mut rejected, mut unavailable, mut first_rejection) = (0, 0, 0, None::<Instant>);
        while first_rejection.is_none_or(|first| first.elapsed() < PERSIST) {
            match answers.next().await.context("the flood is endless")? {
                (number, Ok(answer)) if answer.get("error").is_none() => {
                    self.record(ledger, number, &answer)?;
                    acked += 1;
                }
                (_, Ok(answer)) if answer["error"].to_string().contains("memory limit") => {
                    first_rejection.get_or_insert_with(Instant::now);
                    rejected += 1;
                }
                (_, Ok(answer)) if answer["error"]["err_code"] != 10008 => bail!("after {acked} acks: {answer}"),
                _ => {
                    cluster.check_alive()?;
                    unavailable += 1;
                }
            }
        }
        Ok(format!("{acked} acknowledged, {rejected} rejected, {unavailable} unavailable"))
    }
}

/// Subscribers and pull consumers that never read are each sent half of `limit`, while a publisher continues.
pub(crate) async fn slow_readers(cluster: &mut Cluster, ledger: &mut Ledger, limit: u64) -> anyhow::Result<String> {
    let client = cluster.client(0).await?;
    let mut sockets = Vec::new();
    for reader in 0..SLOW_READERS {
        let commands = if reader % 2 == 0 {
            format!("SUB {STREAM}.> 1\r\n")
        } else {
            let answer = Item::Consumer.send(&client, reader as u64).await?;
            ensure!(answer.get("error").is_none(), "{answer}");
            Item::Consumer.record(ledger, reader as u64, &answer)?;
            format!("SUB r{reader} 1\r\nPUB $JS.API.CONSUMER.MSG.NEXT.{STREAM}.C{reader} r{reader} 6\r\n100000\r\n")
        };
        let mut socket = TcpStream::connect(cluster.nodes()[reader % 3].url().trim_start_matches("nats://")).await?;
        socket.write_all(format!("CONNECT {{\"verbose\":false,\"headers\":true}}\r\n{commands}").as_bytes()).await?;
        sockets.push(socket);
    }
    let mut padding = HeaderMap::new();
    padding.insert("Padding", "x".repeat(32 << 10));
    let (mut number, mut retried) = (0, 0);
    while number < limit / (64 << 10) {
        let message = Request::new().headers(padding.clone()).payload(Bytes::from(payload(number)));
        match ask(&client, format!("{STREAM}.large"), message).await {
            Ok(answer) if answer.get("error").is_none() => {
                Item::Subject.record(ledger, number, &answer)?;
                number += 1;
            }
            _ => {
                cluster.check_alive()?;
                retried += 1;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    let mut closed = 0;
    for node in cluster.nodes() {
        let varz: Value = serde_json::from_slice(&reqwest::get(format!("{}/varz", node.http())).await?.bytes().await?)?;
        closed += varz["slow_consumers"].as_u64().context("/varz has no slow_consumers")?;
    }
    ensure!(closed > 0, "no slow reader was closed");
    Ok(format!("{number} acknowledged, {retried} retried, {closed} of {SLOW_READERS} readers closed"))
}
