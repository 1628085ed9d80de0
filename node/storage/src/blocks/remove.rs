//! Removing a stream's files.

use std::path::Path;

use crate::checkpoint::Checkpoint;
use crate::disk::{Disk, remove_durably};
use crate::envelope::FileError;

/// Durably removes all of a stream's files. Call it only once this node's copy is no longer needed. After a crash it
/// must be called again, because the remaining files are not a valid store.
///
/// # Errors
/// If the disk fails. Some files may then remain, and calling this again removes them.
pub fn remove_stream(disk: &dyn Disk, dir: &Path) -> Result<(), FileError> {
    // Remove the checkpoint first. One that outlived its blocks would look like corruption.
    let checkpoint = Checkpoint::path(dir);
    remove_durably(disk, &checkpoint).map_err(|error| FileError::io("remove", &checkpoint, error))?;
    disk.remove_dir_all(dir).map_err(|error| FileError::io("remove", dir, error))?;
    match dir.parent().map(|parent| (parent, disk.sync_dir(parent))) {
        Some((parent, Err(error))) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(FileError::io("sync", parent, error))
        }
        // If the parent directory does not exist, there is nothing to sync.
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Fault, SimDisk, publish};

    #[test]
    fn the_checkpoint_does_not_outlive_the_blocks_when_a_removal_is_repeated() {
        let dir = Path::new("/d/streams/5");
        let checkpoint = Checkpoint::path(dir);
        for stop in 0..4 {
            let disk = SimDisk::new();
            disk.create_dir_all(dir).unwrap();
            publish(&disk, &checkpoint, b"checkpoint").unwrap();
            // The sync after the checkpoint's removal fails.
            disk.fail_op(1, Fault::Eio);
            remove_stream(&disk, dir).unwrap_err();
            disk.stop_after(stop);
            let _may_be_cut_short = remove_stream(&disk, dir);
            let has_removed_rest = disk.list(dir).is_err();
            disk.crash(0);
            assert!(!has_removed_rest || disk.open(&checkpoint).is_err(), "stopped after {stop} operations");
        }
    }

    #[test]
    fn no_file_of_a_removed_stream_returns_after_a_power_loss() {
        let (disk, dir) = (SimDisk::new(), Path::new("/d/streams/5"));
        let block = dir.join("blocks/0000000001.blk");
        disk.create_dir_all(&dir.join("blocks")).unwrap();
        publish(&disk, &block, b"block").unwrap();
        remove_stream(&disk, dir).unwrap();
        disk.crash(0);
        assert!(disk.open(&block).is_err());
    }
}
