//! Consumers through failover.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use futures::StreamExt;
use headwater_audit::{Ledger, Publisher, Until, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions};

use crate::{RECOVERED, run, sleep};

/// Drains a consumer with confirmed acks until it has `goal` distinct sequences, and fails if `timeout` passes without
/// a new one. Counts deliveries, and records those that arrive after their own ack was confirmed.
struct Drain {
    deliveries: HashMap<u64, u64>,
    acked: HashSet<u64>,
    after_ack: Vec<u64>,
    /// The sequences in the order of their first delivery.
    order: Vec<u64>,
}

impl Drain {
    fn new() -> Drain {
        Drain { deliveries: HashMap::new(), acked: HashSet::new(), after_ack: Vec::new(), order: Vec::new() }
    }

    async fn run(
        &mut self,
        consumer: &PullConsumer,
        goal: impl Fn() -> Option<u64>,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let mut deadline = Instant::now() + timeout;
        loop {
            if let Some(goal) = goal() {
                if self.acked.len() as u64 >= goal {
                    return Ok(());
                }
                // An ack whose confirmation was lost may have taken effect. The server then reports nothing pending.
                if self.deliveries.len() as u64 >= goal {
                    let mut again = consumer.clone();
                    if again.info().await.is_ok_and(|info| info.num_ack_pending == 0 && info.num_pending == 0) {
                        return Ok(());
                    }
                }
            }
            ensure!(
                Instant::now() < deadline,
                "nothing new for {timeout:?} after {} messages of {:?}",
                self.acked.len(),
                goal()
            );
            let Ok(mut batch) =
                consumer.fetch().max_messages(100).expires(Duration::from_millis(1000)).messages().await
            else {
                sleep(100).await;
                continue;
            };
            // Reads the whole batch before acknowledging any of it, because a redelivery that was sent before the ack
            // was confirmed is legitimate.
            let mut received = Vec::new();
            while let Ok(Some(Ok(message))) = tokio::time::timeout(Duration::from_secs(2), batch.next()).await {
                let seq = message.info().map_err(|error| anyhow::anyhow!("{error}"))?.stream_sequence;
                *self.deliveries.entry(seq).or_default() += 1;
                if self.acked.contains(&seq) {
                    self.after_ack.push(seq);
                }
                if self.deliveries[&seq] == 1 {
                    self.order.push(seq);
                }
                received.push((seq, message));
            }
            for (seq, message) in received {
                // The client library's double ack mistakes the 503 of a leaderless stream for a confirmation. A request
                // does not.
                let Some(reply) = message.reply.clone() else { continue };
                let client = message.context.client();
                let ack = client.request(reply, "+ACK".into());
                // Only a confirmed ack says that the message must not come again.
                if tokio::time::timeout(Duration::from_secs(1), ack).await.is_ok_and(|acked| acked.is_ok())
                    && self.acked.insert(seq)
                {
                    deadline = Instant::now() + timeout;
                }
            }
        }
    }
}

/// A durable consumer with explicit acks drains a stream while publishers write and the leader is killed. Every message
/// is delivered, and none again after its ack was confirmed.
#[test]
fn a_durable_consumer_gets_every_message_through_a_failover() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("WORK", 3)).await?;
        let context = cluster.jetstream().await?;
        let stream = context.get_stream("WORK").await?;
        let config = pull::Config {
            durable_name: Some("D".into()),
            ack_policy: AckPolicy::Explicit,
            ack_wait: Duration::from_secs(3),
            max_ack_pending: 500,
            ..Default::default()
        };
        let consumer: PullConsumer = stream.create_consumer(config).await?;

        let ledger = Ledger::new();
        let load = Load::start(cluster, "WORK", &ledger, LoadOptions::on("WORK").rate(150.0)).await?;
        let finished = std::cell::Cell::new(None);
        let goal = || finished.get();
        let (mut drain, kill) = (Drain::new(), async {
            sleep(1000).await;
            let leader = cluster.leader_of("WORK").await?;
            cluster.kill9(leader)?;
            sleep(2000).await;
            cluster.restart(leader)?;
            cluster.wait_recovered(leader, RECOVERED).await?;
            load.finish().await?;
            let last = cluster.stream_info("WORK").await?.state.messages;
            finished.set(Some(last));
            anyhow::Ok(())
        });
        let (drained, killed) = futures::join!(drain.run(&consumer, goal, Duration::from_secs(20)), kill);
        killed?;
        drained?;
        ensure!(drain.after_ack.is_empty(), "delivered after a confirmed ack: {:?}", drain.after_ack);

        cluster.wait_replicas("WORK").await?;
        let last = cluster.stream_info("WORK").await?.state.last_sequence;
        let mut fresh: PullConsumer = cluster.jetstream().await?.get_consumer_from_stream("D", "WORK").await?;
        let info = fresh.info().await?;
        ensure!(
            info.ack_floor.stream_sequence == last && info.num_ack_pending == 0 && info.num_pending == 0,
            "all {last} are acked, but the consumer says {info:?}"
        );
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "WORK", &ledger).await?;
        Ok(())
    });
}

