//! Power cuts on real file systems. Every node's store is an ext4 image, which is copied while the node is paused under
//! load. The node restarts on the copy, which holds only what was synced.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use async_nats::jetstream::consumer::pull;
use async_nats::jetstream::stream::RetentionPolicy;
use futures::StreamExt as _;
use headwater_audit::{Ledger, Verifier, Way};
use headwater_cluster_tests::{Cause, Cluster, DIRECT_VIEWS, Durable, Load, LoadOptions, Loss, Mode, Moment, promise};

use crate::{permutations, run_on, sleep};

const DISK_BYTES: u64 = 1 << 30;
/// Time for all nodes to start and replay. They may have to wait for each other first.
const RECOVERED: Duration = Duration::from_secs(30);
const INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for the first log purge. The Raft log retains its last 256 entries, and a busy machine batches many
/// messages into each.
const PURGED: Duration = Duration::from_secs(90);
/// Publishers of a stream that may lose messages stop retrying after this long, before its nodes restart.
const GIVE_UP: Duration = Duration::from_millis(1500);

fn config(name: &str, replicas: usize, mode: &str) -> async_nats::jetstream::stream::Config {
    let mut config = Cluster::stream_config(name, replicas);
    config.metadata.insert("headwater.sync_mode".into(), mode.into());
    if mode == "interval" {
        config.metadata.insert("headwater.sync_interval".into(), format!("{}s", INTERVAL.as_secs()));
    }
    config
}

/// The number of rounds of power cuts: `HEADWATER_POWER_CUTS`, or 1.
pub(crate) fn rounds() -> u32 {
    std::env::var("HEADWATER_POWER_CUTS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(1)
}

/// All three nodes lose power at once, after acknowledged entries have been purged from the Raft log. Each mode loses
/// no more than it allows, and `always` loses nothing. `always` runs separately, because its fsyncs of the shared WAL
/// would protect the other streams. The short form tries only `always`.
#[test]
fn a_power_cut_after_a_log_purge_loses_no_more_than_each_mode_allows() {
    run_on(Cluster::on_power_disks(3, DISK_BYTES), async |cluster| {
        let turns: [&[Mode]; 2] = [&[Mode::Always], &[Mode::Interval, Mode::NoWait]];
        for (round, modes) in (1..=rounds()).flat_map(|round| permutations(1, turns).map(move |modes| (round, modes))) {
            let mut streams = Vec::new();
            for &mode in modes {
                let name = format!("ALL{round}-{}", mode.name());
                let durable = Durable { mode, async_flush: true, replicas: 3 };
                cluster.create_stream(Cluster::durable_config(&name, durable)).await?;
                let (ledger, allowed) = (Ledger::named(&name), promise(durable, Cause::Power, 3));
                // 4 MiB a second: a checkpoint every two.
                let mut options = LoadOptions::on(&name).publishers(1).rate(500.0).size(8192);
                if allowed != Loss::Nothing {
                    options = options.give_up(GIVE_UP);
                }
                let load = Load::start(cluster, &name, &ledger, options).await?;
                streams.push((name, ledger, allowed, Some(load)));
            }
            cluster
                .until(PURGED, "every node has purged its logs", async |cluster: &mut Cluster| {
                    for node in 0..3 {
                        let recovery = cluster.recovery(node).await?;
                        for (name, ..) in &streams {
                            let marks = recovery.stream(name).context("not there")?.watermarks;
                            ensure!(marks.purged > 0, "{name} at {}: {marks:?}", cluster.nodes()[node].name());
                        }
                    }
                    Ok(())
                })
                .await?;
            sleep(700).await;
            let cut = Moment::now();
            cluster.cut_power(&[0, 1, 2])?;
            // Stops the publishers of streams that may lose messages, so that they publish nothing after the restart.
            for (.., load) in streams.iter_mut().filter(|(_, _, allowed, _)| *allowed != Loss::Nothing) {
                load.take().context("under load")?.finish().await?;
            }
            cluster.start_all().await?;
            cluster.wait_all_recovered(RECOVERED).await?;
            for (name, ledger, allowed, load) in streams {
                if let Some(load) = load {
                    load.finish().await?;
                }
                let verifier = Verifier::new().ways(&[Way::DirectBatch]);
                let lost = cluster.judge(verifier, &name, &ledger, allowed, cut).await?;
                let _shown_or_not =
                    writeln!(std::io::stderr(), "{name}: {} acknowledged, {lost} lost", ledger.confirmed());
                cluster.jetstream().await?.delete_stream(&name).await?;
            }
        }
        Ok(())
    });
}

/// All three nodes lose power while each WAL fsync takes 300 ms. Every acknowledged message must have been synced.
#[test]
fn a_power_cut_during_slow_fsyncs_loses_nothing_in_always() {
    run_on(Cluster::on_power_disks(3, DISK_BYTES), async |cluster| {
        cluster.create_stream(config("SLOW", 3, "always")).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "SLOW", &ledger, LoadOptions::on("SLOW")).await?;
        sleep(500).await;
        for node in 0..3 {
            cluster.set_faults(node, "sync wal/ delay 300\n")?;
        }
        let before = ledger.confirmed();
        cluster
            .until(RECOVERED, "messages are acknowledged", async |_: &mut Cluster| {
                ensure!(ledger.confirmed() > before + 10, "{} acknowledged since", ledger.confirmed() - before);
                Ok(())
            })
            .await?;
        cluster.cut_power(&[0, 1, 2])?;
        for node in 0..3 {
            cluster.no_faults(node)?;
        }
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        load.finish().await?;
        cluster.wait_replicas("SLOW").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "SLOW", &ledger).await?;
        Ok(())
    });
}

