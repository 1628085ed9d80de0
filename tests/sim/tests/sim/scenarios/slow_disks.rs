//! Disks whose every fsync outlasts Raft's timeouts.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::join_all;
use headwater_core::durability::{FlushMode, SYNC_INTERVAL_KEY};
use headwater_core::ids::LogIndex;
use headwater_sim::sleep_ms;
use parking_lot::Mutex;

use super::*;
use crate::machine::SYNC_INTERVAL_MS;
use crate::stream::{ALWAYS, INTERVAL};

#[test]
fn a_leader_is_elected_although_an_fsync_outlasts_the_election_timeout() {
    each(3, pairs([1100, 3000], [1, 2]).chain([(12_000, 2)]), async |world, (sync_ms, slow_followers)| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let leader = stream.leader()?;
        (1..=slow_followers).for_each(|offset| world.host((leader + offset) % 3).sync_ms = sync_ms);
        world.crash(leader, Crash::Kill);
        let is_replaced = || stream.replicas().any(|(_, replica)| replica.leads());
        world.until(RESUMED_MS + 40 * sync_ms, "another member leads", is_replaced).await?;
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        world.start(leader);
        Ok(())
    });
}

#[test]
fn a_failed_election_on_slow_disks_does_not_delay_the_next_once_they_are_fast() {
    const SYNC_MS: u64 = 5_000;
    each(3, [1, 2], async |world, offset| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let leader = stream.leader()?;
        let follower = (leader + offset) % 3;
        world.hosts().for_each(|host| world.host(host).sync_ms = SYNC_MS);
        world.crash(leader, Crash::Kill);
        // Both followers have voted by then, and the winner saves its vote again. In one case, it is killed.
        world.run_for(SYNC_MS * 5 / 2).await?;
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        world.crash(follower, Crash::Kill);
        world.start(leader);
        let has_leader = || stream.replicas().any(|(_, replica)| replica.leads());
        world.until(SYNC_MS + 2_000, "a member leads", has_leader).await?;
        world.start(follower);
        Ok(())
    });
}

#[test]
fn a_leader_keeps_its_lease_while_publishes_wait_for_slow_disks() {
    each(3, 0..2, async |world, _| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let leader = stream.leader()?;
        world.hosts().for_each(|host| world.host(host).sync_ms = 2000);
        for _ in 0..200 {
            world.run_for(50).await?;
            ensure!(stream.replica(leader).is_some_and(|replica| replica.has_leader_lease()), "reads wait");
        }
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        Ok(())
    });
}

struct Ack {
    at_ms: u64,
    seq: u64,
    /// The highest index that a replica had applied by then.
    applied: Option<LogIndex>,
}

fn span_ms<'a>(acks: impl Iterator<Item = &'a Ack>) -> u64 {
    let times = Vec::from_iter(acks.map(|ack| ack.at_ms));
    times.last().zip(times.first()).map_or(0, |(last, first)| last - first)
}

/// Publishes 20 messages a second that do not wait for each other.
async fn publish_for(stream: &Arc<Stream>, ms: u64) -> Vec<Ack> {
    let acks = Mutex::new(Vec::new());
    let publish = async |at_ms| {
        sleep_ms(at_ms).await;
        if let Ok(seq) = stream.publish_now("a.1", 0).await {
            let applied = stream.replicas().map(|(_, replica)| replica.watermarks().applied).max();
            acks.lock().push(Ack { at_ms: stream.world.now_ms(), seq, applied });
        }
    };
    let _unanswered = tokio::time::timeout(Duration::from_millis(ms), join_all((0..ms).step_by(50).map(publish))).await;
    acks.into_inner()
}

fn hosts_that_wait_for_fsync(stream: &Stream) -> Vec<usize> {
    let waits = |why: String| why.contains("acknowledgements wait for fsync");
    stream
        .replicas()
        .filter(|(_, replica)| replica.report().phase_why.is_some_and(waits))
        .map(|(host, _)| host)
        .collect()
}

