//! A replica's directory, and the sibling directories that let a snapshot replace it safely.
//!
//! A snapshot is staged in `ID.incoming`. To install it, the replica's directory `ID` is renamed to `ID.replaced`, and
//! the staged one to `ID`. The old directory is deleted once the new one has loaded, and restored if it does not load.
//! A crash at any point leaves either the old files or the new ones. A restore from a backup is staged in
//! `ID.restoring`.

use std::io;
use std::path::{Path, PathBuf};

use headwater_core::ids::StreamId;
use headwater_storage::blocks::remove_stream;
use headwater_storage::disk::Disk;
use headwater_storage::{arrivals, layout};

/// Where a replica's old directory is kept while a snapshot is installed.
fn replaced(dir: &Path) -> PathBuf {
    dir.with_extension("replaced")
}

/// Where a snapshot is staged.
pub(crate) fn incoming(dir: &Path) -> PathBuf {
    dir.with_extension("incoming")
}

/// Where a restore is staged.
pub fn restoring(dir: &Path) -> PathBuf {
    dir.with_extension("restoring")
}

/// The streams that have a [`restoring`] directory in a store. Blocking.
pub fn list_restoring(disk: &dyn Disk, store: &Path) -> io::Result<Vec<StreamId>> {
    let entries = match disk.list(&layout::streams_dir(store)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?,
    };
    let id = |name: &str| name.strip_suffix(".restoring")?.parse().ok().map(StreamId::new);
    Ok(entries.iter().filter_map(|entry| id(&entry.name)).collect())
}

pub(crate) fn exists(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    match disk.list(path) {
        Ok(_) => Ok(true),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(e) => Err(e),
    }
}

/// Durably removes a stream's directory and its siblings. Blocking.
pub(crate) fn remove(disk: &dyn Disk, dir: &Path) -> Result<(), headwater_storage::FileError> {
    for path in [restoring(dir), incoming(dir), replaced(dir), dir.to_owned()] {
        remove_stream(disk, &path)?;
    }
    Ok(())
}

/// Replaces a replica's directory with a complete staged one, and keeps the old one beside it. Blocking.
pub(crate) fn exchange(disk: &dyn Disk, dir: &Path, staged: &Path) -> io::Result<()> {
    let old = replaced(dir);
    disk.remove_dir_all(&old)?;
    disk.rename(dir, &old)?;
    // A crash here leaves no directory, and `recover_install` restores the old one.
    disk.rename(staged, dir)?;
    sync_names(disk, dir)
}

/// Deletes the directory that a snapshot replaced. Blocking.
pub(crate) fn drop_replaced(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.remove_dir_all(&replaced(dir))
}

/// Restores the directory that a snapshot replaced. After a crash in between, the next start repeats it. Blocking.
pub(crate) fn roll_back(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.remove_dir_all(dir)?;
    disk.rename(&replaced(dir), dir)?;
    sync_names(disk, dir)
}

/// Cleans up after a crash during a snapshot transfer or install. Blocking.
///
/// A half-finished exchange is rolled back. Staged files that arrived completely are kept for the next transfer.
/// Returns true if the exchange was complete and the replaced directory still exists, so that the caller can roll back
/// to it.
pub(crate) fn recover_install(disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    if arrivals::load(disk, &incoming(dir)).is_empty() {
        disk.remove_dir_all(&incoming(dir))?;
    }
    let has_previous = exists(disk, &replaced(dir))?;
    if has_previous && !exists(disk, dir)? {
        roll_back(disk, dir)?;
        return Ok(false);
    }
    if has_previous {
        // The exchange must be durable before the replaced directory is removed.
        sync_names(disk, dir)?;
    }
    Ok(has_previous)
}

fn sync_names(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    dir.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))
}

#[cfg(test)]
mod tests {
    use headwater_storage::disk::{SimDisk, publish, read_file};

    use super::*;

    const DIR: &str = "/d/streams/7";

    fn write(disk: &dyn Disk, dir: &Path, what: &str) -> io::Result<()> {
        disk.create_dir_all(dir)?;
        sync_names(disk, dir)?;
        for name in ["checkpoint", "block"] {
            publish(disk, &dir.join(name), what.as_bytes())?;
        }
        Ok(())
    }