/// The leader loses power in `interval`. It rejoins as a new member, and nothing is lost.
#[test]
fn a_power_cut_of_the_leader_loses_nothing_in_interval_long() {
    run_on(Cluster::on_power_disks(3, DISK_BYTES), async |cluster| {
        cluster.create_stream(config("MINOR", 3, "interval")).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "MINOR", &ledger, LoadOptions::on("MINOR")).await?;
        sleep(1500).await;
        let victim = cluster.leader_of("MINOR").await?;
        cluster.cut_power(&[victim])?;
        sleep(500).await;
        cluster.restart(victim)?;
        cluster.wait_recovered(victim, RECOVERED).await?;
        load.finish().await?;
        cluster.wait_replicas("MINOR").await?;
        cluster.audit_each_leader("MINOR", &ledger).await
    });
}

/// In an R1 stream, a purge is synced before it succeeds, in every mode. After a power cut right after it, the messages
/// stay purged and no sequence is reused.
#[test]
fn a_purge_of_an_r1_stream_survives_a_power_cut() {
    run_on(Cluster::on_power_disks(3, DISK_BYTES), async |cluster| {
        for mode in ["always", "interval", "noWait"] {
            let name = format!("ONE-{mode}");
            cluster.create_stream(config(&name, 1, mode)).await?;
            let context = cluster.jetstream().await?;
            // The node that the client uses may learn of the stream a moment later.
            cluster
                .until(RECOVERED, "the first publish is acknowledged", async |_: &mut Cluster| {
                    Ok(context.publish(format!("{name}.0"), "x".into()).await?.await?)
                })
                .await?;
            for n in 1..100 {
                context.publish(format!("{name}.{n}"), "x".into()).await?.await?;
            }
            let node = cluster.leader_of(&name).await?;
            context.get_stream(&name).await?.purge().await?;
            cluster.cut_power(&[node])?;
            cluster.restart(node)?;
            cluster.wait_recovered(node, RECOVERED).await?;
            let ack = cluster
                .until(RECOVERED, "a publish is acknowledged", async |_: &mut Cluster| {
                    Ok(context.publish(format!("{name}.again"), "y".into()).await?.await?)
                })
                .await
                .context(mode)?;
            ensure!(ack.sequence >= 101, "{mode}: sequence {} after a purge at 100", ack.sequence);
            let state = cluster.stream_info(&name).await?.state;
            ensure!(state.messages <= 2 && state.first_sequence >= 101, "{mode}: purged messages are back: {state:?}");
        }
        Ok(())
    });
}

#[test]
fn a_power_cut_after_acks_empty_an_r1_work_queue_keeps_its_last_sequence() {
    const MODES: [&str; 3] = ["always", "noWait", "interval"];
    run_on(Cluster::on_power_disks(1, DISK_BYTES), async |cluster| {
        for mode in MODES {
            let mut config = config(mode, 1, mode);
            config.retention = RetentionPolicy::WorkQueue;
            cluster.create_stream(config).await?;
            let context = cluster.jetstream().await?;
            let worker = pull::Config { durable_name: Some("W".into()), ..pull::Config::default() };
            let worker = context.get_stream(mode).await?.create_consumer(worker).await?;
            for _ in 0..20 {
                context.publish(format!("{mode}.job"), "x".into()).await?.await?;
            }
            let mut jobs = worker.fetch().max_messages(20).messages().await?;
            while let Some(job) = jobs.next().await {
                job.map_err(|e| anyhow!(e))?.double_ack().await.map_err(|e| anyhow!(e))?;
            }
        }
        cluster.cut_power(&[0])?;
        cluster.start_all().await?;
        cluster.wait_recovered(0, RECOVERED).await?;
        for mode in MODES {
            let state = cluster.stream_info(mode).await?.state;
            ensure!((state.messages, state.last_sequence) == (0, 20), "{mode}: {state:?}");
        }
        Ok(())
    });
}
