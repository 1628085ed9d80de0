//! Pins a replica's last checkpoint and its blocks for a snapshot transfer or a backup. As far as file descriptors
//! allow, open handles keep the blocks readable even if the stream removes them meanwhile.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use headwater_core::ids::StreamId;
use headwater_storage::FileError;
use headwater_storage::blocks::{block_identity, check_block, scrub_block};
use headwater_storage::checkpoint::{BlockExtent, CHECKPOINT_FILE, Checkpoint};
use headwater_storage::disk::{Disk, DiskFile, read_exact_at};
use headwater_storage::resources::{FilePermit, Resources};

use headwater_raft::SnapshotHead;
use headwater_raft::transfer::{FileEntry, Outgoing};

/// Attempts to pin the files, each from the newest checkpoint.
const PIN_TRIES_MAX: usize = 10;
/// A larger checkpoint is pinned by its open file. Each Raft group pins its files once when it starts, so copies of
/// checkpoints with dead letters would take more memory than a starting node has.
const COPIED_BYTES_MAX: u64 = 64 << 10;

enum Source {
    Memory(Vec<u8>),
    /// A large checkpoint, which stays readable after the next one has replaced it.
    File {
        open: Arc<dyn DiskFile>,
        _permit: Option<FilePermit>,
    },
    /// If no file descriptor can be spared, the file is opened for each read. If it is deleted before then, the
    /// transfer starts again.
    Block(Option<(Arc<dyn DiskFile>, FilePermit)>, BlockExtent),
}

/// Called when a pinned block turns out to be corrupt.
pub(crate) type OnCorruption = Box<dyn Fn(&FileError) + Send + Sync>;

/// A checkpoint and the block files it covers, at the lengths it covers.
pub(crate) struct PinnedFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    stream: StreamId,
    files: Vec<(FileEntry, Source)>,
    on_corruption: OnCorruption,
}

impl PinnedFiles {
    /// Pins the files, and returns the position of their checkpoint.
    pub(crate) fn pin(
        disk: &Arc<dyn Disk>,
        resources: &Resources,
        dir: &Path,
        on_corruption: OnCorruption,
    ) -> io::Result<(SnapshotHead, Self)> {
        // A block may be removed after the checkpoint that lists it was read; the next checkpoint does not list it.
        let mut tries = 1;
        let (head, stream, files) = loop {
            match try_pin(disk, resources, dir, tries == PIN_TRIES_MAX) {
                Err(e) if e.kind() == io::ErrorKind::NotFound && tries < PIN_TRIES_MAX => tries += 1,
                done => break done?,
            }
        };
        if tries == PIN_TRIES_MAX {
            find_missing_block(&**disk, dir).iter().for_each(&on_corruption);
        }
        Ok((head, Self { disk: Arc::clone(disk), dir: dir.to_owned(), stream, files, on_corruption }))
    }

    fn open(&self, file: usize) -> io::Result<Arc<dyn DiskFile>> {
        match &self.files[file] {
            (_, Source::Block(Some((open, _)), _)) => Ok(Arc::clone(open)),
            (entry, _) => self.disk.open_read(&self.dir.join(&entry.name)),
        }
    }
}

type Pinned = (SnapshotHead, StreamId, Vec<(FileEntry, Source)>);

/// With `allows_missing`, a missing block fails only the reads of that block. An error from here would stop Raft.
fn try_pin(disk: &Arc<dyn Disk>, resources: &Resources, dir: &Path, allows_missing: bool) -> io::Result<Pinned> {
    let path = dir.join(CHECKPOINT_FILE);
    let opened = disk.open_read(&path)?;
    let len = opened.len()?;
    let checkpoint = Checkpoint::read_without_image(&*opened, &path).map_err(io::Error::other)?;
    let source = if len > COPIED_BYTES_MAX {
        Source::File { open: opened, _permit: resources.pin_permit() }
    } else {
        let mut bytes = vec![0; len as usize];
        read_exact_at(&*opened, 0, &mut bytes)?;
        drop(opened);
        Source::Memory(bytes)
    };
    let mut files = Vec::with_capacity(checkpoint.blocks.len() + 1);
    for block in &checkpoint.blocks {
        let name = block.block.file_name();
        let file = match disk.open_read(&dir.join(&name)) {
            Err(error) if allows_missing && error.kind() == io::ErrorKind::NotFound => None,
            opened => Some(opened?).zip(resources.pin_permit()),
        };
        let identity = block_identity(&**disk, &dir.join(&name));
        files.push((FileEntry { name, bytes: block.valid_bytes, identity }, Source::Block(file, *block)));
    }
    let entry = FileEntry { name: CHECKPOINT_FILE.to_owned(), bytes: len, identity: None };
    files.push((entry, source));
    let members = serde_json::from_slice(&checkpoint.state.membership)?;
    Ok((SnapshotHead { at: checkpoint.state.applied, members }, checkpoint.stream, files))
}

