//! Damage to the files of one replica.

use anyhow::{Context as _, ensure};
use headwater_storage::disk::Disk as _;

use super::*;
use crate::disk::store_path;
use crate::stream::ALWAYS;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Flip,
    Truncate,
    Remove,
    RemoveDirectory,
}

/// B09, B32: the replica serves nothing wrong, and ends with every message. An index is derived, so it needs no rejoin.
#[test]
fn b09_a_damaged_replica_is_repaired() {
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
        world.start(host)?;
        world.until_healthy(REJOINED_MS).await?;
        ensure!((world.journal.count_of("rejoined") > 0) == (suffix != ".idx"));
        stream.transfer_to(host).await;
        stream.until_progress(RESUMED_MS).await
    });
}
