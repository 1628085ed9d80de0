//! The last recoveries of all of a node's replicas, in the file `replicas/recoveries`. It is advisory: no replica
//! depends on it, and builds that do not know it never open it.
//!
//! It holds the line `headwater-recoveries 1 <crc32c of the rest, 8 hex digits>` and then a JSON object by stream id,
//! and is replaced atomically. `docs/formats/recoveries.md` describes the values.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::disk::{Disk, publish};
use crate::envelope::{FileError, read_if_exists};
use crate::replica_file::{self, REPLICAS_DIR};
use crate::signed_json;

/// The catalog's key. No stream has this id.
pub const CATALOG: u64 = 0;
pub(crate) const FILE: &str = "recoveries";
const PREFIX: &str = "headwater-recoveries 1 ";

pub(crate) fn decode<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<BTreeMap<u64, T>, FileError> {
    signed_json::decode(PREFIX, "recoveries version 1", path, bytes)
}

/// Reads the file; nothing if there is none. It leaves out the streams that have no [replica file](replica_file) any
/// more, which a crash or an older build may have removed without updating this one.
///
/// # Errors
/// If the disk fails or the file is damaged.
pub fn load<T: DeserializeOwned>(disk: &dyn Disk, store: &Path) -> Result<BTreeMap<u64, T>, FileError> {
    let dir = store.join(REPLICAS_DIR);
    let path = dir.join(FILE);
    let Some(bytes) = read_if_exists(disk, &path)? else { return Ok(BTreeMap::new()) };
    let mut histories = decode(&path, &bytes)?;
    let files = disk.list(&dir).map_err(|error| FileError::io("list", &dir, error))?;
    let streams: BTreeSet<u64> =
        files.iter().filter_map(|file| file.name.strip_suffix(replica_file::SUFFIX)?.parse().ok()).collect();
    histories.retain(|id, _| *id == CATALOG || streams.contains(id));
    Ok(histories)
}

/// Replaces the file; durable on return.
///
/// # Errors
/// Whatever the disk reports.
pub fn save<T: Serialize>(histories: &BTreeMap<u64, T>, disk: &dyn Disk, store: &Path) -> Result<(), FileError> {
    let dir = store.join(REPLICAS_DIR);
    let path = dir.join(FILE);
    let bytes =
        signed_json::sign(PREFIX, &serde_json::to_vec(histories).expect("plain fields always have a JSON form"));
    // An earlier call may have created the directory, and then failed or been killed before it synced the name.
    let created = disk.create_dir_all(&dir).and_then(|()| disk.sync_dir(store));
    created.map_err(|error| FileError::io("create", &dir, error))?;
    publish(disk, &path, &bytes).map_err(|error| FileError::io("publish", &path, error))
}

#[cfg(test)]
mod tests {
    use headwater_core::ids::{RaftNodeId, StreamId};

    use super::*;
    use crate::disk::SimDisk;
    use crate::replica_file::ReplicaFile;

    const STORE: &str = "/d";

    fn with_stream_7(saved: &BTreeMap<u64, u8>) -> SimDisk {
        let (disk, store) = (SimDisk::new(), Path::new(STORE));
        disk.create_dir_all(store).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        ReplicaFile::new(RaftNodeId::new(1)).save(&disk, store, StreamId::new(7)).unwrap();
        save(saved, &disk, store).unwrap();
        disk
    }

    #[test]
    fn a_stream_without_a_replica_file_is_left_out() {
        let disk = with_stream_7(&[(CATALOG, 1), (7, 2), (8, 3)].into());
        assert_eq!(load::<u8>(&disk, Path::new(STORE)).unwrap(), BTreeMap::from([(CATALOG, 1), (7, 2)]));
    }

    #[test]
    fn a_power_loss_at_any_operation_leaves_the_old_content_or_the_new() {
        let (old, new) = (BTreeMap::from([(7, 1_u8)]), BTreeMap::from([(7, 2_u8)]));
        for (step, seed) in (0..16).flat_map(|step| (0..8).map(move |seed| (step, seed))) {
            let disk = with_stream_7(&old);
            disk.stop_after(step);
            let is_saved = save(&new, &disk, Path::new(STORE)).is_ok();
            assert!(is_saved || step < 15, "the steps do not cover the whole operation");
            disk.crash(seed);
            let found = load::<u8>(&disk, Path::new(STORE)).unwrap();
            assert!(found == new || (found == old && !is_saved), "step {step}, seed {seed}: {found:?}");
        }
    }

    #[test]
    fn a_flipped_bit_is_detected_and_a_missing_file_is_empty() {
        let mut bytes = signed_json::sign(PREFIX, br#"{"7":2}"#);
        assert!(decode::<u8>(Path::new(FILE), &bytes).is_ok());
        let digit = bytes.len() - 2;
        bytes[digit] ^= 1;
        assert!(decode::<u8>(Path::new(FILE), &bytes).is_err());
        assert!(load::<u8>(&SimDisk::new(), Path::new(STORE)).unwrap().is_empty());
    }
}
