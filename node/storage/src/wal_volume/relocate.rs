//! Moves a WAL from its store to a volume, so that a crash at any point leaves one whole WAL.
//!
//! 1. The files are copied to `VOLUME/wal.moving-INCARNATION`.
//! 2. `STORE/wal` is renamed to `STORE/wal.moved`. From then on the copy is the WAL.
//! 3. The copy gets its final name.
//! 4. `STORE/wal.moved` is deleted.
//!
//! Each step is durable before the next begins. [`resume`] undoes a move that ended before step 2, and completes any
//! other.

use std::io;
use std::path::{Path, PathBuf};

use headwater_core::space::FLOOR_BYTES;

use super::{WalVolumeError, dir};
use crate::disk::{Disk, publish_with, read_exact_at};
use crate::layout;
use crate::wal::segment::{FileName, parse_name};

const CHUNK_BYTES: usize = 1 << 20;

fn copy_dir(volume: &Path, incarnation: u64) -> PathBuf {
    volume.join(format!("wal.moving-{incarnation}"))
}

pub(super) fn moved_dir(store: &Path) -> PathBuf {
    store.join("wal.moved")
}

fn failed(volume: &Path) -> impl Fn(io::Error) -> WalVolumeError {
    move |source| WalVolumeError::Move { volume: volume.to_owned(), source }
}

/// Moves the WAL, which must not be open. It must follow [`resume`].
pub(super) fn relocate(disk: &dyn Disk, store: &Path, volume: &Path, incarnation: u64) -> Result<(), WalVolumeError> {
    let (inside, failed) = (layout::wal_dir(store), failed(volume));
    copy_files(disk, &inside, &copy_dir(volume, incarnation)).map_err(&failed)?;
    if disk.available_bytes(volume).map_err(&failed)? < FLOOR_BYTES {
        let why = format!("less than {} MiB would be free, so the node would reject messages", FLOOR_BYTES >> 20);
        return Err(failed(io::Error::other(why)));
    }
    disk.rename(&inside, &moved_dir(store)).map_err(&failed)?;
    resume(disk, store, volume, incarnation)
}

/// Completes or undoes a move that was interrupted, if there is one.
///
/// # Errors
/// Whatever the disk reports, or if the volume lacks the WAL that was moved to it.
pub fn resume(disk: &dyn Disk, store: &Path, volume: &Path, incarnation: u64) -> Result<(), WalVolumeError> {
    let (copy, wanted, failed) = (copy_dir(volume, incarnation), dir(volume, incarnation), failed(volume));
    let exists = |dir: &Path| match disk.list(dir) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(failed(error)),
    };
    let has_copy = exists(&copy)?;
    if !exists(&moved_dir(store))? {
        return if has_copy { disk.remove_dir_all(&copy).map_err(&failed) } else { Ok(()) };
    }
    if !has_copy && !exists(&wanted)? {
        return Err(WalVolumeError::MovedAway(wanted));
    }
    // A killed process may have renamed either directory without syncing it.
    disk.sync_dir(store).map_err(&failed)?;
    if has_copy {
        disk.rename(&copy, &wanted).map_err(&failed)?;
    }
    disk.sync_dir(volume).map_err(&failed)?;
    disk.remove_dir_all(&moved_dir(store)).map_err(&failed)
}

