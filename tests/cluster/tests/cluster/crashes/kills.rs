//! `kill -9` and SIGSTOP under load. No acknowledged message may be lost, except as `noWait` allows.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::jetstream::stream::Config;
use futures::future::{join, join_all};
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{
    Cause, Cluster, DIRECT_VIEWS, Durable, Load, LoadOptions, Mode, Moment, api, longest_gap, promise,
};
use serde_json::json;

use crate::{RECOVERED, is_long, permutations, resumed, run, sleep};

/// The timeout for replicas that may have lost acknowledged entries. They wait for all their peers, and some refetch
/// the whole stream.
const REJOINED: Duration = Duration::from_secs(30);

/// Kills and restarts a follower under load, and then the leader. Audits with each node as leader, and once more after
/// a clean restart of all nodes.
async fn kill_follower_and_leader(cluster: &mut Cluster, config: Config) -> anyhow::Result<()> {
    let stream = config.name.clone();
    cluster.create_stream(config).await?;
    let ledger = Ledger::new();
    let load = Load::start(cluster, &stream, &ledger, LoadOptions::on(&stream)).await?;
    sleep(1000).await;

    let follower = (cluster.leader_of(&stream).await? + 1) % 3;
    cluster.kill9(follower)?;
    sleep(1000).await;
    cluster.restart(follower)?;
    cluster.wait_recovered(follower, RECOVERED).await?;

    let leader = cluster.leader_of(&stream).await?;
    cluster.kill9(leader)?;
    let before = ledger.confirmed();
    cluster
        .until(resumed(cluster), "writes continue after the leader's death", async |_: &mut Cluster| {
            // More than were in flight when the leader died.
            ensure!(ledger.confirmed() > before + 200, "{} acknowledged since", ledger.confirmed() - before);
            Ok(())
        })
        .await?;
    cluster.restart(leader)?;
    cluster.wait_recovered(leader, RECOVERED).await?;
    sleep(500).await;
    let published = load.finish().await?;
    ensure!(longest_gap(&published) <= resumed(cluster), "writes stalled for {:?}", longest_gap(&published));
    ensure!(published.iter().all(|run| run.unknown + run.refused == 0), "{published:?}");

    cluster.wait_replicas(&stream).await?;
    cluster.audit_each_leader(&stream, &ledger).await?;

    for i in 0..3 {
        cluster.stop(i)?;
    }
    cluster.start_all().await?;
    cluster.wait_all_recovered(RECOVERED).await?;
    cluster.wait_replicas(&stream).await?;
    cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), &stream, &ledger).await?;
    Ok(())
}

/// `always` is the default sync mode.
#[test]
fn killing_a_follower_and_the_leader_loses_nothing_in_always_long() {
    run(async |cluster| kill_follower_and_leader(cluster, Cluster::stream_config("KA", 3)).await);
}

/// The sync mode is set through stream metadata, as a plain NATS client would do it.
#[test]
fn killing_a_follower_and_the_leader_loses_nothing_in_interval_long() {
    run(async |cluster| {
        let mut config = Cluster::stream_config("KI", 3);
        config.metadata.insert("headwater.sync_mode".into(), "interval".into());
        config.metadata.insert("headwater.sync_interval".into(), "2m".into());
        kill_follower_and_leader(cluster, config).await?;
        let info = cluster.stream_info("KI").await?;
        ensure!(
            info.config.metadata.get("headwater.sync_mode").is_some_and(|mode| mode == "interval"),
            "{:?}",
            info.config.metadata
        );
        if cluster.is_headwater() {
            for i in 0..3 {
                let recovery = cluster.recovery(i).await?;
                let group = recovery.stream("KI").ok_or_else(|| anyhow::anyhow!("n{} has no replica", i + 1))?;
                ensure!(
                    group.effective.sync_mode == "interval" && group.effective.sync_interval_ms == Some(120_000),
                    "n{}: {:?}",
                    i + 1,
                    group.effective
                );
            }
        }
        Ok(())
    });
}

/// Checks that some replica reports a possibly lost suffix. A replica that started late has rejoined as a new member,
/// and reports nothing.
async fn expect_reported_loss(cluster: &Cluster, stream: &str) -> anyhow::Result<()> {
    let mut known = 0;
    for node in (0..3).filter(|_| cluster.is_headwater()) {
        let recovery = cluster.recovery(node).await?;
        let losses = &recovery.stream(stream).context("no replica")?.losses;
        ensure!(losses.iter().all(|loss| loss.kind == "unsynced"), "n{}: {losses:?}", node + 1);
        known += losses.len();
    }
    ensure!(known > 0 || !cluster.is_headwater(), "no replica reports a possible loss");
    Ok(())
}

