//! The directory in which a receiver assembles a snapshot.
//!
//! An *arrivals* file in it lists the immutable block files that are complete and fsynced, so that an interrupted
//! transfer can resume, even after a restart. A file that is not listed is never trusted, so a crash at any step costs
//! at most a second transfer of it.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use headwater_core::stream::BlockIndex;
use headwater_storage::arrivals::{self, ARRIVALS_FILE, FileEntry};
use headwater_storage::blocks::INDEX_EXTENSION;
use headwater_storage::disk::{Disk, DiskFile, read_file};

/// Every method except [`Staging::run`] blocks.
#[derive(Clone)]
pub(crate) struct Staging {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
}

impl Staging {
    /// Runs `work` off the data thread.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let this = self.clone();
        tokio::task::spawn_blocking(move || work(&this)).await.map_err(io::Error::other)?
    }

    /// Keeps the wanted files that earlier transfers delivered, and links those that the replica's `own` directory
    /// has. Returns the files that are then present.
    pub(super) fn prepare(&self, own: Option<&Path>, wanted: &[FileEntry]) -> io::Result<Vec<FileEntry>> {
        // A power cut can lose the name of a recorded file, but not its content.
        let mut kept = arrivals::load(&*self.disk, &self.dir);
        let mut missing: HashSet<&FileEntry> = wanted.iter().collect();
        kept.retain(|file| self.has(&self.dir, file) && missing.remove(file));
        self.disk.create_dir_all(&self.dir)?;
        let paths = kept.iter().map(|file| self.dir.join(&file.name));
        let paths = paths.flat_map(|path| [path.with_extension(INDEX_EXTENSION), path]);
        self.clear(&self.dir, &paths.chain([self.dir.join(ARRIVALS_FILE)]).collect())?;
        // Names that were dropped must leave the list before other files are linked or received under them. After a
        // crash, the list would otherwise vouch for the wrong content.
        self.record(&kept)?;
        for file in wanted {
            let Some(own) = own.filter(|_| file.identity.is_some() && missing.contains(file)) else { continue };
            if self.link(own, file).unwrap_or(false) {
                kept.push(file.clone());
            }
        }
        self.record(&kept)?;
        Ok(kept)
    }

    /// Records which files are complete and synced.
    pub(super) fn record(&self, arrived: &[FileEntry]) -> io::Result<()> {
        arrivals::save(&*self.disk, &self.dir, arrived)
    }

    /// Removes a block and its index. `rest` lists the files that remain.
    pub(super) fn discard(&self, file: &FileEntry, rest: &[FileEntry]) -> io::Result<()> {
        self.record(rest)?;
        let block = self.dir.join(&file.name);
        self.remove(&block.with_extension(INDEX_EXTENSION))?;
        self.remove(&block)
    }

    pub(super) fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.path_for(name)?;
        // An existing name may be a link to a file that the replica uses.
        self.remove(&path)?;
        self.disk.create(&path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        match self.disk.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Removes the arrivals file. The directory is then deleted when the replica is next opened, which frees its space.
    pub(crate) fn abandon(&self) -> io::Result<()> {
        self.disk.remove(&self.dir.join(ARRIVALS_FILE))
    }

    /// Removes the arrivals file, which is no part of a replica, and fsyncs the directories so that the names of the
    /// files are durable (I-7). If a crash follows before the install, the transfer may have to start over.
    pub(super) fn finish(&self) -> io::Result<()> {
        self.disk.remove(&self.dir.join(ARRIVALS_FILE))?;
        self.sync_tree(&self.dir)
    }

    /// The path of a new file. Creates its parent directory.
    fn path_for(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.dir.join(name);
        self.disk.create_dir_all(path.parent().unwrap_or(&self.dir))?;
        Ok(path)
    }

    fn has(&self, dir: &Path, file: &FileEntry) -> bool {
        self.disk.open_read(&dir.join(&file.name)).and_then(|found| found.len()).is_ok_and(|len| len == file.bytes)
    }

    /// Removes every file below `dir` except `keep`.
    fn clear(&self, dir: &Path, keep: &HashSet<PathBuf>) -> io::Result<()> {
        for entry in self.disk.list(dir)? {
            let path = dir.join(entry.name);
            if entry.is_dir {
                self.clear(&path, keep)?;
            } else if !keep.contains(&path) {
                self.disk.remove(&path)?;
            }
        }
        Ok(())
    }

    /// Links an immutable block of the replica, with its index. Returns false if the replica's block differs.
    fn link(&self, own: &Path, file: &FileEntry) -> io::Result<bool> {
        let source = own.join(&file.name);
        let index = source.with_extension(INDEX_EXTENSION);
        let bytes = read_file(&*self.disk, &index)?;
        BlockIndex::decode(&bytes).map_err(io::Error::other)?;
        if BlockIndex::identity(&bytes, bytes.len() as u64) != file.identity || !self.has(own, file) {
            return Ok(false);
        }
        let target = self.path_for(&file.name)?;
        // The block is linked first. If the second link failed in the other order, an index without its block would let
        // the block that is sent instead pass unverified.
        self.disk.hard_link(&source, &target)?;
        self.disk.hard_link(&index, &target.with_extension(INDEX_EXTENSION))?;
        Ok(true)
    }

    fn sync_tree(&self, dir: &Path) -> io::Result<()> {
        for entry in self.disk.list(dir)?.into_iter().filter(|entry| entry.is_dir) {
            self.sync_tree(&dir.join(entry.name))?;
        }
        self.disk.sync_dir(dir)
    }
}
