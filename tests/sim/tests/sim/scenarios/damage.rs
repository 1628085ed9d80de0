//! Damage to the files of one replica.

use anyhow::{Context as _, ensure};
use headwater_storage::blocks::check_received;
use headwater_storage::disk::Disk as _;

use super::*;
use crate::disk::store_path;
use crate::faults::partition;
use crate::stream::ALWAYS;
use crate::world::host_of;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Flip,
    Truncate,
    Remove,
    RemoveDirectory,
}

/// An idle stream of several blocks.
async fn filled(world: &Arc<World>, replicas: usize) -> Result<Arc<Stream>> {
    let stream = Stream::create(world, config(ALWAYS), 0..replicas).await?;
    world.until_healthy(RECOVERED_MS).await?;
    fill(&stream, 20).await?;
    Ok(stream)
}

async fn fill(stream: &Arc<Stream>, messages: usize) -> Result<()> {
    for _ in 0..messages {
        stream.publish_now("a.0", 2000).await?;
    }
    stream.world.run_for(1000).await?;
    for (_, replica) in stream.replicas() {
        replica.persist_all().await;
    }
    stream.world.run_for(1000).await
}

/// Spares the first message, which stream info reads for its timestamp.
fn corrupt_first_block(stream: &Stream, host: usize) {
    let block = store_path(&format!("streams/{}/blocks/0000000001.blk", stream.id));
    stream.world.host(host).disk.flip_bit(&block, 4096 + 5000, 0);
    stream.world.witness.on_corrupted(host, stream.id);
}

fn check_first_blocks(stream: &Stream) -> Result<()> {
    let block = store_path(&format!("streams/{}/blocks/0000000001.blk", stream.id));
    for (host, _) in stream.replicas() {
        check_received(&stream.world.host(host).disk, &block).with_context(|| format!("on n{host}"))?;
    }
    Ok(())
}

/// Nobody has read the corrupt block, which is on the replica that would stay.
#[test]
fn a_stream_does_not_shrink_to_a_corrupt_replica() {
    each(5, [(3, 1), (3, 2), (2, 1), (5, 3)], async |world, (from, to)| {
        let stream = filled(world, from).await?;
        corrupt_first_block(&stream, stream.leader()?);
        // The test shows nothing if any update finds the corruption.
        stream.update(|config| config.max_msgs = 1000).await?;
        world.run_for(2000).await?;
        ensure!(stream.replicas().all(|(_, replica)| replica.corruption().is_none()), "another read has found it");
        stream.resize(to).await?;
        world.until_healthy(2 * REJOINED_MS).await?;
        check_first_blocks(&stream)
    });
}

/// Nobody has read the corrupt block, which is on the follower that would stay.
#[test]
fn a_shrink_keeps_no_corrupt_follower() {
    each(5, [(3, 2), (5, 3)], async |world, (from, to)| {
        let stream = filled(world, from).await?;
        let (leader, entry) = (stream.leader()?, stream.entry());
        let follower = entry.replicas.iter().map(|replica| host_of(&replica.node)).find(|host| *host != leader);
        corrupt_first_block(&stream, follower.context("no follower")?);
        stream.resize(to).await?;
        world.until_healthy(2 * REJOINED_MS).await?;
        check_first_blocks(&stream)
    });
}

/// The group cannot spare either replica, so it must keep two voters throughout.
#[test]
fn a_corrupt_replica_of_a_pair_is_replaced_on_another_node() {
    each_with(
        || Settings { scrub_every_s: 5, ..Settings::quiet(3) },
        [0, 1],
        async |world, offset| {
            let stream = filled(world, 2).await?;
            let host = (stream.leader()? + offset) % 2;
            corrupt_first_block(&stream, host);
            let mut voters_min = 2;
            let is_replaced = || {
                let entry = stream.entry();
                voters_min = entry.members().filter(|member| entry.votes(member.raft_id)).count().min(voters_min);
                entry.replica_on(name_of(host).as_str()).is_none() && stream.is_healthy()
            };
            world.until(REJOINED_MS, "the corrupt replica is replaced", is_replaced).await?;
            ensure!(voters_min == 2, "it had one voter meanwhile");
            check_first_blocks(&stream)
        },
    );
}