    /// The content of the directory's two files, if they agree.
    fn content(disk: &dyn Disk, dir: &Path) -> Option<String> {
        let read = |name| read_file(disk, &dir.join(name)).ok().map(|b| String::from_utf8_lossy(&b).into_owned());
        let both = (read("checkpoint")?, read("block")?);
        (both.0 == both.1).then_some(both.0)
    }

    /// Stages and installs a snapshot, and rolls back unless it is `readable`.
    fn install(disk: &SimDisk, readable: bool) -> io::Result<()> {
        let dir = Path::new(DIR);
        write(disk, &incoming(dir), "new")?;
        exchange(disk, dir, &incoming(dir))?;
        if readable { drop_replaced(disk, dir) } else { roll_back(disk, dir) }
    }

    /// Recovers as a node's start does. `readable` says whether the snapshot can be opened.
    fn start(disk: &SimDisk, readable: bool) -> io::Result<()> {
        let dir = Path::new(DIR);
        let has_previous = recover_install(disk, dir)?;
        let opens = content(disk, dir).is_some_and(|what| what == "old" || readable);
        if has_previous && !opens {
            roll_back(disk, dir)?;
        }
        drop_replaced(disk, dir)
    }

    #[test]
    fn a_crash_at_any_operation_leaves_the_old_directory_or_the_new_one() {
        for readable in [true, false] {
            let fresh = || {
                let disk = SimDisk::new();
                disk.create_dir_all(Path::new("/d/streams")).unwrap();
                write(&disk, Path::new(DIR), "old").unwrap();
                disk
            };
            let whole = fresh();
            let before = whole.ops();
            install(&whole, readable).unwrap();
            let ops = whole.ops() - before;
            assert_eq!(content(&whole, Path::new(DIR)).as_deref(), Some(if readable { "new" } else { "old" }));
            for stop in 0..=ops {
                let disk = fresh();
                disk.stop_after(stop);
                let done = install(&disk, readable).is_ok();
                for seed in 0..16 {
                    let crashed = disk.fork();
                    if seed == 0 {
                        crashed.kill()
                    } else {
                        crashed.crash(seed)
                    }
                    // The recovery may crash too, at any operation, and then runs again.
                    let mut after = 0;
                    loop {
                        let again = crashed.fork();
                        again.stop_after(after);
                        let ended = start(&again, readable).is_ok();
                        if ended {
                            break;
                        }
                        again.crash(seed + 1);
                        start(&again, readable).unwrap();
                        let found = content(&again, Path::new(DIR));
                        let what = format!("readable {readable}, stop {stop}, seed {seed}, second stop {after}");
                        assert!(
                            found.as_deref() == Some("old") || (readable && found.as_deref() == Some("new")),
                            "{what}: {found:?}"
                        );
                        assert!(
                            !done || !readable || found.as_deref() == Some("new"),
                            "{what}: {found:?} after it was done"
                        );
                        after += 1;
                    }
                    start(&crashed, readable).unwrap();
                    let found = content(&crashed, Path::new(DIR));
                    assert!(
                        found.as_deref() == Some("old") || (readable && found.as_deref() == Some("new")),
                        "stop {stop}, seed {seed}: {found:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn an_exchange_and_its_rollback_are_durable_on_return() {
        let dir = Path::new(DIR);
        for (readable, expected) in [(true, "new"), (false, "old")] {
            let disk = SimDisk::new();
            write(&disk, dir, "old").unwrap();
            install(&disk, readable).unwrap();
            disk.crash(0);
            assert_eq!(content(&disk, dir).as_deref(), Some(expected));
        }
    }

    #[test]
    fn an_exchange_that_a_restart_has_found_survives_a_power_loss() {
        let (disk, dir) = (SimDisk::new(), Path::new(DIR));
        write(&disk, dir, "old").unwrap();
        write(&disk, &incoming(dir), "new").unwrap();
        // The fourth operation is the sync.
        disk.stop_after(3);
        exchange(&disk, dir, &incoming(dir)).unwrap_err();
        disk.kill();
        start(&disk, true).unwrap();
        disk.crash(0);
        assert_eq!(content(&disk, dir).as_deref(), Some("new"));
    }
}
