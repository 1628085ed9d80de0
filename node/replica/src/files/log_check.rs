//! Detects a Raft log that has lost entries after they were fsynced, for example because WAL files were deleted.
//!
//! Checkpoints and snapshot marks (digests of the state, see `files::snapshot`) are written only for entries that the
//! log has fsynced. A log that ends before either of them has therefore lost entries that it may have acknowledged, and
//! perhaps its votes too. Its member must not take part in an election, or the group could elect a leader that lacks
//! acknowledged messages (I-9). A failed [`check`] keeps the node from starting. A failed [`check_stream`], when a
//! replica opens, has only that replica repaired from its peers.
//!
//! The exception is a snapshot from a peer, which can be ahead of the local log. A marker file in the replica's
//! directory exempts it until the replica writes a checkpoint of its own.

use std::io;
use std::path::Path;

use headwater_core::catalog::META_GROUP;
use headwater_core::durability::SyncMode;
use headwater_core::ids::{GroupId, LogIndex, StreamId};
use headwater_storage::checkpoint::{Checkpoint, MetaCheckpoint};
use headwater_storage::disk::Disk;
use headwater_storage::replica_file::ReplicaFile;

use super::snapshot::SnapshotMark;
use headwater_raft::Members;

/// The marker file. It says that the replica's state came from a peer's snapshot, which the log may not reach yet.
const INSTALLED: &str = "installed";

/// A log that ends before an entry that it had fsynced.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error(
    "{what} is at entry {reached}, and the Raft log of its group ends at {last}: entries that were synced are gone"
)]
pub struct Lost {
    what: String,
    reached: LogIndex,
    last: LogIndex,
}

/// Where the log of a group ends.
pub trait LogEnds: Fn(GroupId) -> LogIndex {}
impl<F: Fn(GroupId) -> LogIndex> LogEnds for F {}

/// Checks the logs of the catalog and of the replicated streams below `store`. If `streams` is false, a stream is
/// checked only if its member file shows sync mode `always` and no possible loss. Unreadable files are skipped, and
/// reported when their replica opens.
///
/// Pass false on a node that may have acknowledged anything before fsync. After a power cut, the next leader of such a
/// stream may have truncated its log below what this node had fsynced.
pub fn check(disk: &dyn Disk, store: &Path, streams: bool, last: impl LogEnds) -> Result<(), Lost> {
    let dir = store.join("meta");
    if let Ok(Some(found)) = MetaCheckpoint::load(disk, &dir) {
        check_reaches(disk, "the catalog", &dir, last(GroupId::new(META_GROUP)), found.applied.index)?;
    }
    let is_strict = |stream| {
        let file = ReplicaFile::load(disk, store, StreamId::new(stream));
        matches!(file, Ok(Some(file)) if file.weakest == SyncMode::Always && !file.may_have_lost)
    };
    let dirs = disk.list(&store.join("streams")).unwrap_or_default();
    for entry in dirs.iter().filter(|entry| entry.name.parse().is_ok_and(|id| streams || is_strict(id))) {
        check_stream(disk, &store.join("streams").join(&entry.name), &last)?;
    }
    Ok(())
}

/// As [`check`], for the stream in `dir`.
pub fn check_stream(disk: &dyn Disk, dir: &Path, last: impl LogEnds) -> Result<(), Lost> {
    let Ok(Some(found)) = Checkpoint::load_without_image(disk, dir) else { return Ok(()) };
    let members: Members = serde_json::from_slice(&found.state.membership).unwrap_or_default();
    // A stream with one replica has no log.
    if members.configs.is_empty() {
        return Ok(());
    }
    let marked = SnapshotMark::read(disk, dir).map_or(LogIndex::new(0), |mark| mark.at.index);
    let group = found.state.group;
    let what = format!("stream {} (group {group})", found.stream);
    check_reaches(disk, &what, dir, last(group), found.state.applied.index.max(marked))
}

fn check_reaches(disk: &dyn Disk, what: &str, dir: &Path, last: LogIndex, reached: LogIndex) -> Result<(), Lost> {
    let is_complete = last >= reached || is_installed(disk, dir);
    if is_complete { Ok(()) } else { Err(Lost { what: what.to_owned(), reached, last }) }
}

/// Whether the state in `dir` came from a peer's snapshot, which the log may not reach yet.
pub fn is_installed(disk: &dyn Disk, dir: &Path) -> bool {
    disk.open_read(&dir.join(INSTALLED)).is_ok()
}

