//! Durability changes under load.

use anyhow::ensure;
use headwater_core::durability::{FlushMode, SyncMode};
use headwater_storage::disk::Fault;

use super::*;
use crate::disk::{Effect, Op, Rule};
use crate::stream::{ALWAYS, INTERVAL, MODES, NO_WAIT, set_mode};

async fn until_in_force(stream: &Stream, mode: Mode) -> Result<()> {
    stream.world.until_healthy(REJOINED_MS).await?;
    for (host, replica) in stream.replicas() {
        let effective = replica.read(|view| view.state.durability().effective(replica.spec().raft_id));
        ensure!((effective.sync, effective.flush) == mode, "n{host} acts as {effective:?}");
    }
    Ok(())
}

/// Every change takes effect on every replica, although the leader is killed during it. The new mode's promise then
/// holds through a power cut of all nodes.
#[test]
fn every_change_takes_effect_although_the_leader_is_killed() {
    each(3, pairs(MODES, MODES).filter(|(from, to)| from != to), async |world, (from, to)| {
        let stream = loaded(world, from, 3).await?;
        stream.update(|config| set_mode(config, to)).await?;
        world.run_for(random::below(1000)).await?;
        // The change itself transfers the leadership.
        world.until(RESUMED_MS, "it has a leader", || stream.leader().is_ok()).await?;
        crash_and_restart(world, stream.leader()?, Crash::Kill).await?;
        until_in_force(&stream, to).await?;
        world.crash_all(Crash::Power);
        world.start_all();
        Ok(())
    });
}

/// Acknowledgements wait for a slow fsync only in `always`, and a store that fails during a change is repaired.
#[test]
fn changes_take_effect_on_slow_and_failing_disks() {
    const SYNC_MS: u64 = 150;
    let strictest = (SyncMode::Always, FlushMode::Sync);
    // The WAL fsyncs a sideloaded block itself, and its failure would end the node.
    each_with(
        || Settings { sideloads: false, ..Settings::quiet(3) },
        [[INTERVAL, strictest, NO_WAIT, (SyncMode::Interval, FlushMode::Sync), strictest]],
        async |world, modes| {
            let stream = loaded(world, ALWAYS, 3).await?;
            world.hosts().for_each(|host| world.host(host).sync_ms = SYNC_MS);
            for (step, mode) in modes.into_iter().enumerate() {
                stream.update(|config| set_mode(config, mode)).await?;
                if step == 1 {
                    let follower = (stream.leader()? + 1) % 3;
                    world.set_rule(follower, Some(Rule(Op::Sync, "streams", Effect::Fail(Fault::Eio))));
                    until_failed(&stream, follower, "Input/output error").await?;
                    world.set_rule(follower, None);
                }
                until_in_force(&stream, mode).await?;
                let mut latencies = [0; 9];
                for latency in &mut latencies {
                    let began = world.now_ms();
                    stream.publish_now("c.timed", 0).await?;
                    *latency = world.now_ms() - began;
                }
                latencies.sort_unstable();
                // A message can share an fsync that is already due, so it waits for less than a whole one.
                ensure!((latencies[4] > SYNC_MS / 2) == (mode.0 == SyncMode::Always), "{mode:?} took {latencies:?} ms");
            }
            Ok(())
        },
    );
}
