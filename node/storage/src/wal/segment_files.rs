//! The keeper's steps that prepare the file of the next segment, and retire that of the oldest.
//!
//! Each step is divided at its fsyncs. The keeper thread runs all parts at once. A simulation lets time pass before each
//! fsync ends, in which the writer continues and the power can fail.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::failure::WalFailure;
use super::options::WalOptions;
use super::segment::{self, Prepared, SegmentHeader, SegmentSeq};
use super::shared::Shared;
use super::state::Spare;
use crate::disk::{Disk, DiskFile};

/// What the fsync is for that a step of the keeper needs next.
pub(super) enum KeeperSync {
    /// The header of the next segment, whose file still has this name of a spare.
    Header(Prepared, PathBuf),
    /// Its own name.
    Name(Prepared),
    /// The space that was added to it.
    Size(Prepared),
    /// The removal of the segment at this path, whose file may have become a spare.
    Retirement(PathBuf, Option<Spare>),
}

impl Shared {
    pub(super) fn awaits_keeper_sync(&self) -> bool {
        self.keeper_sync.lock().is_some()
    }

    /// Runs the rest of the step that has begun, if any.
    pub(super) fn finish_keep_step(&self) {
        while self.end_keeper_sync() {}
    }

    /// Makes the fsync that a step needs, and continues up to the next one. Returns whether there was such a step.
    pub(super) fn end_keeper_sync(&self) -> bool {
        let Some(sync) = self.keeper_sync.lock().take() else { return false };
        match sync {
            KeeperSync::Header(next, from) => {
                self.continue_prepare(
                    next.header.seq,
                    self.name_segment(&next, &from).map(|()| KeeperSync::Name(next)),
                );
            }
            KeeperSync::Name(next) => self.end_prepare(next.header.seq, self.sync_name(next)),
            KeeperSync::Size(next) => self.end_prepare(next.header.seq, sync_size(next)),
            KeeperSync::Retirement(path, spare) => self.end_retire(&path, spare),
        }
        true
    }

    // ---- prepare ----

    /// Prepares the next segment: preallocates it, writes its header and renames it, all durably.
    pub(crate) fn prepare_step(&self) {
        self.finish_keep_step();
        self.begin_prepare();
        self.finish_keep_step();
    }

    pub(super) fn begin_prepare(&self) -> bool {
        let (next, prepared, spare, wanted) = {
            let mut state = self.state.lock();
            let enough = state.prepared.as_ref().is_some_and(|next| next.capacity >= state.capacity_wanted);
            if enough || state.failure.is_some() || state.prepare_error.is_some() {
                return false;
            }
            let Some(active) = state.active() else {
                return false;
            };
            let next = active.header.seq.next();
            let prepared = state.prepared.take();
            let spare = if prepared.is_none() { state.spares.pop() } else { None };
            (next, prepared, spare, state.capacity_wanted)
        };
        let sync = match prepared {
            Some(small) => {
                small.file.reserve(wanted).map(|()| KeeperSync::Size(Prepared { capacity: wanted, ..small }))
            }
            None => self.write_header(next, spare, wanted).map(|(next, from)| KeeperSync::Header(next, from)),
        };
        self.continue_prepare(next, sync);
        true
    }

    fn continue_prepare(&self, seq: SegmentSeq, sync: io::Result<KeeperSync>) {
        match sync {
            Ok(sync) => *self.keeper_sync.lock() = Some(sync),
            Err(error) => self.end_prepare(seq, Err(error)),
        }
    }

    fn end_prepare(&self, seq: SegmentSeq, result: io::Result<Prepared>) {
        let mut state = self.state.lock();
        match result {
            Ok(prepared) => state.prepared = Some(prepared),
            Err(error) => state.prepare_error = Some(WalFailure::io("prepare", &self.path(seq), &error)),
        }
        drop(state);
        self.progress.notify_all();
    }

