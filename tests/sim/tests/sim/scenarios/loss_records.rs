//! A node keeps a possible loss on record across restarts, until it has dealt with it.

use anyhow::{Context as _, ensure};
use headwater_core::catalog::META_GROUP;
use headwater_core::ids::GroupId;
use headwater_storage::checkpoint::{Checkpoint, MetaCheckpoint};
use headwater_storage::disk::{Disk as _, Fault};
use headwater_storage::hard_state::HardState;
use headwater_storage::replica_file::ReplicaFile;
use headwater_storage::{layout, loss_file, set_aside};

use super::*;
use crate::disk::{Effect, Op, Rule, store_path};
use crate::stream::{ALWAYS, INTERVAL, NO_WAIT, set_mode};

async fn restart_all_cleanly(world: &Arc<World>) -> Result<()> {
    world.hosts().filter_map(|host| world.node(host)).for_each(|node| node.terminate());
    for host in world.hosts() {
        ensure!(world.stop(host).await?, "the stop of n{host} was not clean");
    }
    world.start_all();
    world.until_healthy(REJOINED_MS).await
}

/// An idle stream that reports a loss, which no node can save.
async fn with_unsaved_loss(world: &Arc<World>) -> Result<Arc<Stream>> {
    let stream = loaded(world, NO_WAIT, world.hosts().len()).await?;
    stream.stop_load();
    world.crash_all(Crash::Kill);
    world.start_all();
    let rule = Rule(Op::Write, format!("replicas/{}.losses.tmp", stream.id).leak(), Effect::Fail(Fault::Eio));
    world.hosts().for_each(|host| world.set_rule(host, Some(rule)));
    world.until_healthy(REJOINED_MS).await?;
    world.run_for(1000).await?;
    ensure!(reports_loss(&stream) && !is_saved(&stream), "the fault has missed");
    Ok(stream)
}

fn is_saved(stream: &Stream) -> bool {
    let disk = stream.world.host(0).disk.clone();
    loss_file::load(&disk, &store_path(""), stream.id).is_ok_and(|losses| !losses.is_empty())
}

#[test]
fn a_kill_between_two_clean_restarts_is_reported_after_both() {
    each(1, [()], async |world, ()| {
        let stream = loaded(world, NO_WAIT, 1).await?;
        restart_all_cleanly(world).await?;
        stream.until_progress(RESUMED_MS).await?;
        world.run_for(1000).await?;
        ensure!(!reports_loss(&stream), "a clean stop has lost messages");
        crash_and_restart(world, 0, Crash::Kill).await?;
        world.until_healthy(RECOVERED_MS).await?;
        ensure!(reports_loss(&stream), "the loss is not reported");
        restart_all_cleanly(world).await?;
        ensure!(reports_loss(&stream), "the report is gone");
        Ok(())
    });
}

#[test]
fn a_loss_that_cannot_be_saved_is_saved_once_the_disk_works() {
    each(1, [()], async |world, ()| {
        let stream = with_unsaved_loss(world).await?;
        world.set_rule(0, None);
        world.until(RECOVERED_MS, "the loss is saved", || is_saved(&stream)).await
    });
}

#[test]
fn a_loss_that_was_never_saved_is_found_again_after_a_clean_stop() {
    for hosts in [1, 3] {
        each(hosts, [hosts], async |world, _| {
            let stream = with_unsaved_loss(world).await?;
            restart_all_cleanly(world).await?;
            ensure!(reports_loss(&stream), "the report is gone");
            Ok(())
        });
    }
}

