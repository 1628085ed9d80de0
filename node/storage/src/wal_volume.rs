//! A directory outside the store that holds its WAL, usually on a volume of its own (ADR 67).
//!
//! The WAL is in a subdirectory that is named after the store's *incarnation*, its random id. So a store never opens
//! the WAL of another, whichever volumes are mounted together. Nothing here deletes another store's WAL.
//!
//! Peers detect an older copy of a store by its WAL, which here may be current although the rest is not. So both
//! places hold a counter, the *mark*, which rises in the store first. The WAL's is then never ahead of the store's.

mod relocate;

use std::io;
use std::path::{Path, PathBuf};

pub use self::relocate::resume as resume_move;
use crate::disk::{Disk, publish};
use crate::layout;
use crate::set_aside;
use crate::wal::Wal;

const PREFIX: &str = "wal-";
pub(crate) const MARK_FILE: &str = "wal-mark";

/// Why a store cannot use a WAL directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WalVolumeError {
    /// The disk failed.
    #[error("{} cannot be read: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// It holds the WAL of another incarnation.
    #[error(
        "{} is the WAL of another store. Give each node a directory of its own, and check that its store is mounted. \
         If that store was replaced on purpose, move its WAL away too",
        .0.display()
    )]
    OtherStore(PathBuf),
    /// The store is an older copy than its WAL.
    #[error(
        "the store is older than its WAL in {}, so it has forgotten what it acknowledged. Restore both from the same \
         moment. Otherwise replace both: the node keeps only what it can copy from peers",
        .0.display()
    )]
    StaleStore(PathBuf),
    /// The store has its WAL inside, and it has not been moved yet.
    #[error("the store has its WAL in {0}; move it with --existing-wal move, or with `mv -T {0} {1}`", inside.display(), wanted.display())]
    Inside {
        /// Where the WAL is.
        inside: PathBuf,
        /// Where it belongs.
        wanted: PathBuf,
    },
    /// There are two WALs, as after a move that was interrupted.
    #[error(
        "the store has a WAL both in {} and in {}. If a move was interrupted, the complete one has every file of the \
         other, and none shorter. Keep that one in the second place, and move the other away",
        inside.display(),
        wanted.display()
    )]
    Twice {
        /// The one in the store.
        inside: PathBuf,
        /// The one on the volume.
        wanted: PathBuf,
    },
    /// A move failed, and the next start tries again.
    #[error("the WAL cannot be moved to {}: {source}", volume.display())]
    Move {
        /// The volume.
        volume: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// A move was interrupted after the copy, and the copy is gone.
    #[error("the WAL was moved to {}, which is missing. Check that its volume is mounted", .0.display())]
    MovedAway(PathBuf),
}

/// What happens to a WAL that is not on the volume yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExistingWal {
    /// It is an error.
    Fail,
    /// It stays in the store, where a new store also creates its WAL. So the volume can still be taken away.
    Keep,
    /// It is moved to the volume.
    Move,
}

/// The directory of a store's WAL, unchecked.
#[must_use]
pub fn dir(volume: &Path, incarnation: u64) -> PathBuf {
    volume.join(format!("{PREFIX}{incarnation}"))
}

/// Where the WAL of this store is, or will be created.
///
/// # Errors
/// If using that directory could mix up two WALs.
pub fn locate(disk: &dyn Disk, store: &Path, volume: &Path, incarnation: u64) -> Result<PathBuf, WalVolumeError> {
    let unreadable = |path: &Path, source| WalVolumeError::Io { path: path.to_owned(), source };
    let (inside, wanted) = (layout::wal_dir(store), dir(volume, incarnation));
    let entries = disk.list(volume).map_err(|error| unreadable(volume, error))?;
    let owners: Vec<u64> = entries.iter().filter_map(|entry| entry.name.strip_prefix(PREFIX)?.parse().ok()).collect();
    if let Some(other) = owners.iter().find(|owner| **owner != incarnation) {
        return Err(WalVolumeError::OtherStore(dir(volume, *other)));
    }
    let mark = |dir: &Path| read_mark(disk, dir).map_err(|error| unreadable(&dir.join(MARK_FILE), error));
    if mark(&wanted)? > mark(store)? {
        return Err(WalVolumeError::StaleStore(wanted));
    }
    match Wal::newest_on_disk(disk, &inside).map_err(|error| unreadable(&inside, error))? {
        None => Ok(wanted),
        Some(_) if owners.is_empty() => Err(WalVolumeError::Inside { inside, wanted }),
        Some(_) => Err(WalVolumeError::Twice { inside, wanted }),
    }
}