/// All three nodes are killed under load within milliseconds, and restarted in turn. An `always` stream loses nothing.
/// A `noWait` stream loses at most a suffix, the same on every replica, because the longest log wins whichever node
/// starts first. The long form tries two orders, and the simulator all of them.
#[test]
fn killing_all_nodes_loses_nothing_in_always_and_at_most_a_suffix_in_no_wait() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("ORDERS", 3)).await?;
        let ledger = Ledger::new();
        for order in permutations(1, [[2, 1, 0], [0, 1, 2]]) {
            let weak = format!("WEAK{}{}{}", order[0], order[1], order[2]);
            let weak_ledger = Ledger::named(&weak);
            let durable = Durable { mode: Mode::NoWait, async_flush: true, replicas: 3 };
            cluster.create_stream(Cluster::durable_config(&weak, durable)).await?;
            let load = Load::start(cluster, "ORDERS", &ledger, LoadOptions::on("ORDERS").rate(200.0)).await?;
            let options = LoadOptions::on(&weak).rate(500.0).give_up(Duration::from_millis(500));
            let weak_load = Load::start(cluster, &weak, &weak_ledger, options).await?;
            sleep(1000).await;
            let cut = Moment::now();
            cluster.kill_all()?;
            weak_load.finish().await?;
            for i in order {
                cluster.restart(i)?;
                sleep(300).await;
            }
            cluster.wait_all_recovered(REJOINED).await.with_context(|| format!("{order:?}"))?;
            let (before, leader) = (ledger.confirmed(), cluster.leader_of("ORDERS").await?);
            cluster
                .until(resumed(cluster), "writes continue", async |_: &mut Cluster| {
                    ensure!(
                        ledger.confirmed() > before + 100,
                        "n{} leads, {} acknowledged since",
                        leader + 1,
                        ledger.confirmed() - before
                    );
                    Ok(())
                })
                .await?;
            load.finish().await?;
            let (verifier, allowed) = (Verifier::new().ways(&DIRECT_VIEWS), promise(durable, Cause::Kill, 3));
            cluster.judge(verifier, &weak, &weak_ledger, allowed, cut).await.with_context(|| format!("{order:?}"))?;
            expect_reported_loss(cluster, &weak).await.with_context(|| format!("{order:?}"))?;
            cluster.jetstream().await?.delete_stream(&weak).await?;
        }
        cluster.wait_replicas("ORDERS").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "ORDERS", &ledger).await?;
        Ok(())
    });
}

/// A replica with unsynced writes is paused for longer than its sync interval, resumed, and killed right after: the
/// leader, and in the long form also a follower.
#[test]
fn a_kill_right_after_a_long_pause_loses_nothing() {
    run(async |cluster| {
        let mut config = Cluster::stream_config("PAUSE", 3);
        config.metadata.insert("headwater.sync_mode".into(), "interval".into());
        config.metadata.insert("headwater.sync_interval".into(), "1s".into());
        cluster.create_stream(config).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "PAUSE", &ledger, LoadOptions::on("PAUSE")).await?;
        sleep(500).await;
        for offset in permutations(1, [0, 1]) {
            let victim = (cluster.leader_of("PAUSE").await? + offset) % 3;
            cluster.pause(victim)?;
            sleep(3000).await;
            cluster.cont(victim)?;
            sleep(50).await;
            cluster.kill9(victim)?;
            cluster.restart(victim)?;
            cluster.wait_recovered(victim, RECOVERED).await?;
        }
        load.finish().await?;
        cluster.wait_replicas("PAUSE").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "PAUSE", &ledger).await?;
        Ok(())
    });
}

/// The node of an R1 stream is killed under load. Its first answer after the restart must include every acknowledged
/// message.
#[test]
fn an_r1_stream_has_every_acknowledged_message_in_its_first_answer_after_a_kill() {
    run(async |cluster| {
        let mut interval = Cluster::stream_config("ONE-I", 1);
        interval.metadata.insert("headwater.sync_mode".into(), "interval".into());
        interval.metadata.insert("headwater.sync_interval".into(), "2m".into());
        for config in [Cluster::stream_config("ONE-A", 1), interval] {
            let stream = config.name.clone();
            cluster.create_stream(config).await?;
            let ledger = Ledger::new();
            for _ in 0..if is_long() { 2 } else { 1 } {
                let load = Load::start(cluster, &stream, &ledger, LoadOptions::on(&stream)).await?;
                sleep(700).await;
                let owner = cluster.leader_of(&stream).await?;
                let acknowledged = ledger.highest_confirmed();
                cluster.kill9(owner)?;
                cluster.restart(owner)?;
                let info = cluster.stream_info(&stream).await?;
                ensure!(
                    info.state.last_sequence >= acknowledged,
                    "the first answer ends at {}, {acknowledged} was acknowledged",
                    info.state.last_sequence
                );
                cluster.wait_recovered(owner, RECOVERED).await?;
                load.finish().await?;
            }
            cluster.audit(&stream, &ledger).await?;
        }
        Ok(())
    });
}

