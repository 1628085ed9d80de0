//! The names on a simulated disk. A change of one is durable once its directory is synced.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::file::Inode;
use super::{Inner, SimDisk, covered, done, not_found};
use crate::disk::{Disk, DiskEntry, DiskFile, LockGuard};

#[derive(Clone)]
pub(super) enum NameOp {
    Create {
        path: PathBuf,
        inode: u64,
    },
    Rename {
        from: PathBuf,
        to: PathBuf,
        inode: u64,
    },
    Remove {
        path: PathBuf,
    },
    /// `gone` holds the tree's inodes, so that files created later under the same path are not affected.
    RemoveTree {
        path: PathBuf,
        gone: BTreeSet<u64>,
    },
}

impl NameOp {
    fn dir(&self) -> Option<&Path> {
        match self {
            Self::Create { path, .. } | Self::Remove { path } | Self::RemoveTree { path, .. } => path.parent(),
            Self::Rename { to, .. } => to.parent(),
        }
    }

    pub(super) fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Create { path, inode } => {
                names.insert(path.clone(), *inode);
            }
            Self::Rename { from, to, inode } => {
                // The source may have a newer owner if an earlier rename was lost; leave that one alone.
                if names.get(from) == Some(inode) {
                    names.remove(from);
                }
                names.insert(to.clone(), *inode);
            }
            Self::Remove { path } => {
                names.remove(path);
            }
            Self::RemoveTree { gone, .. } => names.retain(|_, inode| !gone.contains(inode)),
        }
    }
}

impl Inner {
    /// Returns the new name's number.
    fn add_name(&mut self, path: &Path) -> io::Result<u64> {
        let dir = path.parent().unwrap_or(Path::new(""));
        if !self.dirs.contains(dir) {
            return Err(not_found(dir));
        }
        if self.names.contains_key(path) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, path.display().to_string()));
        }
        let inode = self.next_inode;
        self.next_inode += 1;
        self.names.insert(path.to_owned(), inode);
        self.change_name(NameOp::Create { path: path.to_owned(), inode });
        Ok(inode)
    }

    /// Notes the effect of the operation that has begun last.
    fn change_name(&mut self, op: NameOp) {
        self.pending_names.push((self.ops - 1, op));
    }

    fn rename_dir(&mut self, from: &Path, to: &Path) {
        // The name is free only after its previous directory is removed, so that removal becomes durable first.
        let (before, pending): (Vec<_>, Vec<_>) = std::mem::take(&mut self.pending_names)
            .into_iter()
            .partition(|(_, op)| matches!(op, NameOp::RemoveTree { path, .. } if path == to));
        self.pending_names = pending;
        before.iter().for_each(|(_, op)| op.apply(&mut self.durable_names));
        self.move_tree(from, to);
        self.pending_dir_renames.push((from.to_owned(), to.to_owned()));
    }

    fn keep_dir_renames(&mut self, parent: Option<&Path>) {
        self.pending_dir_renames.retain(|(_, to)| to.parent() != parent);
    }

    pub(super) fn move_tree(&mut self, from: &Path, to: &Path) {
        let moved = |path: &Path| path.strip_prefix(from).map_or_else(|_| path.to_owned(), |rest| to.join(rest));
        self.names = std::mem::take(&mut self.names).into_iter().map(|(path, inode)| (moved(&path), inode)).collect();
        self.durable_names =
            std::mem::take(&mut self.durable_names).into_iter().map(|(path, inode)| (moved(&path), inode)).collect();
        self.dirs = std::mem::take(&mut self.dirs).into_iter().map(|path| moved(&path)).collect();
        for (old, new) in &mut self.pending_dir_renames {
            if old.parent().is_some_and(|parent| parent.starts_with(from)) {
                (*old, *new) = (moved(old), moved(new));
            }
        }
        for (_, op) in &mut self.pending_names {
            match op {
                NameOp::Create { path, .. } | NameOp::Remove { path } | NameOp::RemoveTree { path, .. } => {
                    *path = moved(path);
                }
                NameOp::Rename { from, to, .. } => {
                    *from = moved(from);
                    *to = moved(to);
                }
            }
        }
    }
}