/// As [`locate`], but treats a WAL in the store as `existing` says. `None` if the WAL stays in the store. It must follow
/// [`resume_move`].
///
/// # Errors
/// As [`locate`], or if the move fails.
pub fn place(
    disk: &dyn Disk,
    store: &Path,
    volume: &Path,
    incarnation: u64,
    existing: ExistingWal,
) -> Result<Option<PathBuf>, WalVolumeError> {
    match (locate(disk, store, volume, incarnation), existing) {
        (Err(WalVolumeError::Inside { .. }), ExistingWal::Keep) => Ok(None),
        (Err(WalVolumeError::Inside { wanted, .. }), ExistingWal::Move) => {
            relocate::relocate(disk, store, volume, incarnation).map(|()| Some(wanted))
        }
        (Ok(wanted), ExistingWal::Keep) => match Wal::newest_on_disk(disk, &wanted) {
            Ok(newest) => Ok((newest.is_some() || was_used(disk, store)).then_some(wanted)),
            Err(source) => Err(WalVolumeError::Io { path: wanted, source }),
        },
        (located, _) => located.map(Some),
    }
}

/// Whether the store has ever had its WAL elsewhere.
pub fn was_used(disk: &dyn Disk, store: &Path) -> bool {
    matches!(read_mark(disk, store), Ok(Some(_))) || disk.list(&relocate::moved_dir(store)).is_ok()
}

