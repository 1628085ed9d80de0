//! Disks that are slow or fail, and processes that end at one operation of the disk or another, under rules that debug
//! builds of the server follow (`node/storage/src/disk/faulty.rs`).

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use async_nats::jetstream::consumer::pull;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::try_join_all;
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions};

use crate::{RECOVERED, one_node, run, run_on, sleep};

/// A replica that fetches everything from its peers, on slow disks.
const HEALED: Duration = Duration::from_secs(40);

/// B05, B31: a node ends at some operation of its disk under load, the leader and a follower in turn. The simulator
/// tries more operations.
#[test]
fn b31_kill_at_an_operation_of_the_disk_under_load() {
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

/// The disks of two of three nodes take longer for a sync than a leader may lead without an answer: publishers wait, and
/// none gets an error.
#[test]
fn publishers_wait_for_disks_that_stand_still() {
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

/// B05: the leader is gone, and one of the two that are left cannot sync its log for a while. A vote of its own, or for the
/// other, would be forgotten if its power failed now: so nobody leads before it is on disk.
#[test]
fn b05_vote_counts_once_it_is_on_disk() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("VOTE", 3)).await?;
        cluster.wait_replicas("VOTE").await?;
        let leader = cluster.leader_of("VOTE").await?;
        let left = [(leader + 1) % 3, (leader + 2) % 3];
        // Longer than it is looked at below, and than an election takes.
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
            .until(Duration::from_secs(30), "a publish is confirmed", async |_: &mut Cluster| {
                Ok(context.publish("VOTE.x", "x".into()).await?.await?)
            })
            .await?;
        Ok(())
    });
}

/// B03: the log fails at the leader, which acknowledges nothing more and exits; what was confirmed is there, also
/// after it has started again on the same page cache. After a failed sync that may lack what was written, and after a
/// failed write what was in memory only: who has confirmed such comes back as a new member, and who has not as it was.
/// The simulator tries the other modes, and followers.
#[test]
fn b03_failed_log_ends_the_node() {
    run(async |cluster| {
        let cases = [
            ("interval", "sync wal/ fail EIO", "Input/output error", true),
            ("interval", "write wal/ fail ENOSPC", "No space left on device", false),
        ];
        for (nth, (mode, fault, reason, rejoins)) in cases.into_iter().enumerate() {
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
            ensure!(log.contains(reason), "{what}: the reason is not said:\n{log}");
            cluster.no_faults(victim)?;
            cluster.restart(victim)?;
            cluster.wait_recovered(victim, HEALED).await.context(what.clone())?;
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

/// B46: of an only copy nobody sees a message before it is as safe as its stream promises, however it is asked for: a sequence
/// that was seen and lost would come again with other content.
#[test]
fn b46_nobody_sees_what_can_be_lost() {
    /// A sync takes so long.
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
            let confirmed = context.publish("SEEN.x", how.into()).await?;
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
            confirmed.await?;
            cluster.no_faults(0)?;
            sleep(50).await;
        }
        Ok(())
    });
}

/// B34, B49, B53: the stores of a leader become read-only, and then all of its disk. Its peers go on, the reason is said, it
/// does not start on such a disk, and all is well again by itself once it can be written.
#[test]
fn b49_read_only_disk() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("READ", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "READ", &ledger, LoadOptions::on("READ").rate(250.0).size(8192)).await?;
        sleep(1000).await;
        let victim = cluster.leader_of("READ").await?;
        cluster.set_faults(victim, "any streams/ fail EROFS")?;
        cluster
            .until(RECOVERED, "the replica steps aside", async |cluster: &mut Cluster| {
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
        sleep(1000).await;
        ensure!(ledger.confirmed() > before + 200, "its peers do not go on");
        cluster.no_faults(victim)?;
        cluster.wait_recovered(victim, RECOVERED).await?;
        cluster.set_faults(victim, "any / fail EROFS")?;
        for _start in 0..2 {
            let log = cluster.ended(victim, Duration::from_secs(10)).await?;
            ensure!(log.contains("Read-only file system"), "the reason is not said:\n{log}");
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
