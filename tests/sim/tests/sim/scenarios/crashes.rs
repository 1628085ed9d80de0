//! Kills, power cuts, failing WALs and restarts.

use anyhow::ensure;
use headwater_core::durability::{FlushMode, SyncMode};
use headwater_storage::disk::{Disk as _, Fault, read_file};

use super::*;
use crate::disk::{Effect, Op, Rule, store_path};
use crate::machine::SYNC_INTERVAL_MS;
use crate::stream::{ALWAYS, INTERVAL, NO_WAIT};

/// Checks the promise table of `docs/durability.md`. Each case runs the streams of only one sync mode, because a
/// stricter stream would fsync the shared WAL for them.
#[test]
fn every_mode_keeps_its_promise_under_every_fault() {
    // How the first hosts fail, how many do, and whether one of them lags and returns first.
    let faults = [
        (Crash::Kill, 1, false),
        (Crash::Kill, 5, false),
        (Crash::Power, 1, false),
        (Crash::Power, 3, false),
        (Crash::Power, 5, false),
        (Crash::Power, 5, true),
    ];
    each(
        5,
        sample(2, pairs(faults, [SyncMode::Always, SyncMode::Interval, SyncMode::NoWait])),
        async |world, ((how, victims, has_laggard), sync)| {
            for (flush, hosts) in pairs([FlushMode::Async, FlushMode::Sync], [&[0][..], &[0, 1, 4], &[0, 1, 2, 3, 4]]) {
                Stream::create(world, config((sync, flush)), hosts.iter().copied()).await?.start_publisher(200);
            }
            world.until_healthy(RECOVERED_MS).await?;
            world.run_for(1000).await?;
            if has_laggard {
                world.node(4).expect("it runs").process.pause();
            }
            world.run_for(2000).await?;
            let fault_ms = world.now_ms();
            (0..victims).for_each(|host| world.crash(host, how));
            world.streams().iter().for_each(|stream| stream.stop_load());
            world.start(4);
            world.run_for(500).await?;
            world.start_all();
            world.until_healthy(REJOINED_MS).await?;
            for stream in world.streams() {
                ensure!(stream.acknowledged.lock().iter().sum::<u64>() > 15, "{} was idle", stream.name);
                let Some(lost_ms) =
                    stream.audit.lock().history.lost_since_ms.map(|since| fault_ms.saturating_sub(since))
                else {
                    continue;
                };
                let is_allowed = match sync {
                    _ if victims == 1 && stream.entry().is_replicated() => false,
                    SyncMode::Always => false,
                    SyncMode::Interval => how == Crash::Power && lost_ms <= SYNC_INTERVAL_MS + 300,
                    SyncMode::NoWait => true,
                };
                ensure!(is_allowed, "{} lost its last {lost_ms} ms", stream.name);
            }
            Ok(())
        },
    );
}

/// Whichever node starts first, `always` loses nothing, and `noWait` at most a suffix, which it reports.
#[test]
fn killed_nodes_recover_in_every_restart_order() {
    each(3, [[0, 1, 2], [2, 1, 0], [1, 0, 2], [0, 2, 1], [2, 0, 1], [1, 2, 0]], async |world, order| {
        let (strict, weak) = (loaded(world, ALWAYS, 3).await?, loaded(world, NO_WAIT, 3).await?);
        world.crash_all(Crash::Kill);
        for host in order {
            world.start(host);
            world.run_for(300).await?;
        }
        world.until_healthy(REJOINED_MS).await?;
        ensure!(reports_loss(&weak) && !reports_loss(&strict));
        strict.until_progress(RESUMED_MS).await
    });
}

/// The leader or a follower fails in each mode.
#[test]
fn a_failed_replica_rejoins_only_if_it_may_have_lost_acknowledged_entries() {
    each(
        3,
        pairs(pairs([ALWAYS, INTERVAL, NO_WAIT], [Crash::Kill, Crash::Power]), [0, 1]),
        async |world, ((mode, how), offset)| {
            let stream = loaded(world, mode, 3).await?;
            stream.start_consumer("ab");
            let victim = (stream.leader()? + offset) % 3;
            world.crash(victim, how);
            stream.until_progress(RESUMED_MS).await?;
            world.start(victim);
            let rejoins = can_lose(mode, how);
            world.until_healthy(if rejoins { REJOINED_MS } else { RECOVERED_MS }).await?;
            ensure!((world.journal.count_of("rejoined") > 0) == rejoins);
            Ok(())
        },
    );
}

/// The leader or a follower dies inside a disk operation.
#[test]
fn a_kill_inside_a_disk_operation_loses_nothing() {
    let operations = [
        (Op::Any, "", 39),
        (Op::Name, "streams", 1),
        (Op::Sync, "wal", 8),
        (Op::SyncDir, "streams", 0),
        (Op::Name, "wal", 0),
        (Op::Write, "streams", 6),
        (Op::Any, "streams", 22),
    ];
    each(3, pairs(operations, [0, 1]), async |world, ((op, dir, after), offset)| {
        let victim = (loaded(world, ALWAYS, 3).await?.leader()? + offset) % 3;
        world.set_rule(victim, Some(Rule(op, dir, Effect::KillAfter(after))));
        world.until_down(victim).await?;
        world.start(victim);
        world.until_healthy(RECOVERED_MS).await
    });
}

