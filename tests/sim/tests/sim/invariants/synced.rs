//! I-3: a power cut takes nothing that a node has reported as synced.
//!
//! A client notices such a loss only if a majority loses power before its next fsync. These checks need no such luck.

use anyhow::{Result, ensure};
use headwater_core::catalog::META_GROUP;
use headwater_core::ids::{GroupId, LogIndex};
use headwater_replica::Replica;
use headwater_storage::disk::SimDisk;
use headwater_storage::wal::{LastStop, Wal};

use crate::disk::store_path;
use crate::machine::Node;
use crate::world::Host;

/// Checks the `disk` of a `node`, or a copy of it, that has just lost power.
pub(crate) fn check_synced_logs(node: &Node, disk: &SimDisk) -> Result<()> {
    let Some(wal) = node.wal() else { return Ok(()) };
    let scan = Wal::scan(disk, &store_path("wal"), LastStop::PowerLost)?;
    let streams = node.replicas().into_iter().map(|replica| replica.spec().group);
    for group in streams.chain([GroupId::new(META_GROUP)]) {
        let first = wal.group(group).and_then(|log| log.first);
        // A purge counts as synced at once.
        let Some(synced) = wal.watermarks(group).synced.filter(|synced| first.is_some_and(|first| first <= *synced))
        else {
            continue;
        };
        let found = scan.groups.iter().find(|found| found.group == group).and_then(|found| found.last);
        let last = found.map_or(LogIndex::new(0), |last| last.index);
        ensure!(last >= synced, "n{} had synced group {group} up to {synced}, and its log ends at {last}", node.host);
    }
    Ok(())
}

/// Checks that the newest block of an R1 stream is durable, if its `replica` says that everything is.
pub(crate) fn check_synced_blocks(replica: &Replica, host: &Host) -> Result<()> {
    let marks = replica.watermarks();
    if !host.has_intact_disk() || marks.synced != marks.accepted || replica.read(|view| view.state.is_applying()) {
        return Ok(());
    }
    let files = host.disk.unsynced_tails(&store_path(&format!("streams/{}/blocks", replica.spec().stream)));
    let newest = files.iter().rfind(|(path, _)| path.extension().is_some_and(|extension| extension == "blk"));
    ensure!(newest.is_none_or(|(_, bytes)| *bytes == 0), "{} is synced, but not these bytes: {newest:?}", marks.synced);
    Ok(())
}
