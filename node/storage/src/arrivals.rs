//! Which files of a snapshot that is on its way have arrived whole: `arrived` in the folder that it is staged in, so that a
//! start of the receiver does not cost what has come.
//!
//! One line `headwater-arrived 1 <crc32c of the rest, 8 hex digits>`, then JSON, readable by people.
//! Replaced by temporary file, sync, rename, directory sync: always the old one or the new one.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::disk::{Disk, publish, read_file};
use crate::envelope::FileError;
use crate::signed_json;

/// Its name in the folder.
pub const ARRIVALS_FILE: &str = "arrived";
const PREFIX: &str = "headwater-arrived 1 ";

/// One file of a snapshot: its path below the replica's folder, and how many bytes of it belong to the state.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileEntry {
    /// Path below the replica's folder.
    pub name: String,
    /// Bytes that belong to the state.
    pub bytes: u64,
    /// For a file that never changes again, what says what is in it; see [`BlockIndex::identity`]. Who has a file of the
    /// same name, length and identity need not be sent this one.
    ///
    /// [`BlockIndex::identity`]: headwater_core::stream::BlockIndex::identity
    #[serde(default)]
    pub identity: Option<u64>,
}

/// As bytes on disk.
#[must_use]
pub fn encode(files: &[FileEntry]) -> Vec<u8> {
    signed_json::encode(PREFIX, &files)
}

/// Reads what [`encode`] wrote; `path` is for error messages.
///
/// # Errors
/// [`FileError::Damaged`].
pub fn decode(path: &Path, bytes: &[u8]) -> Result<Vec<FileEntry>, FileError> {
    signed_json::decode(PREFIX, "arrived files version 1", path, bytes)
}

/// What has arrived in this folder; nothing if that cannot be told, as it can be sent again.
#[must_use]
pub fn load(disk: &dyn Disk, staging: &Path) -> Vec<FileEntry> {
    let path = staging.join(ARRIVALS_FILE);
    read_file(disk, &path).ok().and_then(|bytes| decode(&path, &bytes).ok()).unwrap_or_default()
}

/// Notes what has arrived in this folder; durable on return. The files must be synced, their names need not be.
///
/// # Errors
/// Whatever the disk reports.
pub fn save(disk: &dyn Disk, staging: &Path, files: &[FileEntry]) -> io::Result<()> {
    publish(disk, &staging.join(ARRIVALS_FILE), &encode(files))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    #[test]
    fn what_has_arrived_is_known_again_and_damage_is_nothing() {
        let (disk, dir) = (SimDisk::new(), Path::new("/s/streams/7.incoming"));
        assert_eq!(load(&disk, dir), []);
        disk.create_dir_all(dir).unwrap();
        let files = vec![FileEntry { name: "blocks/1.blk".to_owned(), bytes: 7, identity: Some(9) }];
        save(&disk, dir, &files).unwrap();
        assert_eq!(load(&disk, dir), files);
        let mut bytes = encode(&files);
        *bytes.last_mut().unwrap() ^= 1;
        publish(&disk, &dir.join(ARRIVALS_FILE), &bytes).unwrap();
        assert_eq!(load(&disk, dir), []);
    }
}
