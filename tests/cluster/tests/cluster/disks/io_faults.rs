//! Slow and failing disks, and processes that die at a chosen disk operation. Debug builds of the server inject these
//! faults (`node/storage/src/disk/faulty.rs`).

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use async_nats::jetstream::consumer::pull;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::try_join_all;
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions};

use crate::{RECOVERED, one_node, permutations, run, run_on, sleep};

/// Time for a replica to refetch the stream from its peers, on slow disks.
const REJOINED: Duration = Duration::from_secs(40);

/// The leader, and then a follower, dies at a disk operation under load. The simulator tries more operations.
#[test]
fn a_kill_at_a_disk_operation_under_load_loses_nothing_long() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("OPS", 3)).await?;
        let ledger = Ledger::new();
        // 4 MiB a second: a checkpoint every two.
        let load = Load::start(cluster, "OPS", &ledger, LoadOptions::on("OPS").rate(250.0).size(8192)).await?;
        for (turn, rule) in ["any / kill 40", "name streams/ kill 2"].into_iter().enumerate() {
            sleep(700).await;
            let victim = (cluster.leader_of("OPS").await? + turn % 2) % 3;
            cluster.set_faults(victim, rule)?;
            cluster.ended(victim, Duration::from_secs(30)).await.context(rule)?;
            cluster.no_faults(victim)?;
            cluster.restart(victim)?;
            cluster.wait_recovered(victim, RECOVERED).await.context(rule)?;
        }
        load.finish().await?;
        cluster.wait_replicas("OPS").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "OPS", &ledger).await?;
        Ok(())
    });
}

/// On both followers, an fsync takes longer than a leader may go without hearing from a quorum. Publishers wait, and
/// none gets an error.
#[test]
fn publishers_wait_for_stalled_disks_long() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("STILL", 3)).await?;
        cluster.wait_replicas("STILL").await?;
        let leader = cluster.leader_of("STILL").await?;
        for node in (0..3).filter(|node| *node != leader) {
            cluster.set_faults(node, "sync wal/ delay 1000\n")?;
        }
        let mut context = cluster.jetstream().await?;
        context.set_timeout(Duration::from_secs(20));
        let one = async |n: u32| {
            sleep(u64::from(n) * 50).await;
            let ack = context.publish("STILL.x", n.to_string().into()).await?.await;
            ack.with_context(|| format!("message {n}")).map(|ack| ack.sequence)
        };
        let mut stored = try_join_all((0..100).map(one)).await?;
        stored.sort_unstable();
        ensure!(stored == (1..=100).collect::<Vec<u64>>(), "{stored:?}");
        Ok(())
    });
}

/// The leader is dead, and one of the two remaining nodes cannot sync its WAL for a while. A power cut would erase that
/// node's vote, for itself or the other, so neither may lead before the vote is on disk.
#[test]
fn a_vote_counts_only_once_it_is_on_disk_long() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("VOTE", 3)).await?;
        cluster.wait_replicas("VOTE").await?;
        let leader = cluster.leader_of("VOTE").await?;
        let left = [(leader + 1) % 3, (leader + 2) % 3];
        // Longer than the polling below, and than an election.
        cluster.set_faults(left[0], "sync wal/ delay 9000\n")?;
        cluster.kill9(leader)?;
        let killed = Instant::now();
        while killed.elapsed() < Duration::from_secs(5) {
            for node in left {
                let recovery = cluster.recovery(node).await?;
                let group = recovery.stream("VOTE").context("not there")?;
                let name = cluster.nodes()[node].name();
                ensure!(group.role != "Leader", "{name} leads term {} by a vote that is not on disk", group.term);
            }
            sleep(100).await;
        }
        cluster.no_faults(left[0])?;
        let context = cluster.jetstream().await?;
        cluster
            .until(Duration::from_secs(30), "a publish is acknowledged", async |_: &mut Cluster| {
                Ok(context.publish("VOTE.x", "x".into()).await?.await?)
            })
            .await?;
        Ok(())
    });
}

/// The leader's WAL fails, so it acknowledges nothing more and exits. No acknowledged message is lost, even though it
/// restarts on the same page cache. A failed fsync may lose written entries, and a failed write loses entries that were
/// only in memory. A replica that has acknowledged such entries rejoins as a new member, and any other resumes. The
/// long form adds the failed write, and the simulator the other modes and followers.
#[test]
fn a_node_exits_when_its_wal_fails_and_nothing_is_lost() {
    run(async |cluster| {
        let cases = [
            ("interval", "sync wal/ fail EIO", "Input/output error", true),
            ("interval", "write wal/ fail ENOSPC", "No space left on device", false),
        ];
        for (nth, (mode, fault, reason, rejoins)) in permutations(1, cases).enumerate() {
            let name = format!("LOG{nth}");
            let mut config = Cluster::stream_config(&name, 3);
            config.metadata.insert("headwater.sync_mode".into(), mode.into());
            config.metadata.insert("headwater.sync_interval".into(), "1s".into());
            cluster.create_stream(config).await?;
            let ledger = Ledger::new();
            let load = Load::start(cluster, &name, &ledger, LoadOptions::on(&name)).await?;
            let what = format!("{mode}, {fault}");
            sleep(1000).await;
            let victim = cluster.leader_of(&name).await?;
            let rejoined = |cluster: &Cluster| {
                let log = cluster.nodes()[victim].log_text();
                log.lines().filter(|line| line.contains("rejoining as a new member") && line.contains(&name)).count()
            };
            let before = rejoined(cluster);
            cluster.set_faults(victim, fault)?;
            let log = cluster.ended(victim, Duration::from_secs(10)).await.context(what.clone())?;
            ensure!(log.contains(reason), "{what}: the cause is not logged:\n{log}");
            cluster.no_faults(victim)?;
            cluster.restart(victim)?;
            cluster.wait_recovered(victim, REJOINED).await.context(what.clone())?;
            let has_rejoined = rejoined(cluster) > before;
            ensure!(has_rejoined == rejoins, "{what}: came back as a new member: {has_rejoined}");
            load.finish().await?;
            cluster.wait_replicas(&name).await?;
            cluster.audit_each_leader(&name, &ledger).await.context(mode)?;
            cluster.jetstream().await?.delete_stream(&name).await?;
        }
        Ok(())
    });
}

