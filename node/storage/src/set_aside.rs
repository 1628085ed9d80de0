//! Sets a corrupt store aside inside its own directory, which may be the root of a volume.
//!
//! The node can then rejoin empty, while the old files remain for an administrator. Each part is renamed to
//! `NAME.corrupt-INCARNATION`, where the incarnation is the store's random id. The hard state, the file with the node's
//! identity, goes last. Until then the store keeps its identity, and [`is_interrupted`] tells the next start that it
//! must not be opened.

use std::io;
use std::path::{Path, PathBuf};

use crate::disk::{Disk, DiskEntry};
use crate::failure_note::FAILURE_NOTE_FILE;
use crate::hard_state::{DATA_FOLDERS, HARD_STATE_FILE};

const INFIX: &str = ".corrupt-";

/// Where a part is set aside.
pub(crate) fn path(dir: &Path, name: &str, incarnation: u64) -> PathBuf {
    dir.join(format!("{name}{INFIX}{incarnation}"))
}

/// Renames the store's parts, leaving an empty store. Durable on return, and safe to repeat after a crash.
///
/// The caller must have verified that all data exists elsewhere: if the volume cannot hold a second copy plus `reserve`
/// bytes, the streams are deleted, and if that is not enough, the WAL too. Returns the names of the deleted parts.
///
/// # Errors
/// Whatever the disk reports.
pub fn set_aside(disk: &dyn Disk, store: &Path, incarnation: u64, reserve: u64) -> io::Result<Vec<&'static str>> {
    let aside = |name: &str| path(store, name, incarnation);
    let rename = |name: &str| match disk.rename(&store.join(name), &aside(name)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => disk.sync_dir(store),
    };
    for name in DATA_FOLDERS.into_iter().chain(["meta.incoming", FAILURE_NOTE_FILE]) {
        rename(name)?;
    }
    let needed = reserve.saturating_add(tree_bytes(disk, &aside("streams"))? + tree_bytes(disk, &aside("wal"))?);
    let mut deleted = Vec::new();
    for name in ["streams", "wal"] {
        if disk.available_bytes(store)? < needed {
            disk.remove_dir_all(&aside(name))?;
            disk.sync_dir(store)?;
            deleted.push(name);
        }
    }
    rename(HARD_STATE_FILE)?;
    Ok(deleted)
}

/// Whether parts of the store with this incarnation have already been set aside.
///
/// # Errors
/// Whatever the disk reports.
pub fn is_interrupted(disk: &dyn Disk, store: &Path, incarnation: u64) -> io::Result<bool> {
    let suffix = format!("{INFIX}{incarnation}");
    Ok(parts(disk, store)?.iter().any(|part| part.name.ends_with(&suffix)))
}

/// Size of everything that was set aside.
///
/// # Errors
/// Whatever the disk reports.
pub fn bytes(disk: &dyn Disk, store: &Path) -> io::Result<u64> {
    parts(disk, store)?.iter().map(|part| entry_bytes(disk, store, part)).sum()
}

/// Deletes everything that was set aside.
///
/// # Errors
/// Whatever the disk reports.
pub fn delete(disk: &dyn Disk, store: &Path) -> io::Result<()> {
    for part in parts(disk, store)? {
        let path = store.join(&part.name);
        if part.is_dir { disk.remove_dir_all(&path)? } else { disk.remove(&path)? }
    }
    disk.sync_dir(store)
}

/// Whether an entry of a store directory was set aside.
#[must_use]
pub fn is_part(name: &str) -> bool {
    name.split_once(INFIX).is_some_and(|(_, incarnation)| incarnation.parse::<u64>().is_ok())
}

fn parts(disk: &dyn Disk, store: &Path) -> io::Result<Vec<DiskEntry>> {
    Ok(disk.list(store)?.into_iter().filter(|entry| is_part(&entry.name)).collect())
}

fn entry_bytes(disk: &dyn Disk, dir: &Path, entry: &DiskEntry) -> io::Result<u64> {
    if entry.is_dir { tree_bytes(disk, &dir.join(&entry.name)) } else { Ok(entry.len) }
}

fn tree_bytes(disk: &dyn Disk, dir: &Path) -> io::Result<u64> {
    match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        entries => entries?.iter().map(|entry| entry_bytes(disk, dir, entry)).sum(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{SimDisk, publish};

    const FILES: [&str; 5] = ["wal/1.wal", "meta/checkpoint", "streams/4/checkpoint", "log-failed", "hard-state"];

    fn filled(store: &Path) -> SimDisk {
        let disk = SimDisk::new();
        for file in FILES.map(|file| store.join(file)) {
            disk.create_dir_all(file.parent().unwrap()).unwrap();
            publish(&disk, &file, b"0123456789").unwrap();
        }
        disk
    }

    fn in_place(disk: &SimDisk, store: &Path) -> usize {
        FILES.iter().filter(|file| disk.open_read(&store.join(file)).is_ok()).count()
    }

    #[test]
    fn a_power_loss_at_any_step_loses_nothing_and_never_leaves_half_a_store_to_open() {
        let store = Path::new("/d");
        for (step, seed) in (0..20).flat_map(|step| (0..4).map(move |seed| (step, seed))) {
            let disk = filled(store);
            disk.stop_after(step);
            let finished = set_aside(&disk, store, 9, 0).is_ok();
            assert!(finished || step < 19, "the steps do not cover the whole operation");
            disk.crash(seed);
            if disk.open_read(&store.join(HARD_STATE_FILE)).is_ok() {
                assert!(!finished);
                assert_eq!(is_interrupted(&disk, store, 9).unwrap(), in_place(&disk, store) < FILES.len());
                set_aside(&disk, store, 9, 0).unwrap();
            }
            assert_eq!((in_place(&disk, store), bytes(&disk, store).unwrap()), (0, 50), "step {step}");
            assert!(!is_interrupted(&disk, store, 19).unwrap(), "the next incarnation starts");
        }
    }

    /// Nothing repeats the deletion once the hard state is gone, and the new store needs the space.
    #[test]
    fn parts_that_do_not_fit_are_durably_deleted_before_the_hard_state_is_set_aside() {
        let store = Path::new("/d");
        for (step, seed) in (0..24).flat_map(|step| (0..16).map(move |seed| (step, 3 + 4 * seed))) {
            let disk = filled(store);
            disk.set_full(true);
            disk.stop_after(step);
            assert!(set_aside(&disk, store, 9, 1).is_ok() || step < 23, "the steps do not cover the whole operation");
            disk.crash(seed);
            let exists = |path: PathBuf| disk.open_read(&path).is_ok();
            let is_left = exists(path(store, "wal", 9).join("1.wal"));
            assert!(exists(store.join(HARD_STATE_FILE)) || !is_left, "step {step}, seed {seed}");
        }
    }

    #[test]
    fn deleting_what_was_set_aside_leaves_the_new_store() {
        let store = Path::new("/d");
        let disk = filled(store);
        set_aside(&disk, store, 9, 0).unwrap();
        publish(&disk, &store.join(HARD_STATE_FILE), b"new").unwrap();
        delete(&disk, store).unwrap();
        disk.crash(0);
        assert!(disk.open_read(&path(store, "wal", 9).join("1.wal")).is_err());
        assert_eq!((in_place(&disk, store), bytes(&disk, store).unwrap()), (1, 0));
    }
}
