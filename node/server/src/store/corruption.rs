//! Decides which failures to open a store are corruption, and so start a self-repair.
//!
//! I/O errors, newer formats, a missing hard state file and a WAL whose newest segments are missing are not corruption.
//! They point to a wrong mount or binary, and the data may be intact.

use std::fmt::Debug;
use std::io;
use std::path::Path;

use headwater_core::ids::{NodeId, StreamId};
use headwater_replica::log_check::Lost;
use headwater_storage::checkpoint::MetaCheckpoint;
use headwater_storage::disk::{Disk, publish, read_file};
use headwater_storage::set_aside::is_interrupted;
use headwater_storage::wal::WalError;
use headwater_storage::{FileError, layout};

/// The file that records which WAL segment the last start found truncated, and where.
const TRUNCATION_NOTE: &str = "wal-truncated";

/// Corruption that the WAL's own scan does not find.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Corruption {
    #[error("the catalog cannot be opened: {0}")]
    Checkpoint(FileError),
    #[error("{0}")]
    EntriesLost(Lost),
    #[error("the store is corrupt, and its repair was interrupted")]
    Interrupted,
}

/// Checks for an interrupted repair and a corrupt catalog checkpoint. Runs before the WAL is opened. `incarnation` is
/// the store's node id, which a repair appends to the names of the parts that it sets aside.
pub(crate) fn check_store(
    disk: &dyn Disk,
    store: &Path,
    wal_volume: Option<&Path>,
    incarnation: NodeId,
) -> anyhow::Result<()> {
    for dir in [store].into_iter().chain(wal_volume) {
        if is_interrupted(disk, dir, incarnation.get())? {
            return Err(Corruption::Interrupted.into());
        }
    }
    match MetaCheckpoint::load(disk, &layout::meta_dir(store)) {
        Err(damage @ FileError::Damaged { .. }) => Err(Corruption::Checkpoint(damage).into()),
        _ => Ok(()),
    }
}

pub(crate) fn is_corruption(error: &anyhow::Error) -> bool {
    error.is::<Corruption>()
        || matches!(error.downcast_ref::<WalError>(), Some(WalError::Corrupt(_) | WalError::Hole { .. }))
}

/// Whether the store may still be in the middle of being copied. A crash never shortens a WAL segment, but an
/// unfinished copy does. So a short segment counts as corrupt only when a second start finds the same length.
pub(super) fn may_be_partial_copy(disk: &dyn Disk, store: &Path, error: &anyhow::Error) -> io::Result<bool> {
    let Some(WalError::Corrupt(damage)) = error.downcast_ref::<WalError>() else { return Ok(false) };
    if !disk.open_read(&damage.path).and_then(|file| file.len()).is_ok_and(|len| len <= damage.offset) {
        return Ok(false);
    }
    let (note, found) = (store.join(TRUNCATION_NOTE), format!("{} {}\n", damage.segment, damage.offset));
    if read_file(disk, &note).is_ok_and(|last| last == found.as_bytes()) {
        return Ok(false);
    }
    publish(disk, &note, found.as_bytes())?;
    Ok(true)
}

/// The streams that have a directory in the store.
pub(super) fn stream_ids(disk: &dyn Disk, store: &Path) -> io::Result<Vec<StreamId>> {
    match disk.list(&layout::streams_dir(store)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => Ok(entries?.iter().filter_map(|entry| entry.name.parse().ok()).map(StreamId::new).collect()),
    }
}
