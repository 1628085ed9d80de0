//! The directories and names below [`MEMORY_ROOT`]. Errors have the kinds that a file system gives them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::{Component, Path};
use std::sync::Arc;

use headwater_core::memory::MemoryBudget;
use parking_lot::Mutex;

use super::MEMORY_ROOT;
use super::file::{Content, MemoryFile, admit_staging};
use crate::disk::{Disk, DiskEntry, DiskFile, LockGuard, ignore_missing};

/// The extension of a directory in which a snapshot is staged.
const STAGING_EXTENSION: &str = "incoming";

type Dir = BTreeMap<String, Node>;

enum Node {
    File(Arc<Content>),
    Dir(Dir),
}

pub(super) struct MemoryDisk {
    /// No file is freed while this lock is held.
    root: Mutex<Dir>,
    budget: Arc<MemoryBudget>,
}

/// The names that lead from the root to `path`.
fn names(path: &Path) -> io::Result<Vec<&str>> {
    let below = path.strip_prefix(MEMORY_ROOT).map_err(|_| ErrorKind::InvalidInput)?;
    let names = below.components().map(|component| match component {
        Component::Normal(name) => name.to_str(),
        _ => None,
    });
    names.collect::<Option<Vec<_>>>().ok_or_else(|| ErrorKind::InvalidInput.into())
}

fn descend<'a>(mut dir: &'a mut Dir, names: &[&str]) -> io::Result<&'a mut Dir> {
    for name in names {
        dir = match dir.get_mut(*name) {
            Some(Node::Dir(child)) => child,
            Some(Node::File(_)) => return Err(ErrorKind::NotADirectory.into()),
            None => return Err(ErrorKind::NotFound.into()),
        };
    }
    Ok(dir)
}

impl MemoryDisk {
    pub(super) fn new(budget: Arc<MemoryBudget>) -> Self {
        Self { root: Mutex::default(), budget }
    }

    /// Calls `operation` with the directory that holds `path`, and the name in it. Its result outlives the lock.
    fn in_parent<T>(&self, path: &Path, operation: impl FnOnce(&mut Dir, &str) -> io::Result<T>) -> io::Result<T> {
        let mut names = names(path)?;
        let name = names.pop().ok_or(ErrorKind::InvalidInput)?;
        let mut root = self.root.lock();
        operation(descend(&mut root, &names)?, name)
    }

    fn content(&self, path: &Path) -> io::Result<Arc<Content>> {
        self.in_parent(path, |dir, name| match dir.get(name) {
            Some(Node::File(content)) => Ok(Arc::clone(content)),
            Some(Node::Dir(_)) => Err(ErrorKind::IsADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        })
    }

    fn add_name(&self, path: &Path, content: &Arc<Content>) -> io::Result<()> {
        self.in_parent(path, |dir, name| {
            let Entry::Vacant(free) = dir.entry(name.to_owned()) else { return Err(ErrorKind::AlreadyExists.into()) };
            free.insert(Node::File(Arc::clone(content)));
            Ok(())
        })
    }
}

impl Disk for MemoryDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let is_staged = path.ancestors().skip(1).any(|dir| dir.extension() == Some(OsStr::new(STAGING_EXTENSION)));
        if is_staged {
            admit_staging(&self.budget)?;
        }
        let content = Arc::<Content>::default();
        self.add_name(path, &content)?;
        Ok(Arc::new(MemoryFile { content, staging_budget: is_staged.then(|| Arc::clone(&self.budget)) }))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(MemoryFile { content: self.content(path)?, staging_budget: None }))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let new_name = to.file_name().and_then(OsStr::to_str).filter(|_| from.parent() == to.parent());
        let new_name = new_name.ok_or(ErrorKind::InvalidInput)?;
        let replaced = self.in_parent(from, |dir, name| {
            let refusal = match (dir.get(name), dir.get(new_name)) {
                (None, _) => Some(ErrorKind::NotFound),
                (Some(Node::File(_)), Some(Node::Dir(_))) => Some(ErrorKind::IsADirectory),
                (Some(Node::Dir(_)), Some(Node::File(_))) => Some(ErrorKind::NotADirectory),
                (_, Some(Node::Dir(old))) if !old.is_empty() && name != new_name => Some(ErrorKind::DirectoryNotEmpty),
                _ => None,
            };
            match refusal {
                Some(kind) => Err(kind.into()),
                None => Ok(dir.remove(name).and_then(|node| dir.insert(new_name.to_owned(), node))),
            }
        });
        replaced.map(drop)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.add_name(to, &self.content(from)?)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let removed = self.in_parent(path, |dir, name| match dir.get(name) {
            Some(Node::File(_)) => Ok(dir.remove(name)),
            Some(Node::Dir(_)) => Err(ErrorKind::IsADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        });
        removed.map(drop)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let removed = self.in_parent(path, |dir, name| match dir.get(name) {
            Some(Node::File(_)) => Err(ErrorKind::NotADirectory.into()),
            Some(Node::Dir(_)) | None => Ok(dir.remove(name)),
        });
        ignore_missing(removed.map(drop))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut root = self.root.lock();
        let mut dir = &mut *root;
        for name in names(path)? {
            dir = match dir.entry(name.to_owned()).or_insert_with(|| Node::Dir(Dir::new())) {
                Node::Dir(child) => child,
                Node::File(_) => return Err(ErrorKind::NotADirectory.into()),
            };
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        let mut root = self.root.lock();
        let entries = descend(&mut root, &names(dir)?)?.iter().map(|(name, node)| match node {
            Node::File(content) => DiskEntry { name: name.clone(), is_dir: false, len: content.size() },
            Node::Dir(_) => DiskEntry { name: name.clone(), is_dir: true, len: 0 },
        });
        Ok(entries.collect())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut root = self.root.lock();
        descend(&mut root, &names(dir)?)?;
        Ok(())
    }

    /// A lock keeps other processes out, and none can reach these files.
    fn lock(&self, _path: &Path) -> io::Result<Box<dyn LockGuard>> {
        Err(ErrorKind::Unsupported.into())
    }

    fn available_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(self.budget.limit().saturating_sub(self.budget.used()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_freed_with_its_last_name_and_handle() {
        let (disk, dir) = (MemoryDisk::new(MemoryBudget::unlimited()), Path::new(MEMORY_ROOT).join("dir"));
        let (block, link, other) = (dir.join("block"), dir.with_file_name("link"), dir.with_file_name("other"));
        disk.create_dir_all(&dir).unwrap();
        disk.create(&block).unwrap().write_at(0, b"kept").unwrap();
        let content = Arc::downgrade(&disk.content(&block).unwrap());
        disk.hard_link(&block, &link).unwrap();
        disk.remove_dir_all(&dir).unwrap();
        let pinned = disk.open_read(&link).unwrap();
        disk.create(&other).unwrap();
        disk.rename(&other, &link).unwrap();
        let mut bytes = [0; 4];
        assert!(pinned.try_read_at(0, &mut bytes));
        assert_eq!((&bytes, content.strong_count()), (b"kept", 1));
        drop(pinned);
        assert_eq!(content.strong_count(), 0);
    }
}
