//! Lists the files of an incoming snapshot that have arrived completely, so that the transfer can resume after the
//! receiver restarts. The list is the file `arrived` in the staging directory.
//!
//! It holds the line `headwater-arrived 1 <crc32c of the rest, 8 hex digits>` and then JSON, and is replaced
//! atomically.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::disk::{Disk, publish, read_file};
use crate::envelope::FileError;
use crate::signed_json;

/// The file's name in the staging directory.
pub const ARRIVALS_FILE: &str = "arrived";
const PREFIX: &str = "headwater-arrived 1 ";

/// One file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileEntry {
    /// The path, relative to the replica's directory.
    pub name: String,
    /// How many of its bytes belong to the snapshot.
    pub bytes: u64,
    /// A fingerprint of an immutable file's content; see [`BlockIndex::identity`]. A receiver that has a file with the
    /// same name, length and identity does not need this one.
    ///
    /// [`BlockIndex::identity`]: headwater_core::stream::BlockIndex::identity
    #[serde(default)]
    pub identity: Option<u64>,
}

/// The file's content.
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

/// The files that have arrived in `staging`. Empty after any error, because the files can be sent again.
#[must_use]
pub fn load(disk: &dyn Disk, staging: &Path) -> Vec<FileEntry> {
    let path = staging.join(ARRIVALS_FILE);
    read_file(disk, &path).ok().and_then(|bytes| decode(&path, &bytes).ok()).unwrap_or_default()
}

/// Records the files that have arrived in `staging`; durable on return. Their content must be synced first. Their names
/// need not be, because a resumed transfer checks that each file exists.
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
    fn saved_arrivals_load_again_and_a_corrupt_list_is_empty() {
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
