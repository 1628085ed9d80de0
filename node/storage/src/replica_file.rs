//! One small file per replica, `replicas/<stream id>.replica` in the store directory: the replica's Raft id, and
//! whether it may have lost acknowledged entries. It is kept outside the stream's directory, so that a missing
//! directory is detected.
//!
//! The *weak* sync modes, `interval` and `noWait`, acknowledge before the fsync, so a crash can lose acknowledged
//! entries without leaving a trace in the WAL. `weakest` and `judged`, together with the node's record of unclean
//! boots, tell whether that may have happened. Such a replica must not vote as if its log were complete (I-9).
//!
//! The file holds the line `headwater-replica 1 <crc32c of the rest, 8 hex digits>` and then JSON, and is replaced
//! atomically.

use std::path::{Path, PathBuf};

use headwater_core::durability::SyncMode;
use headwater_core::ids::{RaftNodeId, StreamId};
use serde::{Deserialize, Serialize};

use crate::disk::{Disk, publish, unpublish};
use crate::envelope::{FileError, read_if_exists};
use crate::signed_json;

/// The subdirectory of the store that holds these files.
pub const REPLICAS_DIR: &str = "replicas";
/// The suffix of their names.
pub(crate) const SUFFIX: &str = ".replica";
const PREFIX: &str = "headwater-replica 1 ";

/// What a node remembers of one of its replicas besides the replica's own files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicaFile {
    /// The member of the stream's Raft group that the Raft log and the files belong to.
    pub raft_id: RaftNodeId,
    /// The weakest sync mode of any acknowledged entry that may not be synced yet. A weak mode is saved before the
    /// first acknowledgement in it, and stays until all such entries are safe on disk (I-15).
    pub weakest: SyncMode,
    /// The boot epoch (the number of the node's start) in which the node last checked whether an unclean stop has cost
    /// this replica entries; 0 if never.
    #[serde(default)]
    pub judged: u64,
    /// The replica may have lost acknowledged entries, and is *quarantined*: it stays out of its Raft group until it
    /// rejoins as a new member or is readmitted with its log. The flag survives restarts, including clean ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_have_lost: bool,
    /// The replica is the last member of its Raft group, has persisted everything, and is becoming an R1 stream, which
    /// has one replica and no group. It accepts nothing until the catalog has removed the group, or has added other
    /// replicas again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaves_group: bool,
}

impl ReplicaFile {
    /// For a replica that has acknowledged nothing yet, or has nothing to lose.
    #[must_use]
    pub fn new(raft_id: RaftNodeId) -> Self {
        Self { raft_id, weakest: SyncMode::Always, judged: 0, may_have_lost: false, leaves_group: false }
    }
}

fn path(store: &Path, stream: StreamId) -> PathBuf {
    store.join(REPLICAS_DIR).join(format!("{stream}{SUFFIX}"))
}

impl ReplicaFile {
    /// The file's content.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        signed_json::encode(PREFIX, self)
    }

    /// Reads what [`encode`](Self::encode) wrote; `path` is for error messages.
    ///
    /// # Errors
    /// [`FileError::Damaged`].
    pub fn decode(path: &Path, bytes: &[u8]) -> Result<Self, FileError> {
        signed_json::decode(PREFIX, "replica file version 1", path, bytes)
    }

    /// Reads the file of a stream; `None` if there is none.
    ///
    /// # Errors
    /// If the disk fails or the file is damaged.
    pub fn load(disk: &dyn Disk, store: &Path, stream: StreamId) -> Result<Option<Self>, FileError> {
        let path = path(store, stream);
        read_if_exists(disk, &path)?.map(|bytes| Self::decode(&path, &bytes)).transpose()
    }

    /// Atomically replaces a stream's file; durable on return.
    ///
    /// # Errors
    /// Whatever the disk reports.
    pub fn save(&self, disk: &dyn Disk, store: &Path, stream: StreamId) -> Result<(), FileError> {
        let (dir, path) = (store.join(REPLICAS_DIR), path(store, stream));
        // An earlier call may have created the directory, and then failed or been killed before it synced the name.
        let created = disk.create_dir_all(&dir).and_then(|()| disk.sync_dir(store));
        created.map_err(|error| FileError::io("create", &dir, error))?;
        publish(disk, &path, &self.encode()).map_err(|error| FileError::io("publish", &path, error))
    }

    /// Removes the file of a stream, if there is one; durable on return.
    ///
    /// # Errors
    /// Whatever the disk reports.
    pub fn remove(disk: &dyn Disk, store: &Path, stream: StreamId) -> Result<(), FileError> {
        let path = path(store, stream);
        unpublish(disk, &path).map_err(|error| FileError::io("remove", &path, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Fault, SimDisk};

    #[test]
    fn removal_takes_the_remains_of_a_failed_save_with_it() {
        let (disk, store, stream) = (SimDisk::new(), Path::new("/d"), StreamId::new(5));
        let dir = store.join(REPLICAS_DIR);
        disk.create_dir_all(&dir).unwrap();
        disk.create(&dir.join("5.replica.tmp")).unwrap();
        ReplicaFile::remove(&disk, store, stream).unwrap();
        assert!(disk.list(&dir).unwrap().is_empty());
    }

    #[test]
    fn a_removal_that_is_repeated_after_a_failure_survives_a_power_loss() {
        let (store, stream) = (Path::new("/d"), StreamId::new(5));
        // The first attempt fails at the removal or at the directory's sync.
        for failing_op in 0..2 {
            let disk = SimDisk::new();
            ReplicaFile::new(RaftNodeId::new(77)).save(&disk, store, stream).unwrap();
            disk.fail_op(failing_op, Fault::Eio);
            ReplicaFile::remove(&disk, store, stream).unwrap_err();
            ReplicaFile::remove(&disk, store, stream).unwrap();
            disk.crash(0);
            assert_eq!(ReplicaFile::load(&disk, store, stream).unwrap(), None, "operation {failing_op} failed");
        }
    }

    #[test]
    fn golden_text_and_round_trip() {
        let file = ReplicaFile { weakest: SyncMode::NoWait, ..ReplicaFile::new(RaftNodeId::new(77)) };
        let text = String::from_utf8(file.encode()).unwrap();
        let (head, json) = text.split_once('\n').unwrap();
        assert_eq!(head.len(), PREFIX.len() + 8);
        assert_eq!(json, "{\n  \"raft_id\": 77,\n  \"weakest\": \"noWait\",\n  \"judged\": 0\n}");
        let (disk, store, stream) = (SimDisk::new(), Path::new("/d"), StreamId::new(5));
        disk.create_dir_all(store).unwrap();
        assert_eq!(ReplicaFile::load(&disk, store, stream).unwrap(), None);
        file.save(&disk, store, stream).unwrap();
        assert_eq!(ReplicaFile::load(&disk, store, stream).unwrap(), Some(file));
        let mut bytes = file.encode();
        *bytes.last_mut().unwrap() ^= 1;
        assert!(ReplicaFile::decode(Path::new("x"), &bytes).is_err());
        ReplicaFile::remove(&disk, store, stream).unwrap();
        ReplicaFile::remove(&disk, store, stream).unwrap();
        assert_eq!(ReplicaFile::load(&disk, store, stream).unwrap(), None);
    }
}