/// Confirmed acks survive a kill of all nodes. Unacknowledged messages are redelivered, and new ones are delivered.
#[test]
fn consumer_state_survives_a_kill_of_all_nodes() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("STATE", 3)).await?;
        let (ledger, client) = (Ledger::new(), cluster.any_client().await?);
        Publisher::new(1).run(&client, "STATE", &ledger, |_| "STATE.x".into(), &Until::count(100)).await?;
        let stream = cluster.jetstream().await?.get_stream("STATE").await?;
        let config =
            pull::Config { durable_name: Some("D".into()), ack_wait: Duration::from_secs(2), ..Default::default() };
        let consumer: PullConsumer = stream.create_consumer(config).await?;
        let mut batch = consumer.fetch().max_messages(60).expires(Duration::from_secs(5)).messages().await?;
        let mut acked = HashSet::new();
        while let Some(message) = batch.next().await {
            let message = message.map_err(|error| anyhow::anyhow!("{error}"))?;
            let seq = message.info().map_err(|error| anyhow::anyhow!("{error}"))?.stream_sequence;
            if seq % 2 == 0 {
                message.double_ack().await.map_err(|error| anyhow::anyhow!("{error}"))?;
                acked.insert(seq);
            }
        }
        ensure!(acked.len() == 30, "{} of 60 deliveries acked", acked.len());
        cluster.kill_all()?;
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        Publisher::new(2)
            .run(&cluster.any_client().await?, "STATE", &ledger, |_| "STATE.x".into(), &Until::count(10))
            .await?;
        let consumer = cluster
            .until(Duration::from_secs(10), "the consumer is there", async |cluster: &mut Cluster| {
                let consumer: PullConsumer = cluster.jetstream().await?.get_consumer_from_stream("D", "STATE").await?;
                Ok(consumer)
            })
            .await?;
        let mut drain = Drain::new();
        drain.run(&consumer, || Some(80), Duration::from_secs(15)).await?;
        let again: Vec<_> = acked.iter().filter(|seq| drain.deliveries.contains_key(seq)).collect();
        ensure!(again.is_empty(), "acked before the kill, delivered after it: {again:?}");
        Ok(())
    });
}

/// A consumer starts reading right after a restart, while new messages are written. It must see no gap between the
/// messages on disk and those in memory.
#[test]
fn a_consumer_sees_no_gap_between_messages_on_disk_and_in_memory() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("TAIL", 1)).await?;
        let ledger = Ledger::new();
        let client = cluster.any_client().await?;
        Publisher::new(9).run(&client, "TAIL", &ledger, |_| "TAIL.x".into(), &Until::count(2000)).await?;
        let owner = cluster.leader_of("TAIL").await?;
        cluster.kill9(owner)?;
        cluster.restart(owner)?;
        let load = Load::start(cluster, "TAIL", &ledger, LoadOptions::on("TAIL")).await?;
        let consumer = cluster
            .until(Duration::from_secs(10), "a consumer can be created", async |cluster: &mut Cluster| {
                let stream = cluster.jetstream().await?.get_stream("TAIL").await?;
                let config = pull::Config { ack_policy: AckPolicy::Explicit, ..Default::default() };
                let consumer: PullConsumer = stream.create_consumer(config).await?;
                Ok(consumer)
            })
            .await?;
        let mut drain = Drain::new();
        drain.run(&consumer, || Some(2500), Duration::from_secs(15)).await?;
        load.finish().await?;
        let gap = drain.order.iter().zip(1..).find(|&(&seq, expected)| seq != expected);
        ensure!(gap.is_none(), "(delivered, expected) is {:?}", gap.context("a gap")?);
        Ok(())
    });
}