    /// Makes segment `seq` from a spare or a new file, in one go. A crash before the rename leaves a `.spare`, which no
    /// scan reads.
    pub(crate) fn prepare(&self, seq: SegmentSeq, spare: Option<Spare>, capacity: u64) -> io::Result<Prepared> {
        let (next, from) = self.write_header(seq, spare, capacity)?;
        self.name_segment(&next, &from)?;
        self.sync_name(next)
    }

    /// Also returns the path that the file has so far.
    fn write_header(&self, seq: SegmentSeq, spare: Option<Spare>, capacity: u64) -> io::Result<(Prepared, PathBuf)> {
        let len = u32::try_from(capacity).unwrap_or(u32::MAX);
        let header = SegmentHeader { seq, salt: self.salts.draw(seq), len, is_recycled: spare.is_some() };
        let (file, from) = match spare {
            Some(spare) => (self.disk.open(&spare.path)?, spare.path),
            None => {
                let from = segment::spare_path(&self.dir, seq);
                (create_or_open(self.disk.as_ref(), &from)?, from)
            }
        };
        let capacity = self.removing_on_error(&from, || {
            let len = file.len()?;
            if len < capacity {
                file.reserve(capacity)?;
            }
            file.write_at(0, &header.encode())?;
            Ok(len.max(capacity))
        })?;
        Ok((Prepared { header, file, capacity }, from))
    }

    fn name_segment(&self, next: &Prepared, from: &Path) -> io::Result<()> {
        self.removing_on_error(from, || {
            // Sync the new header before the rename, because a scan reads every `.wal` file.
            next.file.sync_data()?;
            self.disk.rename(from, &self.path(next.header.seq))
        })
    }

    fn sync_name(&self, next: Prepared) -> io::Result<Prepared> {
        self.sync_dir()?;
        Ok(next)
    }

    /// Frees a partly allocated file if `work` fails. If that fails too, the first error is the one to report.
    fn removing_on_error<T>(&self, path: &Path, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        work().inspect_err(|_| drop(self.disk.remove(path)))
    }

    // ---- retire ----

    /// Recycles or deletes the oldest segment if no group needs it. Each removal is durable before the next one: if a
    /// newer segment vanished first, a crash could revive the older entries that its records truncated or purged.
    pub(super) fn begin_retire(&self) -> bool {
        let (is_erased, segment, segments, spares) = {
            let mut state = self.state.lock();
            if state.failure.is_some() || state.closing {
                return false;
            }
            let Some(segment) = state.retire_oldest() else {
                return false;
            };
            state.damage.take_if(|damage| damage.segment == segment.header.seq);
            (state.erasure.deletes(segment.header.seq), segment, state.segments.len(), state.spares.len())
        };
        let WalOptions { segment_bytes, spares_max, .. } = self.options;
        let recycle = !is_erased
            && segment.capacity == segment_bytes
            && segments + spares < self.options.files_max()
            && (spares < spares_max || self.surplus_bytes().is_some());
        let path = self.path(segment.header.seq);
        let spare = segment::spare_path(&self.dir, segment.header.seq);
        let result = if recycle { self.disk.rename(&path, &spare) } else { self.disk.remove(&path) };
        let spare = recycle.then_some(Spare { path: spare });
        match result {
            Ok(()) => *self.keeper_sync.lock() = Some(KeeperSync::Retirement(path, spare)),
            Err(error) => self.fail(WalFailure::io("retire", &path, &error)),
        }
        true
    }

    fn end_retire(&self, path: &Path, spare: Option<Spare>) {
        match self.sync_dir() {
            Ok(()) => self.state.lock().spares.extend(spare),
            Err(error) => self.fail(WalFailure::io("retire", path, &error)),
        }
    }
}

fn sync_size(next: Prepared) -> io::Result<Prepared> {
    // Otherwise the next fsync of a record has to commit this allocation, while acknowledgements wait for it.
    next.file.sync_data()?;
    Ok(next)
}

fn create_or_open(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    match disk.create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => disk.open(path),
        other => other,
    }
}
