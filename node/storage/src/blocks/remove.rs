//! Removing a stream's files.

use std::path::Path;

use crate::checkpoint::Checkpoint;
use crate::disk::Disk;
use crate::envelope::FileError;

/// Durably removes all of a stream's files. Call it only once this node's copy is no longer needed. After a crash it
/// must be called again, because the remaining files are not a valid store.
///
/// # Errors
/// If the disk fails. Some files may then remain, and calling this again removes them.
pub fn remove_stream(disk: &dyn Disk, dir: &Path) -> Result<(), FileError> {
    // Remove the checkpoint first. One that outlived its blocks would look like corruption.
    let checkpoint = Checkpoint::path(dir);
    match disk.remove(&checkpoint) {
        Ok(()) => disk.sync_dir(dir).map_err(|error| FileError::io("sync", dir, error))?,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(FileError::io("remove", &checkpoint, error)),
    }
    disk.remove_dir_all(dir).map_err(|error| FileError::io("remove", dir, error))?;
    match dir.parent().map(|parent| (parent, disk.sync_dir(parent))) {
        Some((parent, Err(error))) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(FileError::io("sync", parent, error))
        }
        // If the parent directory does not exist, there is nothing to sync.
        _ => Ok(()),
    }
}
