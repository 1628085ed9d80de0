//! A node of a replicated stream dies at each disk operation in turn. Every request must take effect exactly once.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::stream::Config;
use async_nats::{Client, HeaderMap, Request};
use futures::StreamExt as _;
use headwater_cluster_tests::{Cluster, api};
use serde_json::{Value, json};

use crate::{is_long, permutations, run};

/// The requests and the clean stop after them take fewer disk operations than this.
const OPERATIONS_MAX: u64 = 300;
/// The short form tries one operation in this many.
const SAMPLE: usize = 30;
/// A client retries a request after this long.
const RETRY_AFTER: Duration = Duration::from_millis(700);
/// Within this time every request must succeed, whichever node died, and a restarted node must recover.
const ANSWERED: Duration = Duration::from_secs(30);
/// The last sequence that the consumer acknowledges before the removals.
const ACKNOWLEDGED: u64 = 3;
/// The sequences that remain at the end: of ten messages, two are purged and one is deleted.
const LEFT: [u64; 7] = [3, 4, 6, 7, 8, 9, 10];

/// Retries a request until it is answered, as applications do.
async fn ask(cluster: &mut Cluster, client: &Client, subject: &str, body: &str, id: &str) -> anyhow::Result<Value> {
    cluster
        .until(ANSWERED, &format!("{subject} is answered"), async |_: &mut Cluster| {
            let mut request = Request::new().payload(body.to_owned().into());
            if !id.is_empty() {
                let mut headers = HeaderMap::new();
                headers.insert("Nats-Msg-Id", id);
                request = request.headers(headers);
            }
            let answer = tokio::time::timeout(RETRY_AFTER, client.send_request(subject.to_owned(), request)).await??;
            // The confirmation of an ack is empty.
            if answer.payload.is_empty() {
                return Ok(Value::Null);
            }
            let answer: Value = serde_json::from_slice(&answer.payload)?;
            ensure!(answer["error"]["code"] != 503, "{answer}");
            Ok(answer)
        })
        .await
}

async fn publish(cluster: &mut Cluster, client: &Client, stream: &str, seqs: [u64; 2]) -> anyhow::Result<()> {
    for seq in seqs[0]..=seqs[1] {
        let answer = ask(cluster, client, &format!("{stream}.x"), &seq.to_string(), &format!("{stream}-{seq}")).await?;
        ensure!(answer["seq"] == seq, "message {seq}: {answer}");
    }
    Ok(())
}

/// Pulls and acknowledges messages up to sequence `last`, and returns their sequences.
async fn consume(
    cluster: &mut Cluster,
    client: &Client,
    consumer: &PullConsumer,
    last: u64,
) -> anyhow::Result<Vec<u64>> {
    let mut got = Vec::new();
    while got.last().is_none_or(|seq| *seq < last) {
        let batch = consumer.fetch().max_messages(1).expires(RETRY_AFTER).messages().await;
        let Ok(mut batch) = batch else { continue };
        while let Some(Ok(message)) = batch.next().await {
            let seq = message.info().map_err(|error| anyhow!(error))?.stream_sequence;
            let reply = message.reply.clone().context("no ack subject")?;
            ask(cluster, client, &reply, "+ACK", "").await?;
            ensure!(
                !got.contains(&seq),
                "{seq} was redelivered after its acknowledgement was confirmed, after {got:?}"
            );
            got.push(seq);
        }
    }
    Ok(got)
}

/// Sends every kind of request to a new stream, while the victim dies at its `nth` disk operation. Returns true if the
/// victim stopped cleanly, having done fewer operations than that.
async fn kill_at(cluster: &mut Cluster, nth: u64, leads: bool) -> anyhow::Result<bool> {
    let name = format!("OP{nth}");
    let mut config = Cluster::stream_config(&name, 3);
    cluster.create_stream(config.clone()).await?;
    let victim = (cluster.leader_of(&name).await? + usize::from(!leads)) % 3;
    let client = cluster.client((victim + 1) % 3).await?;
    let context = async_nats::jetstream::new(client.clone());
    let wait =
        pull::Config { durable_name: Some("C".into()), ack_wait: Duration::from_secs(2), ..pull::Config::default() };
    let consumer: PullConsumer = context.create_consumer_on_stream(wait, &name).await?;
    cluster.wait_replicas(&name).await?;
    cluster.set_faults(victim, &format!("any / kill {nth}\n"))?;

    publish(cluster, &client, &name, [1, 8]).await?;
    let first = consume(cluster, &client, &consumer, ACKNOWLEDGED).await?;
    ensure!(first == [1, 2, 3], "{first:?} were delivered");
    let stream = |request: &str| format!("$JS.API.STREAM.{request}.{name}");
    // The answer is not checked, because a retry finds nothing to delete.
    ask(cluster, &client, &stream("MSG.DELETE"), &json!({"seq": 5}).to_string(), "").await?;
    config.description = Some("changed".into());
    ask(cluster, &client, &stream("UPDATE"), &json!(config).to_string(), "").await?;
    ask(cluster, &client, &stream("PURGE"), &json!({"seq": LEFT[0]}).to_string(), "").await?;
    publish(cluster, &client, &name, [9, 10]).await?;

    let stopped = cluster.stop(victim).is_ok();
    cluster.no_faults(victim)?;
    cluster.restart(victim)?;
    cluster.wait_recovered(victim, ANSWERED).await?;
    cluster.wait_replicas(&name).await?;
    // Makes the victim the leader, so that the checks read its state.
    cluster.lead(&name, victim).await?;
    let info = cluster.stream_info(&name).await?;
    let counts = (info.state.messages, info.state.first_sequence, info.state.last_sequence);
    ensure!(counts == (LEFT.len() as u64, LEFT[0], 10), "{:?}", info.state);
    ensure!(matches!(info.config, Config { description: Some(text), .. } if text == "changed"), "not changed");
    for seq in LEFT {
        let found = context.get_stream(&name).await?.get_raw_message(seq).await?;
        ensure!(found.payload == seq.to_string(), "message {seq} is {:?}", found.payload);
    }
    let rest = consume(cluster, &client, &consumer, 10).await?;
    ensure!(rest == LEFT[1..], "{rest:?} were delivered after {ACKNOWLEDGED}");
    let info = api(&client, &format!("CONSUMER.INFO.{name}.C"), &json!({})).await?;
    ensure!(
        info["num_pending"] == 0 && info["num_ack_pending"] == 0 && info["ack_floor"]["stream_seq"] == 10,
        "{info}"
    );
    context.delete_stream(&name).await?;
    Ok(stopped)
}

/// Sends publishes, acks, a delete, an update and a purge, and then stops a node cleanly, while the leader or a
/// follower dies at a disk operation. Every acknowledged request takes effect exactly once.
///
/// The short form tries one operation in thirty, at the leader. The long form tries each, also at a follower.
#[test]
fn requests_take_effect_once_at_whichever_disk_operation_a_node_dies() {
    run(async |cluster| {
        let (first, step) = if is_long() { (1, 1) } else { (5, SAMPLE) };
        for leads in permutations(1, [true, false]) {
            for nth in (first..).step_by(step) {
                let who = if leads { "the leader" } else { "a follower" };
                if kill_at(cluster, nth, leads).await.with_context(|| format!("operation {nth} of {who}"))? {
                    ensure!(nth > 20, "only {nth} operations were tried");
                    let _shown_or_not = writeln!(std::io::stderr(), "{who} takes fewer than {nth} operations");
                    break;
                }
                ensure!(nth < OPERATIONS_MAX, "the node still dies after {nth} operations");
            }
        }
        Ok(())
    });
}
