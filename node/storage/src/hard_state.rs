//! The node's hard state: its identity, and how it last stopped. Unlike Raft's hard state it holds no votes, which are
//! in the WAL. A *store* is the node's data directory.
//!
//! This module only reads and writes the file. `node/server/src/store/open.rs` interprets it at startup, and
//! `identity.rs` changes it while the node runs.
//!
//! The file holds the line `headwater-hard-state 1 <crc32c of the rest, 8 hex digits>` and then JSON, and is replaced
//! atomically.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use headwater_core::format_level::FormatLevel;
use headwater_core::ids::Timestamp;
use headwater_core::recovery::Doubts;
use serde::{Deserialize, Serialize};

use crate::disk::{Disk, LockGuard, publish};
use crate::envelope::{FileError, read_if_exists};
use crate::failure_note::FAILURE_NOTE_FILE;
use crate::signed_json;

/// Name of the file in the store directory.
pub const HARD_STATE_FILE: &str = "hard-state";
/// Name of the lock file in the store directory.
pub const LOCK_FILE: &str = "lock";
const PREFIX: &str = "headwater-hard-state 1 ";

/// What a node must remember besides its WAL and its streams.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HardState {
    /// The cluster's id, which never changes; `None` until the node belongs to a cluster.
    pub cluster_id: Option<String>,
    /// Name of the node.
    pub node_name: String,
    /// Identifies this store: a random number, chosen when the store was created. It is the node's id in the cluster,
    /// so a node that comes back empty under the same name is a different member.
    pub node_incarnation: u64,
    /// Identifies a start of the node. Each start increments it, or sets it to the Unix time in milliseconds if that is
    /// greater. The catalog keeps the last one, which exposes a store that was restored from an older copy.
    pub boot_epoch: u64,
    /// The operating system's boot id when the WAL was last opened. If it and `mount_id` are unchanged at the next
    /// start, the page cache has survived, and unsynced writes with it.
    pub os_boot_id: String,
    /// Identity of the mount that holds the store.
    pub mount_id: String,
    /// Set by a clean stop, once everything is synced, and cleared by the next start. So a crash leaves it false.
    pub clean_stop: bool,
    /// Since when entries may have been acknowledged before their fsync. Only a clean stop resets it to `None`.
    pub weak_since: Option<Timestamp>,
    /// The boot epochs of the last starts before which unwritten or unsynced data may have been lost. Each replica
    /// compares them with the epoch of its own last check, `ReplicaFile::judged`.
    #[serde(default)]
    pub doubts: Doubts,
    /// The WAL's newest segment at the last start. A WAL that ends before it is stale or incomplete.
    #[serde(default)]
    pub log_segment: u64,
    /// Why the cluster has permanently rejected this store, if it has: an encoded `Ban`. The next start empties the
    /// store if the node has left the cluster, and otherwise fails.
    #[serde(default)]
    pub refused: Option<String>,
    /// The incarnations of nodes that an administrator has declared permanently lost. This node never talks to them
    /// again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost: BTreeSet<u64>,
    /// The newest formats that the store may hold. An older build, which does not know them, refuses the file.
    #[serde(default, skip_serializing_if = "FormatLevel::is_one")]
    pub format_level: FormatLevel,
}

/// Decodes only the format level, so that it works even if a newer build has added fields.
#[derive(Deserialize)]
struct Stamp {
    #[serde(default)]
    format_level: FormatLevel,
}