/// A block that is gone although the checkpoint still lists it afterwards, so that the stream has not removed it.
fn find_missing_block(disk: &dyn Disk, dir: &Path) -> Option<FileError> {
    let Checkpoint { stream, blocks, .. } = Checkpoint::load_without_image(disk, dir).ok()??;
    let missing = blocks.into_iter().find(|extent| disk.open_read(&dir.join(extent.block.file_name())).is_err())?;
    let scrubbed = scrub_block(disk, dir, stream, missing, &mut |_| false);
    scrubbed.err().filter(|error| matches!(error, FileError::Damaged { .. }))
}

impl Outgoing for PinnedFiles {
    fn files(&self) -> Vec<FileEntry> {
        self.files.iter().map(|(entry, _)| entry.clone()).collect()
    }

    fn read(&self, file: usize, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        match self.files.get(file).map(|(_, source)| source) {
            Some(Source::Block(..)) => read_exact_at(&*self.open(file)?, offset, buf),
            Some(Source::File { open, .. }) => read_exact_at(&**open, offset, buf),
            Some(Source::Memory(bytes)) => {
                let start = usize::try_from(offset).map_err(io::Error::other)?;
                let part = bytes.get(start..start + buf.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
                buf.copy_from_slice(part);
                Ok(())
            }
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
    fn check(&self, file: usize) -> io::Result<()> {
        let Some((entry, Source::Block(_, extent))) = self.files.get(file) else { return Ok(()) };
        check_block(&*self.open(file)?, &self.dir.join(&entry.name), self.stream, *extent).map_err(|error| {
            (self.on_corruption)(&error);
            io::Error::other(error)
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use headwater_core::ids::{GroupId, LogIndex, LogPosition, Term};
    use headwater_raft::Members;
    use headwater_storage::checkpoint::CheckpointImage;
    use headwater_storage::disk::SimDisk;

    use super::*;

    fn checkpoint(image: Vec<u8>) -> Checkpoint {
        let state = CheckpointImage {
            group: GroupId::new(7),
            applied: LogPosition { term: Term::new(1), index: LogIndex::new(1) },
            membership: serde_json::to_vec(&Members::default()).unwrap().into(),
            snapshot: Bytes::new(),
            image: image.into(),
            digest: 0,
        };
        Checkpoint { stream: StreamId::new(7), state, blocks: Vec::new() }
    }

    #[test]
    fn a_large_checkpoint_is_pinned_without_a_copy_and_outlives_its_replacement() {
        let (disk, dir): (Arc<dyn Disk>, _) = (Arc::new(SimDisk::new()), Path::new("/s"));
        disk.create_dir_all(dir).unwrap();
        for (len, is_copied) in [(100, true), (2 << 20, false)] {
            let pinned = checkpoint(vec![7; len]);
            pinned.publish(&*disk, dir).unwrap();
            let (_, files) =
                PinnedFiles::pin(&disk, &Resources::standalone(), dir, Box::new(|_: &FileError| {})).unwrap();
            assert_eq!(matches!(files.files[0].1, Source::Memory(_)), is_copied);
            checkpoint(Vec::new()).publish(&*disk, dir).unwrap();
            let mut bytes = vec![0; files.files()[0].bytes as usize];
            files.read(0, 0, &mut bytes).unwrap();
            assert_eq!(bytes, pinned.encode());
        }
    }
}
