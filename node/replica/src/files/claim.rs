//! Decides which member a stream's files on this disk belong to, and removes those of former members.
//!
//! A replica gets a new Raft id when it rejoins or its stream changes groups, and the new member must not vote with an
//! old member's log (I-9). The *member file*, which is kept outside the stream's directory, names the owner of the
//! files. If the catalog names another id, the files are either converted for the new member (see `regroup`) or
//! deleted. The member file is written last, so a crash repeats the work.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use headwater_core::catalog::StreamEntry;
use headwater_core::durability::SyncMode;
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::{GroupId, LogIndex, RaftNodeId, StreamId};
use headwater_core::loss::Losses;
use headwater_core::stream::{Command, decode_command};
use headwater_raft::force_recovery::force_single_voter;
use headwater_storage::replica_file::{REPLICAS_DIR, ReplicaFile};
use headwater_storage::wal::{Wal, WalEntry};
use headwater_storage::{FileError, loss_file};

use super::{OpenError, folders, regroup};
use crate::ReplicaSpec;
use crate::ports::Env;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RemoveError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Makes the stream's files on this disk belong to the member in `spec`. Returns its member file. Blocking.
pub(crate) fn claim(env: &Env, spec: &ReplicaSpec, entry: &StreamEntry) -> Result<ReplicaFile, OpenError> {
    let (disk, store, dir) = (&*env.disk, &env.node.store_dir, &env.dir_of(spec.stream));
    let unusable = |error| OpenError::Directory(dir.clone(), error);
    let exists = folders::exists(disk, dir).map_err(unusable)?;
    let found = ReplicaFile::load(disk, store, spec.stream)?;
    if let Some(file) = found.filter(|file| file.raft_id == spec.raft_id) {
        // A replicated stream can be rebuilt from its log or its peers. An R1 stream must not silently start empty.
        if !exists && !spec.is_replicated {
            return Err(OpenError::Gone { stream: spec.name.clone(), dir: dir.clone() });
        }
        // The last process may have ended between renaming the file and syncing its name.
        let files = store.join(REPLICAS_DIR);
        disk.sync_dir(&files).map_err(|error| OpenError::Directory(files, error))?;
        return Ok(file);
    }
    // The stream continues from this replica's data, in a new group or in none.
    let regrouped = entry.regrouped.filter(|regrouped| regrouped.founder == spec.raft_id);
    let founds_empty_group = regrouped.is_some_and(|regrouped| regrouped.starts_empty());
    let has_restarted_r1 = env.is_in_memory() && !spec.is_replicated && found.is_none();
    if let Some(regrouped) = regrouped.filter(|_| !founds_empty_group && !has_restarted_r1) {
        return if spec.is_replicated {
            regroup::bootstrap_group(&env.disk, &env.wal, store, dir, spec, &regrouped)
        } else {
            regroup::convert_to_r1(disk, &env.wal, store, dir, spec, &regrouped)
        };
    }
    // A replica that was placed at the stream's creation has its node's id. Only such a replica keeps files that no
    // member file claims, as those of a restored backup.
    let is_first_member = spec.raft_id == env.own_id().member_id();
    if found.is_some() || !is_first_member {
        // The files are removed first, then the log, and the new id is written last. A crash in between repeats all of
        // it.
        folders::remove(disk, dir)?;
        clear_log(&env.wal, spec.group).map_err(|error| OpenError::Log(spec.name.clone(), error))?;
    }
    if founds_empty_group {
        force_single_voter(&env.wal, spec.group, spec.raft_id, &BTreeSet::new(), None)
            .map_err(|error| OpenError::Regroup(spec.name.clone(), error))?;
    }
    let restored = folders::restoring(dir);
    if folders::exists(disk, &restored).map_err(unusable)? {
        disk.rename(&restored, dir).map_err(unusable)?;
    }
    disk.create_dir_all(dir).map_err(unusable)?;
    if let Some(parent) = dir.parent() {
        disk.sync_dir(parent).map_err(unusable)?;
    }
    // Unclean stops before boot number `judged` are disregarded. A new replica has lost nothing, so it gets this boot.
    // Data that predates its member file may have been acknowledged in any mode and hit by any crash, so it gets the
    // weakest mode and 0. An empty directory is no such data: a crash before the member file is saved leaves one.
    let predates_member_file =
        exists && is_first_member && env.node.last_run_was_weak && !disk.list(dir).map_err(unusable)?.is_empty();
    let (weakest, judged) =
        if predates_member_file { (SyncMode::NoWait, 0) } else { (SyncMode::Always, env.node.boot_epoch) };
    let file = ReplicaFile { weakest, judged, ..ReplicaFile::new(spec.raft_id) };
    file.save(disk, store, spec.stream)?;
    Ok(file)
}