impl HardState {
    /// The file's content.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        signed_json::encode(PREFIX, self)
    }

    /// Reads what [`encode`](Self::encode) wrote; `path` is for error messages.
    ///
    /// # Errors
    /// [`FileError::Newer`] if the store may hold formats that this program does not read, [`FileError::Damaged`].
    pub fn decode(path: &Path, bytes: &[u8]) -> Result<Self, FileError> {
        let Stamp { format_level } = signed_json::decode(PREFIX, "hard state version 1", path, bytes)?;
        if format_level > FormatLevel::NEWEST {
            let (found, known) = (format_level.get().into(), FormatLevel::NEWEST.get().into());
            return Err(FileError::Newer { path: path.to_owned(), what: "format level", found, known });
        }
        signed_json::decode(PREFIX, "hard state version 1", path, bytes)
    }

    /// Reads the hard state of a store; `None` if it has none yet.
    ///
    /// # Errors
    /// If the disk fails or the file is damaged.
    pub fn load(disk: &dyn Disk, store: &Path) -> Result<Option<Self>, FileError> {
        let path = store.join(HARD_STATE_FILE);
        read_if_exists(disk, &path)?.map(|bytes| Self::decode(&path, &bytes)).transpose()
    }

    /// Atomically replaces the store's hard state; durable on return.
    ///
    /// # Errors
    /// Whatever the disk reports.
    pub fn save(&self, disk: &dyn Disk, store: &Path) -> Result<(), FileError> {
        let path = store.join(HARD_STATE_FILE);
        publish(disk, &path, &self.encode()).map_err(|error| FileError::io("publish", &path, error))
    }
}

/// Locks a store directory for this process, creating it if needed.
///
/// # Errors
/// `WouldBlock` inside [`FileError::Io`] if another process has it.
pub fn lock_store(disk: &dyn Disk, store: &Path) -> Result<Box<dyn LockGuard>, FileError> {
    disk.create_dir_all(store).map_err(|error| FileError::io("create", store, error))?;
    let path = store.join(LOCK_FILE);
    disk.lock(&path).map_err(|error| FileError::io("lock", &path, error))
}

/// The subdirectories of a store that hold data.
pub const DATA_FOLDERS: [&str; 4] = ["wal", "meta", "streams", "replicas"];

