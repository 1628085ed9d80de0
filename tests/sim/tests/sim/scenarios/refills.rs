//! The corrupt replica of an R2 stream is repaired in place, from the other one.

use anyhow::{Context as _, ensure};
use headwater_admin::ReplicaPhase;
use headwater_core::catalog::CatalogCommand;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_storage::blocks::check_received;
use headwater_storage::checkpoint::Checkpoint;
use headwater_storage::disk::Disk as _;

use super::*;
use crate::client::http;
use crate::disk::{Effect, Op, Rule, store_path};
use crate::faults::partition;
use crate::stream::{ALWAYS, INTERVAL};

const REFILLED_MS: u64 = 60_000;

fn scrubbed(hosts: usize) -> Settings {
    Settings { scrub_every_s: 5, ..Settings::quiet(hosts) }
}

/// A copy takes several seconds.
fn throttled(hosts: usize) -> Settings {
    Settings { flags: &["--snapshot-rate=8192"], log_entries_to_keep: 1, ..scrubbed(hosts) }
}

/// An idle stream of several blocks on the first two hosts.
async fn filled(world: &Arc<World>, mode: Mode) -> Result<Arc<Stream>> {
    // A replica that opens reads the blocks within the duplicate window.
    let stream = Stream::create(world, StreamConfig { duplicate_window: 100_000_000, ..config(mode) }, 0..2).await?;
    world.until_healthy(RECOVERED_MS).await?;
    for _ in 0..20 {
        stream.publish_now("a.0", 2000).await?;
    }
    world.run_for(1000).await?;
    for (_, replica) in stream.replicas() {
        replica.persist_all().await;
    }
    world.run_for(1000).await?;
    Ok(stream)
}

fn first_block(stream: &Stream) -> std::path::PathBuf {
    store_path(&format!("streams/{}/blocks/0000000001.blk", stream.id))
}

/// A second call undoes it.
fn corrupt_block(stream: &Stream, host: usize) {
    stream.world.host(host).disk.flip_bit(&first_block(stream), 4096 + 5000, 0);
    stream.world.witness.on_corrupted(host, stream.id);
}

/// Keeps the replica from opening when its node starts again. A second call undoes it.
fn corrupt_checkpoint(stream: &Stream, host: usize) -> Result<()> {
    let (disk, path) = (stream.world.host(host).disk.clone(), checkpoint(stream));
    disk.flip_bit(&path, disk.open_read(&path)?.len()? / 2, 0);
    stream.world.witness.on_corrupted(host, stream.id);
    Ok(())
}

fn checkpoint(stream: &Stream) -> std::path::PathBuf {
    Checkpoint::path(&store_path(&format!("streams/{}", stream.id)))
}

fn has_files(stream: &Stream, host: usize) -> bool {
    stream.world.host(host).disk.open_read(&checkpoint(stream)).is_ok()
}

async fn until_discarded(stream: &Stream, host: usize) -> Result<()> {
    stream.world.until(REFILLED_MS, "the corrupt replica discards its files", || !has_files(stream, host)).await
}

/// The audit then compares the messages with those that were acknowledged.
async fn until_repaired(stream: &Stream) -> Result<()> {
    let is_intact = |host| check_received(&stream.world.host(host).disk, &first_block(stream)).is_ok();
    let is_repaired = || stream.is_healthy() && stream.replicas().all(|(host, _)| is_intact(host));
    stream.world.until(REFILLED_MS, "both replicas are intact", is_repaired).await
}

#[test]
fn a_corrupt_replica_is_refilled_without_a_third_node() {
    let cases = [(ALWAYS, 0, true), (INTERVAL, 1, true), (ALWAYS, 1, false)];
    each_with(
        || scrubbed(2),
        cases,
        async |world, (mode, offset, is_loaded)| {
            let stream = filled(world, mode).await?;
            if is_loaded {
                stream.start_publisher(500);
            }
            corrupt_block(&stream, (stream.leader()? + offset) % 2);
            until_repaired(&stream).await?;
            ensure!(!reports_loss(&stream), "a loss is reported");
            Ok(())
        },
    );
}

#[test]
fn a_corrupt_replica_is_refilled_if_the_catalog_rejects_its_move() {
    each_with(
        || scrubbed(3),
        [()],
        async |world, ()| {
            let stream = filled(world, ALWAYS).await?;
            *world.is_proposal_rejected.lock() = Some(|command| matches!(command, CatalogCommand::ResizeStream { .. }));
            corrupt_block(&stream, 1);
            until_repaired(&stream).await?;
            ensure!(stream.replica(2).is_none(), "it has moved");
            Ok(())
        },
    );
}