/// No read of an R1 stream reveals a message before it is as durable as the sync mode promises. Otherwise a client
/// could see a sequence that is then lost and reused for different content.
#[test]
fn no_read_of_an_r1_stream_reveals_an_unsynced_message() {
    /// The delay of each fsync, in milliseconds.
    const SLOW: u64 = 1500;
    run_on(one_node(), async |cluster| {
        let mut config = Cluster::stream_config("SEEN", 1);
        config.allow_direct = true;
        cluster.create_stream(config).await?;
        let context = cluster.jetstream().await?;
        let stream = context.get_stream("SEEN").await?;
        let consumer =
            stream.create_consumer(pull::Config { durable_name: Some("C".into()), ..pull::Config::default() });
        let consumer = consumer.await?;
        let client = cluster.any_client().await?;
        for (seq, how) in (1..).zip(["info", "get", "direct get", "consumer"]) {
            cluster.set_faults(0, &format!("sync / delay {SLOW}"))?;
            let sent = Instant::now();
            let ack_future = context.publish("SEEN.x", how.into()).await?;
            client.flush().await?;
            sleep(100).await;
            let seen = match how {
                "info" => stream.get_info().await?.state.last_sequence == seq,
                "get" => stream.get_last_raw_message_by_subject("SEEN.x").await?.payload == how,
                "direct get" => stream.direct_get_last_for_subject("SEEN.x").await?.payload == how,
                _ => {
                    let batch = consumer.batch().max_messages(seq as usize).expires(Duration::from_secs(5));
                    let mut batch = batch.messages().await?;
                    let mut last = Bytes::new();
                    while let Some(message) = batch.next().await {
                        last = message.map_err(|error| anyhow::anyhow!("{error}"))?.payload.clone();
                    }
                    last == how
                }
            };
            let after = sent.elapsed();
            ensure!(seen, "{how}: it is not there");
            ensure!(after >= Duration::from_millis(SLOW), "{how}: seen after {after:.0?}, and a sync takes {SLOW} ms");
            ack_future.await?;
            cluster.no_faults(0)?;
            sleep(50).await;
        }
        Ok(())
    });
}

/// A leader's stream files become read-only, and later its whole disk. Its peers continue, and it reports the cause. It
/// does not start on a read-only disk, and recovers once the disk is writable.
#[test]
fn a_node_reports_a_read_only_disk_and_recovers_when_it_is_writable() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("READ", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "READ", &ledger, LoadOptions::on("READ").rate(250.0).size(8192)).await?;
        sleep(1000).await;
        let victim = cluster.leader_of("READ").await?;
        cluster.set_faults(victim, "any streams/ fail EROFS")?;
        cluster
            .until(RECOVERED, "the replica fails", async |cluster: &mut Cluster| {
                let recovery = cluster.recovery(victim).await?;
                let group = recovery.stream("READ").context("no replica")?;
                let why = group.phase_why.as_deref().unwrap_or_default();
                ensure!(group.phase == "Failed" && why.contains("Read-only file system"), "{}: {why}", group.phase);
                let leader = cluster.leader_of("READ").await?;
                ensure!(leader != victim, "it still leads");
                Ok(())
            })
            .await?;
        let before = ledger.confirmed();
        cluster
            .until(RECOVERED, "its peers continue", async |_: &mut Cluster| {
                ensure!(ledger.confirmed() > before + 200, "{} acknowledged since", ledger.confirmed() - before);
                Ok(())
            })
            .await?;
        cluster.no_faults(victim)?;
        cluster.wait_recovered(victim, RECOVERED).await?;
        cluster.set_faults(victim, "any / fail EROFS")?;
        for _start in 0..2 {
            let log = cluster.ended(victim, Duration::from_secs(10)).await?;
            ensure!(log.contains("Read-only file system"), "the cause is not logged:\n{log}");
            cluster.restart(victim)?;
        }
        cluster.ended(victim, Duration::from_secs(10)).await?;
        cluster.no_faults(victim)?;
        cluster.restart(victim)?;
        cluster.wait_recovered(victim, RECOVERED).await?;
        load.finish().await?;
        cluster.wait_replicas("READ").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "READ", &ledger).await?;
        Ok(())
    });
}
