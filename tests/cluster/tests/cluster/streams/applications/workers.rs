//! Durable consumers with one worker on each node.

use std::time::Duration;

use anyhow::ensure;
use async_nats::{Client, Subject};
use futures::StreamExt as _;
use headwater_cluster_tests::{Cluster, api};
use serde_json::json;

use super::TIMEOUT;
use super::workload::{Publish, Setup};
use crate::sleep;

const ACK_WAIT: Duration = Duration::from_secs(1);
/// Workers pull on a timer, so that a request lost in a fault delays nothing.
const PULL_EVERY_MS: u64 = 400;

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Pull { max_deliver: i64 },
    PushGroup,
}

pub(super) struct Delivery {
    pub(super) worker: usize,
    pub(super) job: usize,
    client: Client,
    reply: Subject,
}

impl Delivery {
    /// Returns whether the server confirmed the acknowledgement.
    pub(super) async fn acknowledge(self, verb: &'static str) -> bool {
        let reply = self.client.request(self.reply, verb.into()).await;
        reply.is_ok_and(|reply| reply.status.is_none() && reply.payload.is_empty())
    }
}

pub(super) fn job(stream: &str, number: usize) -> Publish {
    Publish { subject: format!("{stream}.{}", number % 7), headers: Vec::new(), payload: number.to_string() }
}

/// Creates the consumer, and calls `handle` for each delivery as soon as it arrives.
pub(super) async fn start(
    setup: &mut Setup<'_>,
    stream: &str,
    name: &str,
    kind: Kind,
    handle: impl Fn(Delivery) + Clone + Send + 'static,
) -> anyhow::Result<()> {
    let deliver_subject = format!("deliver.{stream}.{name}");
    let mut config = json!({"durable_name": name, "ack_policy": "explicit", "ack_wait": ACK_WAIT.as_nanos()});
    match kind {
        Kind::Pull { max_deliver } => config["max_deliver"] = json!(max_deliver),
        Kind::PushGroup => {
            config["deliver_subject"] = json!(deliver_subject);
            config["deliver_group"] = json!(name);
        }
    }
    let request = json!({"stream_name": stream, "config": config});
    let create = async |_: &mut Cluster| {
        let answer = api(&setup.clients[0], &format!("CONSUMER.CREATE.{stream}.{name}"), &request).await?;
        ensure!(answer.get("error").is_none(), "{answer}");
        Ok(())
    };
    setup.cluster.until(TIMEOUT, "the consumer is created", create).await?;

    for (worker, client) in setup.clients.iter().cloned().enumerate() {
        let mut messages = match kind {
            Kind::PushGroup => client.queue_subscribe(deliver_subject.clone(), name.to_owned()).await?,
            Kind::Pull { .. } => {
                let inbox = client.new_inbox();
                let messages = client.subscribe(inbox.clone()).await?;
                tokio::spawn(pull(client.clone(), format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}"), inbox));
                messages
            }
        };
        let handle = handle.clone();
        tokio::spawn(async move {
            while let Some(message) = messages.next().await {
                if let (Some(reply), Ok(job)) = (message.reply, serde_json::from_slice(&message.payload)) {
                    handle(Delivery { worker, job, client: client.clone(), reply });
                }
            }
        });
    }
    Ok(())
}

async fn pull(client: Client, subject: String, inbox: String) {
    let request = json!({"batch": 50, "expires": Duration::from_millis(PULL_EVERY_MS).as_nanos()}).to_string();
    while client.publish_with_reply(subject.clone(), inbox.clone(), request.clone().into()).await.is_ok() {
        sleep(PULL_EVERY_MS).await;
    }
}