/// `None` before the first mark.
fn read_mark(disk: &dyn Disk, dir: &Path) -> io::Result<Option<u64>> {
    let mut bytes = [0; 8];
    match disk.open_read(&dir.join(MARK_FILE)) {
        Ok(file) => file.read_at(0, &mut bytes).map(|_| Some(u64::from_le_bytes(bytes))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Raises the mark, so that [`locate`] rejects all earlier copies of the store beside this WAL.
///
/// # Errors
/// Whatever the disk reports.
pub fn advance_mark(disk: &dyn Disk, store: &Path, volume: &Path, incarnation: u64) -> io::Result<()> {
    let (wal, mark) = (dir(volume, incarnation), read_mark(disk, store)?.unwrap_or(0).saturating_add(1).to_le_bytes());
    // A killed process may have left the store's file without a durable name, unless it got as far as the WAL's.
    let is_first = read_mark(disk, &wal)?.is_none();
    [store, &wal].into_iter().map(|dir| dir.join(MARK_FILE)).try_for_each(|path| {
        if is_first {
            return publish(disk, &path, &mark);
        }
        let file = disk.open(&path)?;
        file.write_at(0, &mark)?;
        file.sync_data()
    })
}

/// Removes the WAL of a store that is about to be emptied. Durable on return.
///
/// # Errors
/// Whatever the disk reports.
pub fn remove(disk: &dyn Disk, volume: &Path, incarnation: u64) -> io::Result<()> {
    disk.remove_dir_all(&dir(volume, incarnation))?;
    disk.sync_dir(volume)
}

/// As [`set_aside::set_aside`], which must follow. The other functions of that module work on `volume` too. Returns
/// whether the WAL was deleted, because the volume has fewer than `reserve` bytes free beside it.
///
/// # Errors
/// Whatever the disk reports.
pub fn set_aside(disk: &dyn Disk, volume: &Path, incarnation: u64, reserve: u64) -> io::Result<bool> {
    let aside = set_aside::path(volume, "wal", incarnation);
    match disk.rename(&dir(volume, incarnation), &aside) {
        // Either it has been set aside already, or there is none.
        Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create_dir_all(&aside)?,
        result => result?,
    }
    disk.sync_dir(volume)?;
    let is_deleted = disk.available_bytes(volume)? < reserve;
    if is_deleted {
        // The directory stays, as the sign that the repair has begun.
        disk.list(&aside)?.iter().try_for_each(|file| disk.remove(&aside.join(&file.name)))?;
    }
    Ok(is_deleted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::hard_state::HARD_STATE_FILE;

    fn with_files(files: &[&str]) -> SimDisk {
        let disk = SimDisk::new();
        for file in files.iter().chain(&["/v/lost+found/x", "/s/hard-state"]).map(Path::new) {
            disk.create_dir_all(file.parent().unwrap()).unwrap();
            publish(&disk, file, b"0123456789").unwrap();
        }
        disk
    }

    fn located(disk: &SimDisk, incarnation: u64) -> String {
        let found = locate(disk, Path::new("/s"), Path::new("/v"), incarnation);
        found.map_or_else(|error| error.to_string(), |path| path.display().to_string())
    }

    #[test]
    fn a_store_uses_only_its_own_wal_and_only_one() {
        let (own, other, inside) = ("/v/wal-9/0000000001.wal", "/v/wal-8/0000000001.wal", "/s/wal/0000000001.wal");
        let cases: [(&[&str], &str); 7] = [
            (&[], "/v/wal-9"),
            (&[own], "/v/wal-9"),
            (&["/v/wal.corrupt-8/0000000001.wal"], "/v/wal-9"),
            (&[other], "/v/wal-8 is the WAL of another store"),
            (&[own, other], "/v/wal-8 is the WAL of another store"),
            (
                &[inside],
                "the store has its WAL in /s/wal; move it with --existing-wal move, or with `mv -T /s/wal /v/wal-9`",
            ),
            (&[inside, own], "the store has a WAL both in /s/wal and in /v/wal-9"),
        ];
        for (files, expected) in cases {
            let found = located(&with_files(files), 9);
            assert!(found.starts_with(expected), "{files:?}: {found}");
        }
    }

    #[test]
    fn an_older_copy_of_the_store_is_rejected_but_a_store_that_lost_power_is_not() {
        let (store, volume, file) = (Path::new("/s"), Path::new("/v"), Path::new("/s/wal-mark"));
        for (step, seed) in (0..40).flat_map(|step| (0..4).map(move |seed| (step, seed))) {
            let disk = with_files(&["/v/wal-9/0000000001.wal"]);
            disk.stop_after(step);
            let advanced = (0..3).try_for_each(|_| advance_mark(&disk, store, volume, 9));
            assert!(advanced.is_ok() || step < 39, "the steps do not cover the whole operation");
            disk.crash(seed);
            assert_eq!(located(&disk, 9), "/v/wal-9", "step {step}");

            let copy = read_mark(&disk, store).unwrap();
            advance_mark(&disk, store, volume, 9).unwrap();
            copy.map_or_else(|| disk.remove(file), |mark| publish(&disk, file, &mark.to_le_bytes())).unwrap();
            assert!(located(&disk, 9).starts_with("the store is older than its WAL in /v/wal-9"), "step {step}");
        }
    }

    #[test]
    fn a_power_loss_while_a_store_is_set_aside_leaves_it_whole_or_interrupted() {
        let (store, volume) = (Path::new("/s"), Path::new("/v"));
        for (step, seed, reserve) in (0..40).flat_map(|step| [(step, 0, 0), (step, 1, u64::MAX), (step, 2, 0)]) {
            let disk = with_files(&["/v/wal-9/0000000001.wal", "/s/meta/checkpoint"]);
            let repair = || set_aside(&disk, volume, 9, reserve).and_then(|_| set_aside::set_aside(&disk, store, 9, 0));
            disk.stop_after(step);
            assert!(repair().is_ok() || step < 39, "the steps do not cover the whole operation");
            disk.crash(seed);
            if disk.open_read(&store.join(HARD_STATE_FILE)).is_ok() {
                let is_whole = disk.open_read(Path::new("/v/wal-9/0000000001.wal")).is_ok();
                assert_ne!(is_whole, set_aside::is_interrupted(&disk, volume, 9).unwrap(), "step {step}");
                repair().unwrap();
            }
            assert_eq!(located(&disk, 10), "/v/wal-10", "step {step}");
            assert!(reserve > 0 || set_aside::bytes(&disk, volume).unwrap() == 10, "step {step}");
        }
    }

    #[test]
    fn a_removed_wal_does_not_return_after_a_power_loss() {
        let disk = with_files(&["/v/wal-9/0000000001.wal"]);
        remove(&disk, Path::new("/v"), 9).unwrap();
        disk.crash(0);
        assert!(disk.open_read(Path::new("/v/wal-9/0000000001.wal")).is_err());
    }

    #[test]
    fn a_raised_mark_survives_a_power_loss() {
        let (disk, store) = (with_files(&["/v/wal-9/0000000001.wal"]), Path::new("/s"));
        (0..2).for_each(|_| advance_mark(&disk, store, Path::new("/v"), 9).unwrap());
        disk.crash(0);
        assert_eq!([store, Path::new("/v/wal-9")].map(|dir| read_mark(&disk, dir).unwrap()), [Some(2); 2]);
    }
}