#[test]
fn a_power_cut_takes_at_most_one_interval_however_slow_the_disks_are() {
    let cases = [(3, INTERVAL, 6_000), (3, (SyncMode::Interval, FlushMode::Sync), 12_000), (1, INTERVAL, 6_000)];
    each(3, cases, async |world, (replicas, mode, sync_ms)| {
        let stream = Stream::create(world, config(mode), 0..replicas).await?;
        world.until_healthy(RECOVERED_MS).await?;
        world.run_for(2 * SYNC_INTERVAL_MS).await?;
        world.hosts().for_each(|host| world.host(host).sync_ms = sync_ms);
        world.run_for(300).await?;
        let acks = publish_for(&stream, 4_000).await;
        let waiting = hosts_that_wait_for_fsync(&stream);
        let counts = world.hosts().filter_map(|host| Some(world.node(host)?.wal()?.overdue_append_count()));
        let counts = Vec::from_iter(counts.filter(|count| *count > 0));
        let synced = stream.replicas().map(|(_, replica)| replica.watermarks().synced).max();
        world.crash_all(Crash::Power);
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        world.start_all();
        world.until_healthy(REJOINED_MS).await?;

        let leader = stream.replica(stream.leader()?).context("it runs")?;
        let kept = leader.read(|view| view.state.last_seq().get());
        // Entries and acknowledgements are not equally long on their way.
        let limit_ms = SYNC_INTERVAL_MS + 100;
        let lost_ms = span_ms(acks.iter().filter(|ack| ack.seq > kept));
        ensure!(lost_ms <= limit_ms, "{lost_ms} ms of acknowledged messages are lost");
        // A power cut spares some of what was not fsynced.
        let unsynced_ms = span_ms(acks.iter().filter(|ack| ack.applied > synced));
        ensure!(unsynced_ms <= limit_ms, "{unsynced_ms} ms of acknowledged messages could have been lost");
        ensure!(acks.len() >= 10, "only {} messages were acknowledged ahead of the fsync", acks.len());
        ensure!(waiting.len() == replicas, "only {waiting:?} said that acknowledgements wait");
        ensure!(counts.len() == replicas, "the nodes counted {counts:?} appends that wait");
        ensure!(hosts_that_wait_for_fsync(&stream).is_empty());
        Ok(())
    });
}

async fn with_interval(world: &Arc<World>, interval: &str, replicas: usize) -> Result<Arc<Stream>> {
    let mut config = config(INTERVAL);
    config.metadata.insert(SYNC_INTERVAL_KEY.into(), interval.into());
    let stream = Stream::create(world, config, 0..replicas).await?;
    world.until_healthy(RECOVERED_MS).await?;
    Ok(stream)
}

#[test]
fn an_r1_stream_that_goes_idle_syncs_without_waiting_for_a_tick() {
    each(3, 0..1, async |world, _| {
        let stream = with_interval(world, "40ms", 1).await?;
        let mut late = 0;
        for round in 0..40 {
            // The first message starts an fsync, which does not cover the second.
            for _ in 0..2 {
                ensure!(stream.publish_now("a.1", 0).await.is_ok(), "a publish failed");
            }
            // The simulated disk needs the rest of this time.
            sleep_ms(60).await;
            let marks = stream.replica(0).context("it runs")?.watermarks();
            late += usize::from(marks.synced < marks.applied);
            world.run_for(round).await?;
        }
        // A checkpoint may delay an fsync.
        ensure!(late <= 2, "{late} fsyncs were late");
        Ok(())
    });
}

#[test]
fn the_status_says_steadily_that_acknowledgements_wait_for_a_slightly_slow_disk() {
    each(3, [1, 3], async |world, replicas: usize| {
        let stream = with_interval(world, "100ms", replicas).await?;
        publish_for(&stream, 1_000).await;
        ensure!(hosts_that_wait_for_fsync(&stream).is_empty(), "a healthy disk is reported");
        world.hosts().for_each(|host| world.host(host).sync_ms = 250);
        publish_for(&stream, 3_000).await;
        for _ in 0..5 {
            publish_for(&stream, 330).await;
            let waiting = hosts_that_wait_for_fsync(&stream);
            ensure!(waiting.len() == replicas, "only {waiting:?} said that acknowledgements wait");
        }
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        world.run_for(2_000).await?;
        ensure!(hosts_that_wait_for_fsync(&stream).len() == replicas, "the report ends with the wait");
        world.run_for(5_000).await?;
        ensure!(hosts_that_wait_for_fsync(&stream).is_empty(), "the report remains");
        Ok(())
    });
}

/// Publishes four messages a second, once each, and waits for their answers until the time is over. Returns when each
/// acknowledged one was sent, when it was acknowledged, and its sequence.
async fn publish_patiently_for(stream: &Stream, ms: u64) -> Vec<(u64, u64, u64)> {
    let (world, connection) = (&stream.world, stream.connection().await);
    let publish = async |after_ms: u64| {
        sleep_ms(after_ms).await;
        let (mut inbox, sent_ms) = (connection.inbox(), world.now_ms());
        let (subject, id) = (format!("{}.a.1", stream.name), format!("once{after_ms}"));
        connection.publish(&subject, Some(&inbox.subject), &[("Nats-Msg-Id", &id)], format!("{id}-").as_bytes());
        let seq = inbox.next(ms - after_ms).await?.acked_seq()?;
        Some((sent_ms, world.now_ms(), seq))
    };
    join_all((0..ms).step_by(250).map(publish)).await.into_iter().flatten().collect()
}

