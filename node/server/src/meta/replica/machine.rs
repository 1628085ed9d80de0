//! The catalog as a Raft state machine: applies entries, and sends and installs snapshots.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_core::catalog::{CatalogEntry, CatalogResponse};
use headwater_raft::transfer::{FileEntry, Outgoing, Staged};
use headwater_raft::{Committed, LogPos, Members, Replica, SnapshotHead};
use headwater_replica::log_check;
use headwater_storage::checkpoint::{CHECKPOINT_FILE, MetaCheckpoint};

use super::{MetaReplica, read_catalog};

/// How often a snapshot install checks whether a checkpoint write has finished.
const POLL: Duration = Duration::from_millis(2);

/// A checkpoint is written after this many entries, or after one entry per stream if that is more, because its size
/// grows with the number of streams. The node's tick checkpoints a catalog that changes less often.
const CHECKPOINT_ENTRIES: u64 = 64;

/// The replica as its Raft group's state machine.
pub(crate) struct Machine(pub(crate) Arc<MetaReplica>);

impl Replica for Machine {
    fn recovered(&self) -> (Option<LogPos>, Members) {
        self.0.inner.lock().recovered.clone()
    }

    fn apply(&self, at: LogPos, what: Committed<'_>) -> Bytes {
        let mut inner = self.0.inner.lock();
        if inner.failed.is_some() {
            return Bytes::new();
        }
        inner.applied = Some(at);
        // The recovery record counts the bytes fetched from peers, and a leader fetches none.
        let bytes = if inner.leads { 0 } else { what.size() };
        inner.recorder.applied(at, bytes);
        match what {
            Committed::Blank => Bytes::new(),
            Committed::Members(members) => {
                inner.members = members.clone();
                Bytes::new()
            }
            Committed::Command(bytes) => match CatalogEntry::decode(bytes) {
                Ok(entry) => {
                    let response: CatalogResponse = inner.catalog.apply(at.index, &entry);
                    inner.update_headroom();
                    if let Some(id) = entry.command.stream(at.index) {
                        inner.mark(id);
                    } else if entry.command.changes_nodes() {
                        inner.to_reconcile = None;
                    }
                    Bytes::from(serde_json::to_vec(&response).expect("plain data"))
                }
                Err(error) => {
                    // A newer build wrote this entry. Skipping it would make the replicas diverge.
                    drop(inner);
                    self.0.fail(format!("catalog entry {}: {:#}", at.index, anyhow::Error::from(error)));
                    Bytes::new()
                }
            },
        }
    }

    fn applied_run(&self) {
        let due = {
            let inner = self.0.inner.lock();
            let applied = inner.applied.map_or(0, |a| a.index.get());
            let persisted = inner.persisted.as_ref().map_or(0, |h| h.at.index.get());
            applied >= persisted + CHECKPOINT_ENTRIES.max(inner.catalog.stream_count() as u64)
        };
        if due {
            self.0.checkpoint();
        }
        self.0.changed.notify_one();
    }

    fn snapshot(&self) -> Option<SnapshotHead> {
        self.0.inner.lock().persisted.clone()
    }

    fn pin(&self) -> headwater_raft::transfer::Pinning<'_> {
        Box::pin(async move {
            let inner = self.0.inner.lock();
            let file: Box<dyn Outgoing> = Box::new(OneFile(inner.file.clone()));
            Ok(inner.persisted.clone().map(|head| (head, file)))
        })
    }

    fn install(&self, head: SnapshotHead, staged: Staged) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            // `false`: the catalog has no digest to verify a snapshot with.
            self.0.inner.lock().recorder.installed(head.at.index, false);
            // Wait for a checkpoint write in progress, which would otherwise overwrite this newer snapshot.
            while std::mem::replace(&mut self.0.inner.lock().writing, true) {
                tokio::time::sleep(POLL).await;
            }
            let this = Arc::clone(&self.0);
            let read = tokio::task::spawn_blocking(move || {
                let found = MetaCheckpoint::load(&*this.disk, &staged.dir)
                    .map_err(io::Error::other)?
                    .ok_or_else(|| io::Error::other("the staged catalog has no checkpoint"))?;
                let catalog = read_catalog(&found)?;
                // The snapshot may be ahead of the local log, which the next start would take for lost entries. A
                // marker file exempts it, and is written first so that no crash leaves the snapshot without it.
                log_check::mark_installed(&*this.disk, &this.dir)?;
                found.publish(&*this.disk, &this.dir)?;
                Ok((catalog, found.encode_in_parts()))
            });
            let read = read.await.map_err(io::Error::other).flatten();
            let mut inner = self.0.inner.lock();
            inner.writing = false;
            let (catalog, file) = read?;
            let replaced = std::mem::replace(&mut inner.catalog, catalog);
            self.0.runtime.spawn_blocking(move || drop(replaced));
            inner.update_headroom();
            inner.file = file;
            inner.to_reconcile = None;
            inner.members = head.members.clone();
            inner.applied = Some(head.at);
            inner.persisted = Some(head);
            drop(inner);
            self.0.changed.notify_one();
            Ok(())
        })
    }

    fn fetched(&self, bytes: u64) {
        self.0.inner.lock().recorder.fetched(bytes);
    }

    fn cannot_stage(&self, error: &io::Error) {
        // This does not fail the replica. The node needs the catalog for as long as it is readable, and it is small, so
        // it catches up once there is free space.
        tracing::warn!(%error, "a snapshot of the catalog cannot be written");
    }

    /// The catalog never applies backpressure to Raft.
    fn room(&self) -> Option<BoxFuture<'_, ()>> {
        None
    }
}

/// A checkpoint that is being sent.
struct OneFile([Bytes; 2]);

impl Outgoing for OneFile {
    fn files(&self) -> Vec<FileEntry> {
        let bytes = self.0.iter().map(|part| part.len() as u64).sum();
        vec![FileEntry { name: CHECKPOINT_FILE.to_owned(), bytes, identity: None }]
    }

    fn read(&self, _file: usize, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let [start, image] = &self.0;
        let image = image.get(offset.saturating_sub(start.len())..).ok_or(io::ErrorKind::UnexpectedEof)?;
        start.get(offset..).unwrap_or_default().chain(image).read_exact(buf)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_in_parts_is_sent_as_one_file() {
        let (file, whole) = (OneFile([Bytes::from_static(b"abc"), Bytes::from_static(b"defg")]), b"abcdefg");
        assert_eq!(file.files()[0].bytes, 7);
        for start in 0..9 {
            for len in 0..9 {
                let mut buf = vec![0; len];
                let read = file.read(0, start as u64, &mut buf).ok().map(|()| &buf[..]);
                assert_eq!(read, whole.get(start..start + len), "{len} bytes at {start}");
            }
        }
    }
}