/// After its WAL failed, a replica rejoins exactly if the failure may have lost entries that it acknowledged.
#[test]
fn a_wal_failure_causes_a_rejoin_only_if_entries_may_be_lost() {
    let (sync, write) = ((Op::Sync, Fault::Eio), (Op::Write, Fault::Enospc));
    let cases = [
        (ALWAYS, sync, false),
        (ALWAYS, write, false),
        (INTERVAL, sync, true),
        (INTERVAL, write, false),
        (NO_WAIT, sync, true),
        (NO_WAIT, write, true),
    ];
    each(3, pairs(cases, [0, 1]), async |world, ((mode, (op, fault), rejoins), offset)| {
        let victim = (loaded(world, mode, 3).await?.leader()? + offset) % 3;
        world.set_rule(victim, Some(Rule(op, "wal", Effect::Fail(fault))));
        world.until_down(victim).await?;
        let cause = if fault == Fault::Eio { "Input/output error" } else { "No space left on device" };
        ensure!(world.journal.last_events().contains(cause), "the cause is not reported");
        ensure!(world.journal.count_of("disk-failed") == 1, "it did not exit with 74");
        world.start(victim);
        world.until_healthy(REJOINED_MS).await?;
        ensure!((world.journal.count_of("rejoined") > 0) == rejoins);
        Ok(())
    });
}

/// I-2: no leader is elected by a vote that is not on disk yet.
#[test]
fn a_vote_counts_once_it_is_synced() {
    each(3, [1, 2], async |world, offset| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let (leader, slow) = (stream.leader()?, (stream.leader()? + offset) % 3);
        stream.stop_load();
        world.run_for(500).await?;
        world.host(slow).sync_ms = 9000;
        world.crash(leader, Crash::Kill);
        for _ in 0..100 {
            world.run_for(50).await?;
            let mut groups = stream.replicas().filter_map(|(_, replica)| replica.raft());
            ensure!(
                groups.all(|raft| raft.role_state().role != headwater_raft::Role::Leader),
                "a leader was elected by an unsynced vote"
            );
        }
        world.host(slow).sync_ms = 0;
        world.start(leader);
        Ok(())
    });
}

/// Busy and idle streams survive two rolling restarts, and a node that restarts faster than it recovers.
#[test]
fn many_streams_survive_rolling_restarts_and_a_crash_loop() {
    each(3, [40], async |world, count| {
        for n in 0..count {
            Stream::create(world, config(ALWAYS), (n..n + 3).map(|host| host % 3)).await?;
        }
        world.streams()[..4].iter().for_each(|stream| stream.start_publisher(400));
        world.until_healthy(RECOVERED_MS).await?;
        for host in [0, 1, 2, 2, 1, 0] {
            ensure!(world.stop(host).await?, "the stop was not clean");
            world.start(host);
            world.until_healthy(RECOVERED_MS).await?;
        }
        for round in 0..6 {
            world.run_for(150 * round).await?;
            world.crash(1, Crash::Kill);
            world.start(1);
        }
        world.until_healthy(RECOVERED_MS).await
    });
}

/// Quarantined replicas stop waiting for a peer once an empty disk has taken its place.
#[test]
fn quarantined_replicas_stop_waiting_for_a_wiped_peer() {
    each(3, 0..3, async |world, wiped| {
        loaded(world, NO_WAIT, 3).await?;
        world.crash_all(Crash::Kill);
        world.hosts().filter(|host| *host != wiped).for_each(|host| world.start(host));
        world.run_for(2000).await?;
        world.wipe(wiped);
        world.start(wiped);
        Ok(())
    });
}

/// The node was killed between renaming a file and syncing its directory.
#[test]
fn a_file_that_a_restart_has_read_survives_a_power_cut() {
    each(1, ["streams/ID/checkpoint", "replicas/ID.replica", "meta/checkpoint"], async |world, name| {
        let stream = loaded(world, ALWAYS, 1).await?;
        stream.stop_load();
        ensure!(world.stop(0).await?, "it did not stop with a checkpoint");
        let name = name.replace("ID", &stream.id.to_string());
        let (disk, path, aside) = (world.host(0).disk.clone(), store_path(&name), store_path(&format!("{name}.tmp")));
        disk.rename(&path, &aside)?;
        disk.sync_dir(path.parent().expect("it is in the store"))?;
        disk.rename(&aside, &path)?;
        world.start(0);
        // Saving any file would sync its directory too.
        let is_catalog = name.starts_with("meta");
        let unwritable: &'static str = match name.split('/').next() {
            Some("meta") => "meta",
            Some("replicas") => "replicas",
            // The open may write to the blocks below the stream's directory.
            _ => format!("{name}.tmp").leak(),
        };
        world.set_rule(0, Some(Rule(Op::Write, unwritable, Effect::Fail(Fault::Enospc))));
        let has_catalog = || world.node(0).is_some_and(|node| node.parts().is_some());
        world.until(RECOVERED_MS, "it opens", || stream.replica(0).is_some() || (is_catalog && has_catalog())).await?;
        world.crash_losing_all_unsynced(0);
        ensure!(read_file(&disk, &path).is_ok(), "{name} is gone");
        world.start(0);
        Ok(())
    });
}