/// Removes a node's data and identity from its store. The lock file stays, and so does anything that was set aside as
/// corrupt. Durable on return. The hard state is removed last, so after a crash it still records why the store has to
/// be emptied.
///
/// # Errors
/// Whatever the disk reports.
pub fn empty_store(disk: &dyn Disk, store: &Path) -> Result<(), FileError> {
    for dir in DATA_FOLDERS.into_iter().chain(["meta.incoming"]) {
        let path = store.join(dir);
        disk.remove_dir_all(&path).map_err(|error| FileError::io("remove", &path, error))?;
    }
    let sync = || disk.sync_dir(store).map_err(|error| FileError::io("sync", store, error));
    sync()?;
    for file in [FAILURE_NOTE_FILE, HARD_STATE_FILE] {
        let path = store.join(file);
        match disk.remove(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(FileError::io("remove", &path, error)),
            _ => sync()?,
        }
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::disk::{SimDisk, read_file};

    pub(crate) fn sample() -> HardState {
        HardState {
            cluster_id: Some("c-1".into()),
            node_name: "n1".into(),
            node_incarnation: 77,
            boot_epoch: 3,
            os_boot_id: "b-9".into(),
            mount_id: "259:1".into(),
            clean_stop: false,
            weak_since: Some(Timestamp::new(1_700_000_000_000_000_000)),
            doubts: Doubts { unwritten: 3, unsynced: 0 },
            log_segment: 4,
            refused: None,
            lost: BTreeSet::new(),
            format_level: FormatLevel::ONE,
        }
    }

    #[test]
    fn a_newer_format_level_is_reported_as_such_and_not_as_corruption() {
        let path = Path::new("/s/hard-state");
        let newest = HardState { format_level: FormatLevel::NEWEST, ..sample() };
        assert_eq!(HardState::decode(path, &newest.encode()).unwrap(), newest);
        // As a later build may write it, with a field that is not known here.
        let mut json = serde_json::to_value(sample()).unwrap();
        json["format_level"] = 7.into();
        json["unheard_of"] = true.into();
        let error = HardState::decode(path, &signed_json::encode(PREFIX, &json)).unwrap_err();
        let known = FormatLevel::NEWEST;
        let expected = format!(
            "/s/hard-state was written by a newer headwater: it has format level 7, and this one reads up to {known}"
        );
        assert_eq!(error.to_string(), expected);
    }

    #[test]
    fn golden_text() {
        let expected = "headwater-hard-state 1 00dc005c\n\
            {\n  \"cluster_id\": \"c-1\",\n  \"node_name\": \"n1\",\n  \"node_incarnation\": 77,\n  \
            \"boot_epoch\": 3,\n  \"os_boot_id\": \"b-9\",\n  \"mount_id\": \"259:1\",\n  \
            \"clean_stop\": false,\n  \"weak_since\": 1700000000000000000,\n  \
            \"doubts\": {\n    \"unwritten\": 3,\n    \"unsynced\": 0\n  },\n  \
            \"log_segment\": 4,\n  \"refused\": null\n}";
        assert_eq!(String::from_utf8(sample().encode()).unwrap(), expected);
    }

    #[test]
    fn the_hard_state_round_trips_and_every_flipped_bit_is_detected() {
        let path = Path::new("hard-state");
        let good = sample().encode();
        assert_eq!(HardState::decode(path, &good).unwrap(), sample());
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[at] ^= 1 << bit;
                assert!(HardState::decode(path, &bad).is_err(), "byte {at} bit {bit}");
            }
            assert!(HardState::decode(path, &good[..at]).is_err());
        }
    }

    #[test]
    fn a_crash_during_save_leaves_old_or_new() {
        let store = Path::new("/store");
        let old = sample();
        let new = HardState { boot_epoch: 4, clean_stop: true, weak_since: None, ..sample() };
        for stop in 0..20 {
            let disk = SimDisk::new();
            let lock = lock_store(&disk, store).unwrap();
            assert!(lock_store(&disk, store).is_err());
            old.save(&disk, store).unwrap();
            disk.stop_after(stop);
            let saved = new.save(&disk, store).is_ok();
            drop(lock);
            for seed in 0..16 {
                let crashed = disk.fork();
                crashed.crash(seed);
                let found = HardState::load(&crashed, store).unwrap().unwrap();
                assert!(found == new || (!saved && found == old), "stop {stop} seed {seed}");
            }
        }
    }

    #[test]
    fn a_store_that_is_emptied_keeps_its_hard_state_until_nothing_else_is_left() {
        let store = Path::new("/store");
        let refused = HardState { refused: Some("it left".into()), ..sample() };
        let mut emptied = false;
        for stop in 0..40 {
            let disk = SimDisk::new();
            let _lock = lock_store(&disk, store).unwrap();
            refused.save(&disk, store).unwrap();
            for dir in DATA_FOLDERS {
                disk.create_dir_all(&store.join(dir)).unwrap();
                publish(&disk, &store.join(dir).join("file"), b"x").unwrap();
            }
            publish(&disk, &store.join(FAILURE_NOTE_FILE), b"sync failed").unwrap();
            disk.stop_after(stop);
            emptied = empty_store(&disk, store).is_ok();
            for seed in 0..32 {
                let crashed = disk.fork();
                crashed.crash(seed);
                let is_there = |dir: &&str| read_file(&crashed, &store.join(dir).join("file")).is_ok();
                let is_left = DATA_FOLDERS.iter().any(is_there);
                let has_note = read_file(&crashed, &store.join(FAILURE_NOTE_FILE)).is_ok();
                assert!(has_note || !is_left, "stop {stop} seed {seed}: a WAL outlives the note of its failure");
                match HardState::load(&crashed, store).unwrap() {
                    Some(found) => assert!(found == refused && !emptied, "stop {stop} seed {seed}"),
                    None => assert!(!is_left, "stop {stop} seed {seed}"),
                }
            }
        }
        assert!(emptied, "no run was allowed to finish");
    }
}