/// A restart from the snapshot would be past the election, and so would not find the loss again.
#[test]
fn a_resumed_replica_installs_no_snapshot_before_its_loss_is_saved() {
    let settings = || Settings { log_entries_to_keep: 1, ..Settings::quiet(3) };
    each_with(settings, [()], async |world, ()| {
        let stream = loaded(world, NO_WAIT, 3).await?;
        let behind = (stream.leader()? + 1) % 3;
        world.crash(behind, Crash::Kill);
        stream.until_progress(RESUMED_MS).await?;
        stream.stop_load();
        world.run_for(300).await?;
        world.crash_all(Crash::Kill);
        world.start_all();
        let rule = Rule(Op::Write, format!("replicas/{}.losses.tmp", stream.id).leak(), Effect::Fail(Fault::Eio));
        world.set_rule(behind, Some(rule));

        // Slow disks delay the election until all have resumed. One of them then misses it.
        let has_resumed = |host| stream.replica(host).is_some_and(|replica| replica.raft().is_some());
        let deadline = world.now_ms() + RECOVERED_MS;
        while !world.hosts().all(has_resumed) {
            ensure!(world.now_ms() < deadline, "a replica does not resume");
            if world.hosts().any(has_resumed) {
                world.hosts().for_each(|host| world.host(host).sync_ms = 500);
            }
            world.run_for(1).await?;
        }
        for (from, to) in pairs(world.hosts(), world.hosts()).filter(|(a, b)| (*a == behind) != (*b == behind)) {
            world.net.refuse(from, to);
            world.net.reset(from, to);
        }
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        for _ in 0..3 {
            stream.publish_now("a.0", 0).await?;
        }
        let leader = stream.replica(stream.leader()?).context("it runs")?;
        let missed = stream.replica(behind).context("it runs")?.watermarks().accepted.next();
        leader.persist_all().await;
        world.until(RESUMED_MS, "the log is purged", || leader.watermarks().purged > missed).await?;

        world.heal();
        let (disk, dir) = (world.host(behind).disk.clone(), layout::stream_dir(&store_path(""), stream.id));
        let is_installed = || matches!(Checkpoint::load(&disk, &dir), Ok(Some(it)) if it.state.applied.index > missed);
        let reason = || stream.replica(behind)?.report().phase_why;
        let has_failed = || reason().is_some_and(|why| why.contains("a snapshot could not be installed"));
        world.until(RECOVERED_MS, "a snapshot arrives", || is_installed() || has_failed()).await?;
        ensure!(!is_installed(), "the snapshot is installed, and the loss is not saved");
        world.set_rule(behind, None);
        world.until_healthy(REJOINED_MS).await
    });
}

/// The other two commit the change, so this replica applies it before its own fsync has ended.
#[test]
fn a_weak_mode_is_recorded_only_once_its_grant_is_synced() {
    each(3, [()], async |world, ()| {
        let stream = Stream::create(world, config(ALWAYS), 0..3).await?;
        world.until_healthy(RECOVERED_MS).await?;
        let slow = (stream.leader()? + 1) % 3;
        let (replica, disk) = (stream.replica(slow).context("it runs")?, world.host(slow).disk.clone());
        let before = replica.watermarks().accepted;
        world.host(slow).sync_ms = 8_000;
        let file = || ReplicaFile::load(&disk, &store_path(""), stream.id);
        let is_recorded = || matches!(file(), Ok(Some(file)) if file.weakest == SyncMode::Interval);
        let check = async {
            world.until(REJOINED_MS, "the mode is recorded", is_recorded).await?;
            ensure!(replica.watermarks().synced > before, "the mode is recorded, and no entry of the change is synced");
            world.host(slow).sync_ms = 0;
            anyhow::Ok(())
        };
        futures::future::try_join(check, stream.update(|config| set_mode(config, INTERVAL))).await.map(drop)
    });
}

/// The next start would take the shorter log for one that has lost fsynced entries.
#[test]
fn a_checkpoint_of_the_catalog_is_not_ahead_of_its_synced_log() {
    each(3, [()], async |world, ()| {
        world.run_for(1000).await?;
        world.host(2).sync_ms = 20_000;
        Stream::create(world, config(ALWAYS), [1]).await?;
        // The catalog starts a checkpoint every 5 s.
        world.run_for(6000).await?;
        let node = world.node(2).context("it runs")?;
        let synced = node.wal().context("no WAL")?.watermarks(GroupId::new(META_GROUP)).synced;
        ensure!(node.with_catalog(|catalog| catalog.applied()) > synced, "the fault has missed");
        let saved = MetaCheckpoint::load(&world.host(2).disk, &layout::meta_dir(&store_path("")))?;
        let saved = saved.map(|checkpoint| checkpoint.applied.index);
        ensure!(saved <= synced, "the checkpoint is at {saved:?}, and the log is synced up to {synced:?}");
        world.crash_losing_all_unsynced(2);
        world.host(2).sync_ms = 0;
        world.start(2);
        world.until(RECOVERED_MS, "the node is back", || world.is_member(2)).await
    });
}

