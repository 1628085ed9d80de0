//! Publishers that never retry and ordered consumers notice nothing of a planned leadership transfer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use async_nats::{Client, HeaderMap};
use headwater_cluster_tests::{Cluster, Mode};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::answers::{call, json_of, next};
use crate::crashes::durability::{change, in_force};
use crate::{RECOVERED, run, run_on, sleep};

/// Keeps `window` publishes in flight, each behind one without a reply subject. Returns how many messages it sent.
async fn publish(client: Client, window: u64, stop: Arc<AtomicBool>) -> anyhow::Result<u64> {
    let inbox = client.new_inbox();
    let mut acks = client.subscribe(format!("{inbox}.*")).await?;
    let (mut sent, mut acked, mut last_seq) = (0, 0, 0);
    loop {
        while sent < acked + window && !stop.load(Ordering::Relaxed) {
            client.publish("S.unacknowledged", "x".into()).await?;
            client.publish_with_reply("S.key", format!("{inbox}.{sent}"), "x".into()).await?;
            sent += 1;
        }
        if acked == sent {
            return Ok(2 * sent);
        }
        let ack = next(&mut acks).await.with_context(|| format!("publish {acked}"))?;
        let seq = json_of(&ack)["seq"].as_u64().unwrap_or(0);
        ensure!(ack.subject.as_str() == format!("{inbox}.{acked}") && seq > last_seq, "publish {acked}: {ack:?}");
        (acked, last_seq) = (acked + 1, seq);
        sleep(1).await;
    }
}

/// A synchronous and an asynchronous publisher to stream `S` on each of some nodes.
pub(crate) struct Publishers {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<anyhow::Result<u64>>>,
}

impl Publishers {
    pub(crate) async fn start(cluster: &Cluster, nodes: &[usize]) -> anyhow::Result<Self> {
        let (stop, mut tasks) = (Arc::<AtomicBool>::default(), Vec::new());
        for node in nodes {
            for window in [1, 32] {
                tasks.push(tokio::spawn(publish(cluster.client(*node).await?, window, Arc::clone(&stop))));
            }
        }
        Ok(Self { stop, tasks })
    }

    /// Returns how many messages they sent.
    pub(crate) async fn finish(self) -> anyhow::Result<u64> {
        self.stop.store(true, Ordering::Relaxed);
        let mut sent = 0;
        for task in self.tasks {
            sent += task.await??;
        }
        Ok(sent)
    }
}

#[test]
fn planned_changes_cause_no_error_loss_duplicate_or_reordering() {
    run_on(async { Cluster::bootstrapped_by(3, 4) }, async |cluster| {
        for node in 0..3 {
            cluster.restart(node)?;
        }
        cluster.create_stream(Cluster::stream_config("S", 3)).await?;
        // This node has no replica.
        cluster.restart(3)?;
        cluster.wait_all_recovered(RECOVERED * 2).await?;
        let client = cluster.client(3).await?;
        call(&client, "STREAM.INFO.S", Value::Null).await?;
        let mut elected = client.subscribe("$JS.EVENT.ADVISORY.STREAM.LEADER_ELECTED.S").await?;
        let (staying, leaving) =
            (Publishers::start(cluster, &[1, 2, 3]).await?, Publishers::start(cluster, &[0]).await?);
        for setting in [(Mode::Always, false), (Mode::NoWait, true), (Mode::Always, true)] {
            change(cluster, "S", setting).await?;
            in_force(cluster, "S", setting).await?;
        }
        next(&mut elected).await.context("no durability change moved the leader")?;
        for _ in 0..5 {
            call(&client, "STREAM.LEADER.STEPDOWN.S", Value::Null).await?;
        }
        cluster.lead("S", 0).await?;
        let mut sent = leaving.finish().await?;
        // `Cluster::stop` would block the publishers' thread.
        let pid = i32::try_from(cluster.nodes()[0].pid().context("not running")?)?;
        let pid = rustix::process::Pid::from_raw(pid).context("no process id")?;
        rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
        cluster.ended(0, RECOVERED * 3).await?;
        sent += staying.finish().await?;
        let state = call(&client, "STREAM.INFO.S", Value::Null).await?["state"].take();
        ensure!(state["messages"] == sent, "{sent} were sent: {state}");
        Ok(())
    });
}

#[test]
fn open_batches_move_with_the_leadership() {
    run(async |cluster| {
        let client = cluster.client(0).await?;
        let config = json!({ "name": "S", "num_replicas": 3, "allow_atomic": true, "allow_batched": true });
        call(&client, "STREAM.CREATE.S", config).await?;
        let mut fast_acks = client.subscribe("_INBOX.fast.>").await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        // The operations are start, append and commit.
        for (number, operation) in [(1_usize, 0), (2, 1), (3, 2)] {
            cluster.lead("S", number % 3).await?;
            client.publish_with_reply("S", format!("_INBOX.fast.10.fail.{number}.{operation}.$FI"), "x".into()).await?;
            let mut headers = HeaderMap::new();
            headers.insert("Nats-Batch-Id", "atomic");
            headers.insert("Nats-Batch-Sequence", number.to_string().as_str());
            if number == 3 {
                headers.insert("Nats-Batch-Commit", "1");
            }
            let ack = json_of(&client.request_with_headers("S", headers, "x".into()).await?);
            ensure!(if number == 3 { ack["count"] == 3 && ack["seq"] == 6 } else { ack.is_null() }, "{number}: {ack}");
        }
        let (began, ended) = (json_of(&next(&mut fast_acks).await?), json_of(&next(&mut fast_acks).await?));
        ensure!(began["type"] == "ack" && ended["count"] == 3 && ended["seq"] == 3, "{began} {ended}");
        Ok(())
    });
}

#[test]
fn one_pull_of_an_ordered_consumer_outlasts_several_leaders() {
    run(async |cluster| {
        let client = cluster.client(0).await?;
        call(&client, "STREAM.CREATE.S", json!({ "name": "S", "num_replicas": 3 })).await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        let config = json!({ "name": "C", "deliver_policy": "all", "ack_policy": "none", "mem_storage": true,
            "num_replicas": 1, "inactive_threshold": 300_000_000_000_u64 });
        call(&client, "CONSUMER.CREATE.S.C", json!({ "stream_name": "S", "config": config })).await?;
        // The SDK's own ordered consumer would hide a status 409 by pulling again.
        let inbox = client.new_inbox();
        let mut deliveries = client.subscribe(inbox.clone()).await?;
        client.publish_with_reply("$JS.API.CONSUMER.MSG.NEXT.S.C", inbox, "10".into()).await?;
        for seq in 1..=4_usize {
            client.request("S", "x".into()).await?;
            let message = next(&mut deliveries).await?;
            let expected = format!("$JS.ACK.S.C.1.{seq}.{seq}.");
            ensure!(message.reply.as_ref().is_some_and(|reply| reply.starts_with(&expected)), "{seq}: {message:?}");
            cluster.lead("S", seq % 3).await?;
        }
        Ok(())
    });
}