/// A stream and a consumer that were created just before all nodes are killed exist afterwards, with the messages. A
/// deleted stream does not come back.
#[test]
fn created_and_deleted_streams_survive_a_kill_of_all_nodes() {
    run(async |cluster| {
        for (round, delay) in permutations(1, [0, 100, 1000]).enumerate() {
            let (name, gone) = (format!("META{round}"), format!("GONE{round}"));
            let ledger = Ledger::new();
            cluster.create_stream(Cluster::stream_config(&gone, 3)).await?;
            cluster.create_stream(Cluster::stream_config(&name, 3)).await?;
            let context = cluster.jetstream().await?;
            let stream = context.get_stream(&name).await?;
            let config =
                async_nats::jetstream::consumer::pull::Config { durable_name: Some("C".into()), ..Default::default() };
            stream.create_consumer(config).await?;
            context.delete_stream(&gone).await?;
            let client = cluster.any_client().await?;
            let publisher = headwater_audit::Publisher::new(1);
            publisher
                .run(&client, &name, &ledger, |n| format!("{name}.{n}"), &headwater_audit::Until::count(10))
                .await?;
            sleep(delay).await;
            cluster.kill_all()?;
            cluster.start_all().await?;
            cluster.wait_all_recovered(RECOVERED).await?;

            let context = cluster.jetstream().await?;
            let names = cluster
                .until(Duration::from_secs(10), "the stream is known again", async |_: &mut Cluster| {
                    use futures::TryStreamExt;
                    let names: Vec<String> = context.stream_names().try_collect().await?;
                    ensure!(names.contains(&name), "{names:?}");
                    Ok(names)
                })
                .await?;
            ensure!(!names.contains(&gone), "the deleted stream is back");
            cluster.wait_replicas(&name).await?;
            cluster
                .until(Duration::from_secs(10), "the consumer is known again", async |_: &mut Cluster| {
                    let _: async_nats::jetstream::consumer::PullConsumer =
                        context.get_consumer_from_stream("C", &name).await?;
                    Ok(())
                })
                .await?;
            cluster.audit(&name, &ledger).await?;
        }
        Ok(())
    });
}

/// Tests the audit: a message that is deleted without the ledger's knowledge is reported as lost.
#[test]
fn the_audit_notices_a_missing_message() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("HOLE", 3)).await?;
        let (ledger, client) = (Ledger::new(), cluster.any_client().await?);
        let publisher = headwater_audit::Publisher::new(1);
        publisher.run(&client, "HOLE", &ledger, |_| "HOLE.x".into(), &headwater_audit::Until::count(50)).await?;
        cluster.audit("HOLE", &ledger).await?;
        let stream = cluster.jetstream().await?.get_stream("HOLE").await?;
        ensure!(stream.delete_message(20).await?, "the delete was not done");
        cluster.wait_replicas("HOLE").await?;
        let report = cluster.report(Verifier::new(), "HOLE", &ledger).await?;
        ensure!(report.lost == 1 && !report.is_clean(), "the audit says\n{report}");
        let report = cluster.report(Verifier::new().removed(20..=20), "HOLE", &ledger).await?;
        ensure!(report.is_clean(), "removed on purpose, but the audit says\n{report}");
        Ok(())
    });
}

/// A leader is paused while another is elected. When it resumes, it must not serve an overwritten value, even to
/// requests that were queued during the pause. The short form stops after the first pause that yields enough answers.
#[test]
fn a_leader_deposed_while_paused_serves_no_stale_read() {
    run(async |cluster| {
        let mut config = Cluster::stream_config("LAST", 3);
        config.max_messages_per_subject = 1;
        cluster.create_stream(config).await?;
        let (mut answered, enough) = (0, if is_long() { 20 } else { 6 });
        for _ in 0..3 {
            cluster.wait_replicas("LAST").await?;
            let old = cluster.leader_of("LAST").await?;
            let client = cluster.client(old).await?;
            let other = async_nats::jetstream::new(cluster.client((old + 1) % 3).await?);
            cluster.pause(old)?;
            let acknowledged = cluster
                .until(Duration::from_secs(15), "another leader acknowledges", async |_: &mut Cluster| {
                    Ok(other.publish("LAST.k", "x".into()).await?.await?.sequence)
                })
                .await?;
            let by_subject = json!({ "last_by_subj": "LAST.k" });
            let gets = async { join_all((0..20).map(|_| api(&client, "STREAM.MSG.GET.LAST", &by_subject))).await };
            let wake = async {
                sleep(300).await;
                cluster.cont(old)
            };
            let (gets, woken) = join(gets, wake).await;
            woken?;
            for answer in gets.into_iter().flatten().filter(|answer| answer["error"].is_null()) {
                answered += 1;
                let seq = answer["message"]["seq"].as_u64();
                ensure!(seq == Some(acknowledged), "message {seq:?} for {acknowledged}: {answer}");
            }
            if answered > enough && !is_long() {
                break;
            }
        }
        ensure!(answered > enough || !cluster.is_headwater(), "only {answered} answers");
        Ok(())
    });
}