/// Removes everything that a stream has on this disk. It is idempotent.
pub(crate) fn remove(env: &Env, stream: StreamId, groups: BTreeSet<GroupId>) -> Result<(), RemoveError> {
    let (disk, store) = (&*env.disk, &env.node.store_dir);
    remove_data(env, stream, groups)?;
    loss_file::save(&Losses::default(), disk, store, stream)?;
    // The member file goes last, because it shows that something is left.
    Ok(ReplicaFile::remove(disk, store, stream)?)
}

/// As [`remove`], but keeps the record of losses and the member file.
pub(crate) fn remove_data(env: &Env, stream: StreamId, groups: BTreeSet<GroupId>) -> Result<(), RemoveError> {
    // The directory goes before the log, because a checkpoint without its log would keep the node from starting.
    folders::remove(&*env.disk, &env.dir_of(stream))?;
    for (group, log) in groups.into_iter().filter_map(|group| Some((group, env.wal.group(group)?))) {
        if let (Some(first), Some(last)) = (log.first, log.last)
            && may_erase(&env.wal, group, first..last.index.next())
        {
            env.wal.erase(group, last.index);
        }
        clear_log(&env.wal, group)?;
    }
    Ok(())
}

/// Removes the data of a `member` that keeps its Raft id. The member file first records that it may have lost
/// acknowledged entries, so it is quarantined with whatever a crash leaves.
pub(crate) fn discard(env: &Env, stream: StreamId, group: GroupId, member: RaftNodeId) -> Result<(), RemoveError> {
    let file = ReplicaFile { may_have_lost: true, judged: env.node.boot_epoch, ..ReplicaFile::new(member) };
    file.save(&*env.disk, &env.node.store_dir, stream)?;
    remove_data(env, stream, [group].into())
}

/// Whether the log erases (securely deletes) a message, or cannot be read. A follower's replica can be removed before
/// it applies the erasure, and the message's bytes must leave the WAL all the same.
fn may_erase(wal: &Wal, group: GroupId, mut entries: Range<LogIndex>) -> bool {
    const READ_BYTES: usize = 1 << 20;
    let erases = |entry: &WalEntry| {
        let kind = FrameKind::DeleteMessage;
        Frame::parse(entry.payload.clone()).ok().filter(|frame| frame.header().kind == kind).is_some_and(|frame| {
            let command = frame.body().map(|body| decode_command(kind, body));
            !matches!(command, Some(Ok(Command::DeleteMessage(delete))) if !delete.erase)
        })
    };
    while !entries.is_empty() {
        let read = wal.read(group, entries.clone(), READ_BYTES).unwrap_or_default();
        let Some(last) = read.last().filter(|_| !read.iter().any(erases)) else { return true };
        entries.start = last.index.next();
    }
    false
}

/// Drops a group from the WAL, durably.
fn clear_log(wal: &Wal, group: GroupId) -> io::Result<()> {
    wal.drop_group(group).map_err(io::Error::other)?;
    let (done, synced) = std::sync::mpsc::sync_channel(1);
    wal.sync_all(Box::new(move |result| {
        let _received = done.send(result);
    }));
    synced.recv().map_err(io::Error::other)?.map_err(io::Error::other)?;
    // If the WAL's tail was corrupt, the group is marked as *in doubt*: its member may have lost acknowledged entries,
    // and limits its votes. The next member must not inherit that mark.
    wal.settle_doubt(group)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use bytes::Bytes;
    use headwater_storage::disk::SimDisk;
    use headwater_storage::wal::WalOptions;

    use super::*;

    /// The member file names the next member afterwards, which must not find this one's votes or entries.
    #[test]
    fn a_cleared_log_does_not_return_after_a_power_loss() {
        let open = |disk: &SimDisk| {
            let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() };
            Wal::open(Arc::new(disk.clone()), Path::new("/wal"), options).unwrap().0
        };
        let (disk, group) = (SimDisk::new(), GroupId::new(7));
        let survives = || {
            let crashed = disk.fork();
            crashed.crash(0);
            open(&crashed).group(group).is_some()
        };
        let (wal, (done, synced)) = (open(&disk), std::sync::mpsc::channel());
        wal.vote(group, Bytes::from_static(b"vote"), Box::new(move |result| done.send(result).unwrap()));
        synced.recv().unwrap().unwrap();
        assert!(survives());
        clear_log(&wal, group).unwrap();
        assert!(!survives());
    }
}
