//! The file that names the store to which a WAL belongs (ADR 67).
//!
//! A WAL can be moved between a store and a volume of its own. A node that opened another node's WAL would take over
//! its votes and entries. A WAL without the file is accepted, because releases before 0.2.0 do not write it.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::disk::{Disk, publish};
use crate::envelope::{FileError, read_if_exists};
use crate::signed_json;

pub(crate) const FILE: &str = "owner";
const PREFIX: &str = "headwater-wal-owner 1 ";

/// A store, as its hard state names it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Owner {
    /// Only for messages.
    pub node_name: String,
    /// The store's random id.
    pub node_incarnation: u64,
}

/// Why a WAL cannot be shown to belong to a store.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WalOwnerError {
    /// The file cannot be read, or is corrupt.
    #[error(transparent)]
    File(#[from] FileError),
    /// It names another store.
    #[error(
        "{} is the WAL of another store, that of node {:?} with incarnation {}. Move it back, and put this store's own \
         WAL there. If that is lost, replace the store: the node keeps only what it can copy from peers",
        dir.display(),
        owner.node_name,
        owner.node_incarnation
    )]
    OtherStore {
        /// The WAL.
        dir: PathBuf,
        /// Whose it is.
        owner: Owner,
    },
}

impl Owner {
    pub(crate) fn decode(path: &Path, bytes: &[u8]) -> Result<Self, FileError> {
        signed_json::decode(PREFIX, "the owner of a WAL, version 1", path, bytes)
    }

    /// Whether the WAL in `dir` names this store. If it names none, [`record`](Self::record) should follow once it
    /// has opened.
    ///
    /// # Errors
    /// If it names another store, the file is corrupt, or the disk fails.
    pub fn check(&self, disk: &dyn Disk, dir: &Path) -> Result<bool, WalOwnerError> {
        let path = dir.join(FILE);
        let Some(bytes) = read_if_exists(disk, &path)? else { return Ok(false) };
        let owner = Self::decode(&path, &bytes)?;
        if owner.node_incarnation != self.node_incarnation {
            return Err(WalOwnerError::OtherStore { dir: dir.to_owned(), owner });
        }
        Ok(true)
    }

    /// Names this store in the WAL in `dir`. Durable on return.
    ///
    /// # Errors
    /// Whatever the disk reports.
    pub fn record(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        publish(disk, &dir.join(FILE), &signed_json::encode(PREFIX, self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    fn owner(node_incarnation: u64) -> Owner {
        Owner { node_name: "n1".into(), node_incarnation }
    }

    fn with_wal() -> (SimDisk, &'static Path) {
        let (disk, dir) = (SimDisk::new(), Path::new("/wal"));
        disk.create_dir_all(dir).unwrap();
        (disk, dir)
    }

    #[test]
    fn a_wal_is_rejected_by_every_other_store_even_of_the_same_name() {
        let (disk, dir) = with_wal();
        assert!(!owner(8).check(&disk, dir).unwrap());
        owner(8).record(&disk, dir).unwrap();
        assert!(owner(8).check(&disk, dir).unwrap());
        let error = owner(9).check(&disk, dir).unwrap_err().to_string();
        assert!(error.starts_with(r#"/wal is the WAL of another store, that of node "n1" with incarnation 8."#));
    }

    #[test]
    fn neither_a_flipped_bit_nor_a_power_loss_names_another_owner() {
        for at in 0..signed_json::encode(PREFIX, &owner(8)).len() as u64 {
            let (disk, dir) = with_wal();
            owner(8).record(&disk, dir).unwrap();
            disk.flip_bit(&dir.join(FILE), at, 0);
            let checked = owner(8).check(&disk, dir);
            assert!(matches!(checked, Err(WalOwnerError::File(FileError::Damaged { .. }))), "byte {at}");
        }
        for (step, seed) in (0..10).flat_map(|step| (0..4).map(move |seed| (step, seed))) {
            let (disk, dir) = with_wal();
            disk.stop_after(step);
            let is_recorded = owner(8).record(&disk, dir).is_ok();
            assert!(is_recorded || step < 9, "the steps do not cover the whole operation");
            disk.crash(seed);
            assert!(owner(8).check(&disk, dir).unwrap() || !is_recorded, "step {step}");
        }
    }
}