#[test]
fn a_stream_without_an_intact_replica_keeps_them_all() {
    each(2, [()], async |world, ()| {
        let stream = filled(world, 2).await?;
        (0..2).for_each(|host| corrupt_first_block(&stream, host));
        stream.resize(1).await?;
        world.run_for(30_000).await?;
        ensure!(stream.replicas().count() == 2 && stream.entry().leaving.is_empty());
        // Undoes the corruption.
        (0..2).for_each(|host| corrupt_first_block(&stream, host));
        world.crash_all(Crash::Kill);
        world.start_all();
        Ok(())
    });
}

#[test]
fn a_snapshot_does_not_reuse_a_corrupt_block() {
    each(3, [()], async |world, ()| {
        let stream = filled(world, 3).await?;
        let away = (stream.leader()? + 1) % 3;
        // Only a block with an index is reused.
        let index = store_path(&format!("streams/{}/blocks/0000000001.idx", stream.id));
        while world.host(away).disk.open_read(&index).is_err() {
            fill(&stream, 1).await?;
        }
        partition(world, &[away], false);
        corrupt_first_block(&stream, away);
        let leader = stream.replica(stream.leader()?).context("no leader")?;
        let missed = leader.watermarks().accepted.next();
        while leader.watermarks().purged <= missed {
            fill(&stream, 20).await?;
        }
        world.heal();
        world.until(REJOINED_MS, "it has caught up", || stream.is_idle()).await?;
        ensure!(world.journal.count_of("snapshot") > 0 && world.journal.count_of("rejoined") == 0);
        check_first_blocks(&stream)
    });
}

/// The replica serves no wrong data, and ends with every message. An index can be rebuilt, so it needs no rejoin.
#[test]
fn a_damaged_replica_is_repaired() {
    let files = [
        ("replicas", ".replica"),
        ("streams/ID", "checkpoint"),
        ("streams/ID/blocks", ".blk"),
        ("streams/ID/blocks", ".idx"),
    ];
    let missing = [(files[1], Damage::Remove), (files[1], Damage::RemoveDirectory), (files[2], Damage::Remove)];
    each(3, pairs(files, [Damage::Flip, Damage::Truncate]).chain(missing), async |world, ((dir, suffix), damage)| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let host = (stream.leader()? + 1) % 3;
        let is_purged = || stream.replica(host).is_some_and(|replica| replica.watermarks().purged.get() > 50);
        world.until(60_000, "the log is purged", is_purged).await?;
        ensure!(world.stop(host).await?, "the stop was not clean");
        let (disk, dir) = (world.host(host).disk.clone(), store_path(&dir.replace("ID", &stream.id.to_string())));
        let newest = disk.list(&dir)?.into_iter().rfind(|file| file.name.ends_with(suffix)).context("no such file")?;
        let path = dir.join(newest.name);
        match damage {
            // A block starts with a page that is mostly padding.
            Damage::Flip => disk.flip_bit(&path, if suffix == ".blk" { 4096 + 30 } else { newest.len / 2 }, 0),
            Damage::Truncate => disk.open(&path)?.set_len(newest.len / 2)?,
            Damage::Remove => disk.remove(&path)?,
            Damage::RemoveDirectory => disk.remove_dir_all(&dir)?,
        }
        world.witness.on_corrupted(host, stream.id);
        world.start(host);
        world.until_healthy(REJOINED_MS).await?;
        ensure!((world.journal.count_of("rejoined") > 0) == (suffix != ".idx"));
        transfer(&stream, host).await?;
        stream.until_progress(RESUMED_MS).await
    });
}