impl Disk for SimDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut inner = self.inner.lock();
        let pass = inner.begin()?;
        let inode = inner.add_name(path)?;
        inner.inodes.insert(inode, Inode::default());
        done(&pass)?;
        Ok(self.file(&inner, inode))
    }

    fn create_preallocated(&self, path: &Path, len: u64) -> io::Result<()> {
        self.create(path)?;
        self.inner.lock().named(path)?.preallocated = len;
        Ok(())
    }

    fn trim(&self, path: &Path) -> io::Result<()> {
        self.inner.lock().named(path)?.preallocated = 0;
        Ok(())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let inner = self.inner.lock();
        let inode = *inner.names.get(path).ok_or_else(|| not_found(path))?;
        Ok(self.file(&inner, inode))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let pass = inner.begin()?;
        if from.parent() != to.parent() {
            return Err(io::Error::other("rename across directories is not part of the contract"));
        }
        if inner.dirs.contains(from) {
            inner.rename_dir(from, to);
            return done(&pass);
        }
        let inode = inner.names.remove(from).ok_or_else(|| not_found(from))?;
        inner.names.insert(to.to_owned(), inode);
        inner.change_name(NameOp::Rename { from: from.to_owned(), to: to.to_owned(), inode });
        done(&pass)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let source = inner.resolve(*inner.names.get(from).ok_or_else(|| not_found(from))?);
        let pass = inner.begin()?;
        let number = inner.add_name(to)?;
        inner.links.insert(number, source);
        done(&pass)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        if !inner.names.contains_key(path) {
            return Err(not_found(path));
        }
        let pass = inner.begin()?;
        inner.names.remove(path);
        inner.change_name(NameOp::Remove { path: path.to_owned() });
        done(&pass)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let pass = inner.begin()?;
        let now = inner.names.iter().chain(&inner.durable_names);
        let mut gone: BTreeSet<u64> = now.filter(|(name, _)| name.starts_with(path)).map(|(_, inode)| *inode).collect();
        gone.extend(inner.pending_names.iter().filter_map(|(_, op)| match op {
            NameOp::Create { path: name, inode } | NameOp::Rename { to: name, inode, .. } if name.starts_with(path) => {
                Some(*inode)
            }
            _ => None,
        }));
        inner.names.retain(|name, _| !name.starts_with(path));
        inner.change_name(NameOp::RemoveTree { path: path.to_owned(), gone });
        inner.dirs.retain(|dir| !dir.starts_with(path));
        done(&pass)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        if inner.dirs.contains(path) {
            return Ok(());
        }
        let pass = inner.begin()?;
        for dir in path.ancestors() {
            if inner.dirs.insert(dir.to_owned()) {
                inner.keep_dir_renames(dir.parent());
            }
        }
        done(&pass)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        let inner = self.inner.lock();
        if !inner.dirs.contains(dir) {
            return Err(not_found(dir));
        }
        let mut entries = Vec::new();
        let base_name = |path: &Path| path.file_name().map(|name| name.to_string_lossy().into_owned());
        for (path, inode) in inner.names.iter().filter(|(path, _)| path.parent() == Some(dir)) {
            let len = inner.inodes.get(&inner.resolve(*inode)).map_or(0, |inode| inode.content.len() as u64);
            entries.extend(base_name(path).map(|name| DiskEntry { name, is_dir: false, len }));
        }
        for path in inner.dirs.iter().filter(|path| path.parent() == Some(dir)) {
            entries.extend(base_name(path).map(|name| DiskEntry { name, is_dir: true, len: 0 }));
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let pass = inner.begin()?;
        // An interrupted sync guarantees nothing, so it has no effect here.
        done(&pass)?;
        let Inner { pending_names, durable_names, during_sync, .. } = &mut *inner;
        let is_concerned = |op: &NameOp| op.dir() == Some(dir);
        let count = covered(pending_names, during_sync, is_concerned);
        pending_names.extract_if(..count, |(_, op)| is_concerned(op)).for_each(|(_, op)| op.apply(durable_names));
        inner.keep_dir_renames(Some(dir));
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        let mut inner = self.inner.lock();
        if !inner.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock { disk: self.clone(), path: path.to_owned(), epoch: inner.epoch }))
    }

    fn available_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(if self.inner.lock().full { 0 } else { u64::MAX })
    }
}

struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    epoch: u64,
}

impl LockGuard for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut inner = self.disk.inner.lock();
        if inner.epoch == self.epoch {
            inner.locks.remove(&self.path);
        }
    }
}