#[test]
fn a_replica_that_corruption_has_stopped_is_refilled() {
    each(3, [(ALWAYS, 0), (INTERVAL, 1)], async |world, (mode, offset)| {
        let stream = filled(world, mode).await?;
        let host = (stream.leader()? + offset) % 2;
        world.crash(host, Crash::Kill);
        corrupt_checkpoint(&stream, host)?;
        world.start(host);
        until_repaired(&stream).await?;
        ensure!(!reports_loss(&stream), "a loss is reported");
        Ok(())
    });
}

/// The group needs the corrupt voter to finish the move.
#[test]
fn a_replica_that_stops_while_it_moves_away_is_refilled() {
    each_with(
        || throttled(3),
        [()],
        async |world, ()| {
            let stream = filled(world, ALWAYS).await?;
            corrupt_block(&stream, 1);
            world.until(REJOINED_MS, "it has a successor", || stream.replica(2).is_some()).await?;
            world.crash(1, Crash::Kill);
            corrupt_checkpoint(&stream, 1)?;
            world.start(1);
            until_repaired(&stream).await
        },
    );
}

#[test]
fn nothing_is_acknowledged_with_one_copy() {
    each_with(
        || throttled(2),
        [()],
        async |world, ()| {
            let stream = filled(world, ALWAYS).await?;
            stream.start_publisher(500);
            corrupt_block(&stream, 1);
            until_discarded(&stream, 1).await?;
            let acknowledged = || stream.acknowledged.lock().iter().sum::<u64>();
            let before = acknowledged();
            world.until(REFILLED_MS, "it has a copy", || has_files(&stream, 1) || acknowledged() > before).await?;
            ensure!(has_files(&stream, 1), "a publish was acknowledged first");
            until_repaired(&stream).await
        },
    );
}

/// Nobody has read the corrupt block of the replica that runs.
#[test]
fn a_pair_without_an_intact_replica_keeps_its_files() {
    each(2, [()], async |world, ()| {
        let stream = filled(world, ALWAYS).await?;
        corrupt_block(&stream, 0);
        world.crash(1, Crash::Kill);
        corrupt_checkpoint(&stream, 1)?;
        world.start(1);
        let is_found = || stream.replica(0).is_some_and(|replica| replica.report().phase == ReplicaPhase::Repairing);
        world.until(REJOINED_MS, "the other replica finds its corruption", is_found).await?;
        world.run_for(5000).await?;
        ensure!(has_files(&stream, 1), "the only copy of a message is gone");
        world.crash_all(Crash::Kill);
        corrupt_block(&stream, 0);
        corrupt_checkpoint(&stream, 1)?;
        world.start_all();
        Ok(())
    });
}

/// The intact replica is quarantined, but has all that the corrupt one has.
#[test]
fn a_replica_is_refilled_after_both_nodes_lose_power() {
    each(2, [()], async |world, ()| {
        let stream = filled(world, INTERVAL).await?;
        world.crash_all(Crash::Power);
        corrupt_checkpoint(&stream, 1)?;
        world.start_all();
        until_repaired(&stream).await
    });
}

#[test]
fn a_refill_survives_a_power_loss_of_either_node() {
    let cases = sample(3, pairs([0, 1], [0, 2000, 5000, 8000]));
    each_with(
        || throttled(2),
        cases,
        async |world, (host, after_ms)| {
            let stream = filled(world, ALWAYS).await?;
            corrupt_block(&stream, 1);
            until_discarded(&stream, 1).await?;
            world.run_for(after_ms).await?;
            crash_and_restart(world, host, Crash::Power).await?;
            until_repaired(&stream).await?;
            ensure!(!reports_loss(&stream), "a loss is reported");
            Ok(())
        },
    );
}

#[test]
fn a_crash_while_the_files_are_discarded_only_delays_the_refill() {
    each_with(
        || scrubbed(2),
        sample(3, 0..6),
        async |world, passed| {
            let stream = filled(world, ALWAYS).await?;
            world.set_rule(1, Some(Rule(Op::Name, "streams", Effect::KillAfter(passed))));
            corrupt_block(&stream, 1);
            world.until(REFILLED_MS, "its node dies", || world.node(1).is_none()).await?;
            crash_and_restart(world, 1, Crash::Power).await?;
            until_repaired(&stream).await
        },
    );
}

#[test]
fn a_quorum_is_not_forced_from_the_replica_that_has_discarded_its_files() {
    each_with(
        || throttled(3),
        [()],
        async |world, ()| {
            let stream = filled(world, ALWAYS).await?;
            world.crash(1, Crash::Kill);
            corrupt_checkpoint(&stream, 1)?;
            world.start(1);
            until_discarded(&stream, 1).await?;
            partition(world, &[0], false);
            world.run_for(5000).await?;
            let path = format!("/v1/groups/{}/recover", stream.entry().group);
            let order = json!({"voters": [name_of(1)], "accept_loss": true});
            let answer = http::request(1, "POST", &path, &order).await.context("no answer")?;
            ensure!(answer.body.to_string().contains("no replica to recover from"), "{answer:?}");
            world.heal();
            until_repaired(&stream).await
        },
    );
}