/// Durably creates the marker file in a staged directory.
pub fn mark_installed(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    match disk.create(&dir.join(INSTALLED)) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
        _ => disk.sync_dir(dir),
    }
}

/// Durably removes the marker file. Call once the replica has published a checkpoint of its own, which the log reaches.
pub fn clear_installed(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    match disk.remove(&dir.join(INSTALLED)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(e),
        Ok(()) => disk.sync_dir(dir),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use headwater_core::ids::{RaftNodeId, Term};
    use headwater_storage::checkpoint::CheckpointImage;
    use headwater_storage::disk::SimDisk;

    use super::*;
    use headwater_raft::LogPos;

    fn at(index: u64) -> LogPos {
        LogPos { term: Term::new(1), index: LogIndex::new(index) }
    }

    fn stream(disk: &SimDisk, id: u64, persisted: u64, replicated: bool) -> std::path::PathBuf {
        let dir = Path::new("/d/streams").join(id.to_string());
        disk.create_dir_all(&dir).unwrap();
        let members = Members {
            configs: if replicated { vec![[1, 2, 3].map(RaftNodeId::new).into()] } else { Vec::new() },
            ..Members::default()
        };
        let state = CheckpointImage {
            group: GroupId::new(id),
            applied: at(persisted),
            membership: serde_json::to_vec(&members).unwrap().into(),
            snapshot: Bytes::new(),
            image: Bytes::new(),
            digest: 0,
        };
        Checkpoint { stream: StreamId::new(id), state, blocks: Vec::new() }.publish(disk, &dir).unwrap();
        dir
    }

    #[test]
    fn a_log_that_ends_before_its_checkpoint_or_mark_is_detected() {
        let disk = SimDisk::new();
        let dir = stream(&disk, 9, 40, true);
        let check_at = |last: u64| check(&disk, Path::new("/d"), true, |_| LogIndex::new(last));
        assert_eq!(check_at(40), Ok(()));
        assert_eq!(check(&disk, Path::new("/d"), false, |_| LogIndex::new(0)), Ok(()));
        let lost = check_at(39).unwrap_err();
        assert_eq!((lost.reached, lost.last), (LogIndex::new(40), LogIndex::new(39)));
        assert!(lost.to_string().contains("stream 9"), "{lost}");

        SnapshotMark { at: at(70), persisted: LogIndex::new(40), digest: 1 }.write(&disk, &dir).unwrap();
        assert_eq!(check_at(70), Ok(()));
        assert!(check_at(69).is_err(), "the mark says that 70 was synced");

        mark_installed(&disk, &dir).unwrap();
        assert_eq!(check_at(0), Ok(()), "the state came from a peer");
        clear_installed(&disk, &dir).unwrap();
        clear_installed(&disk, &dir).unwrap();
        assert!(check_at(0).is_err());
    }

    #[test]
    fn a_weak_stream_on_the_node_does_not_excuse_the_short_log_of_a_strict_one() {
        let (disk, store) = (SimDisk::new(), Path::new("/d"));
        stream(&disk, 9, 40, true);
        for (weakest, is_noticed) in [(SyncMode::Interval, false), (SyncMode::Always, true)] {
            let file = ReplicaFile { weakest, ..ReplicaFile::new(RaftNodeId::new(1)) };
            file.save(&disk, store, StreamId::new(9)).unwrap();
            assert_eq!(check(&disk, store, false, |_| LogIndex::new(39)).is_err(), is_noticed);
        }
    }

    #[test]
    fn an_r1_stream_is_skipped_and_the_catalog_is_checked() {
        let disk = SimDisk::new();
        stream(&disk, 9, 40, false);
        let check_at = |last: u64| check(&disk, Path::new("/d"), true, |_| LogIndex::new(last));
        assert_eq!(check_at(0), Ok(()));
        let meta = Path::new("/d/meta");
        disk.create_dir_all(meta).unwrap();
        let checkpoint =
            MetaCheckpoint { applied: at(5), membership: Bytes::new(), snapshot: Bytes::new(), image: Bytes::new() };
        checkpoint.publish(&disk, meta).unwrap();
        assert_eq!((check_at(5), check_at(4).is_err()), (Ok(()), true));
    }

    #[test]
    fn setting_and_clearing_the_marker_survive_a_power_loss() {
        let disk = SimDisk::new();
        let dir = stream(&disk, 9, 40, true);
        mark_installed(&disk, &dir).unwrap();
        disk.crash(0);
        assert!(is_installed(&disk, &dir));
        clear_installed(&disk, &dir).unwrap();
        disk.crash(0);
        assert!(!is_installed(&disk, &dir));
    }
}