/// Streams are emptied by a purge before all nodes are killed, or by age while they are down. Removed messages stay
/// removed, sequences continue after them, and so does a consumer that had read some of them.
#[test]
fn consumers_continue_after_their_streams_are_emptied_across_a_crash() {
    const SENT: u64 = 50;
    const AFTER: u64 = 5;
    const AGE: Duration = Duration::from_secs(4);
    run(async |cluster| {
        let context = cluster.jetstream().await?;
        let names: Vec<_> =
            [1, 3].into_iter().flat_map(|r| ["AGED", "PURGED"].map(|kind| (format!("{kind}{r}"), r))).collect();
        let (is_aged, taken) = (|name: &str| name.starts_with("AGED"), 10);
        let take = async |name: &str, count: usize| -> anyhow::Result<Vec<u64>> {
            let consumer: PullConsumer = context.get_consumer_from_stream("C", name).await?;
            let mut batch = consumer.fetch().max_messages(count).expires(Duration::from_secs(3)).messages().await?;
            let mut seqs = Vec::new();
            while let Some(message) = batch.next().await {
                let message = message.map_err(|error| anyhow::anyhow!("{error}"))?;
                seqs.push(message.info().map_err(|error| anyhow::anyhow!("{error}"))?.stream_sequence);
                message.double_ack().await.map_err(|error| anyhow::anyhow!("{error}"))?;
            }
            Ok(seqs)
        };
        for (name, replicas) in &names {
            let mut config = Cluster::stream_config(name, *replicas);
            config.max_age = if is_aged(name) { AGE } else { Duration::ZERO };
            // The duplicate window may not exceed the maximum age.
            config.duplicate_window = Duration::from_secs(2);
            cluster.create_stream(config).await?;
            let stream = context.get_stream(name).await?;
            stream.create_consumer(pull::Config { durable_name: Some("C".into()), ..pull::Config::default() }).await?;
        }
        for (name, _) in &names {
            for n in 0..SENT {
                context.publish(format!("{name}.{n}"), "x".into()).await?.await?;
            }
            ensure!(take(name, taken).await?.len() == taken, "{name}");
        }
        for (name, _) in names.iter().filter(|(name, _)| !is_aged(name)) {
            context.get_stream(name).await?.purge().await?;
        }
        cluster.kill_all()?;
        sleep(AGE.as_millis() as u64).await;
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        for (name, _) in &names {
            let emptied = cluster.until(RECOVERED, "the stream is empty", async |cluster: &mut Cluster| {
                let state = cluster.stream_info(name).await?.state;
                let counts = (state.messages, state.first_sequence, state.last_sequence);
                ensure!(counts == (0, SENT + 1, SENT), "{name} has {counts:?}");
                Ok(())
            });
            emptied.await?;
            for n in 0..AFTER {
                context.publish(format!("{name}.{n}"), "y".into()).await?.await?;
            }
            let delivered = take(name, AFTER as usize).await?;
            ensure!(delivered == (SENT + 1..=SENT + AFTER).collect::<Vec<_>>(), "{name}: got {delivered:?}");
            let mut consumer: PullConsumer = context.get_consumer_from_stream("C", name).await?;
            let info = consumer.info().await?;
            let left = (info.num_pending, info.num_ack_pending);
            ensure!(left == (0, 0), "{name}: {left:?} pending");
        }
        Ok(())
    });
}
