//! The file `log-failed` in the store directory, which tells the next start that the WAL has failed in a way that may
//! have lost written data.
//!
//! After a failed sync the kernel may have dropped written data, although the OS has not rebooted. The next start must
//! then assume a power loss. A failing disk may be unable to create a file, so this one is allocated at the first start
//! and overwritten in place. The note takes effect as soon as it is in the page cache, because the next start reads it
//! from there. A reboot or remount can lose an unsynced note, but the start then assumes a power loss anyway.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, DiskFile};
use crate::envelope::{FileError, read_if_exists};

/// Name of the file in the store directory.
pub const FAILURE_NOTE_FILE: &str = "log-failed";
/// Length of the file in bytes: one sector, so that it is never half written.
const LEN: usize = 512;

/// The open note of a store.
pub struct FailureNote {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
}

impl FailureNote {
    /// Opens a store's note, or creates an empty one. Also returns the failure that an earlier process recorded, if
    /// any.
    ///
    /// # Errors
    /// Whatever the disk reports.
    pub fn open(disk: &dyn Disk, store: &Path) -> Result<(Self, Option<String>), FileError> {
        let path = store.join(FAILURE_NOTE_FILE);
        let found = read_if_exists(disk, &path)?;
        let opened = if found.is_some() { disk.open(&path) } else { disk.create(&path) };
        let this = Self { file: opened.map_err(|error| FileError::io("open", &path, error))?, path };
        if found.as_ref().is_none_or(|bytes| bytes.len() < LEN) {
            // The file is new, or a crash came between its creation and its first write.
            this.clear()?;
            disk.sync_dir(store).map_err(|error| FileError::io("sync", store, error))?;
        }
        Ok((this, found.as_deref().and_then(noted)))
    }

    /// Records why the WAL failed. The note survives a process restart once it is written, and a reboot once it is
    /// synced.
    ///
    /// # Errors
    /// Whatever the disk reports.
    pub fn set(&self, why: &str) -> Result<(), FileError> {
        let bytes: Vec<u8> = why.bytes().chain(std::iter::repeat(b' ')).take(LEN).collect();
        self.file.write_at(0, &bytes).map_err(|error| FileError::io("write", &self.path, error))?;
        self.file.sync_data().map_err(|error| FileError::io("sync", &self.path, error))
    }

    /// Clears the note, once the failure has been handled. Durable on return.
    ///
    /// # Errors
    /// Whatever the disk reports.
    pub fn clear(&self) -> Result<(), FileError> {
        self.set("")
    }
}

/// The failure that the file's content records; `None` if the WAL has not failed.
pub(crate) fn noted(bytes: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(bytes);
    let text = text.trim_matches([' ', '\0']);
    (!text.is_empty()).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Fault, SimDisk, read_file};

    #[test]
    fn a_note_stays_until_it_is_cleared() {
        let (disk, store) = (SimDisk::new(), Path::new("/d"));
        disk.create_dir_all(store).unwrap();
        let open = || FailureNote::open(&disk, store).unwrap();
        let (note, found) = open();
        assert_eq!(found, None);
        assert_eq!(read_file(&disk, &store.join(FAILURE_NOTE_FILE)).unwrap(), [b' '; LEN]);
        note.set("sync of 7.wal failed: Input/output error").unwrap();
        assert_eq!(open().1.as_deref(), Some("sync of 7.wal failed: Input/output error"));
        note.set(&"long ".repeat(LEN)).unwrap();
        assert_eq!(open().1.unwrap().len(), LEN);
        note.clear().unwrap();
        assert_eq!(open().1, None);
    }

    #[test]
    fn a_note_takes_effect_even_if_it_cannot_be_synced() {
        let (disk, store) = (SimDisk::new(), Path::new("/d"));
        disk.create_dir_all(store).unwrap();
        let (note, _) = FailureNote::open(&disk, store).unwrap();
        disk.fail_op(1, Fault::Eio);
        assert!(note.set("sync failed").is_err());
        assert_eq!(FailureNote::open(&disk, store).unwrap().1.as_deref(), Some("sync failed"));
    }

    #[test]
    fn setting_and_clearing_a_note_survive_a_power_loss() {
        let (disk, store) = (SimDisk::new(), Path::new("/d"));
        disk.create_dir_all(store).unwrap();
        let open = || FailureNote::open(&disk, store).unwrap();
        open().0.set("sync failed").unwrap();
        disk.crash(0);
        assert_eq!(open().1.as_deref(), Some("sync failed"));
        open().0.clear().unwrap();
        disk.crash(0);
        assert_eq!(open().1, None);
    }
}