/// A link becomes a file of its own.
fn copy_files(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    disk.create_dir_all(to)?;
    let mut buffer = vec![0; CHUNK_BYTES];
    for entry in disk.list(from)? {
        let path = from.join(&entry.name);
        if entry.is_dir {
            return Err(io::Error::other(format!("{} is no part of the WAL; move it away", path.display())));
        }
        // Spare segments are never read.
        if matches!(parse_name(&entry.name), Some(FileName::Spare(_))) {
            continue;
        }
        let source = disk.open_read(&path)?;
        publish_with(disk, &to.join(&entry.name), |copy| {
            (0..entry.len).step_by(CHUNK_BYTES).try_for_each(|offset| {
                let len = usize::try_from(entry.len - offset).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES));
                read_exact_at(&*source, offset, &mut buffer[..len])?;
                copy.write_at(offset, &buffer[..len])
            })
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::super::{ExistingWal, place, was_used};
    use super::*;
    use crate::disk::{SimDisk, publish, read_file};

    const STEPS: u64 = 45;

    static FILES: LazyLock<[(&str, Vec<u8>); 3]> = LazyLock::new(|| {
        let long = (0..=250).cycle().take(CHUNK_BYTES + 3).collect();
        [("0000000001.link", Vec::new()), ("0000000001.wal", long), ("owner", b"9".to_vec())]
    });

    fn with_wal_inside() -> SimDisk {
        let disk = SimDisk::new();
        ["/s/wal", "/v"].iter().for_each(|dir| disk.create_dir_all(Path::new(dir)).unwrap());
        for (name, bytes) in FILES.iter().chain([&("0000000002.spare", vec![1])]) {
            publish(&disk, &Path::new("/s/wal").join(name), bytes).unwrap();
        }
        disk
    }

    /// What a node does when it starts.
    fn start(disk: &SimDisk, existing: ExistingWal) -> Result<PathBuf, WalVolumeError> {
        let (store, volume) = (Path::new("/s"), Path::new("/v"));
        resume(disk, store, volume, 9)?;
        Ok(place(disk, store, volume, 9, existing)?.unwrap_or_else(|| layout::wal_dir(store)))
    }

    fn names(disk: &SimDisk, dir: &str) -> Vec<String> {
        disk.list(Path::new(dir)).unwrap().into_iter().map(|entry| entry.name).collect()
    }

    fn is_whole(disk: &SimDisk, dir: &Path) -> bool {
        FILES.iter().all(|(name, bytes)| read_file(disk, &dir.join(name)).is_ok_and(|found| found == *bytes))
    }

    #[test]
    fn a_power_loss_at_any_step_of_a_move_leaves_one_whole_wal() {
        let before = with_wal_inside();
        for (step, seed) in (0..STEPS).flat_map(|step| (0..12).map(move |seed| (step, seed))) {
            let disk = before.fork();
            disk.stop_after(step);
            let moved = start(&disk, ExistingWal::Move);
            assert!(moved.is_ok() || step < STEPS - 1, "the steps do not cover the whole operation");
            // Either file system may have written its names back by itself.
            if let Some(dir) = [None, Some("/s"), Some("/v")][seed as usize % 3] {
                disk.kill();
                disk.sync_dir(Path::new(dir)).unwrap();
            }
            disk.crash(seed);
            let kept = start(&disk, ExistingWal::Keep).unwrap();
            assert!(is_whole(&disk, &kept), "step {step}, seed {seed}");
            assert!(moved.is_err() || kept == Path::new("/v/wal-9"), "step {step}, seed {seed}");
            assert_eq!(names(&disk, "/s").len() + names(&disk, "/v").len(), 1, "step {step}, seed {seed}");

            assert_eq!(start(&disk, ExistingWal::Move).unwrap(), Path::new("/v/wal-9"));
            assert!(is_whole(&disk, Path::new("/v/wal-9")) && names(&disk, "/v/wal-9").len() == FILES.len());
        }
    }

    #[test]
    fn a_full_volume_leaves_the_wal_in_the_store() {
        let disk = with_wal_inside();
        disk.set_full(true);
        let error = start(&disk, ExistingWal::Move).unwrap_err().to_string();
        assert!(error.starts_with("the WAL cannot be moved to /v: "), "{error}");
        assert_eq!(start(&disk, ExistingWal::Keep).unwrap(), Path::new("/s/wal"));
        assert!(is_whole(&disk, Path::new("/s/wal")) && names(&disk, "/v").is_empty());
    }

    #[test]
    fn the_old_wal_is_not_deleted_while_the_volume_lacks_the_new_one() {
        let disk = with_wal_inside();
        disk.rename(Path::new("/s/wal"), Path::new("/s/wal.moved")).unwrap();
        let error = start(&disk, ExistingWal::Move).unwrap_err().to_string();
        assert!(error.starts_with("the WAL was moved to /v/wal-9, which is missing"), "{error}");
        assert!(is_whole(&disk, Path::new("/s/wal.moved")) && was_used(&disk, Path::new("/s")));
    }

    #[test]
    fn only_a_new_store_that_keeps_its_wal_creates_it_inside() {
        let disk = with_wal_inside();
        disk.remove_dir_all(Path::new("/s/wal")).unwrap();
        let places = || [ExistingWal::Fail, ExistingWal::Keep, ExistingWal::Move].map(|it| start(&disk, it).unwrap());
        assert_eq!(places(), ["/v/wal-9", "/s/wal", "/v/wal-9"].map(PathBuf::from));
        publish(&disk, Path::new("/s/wal-mark"), &[1; 8]).unwrap();
        assert_eq!(places(), ["/v/wal-9"; 3].map(PathBuf::from), "so that a lost volume is reported as such");
    }
}
