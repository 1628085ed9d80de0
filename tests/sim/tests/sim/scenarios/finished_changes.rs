//! A stream whose durability change is complete recovers like one that was created with the new settings.

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use headwater_core::durability::SyncMode;
use headwater_core::format_level::FormatLevel;
use headwater_storage::replica_file::ReplicaFile;

use super::*;
use crate::disk::store_path;
use crate::stream::{ALWAYS, INTERVAL, MODES, NO_WAIT, set_mode};

const CRASHES: [Crash; 2] = [Crash::Kill, Crash::Power];

fn members(stream: &Stream) -> Vec<RaftNodeId> {
    stream.entry().replicas.iter().map(|replica| replica.raft_id).collect()
}

/// Loaded streams that were created in each of `from`, and have just finished changing to `to`.
async fn changed(world: &Arc<World>, from: &[Mode], to: Mode, replicas: usize) -> Result<Vec<Arc<Stream>>> {
    let mut streams = Vec::new();
    for mode in from {
        streams.push(Stream::create(world, config(*mode), 0..replicas).await?);
    }
    streams.iter().for_each(|stream| stream.start_publisher(400));
    world.until_healthy(RECOVERED_MS).await?;
    try_join_all(streams.iter().map(|stream| stream.update(|config| set_mode(config, to)))).await?;
    // As `DurabilityInSync` does, this asks every replica.
    let agrees = |stream: &Arc<Stream>| {
        let mut reports = stream.replicas().map(|(_, replica)| replica.report());
        stream.is_healthy() && reports.all(|report| report.effective.sync_mode == report.desired.sync_mode)
    };
    world.until(REJOINED_MS, "the change is complete", || streams.iter().all(agrees)).await?;
    // A replica promises a weaker mode at once, but can lose nothing until it has recorded the mode and begun to use it.
    let is_recorded = |host, stream: &Stream| {
        let file = ReplicaFile::load(&world.host(host).disk.clone(), &store_path(""), stream.id);
        file.is_ok_and(|file| file.is_some_and(|file| file.weakest >= to.0))
    };
    let is_in_use = || streams.iter().all(|stream| (0..replicas).all(|host| is_recorded(host, stream)));
    world.until(RECOVERED_MS, "every replica has recorded the mode", is_in_use).await?;
    Ok(streams)
}

/// Starts two of three hosts, and expects every stream to serve without the third.
async fn two_of_three_serve(world: &Arc<World>, streams: &[Arc<Stream>]) -> Result<()> {
    let third = world.node(2);
    third.iter().for_each(|node| node.process.pause());
    (0..2).for_each(|host| world.start(host));
    for stream in streams {
        stream.until_progress(RECOVERED_MS).await.with_context(|| stream.name.clone())?;
    }
    world.heal();
    Ok(())
}

/// I-15: every ordered pair of settings, under `kill -9` and power loss of one, two and all nodes.
#[test]
fn a_changed_stream_recovers_like_a_new_one() {
    // The sample has every setting and every fault.
    each(3, sample(5, pairs(pairs(MODES, CRASHES), 1..=3)), async |world, ((to, how), victims)| {
        let streams = changed(world, &MODES, to, 3).await?;
        let before: Vec<_> = streams.iter().map(|stream| members(stream)).collect();
        (0..victims).for_each(|host| world.crash(host, how));
        let can_lose = can_lose(to, how);
        if !can_lose {
            two_of_three_serve(world, &streams).await?;
        }
        world.start_all();
        world.until_healthy(REJOINED_MS).await?;
        for ((stream, before), from) in streams.iter().zip(before).zip(MODES) {
            let (has_rejoined, reports_loss) = (members(stream) != before, reports_loss(stream));
            let is_right = match victims {
                _ if !can_lose => !has_rejoined && !reports_loss,
                1 => has_rejoined && !reports_loss,
                _ => reports_loss,
            };
            ensure!(is_right, "from {from:?}: rejoined: {has_rejoined}, reports a loss: {reports_loss}");
        }
        Ok(())
    });
}

#[test]
fn a_changed_r1_stream_reports_a_loss_only_if_its_new_mode_allows_one() {
    let modes = [ALWAYS, INTERVAL, NO_WAIT];
    each(1, pairs(modes, CRASHES), async |world, (to, how)| {
        let streams = changed(world, &modes, to, 1).await?;
        streams[0].until_progress(RESUMED_MS).await?;
        crash_and_restart(world, 0, how).await?;
        world.until_healthy(RECOVERED_MS).await?;
        for (stream, from) in streams.iter().zip(modes) {
            ensure!(reports_loss(stream) == can_lose(to, how), "from {from:?}");
        }
        Ok(())
    });
}

/// A replay must not return to the weak mode, not even until it reaches the change.
#[test]
fn a_crash_during_the_replay_of_a_change_costs_nothing() {
    each(3, [0, 50, 100, 200, 400], async |world, run_ms| {
        let streams = changed(world, &[NO_WAIT], ALWAYS, 3).await?;
        world.crash_all(Crash::Power);
        world.start_all();
        world.run_for(run_ms).await?;
        world.crash_all(Crash::Power);
        two_of_three_serve(world, &streams).await?;
        ensure!(!reports_loss(&streams[0]));
        world.start_all();
        Ok(())
    });
}

/// A new member passes through the weak mode when it replays the stream's history.
#[test]
fn a_member_added_after_a_change_recovers_in_the_new_mode() {
    each(5, CRASHES, async |world, how| {
        let stream = changed(world, &[NO_WAIT], ALWAYS, 3).await?.remove(0);
        stream.resize(5).await?;
        let is_strict = |replica: headwater_replica::Replica| replica.report().effective == replica.report().desired;
        let has_grown = || stream.is_healthy() && stream.replicas().all(|(_, replica)| is_strict(replica));
        world.until(REJOINED_MS, "it has five strict replicas", has_grown).await?;
        world.crash_all(how);
        (2..5).for_each(|host| world.start(host));
        stream.until_progress(RECOVERED_MS).await?;
        ensure!(!reports_loss(&stream));
        world.start_all();
        Ok(())
    });
}

/// Builds below format level 4 left the weak mode in the replica file.
#[test]
fn a_stale_weak_mode_is_corrected_only_if_the_log_shows_a_finished_change() {
    let settings = || Settings { format_level: FormatLevel::STREAM_FEATURES, ..Settings::quiet(3) };
    let cases = pairs(pairs([ALWAYS, INTERVAL, NO_WAIT], CRASHES), [1, 3]);
    each_with(settings, cases, async |world, ((to, how), replicas)| {
        let stream = changed(world, &[NO_WAIT], to, replicas).await?.remove(0);
        world.run_for(2000).await?;
        world.crash_all(how);
        for host in 0..replicas {
            let (disk, store) = (world.host(host).disk.clone(), store_path(""));
            let file = ReplicaFile::load(&disk, &store, stream.id)?.context("no replica file")?;
            // That build may have restarted and quarantined the replica already.
            let may_have_lost = host == 1;
            ReplicaFile { weakest: SyncMode::NoWait, may_have_lost, ..file }.save(&disk, &store, stream.id)?;
        }
        if !can_lose(to, how) {
            two_of_three_serve(world, std::slice::from_ref(&stream)).await?;
        }
        world.start_all();
        world.until_healthy(REJOINED_MS).await?;
        ensure!(reports_loss(&stream) == can_lose(to, how));
        Ok(())
    });
}
