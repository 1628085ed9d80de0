//! What the cluster acknowledged, as the client saw it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::{Client, Request};
use futures::StreamExt as _;
use serde_json::{Value, json};

pub(crate) const STREAM: &str = "FLOOD";
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(crate) struct Ledger {
    /// The number in the payload, by sequence in [`STREAM`].
    pub(crate) messages: BTreeMap<u64, u64>,
    pub(crate) streams: BTreeSet<String>,
    pub(crate) consumers: BTreeSet<String>,
}

pub(crate) fn payload(number: u64) -> String {
    format!("{number:016}")
}

pub(crate) async fn ask(client: &Client, subject: String, request: Request) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(&client.send_request(subject, request.timeout(Some(TIMEOUT))).await?.payload)?)
}

pub(crate) async fn api(client: &Client, subject: &str, body: Value) -> anyhow::Result<Value> {
    ask(client, format!("$JS.API.{subject}"), Request::new().payload(body.to_string().into())).await
}

impl Ledger {
    /// Fails unless the node of `client` serves everything in the ledger.
    pub(crate) async fn verify(&self, client: &Client) -> anyhow::Result<()> {
        verify_names(client, "STREAM.NAMES", "streams", &self.streams).await?;
        verify_names(client, &format!("CONSUMER.NAMES.{STREAM}"), "consumers", &self.consumers).await?;
        let mut expected = self.messages.iter().peekable();
        while let Some((from, _)) = expected.peek() {
            for (seq, stored) in read_batch(client, STREAM, **from).await? {
                // A publish that got no answer may be stored too.
                let Some((acked, number)) = expected.next_if(|(acked, _)| **acked <= seq) else { continue };
                ensure!(*acked == seq && stored == payload(*number), "acknowledged message {acked} is lost");
            }
        }
        Ok(())
    }
}

/// At least one message from `from` on, by a direct get.
pub(crate) async fn read_batch(client: &Client, stream: &str, from: u64) -> anyhow::Result<Vec<(u64, bytes::Bytes)>> {
    let inbox = client.new_inbox();
    let mut replies = client.subscribe(inbox.clone()).await?;
    let request = json!({"seq": from, "batch": 5000}).to_string();
    client.publish_with_reply(format!("$JS.API.DIRECT.GET.{stream}"), inbox, request.into()).await?;
    let mut messages = Vec::new();
    loop {
        let reply = tokio::time::timeout(TIMEOUT, replies.next()).await?.context("the client closed")?;
        if let Some(status) = reply.status {
            ensure!(!messages.is_empty(), "reading {stream} from {from}: status {status}");
            return Ok(messages);
        }
        let seq = reply.headers.as_ref().and_then(|headers| headers.get("Nats-Sequence")).context("no sequence")?;
        messages.push((seq.as_str().parse()?, reply.payload));
    }
}

async fn verify_names(client: &Client, subject: &str, key: &str, acked: &BTreeSet<String>) -> anyhow::Result<()> {
    let (mut missing, mut offset) = (acked.clone(), 0);
    while let Some(first) = missing.first() {
        let page = api(client, subject, json!({"offset": offset})).await?;
        let names = page[key].as_array().filter(|names| !names.is_empty());
        for name in names.with_context(|| format!("{first} is not among the {key}: {page}"))? {
            missing.remove(name.as_str().unwrap_or_default());
            offset += 1;
        }
    }
    Ok(())
}