/// An append waits for the running fsync and its own. That outlasts the usual timeout of a replication stream.
#[test]
fn a_stream_keeps_acknowledging_at_the_pace_of_very_slow_disks() {
    let cases = [(3, INTERVAL, 6_000), (3, INTERVAL, 12_000), (3, ALWAYS, 12_000), (1, INTERVAL, 12_000)];
    each(3, cases, async |world, (replicas, mode, sync_ms)| {
        let stream = Stream::create(world, config(mode), 0..replicas).await?;
        world.until_healthy(RECOVERED_MS).await?;
        world.run_for(2 * SYNC_INTERVAL_MS).await?;
        let terms = || Vec::from_iter(stream.replicas().map(|(_, replica)| replica.report().term));
        let (terms_before, began_ms) = (terms(), world.now_ms());
        world.hosts().for_each(|host| world.host(host).sync_ms = sync_ms);
        let acks = publish_patiently_for(&stream, 5 * sync_ms).await;
        let times = Vec::from_iter([began_ms].into_iter().chain(acks.iter().map(|ack| ack.1)).chain([world.now_ms()]));
        let gap_ms = times.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or(u64::MAX);
        ensure!(gap_ms <= 2 * sync_ms + SYNC_INTERVAL_MS, "nothing was acknowledged for {gap_ms} ms");
        let due = (2 * sync_ms / 250) as usize;
        ensure!(acks.len() >= due, "only {} messages were acknowledged, not {due}", acks.len());
        ensure!(terms() == terms_before, "there was an election");

        world.hosts().for_each(|host| world.crash_losing_all_unsynced(host));
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        world.start_all();
        world.until_healthy(REJOINED_MS).await?;
        let kept = stream.replica(stream.leader()?).context("it runs")?.read(|view| view.state.last_seq().get());
        // The interval counts from the write. At this rate a group writes each message on arrival. An R1 stream that
        // has waited writes its backlog just before it acknowledges it.
        let written_ms = |&(sent_ms, acked_ms, _): &(u64, u64, u64)| if replicas == 1 { acked_ms } else { sent_ms };
        let lost = Vec::from_iter(acks.iter().filter(|ack| ack.2 > kept).map(written_ms));
        let lost_ms = lost.last().zip(lost.first()).map_or(0, |(last, first)| last - first);
        ensure!(lost_ms <= SYNC_INTERVAL_MS + 100, "{lost_ms} ms of acknowledged messages are lost");
        Ok(())
    });
}

/// A quorum of fast disks continues, and equally slow disks delay acknowledgements without costing the leader.
#[test]
fn an_interval_stream_waits_only_if_its_quorum_has_slow_disks() {
    each(3, [&[0][..], &[1], &[0, 1, 2]], async |world, slow: &[usize]| {
        let stream = Stream::create(world, config(INTERVAL), 0..3).await?;
        world.until_healthy(RECOVERED_MS).await?;
        world.run_for(2 * SYNC_INTERVAL_MS).await?;
        let leader = stream.leader()?;
        let term = || Some(stream.replica(leader)?.raft_state()?.term);
        let term_before = term();
        slow.iter().for_each(|offset| world.host((leader + offset) % 3).sync_ms = 6_000);
        let mut times = Vec::from_iter(publish_for(&stream, 10_000).await.into_iter().map(|ack| ack.at_ms));
        times.push(world.now_ms());
        let longest_gap_ms = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(u64::MAX);
        ensure!((longest_gap_ms > 2_000) == (slow.len() > 1), "the longest gap was {longest_gap_ms} ms");
        // A leader whose disk alone is slow is unfit, and transfers its leadership.
        ensure!(slow == [0] || term() == term_before, "there was an election");
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        Ok(())
    });
}

/// In `interval`, only checkpoints wait for an fsync, and each node takes its own at another time. An idle node
/// waits for none.
#[test]
fn a_leader_that_alone_waits_for_fsyncs_moves_only_if_other_disks_are_faster() {
    let disks = [(1500, true), (1500, false), (3000, true), (3000, false)];
    each(3, pairs(disks, [true, false]), async |world, ((sync_ms, is_shared), is_idle)| {
        let stream = if is_idle {
            Stream::create(world, config(INTERVAL), 0..3).await?
        } else {
            loaded(world, INTERVAL, 3).await?
        };
        world.until_healthy(RECOVERED_MS).await?;
        world.run_for(5_000).await?;
        let leader = stream.leader()?;
        let slow = world.hosts().filter(|host| is_shared || *host == leader);
        slow.for_each(|host| world.host(host).sync_ms = sync_ms);
        let mut has_moved = false;
        for _ in 0..150 {
            world.node(leader).and_then(|node| node.wal()).context("no WAL")?.test_disk(Box::new(drop));
            world.run_for(100).await?;
            has_moved |= !stream.replica(leader).is_some_and(|replica| replica.leads());
        }
        ensure!(has_moved != is_shared, "has the leadership moved? {has_moved}");
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        Ok(())
    });
}