#[test]
fn a_quarantine_is_recorded_in_the_member_file() {
    each(3, [()], async |world, ()| {
        let stream = loaded(world, NO_WAIT, 3).await?;
        world.crash_all(Crash::Kill);
        (0..2).for_each(|host| world.start(host));
        let disk = world.host(0).disk.clone();
        let file = || ReplicaFile::load(&disk, &store_path(""), stream.id);
        let is_recorded = || matches!(file(), Ok(Some(file)) if file.may_have_lost);
        world.until(RECOVERED_MS, "the quarantine is recorded", is_recorded).await?;
        world.start(2);
        Ok(())
    });
}

/// The kernel reports a failed writeback once, so the start after the next finds nothing wrong.
#[test]
fn an_fsync_that_fails_while_the_wal_opens_counts_as_a_power_loss() {
    each(3, [()], async |world, ()| {
        loaded(world, INTERVAL, 3).await?;
        world.crash(0, Crash::Kill);
        world.start(0);
        world.set_rule(0, Some(Rule(Op::Sync, "wal", Effect::Fail(Fault::Eio))));
        world.until_down(0).await?;
        world.start(0);
        world.until_healthy(REJOINED_MS).await?;
        ensure!(world.journal.count_of("rejoined") > 0, "it trusts its log");
        Ok(())
    });
}

/// Stops the first node, whose store is about to be damaged. Returns the segment that its last start began.
async fn stop_for_damage(stream: &Stream) -> Result<u64> {
    let world = &stream.world;
    ensure!(world.stop(0).await?, "the stop was not clean");
    world.host(0).is_damaged = true;
    stream.distrust(0);
    Ok(HardState::load(&world.host(0).disk, &store_path(""))?.context("no hard state")?.log_segment)
}

/// The numbers and paths of the first node's WAL segments, oldest first.
fn segments(world: &World) -> Result<Vec<(u64, std::path::PathBuf)>> {
    let (dir, disk) = (store_path("wal"), world.host(0).disk.clone());
    let segment = |name: &str| Some((name.strip_suffix(".wal")?.parse().ok()?, dir.join(name)));
    Ok(disk.list(&dir)?.iter().filter_map(|entry| segment(&entry.name)).collect())
}

#[test]
fn a_truncated_wal_is_set_aside_only_by_the_second_start_that_finds_it() {
    each(3, [()], async |world, ()| {
        let stream = loaded(world, ALWAYS, 3).await?;
        stop_for_damage(&stream).await?;
        let disk = world.host(0).disk.clone();
        let file = disk.open(&segments(world)?[0].1)?;
        file.set_len(5000).and_then(|()| file.sync_data())?;
        world.start(0);
        world.until_down(0).await?;
        ensure!(set_aside::bytes(&disk, &store_path(""))? == 0, "a store that may be half copied is set aside");
        world.crash_losing_all_unsynced(0);
        world.start(0);
        world.until_healthy(REJOINED_MS).await?;
        ensure!(set_aside::bytes(&disk, &store_path(""))? > 0, "the store is not set aside");
        Ok(())
    });
}

#[test]
fn a_node_whose_newest_wal_segments_are_gone_does_not_start() {
    each(3, [()], async |world, ()| {
        let stream = Stream::create(world, config(ALWAYS), 0..3).await?;
        world.until_healthy(RECOVERED_MS).await?;
        crash_and_restart(world, 0, Crash::Kill).await?;
        world.until_healthy(RECOVERED_MS).await?;
        let (begun, disk) = (stop_for_damage(&stream).await?, world.host(0).disk.clone());
        for (_, path) in segments(world)?.into_iter().filter(|(number, _)| *number >= begun) {
            disk.remove(&path)?;
        }
        for _ in 0..2 {
            world.start(0);
            world.until_down(0).await?;
        }
        ensure!(world.journal.last_events().matches("the WAL ends with segment").count() == 2, "it gives no reason");
        world.wipe(0);
        world.start(0);
        Ok(())
    });
}
