//! This node's replica of the catalog.
//!
//! The catalog is kept in memory, and written to a checkpoint file from time to time. At startup the checkpoint is
//! loaded, and Raft replays the log entries after it. The checkpoint is also the Raft snapshot that lagging members
//! receive.
//!
//! Every entry is fsynced before it is acknowledged, and the log is purged only up to the checkpoint, so a crash loses
//! nothing that was acknowledged. *Persisted* is the position of the checkpoint on disk.

mod machine;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use headwater_admin::RecoveryCause;
use headwater_admin::wire::RecoveryRecord;
use headwater_core::catalog::Catalog;
use headwater_core::cluster::membership::stays_learner;
use headwater_core::ids::{LogIndex, NodeId, RaftNodeId, StreamId};
use headwater_core::memory::{Headroom, MemoryBudget};
use headwater_core::recovery::{Phase, PhaseLatch, Progress, RecoveryPlan};
use headwater_raft::{LogPos, Members, SnapshotHead};
use headwater_replica::log_check;
use headwater_replica::no_sync_mutex::NoSyncMutex;
use headwater_replica::recorder::{Found, Recorder, Start, cause_of};
use headwater_storage::blocks::passes;
use headwater_storage::checkpoint::MetaCheckpoint;
use headwater_storage::disk::Disk;
use headwater_storage::layout;
use headwater_storage::wal::Wal;
use tokio::sync::Notify;

use crate::store::Store;
use crate::store::open::LastRunFacts;

pub(crate) use self::machine::Machine;

struct Inner {
    catalog: Catalog,
    /// Keeps memory free for the copies of `catalog`.
    headroom: Headroom,
    members: Members,
    applied: Option<LogPos>,
    persisted: Option<SnapshotHead>,
    /// The encoded checkpoint at `persisted`, in parts. It is kept in memory because Raft asks for it on the data
    /// thread, which must not read the disk.
    file: [Bytes; 2],
    /// The log position and membership that Raft resumes from when the member is opened.
    recovered: (Option<LogPos>, Members),
    /// A checkpoint is being written, or a snapshot installed.
    writing: bool,
    /// Streams that changed since they were last reconciled. `None` stands for all.
    to_reconcile: Option<BTreeSet<StreamId>>,
    /// How far this boot's recovery has come.
    phase: PhaseLatch,
    /// Measures that recovery, for the admin API.
    recorder: Recorder,
    /// The node started with an empty store.
    is_new_store: bool,
    /// Whether this node led the catalog at the last tick.
    leads: bool,
    failed: Option<String>,
}

impl Inner {
    /// Completes the recovery record. Filling an empty store counts as a repair only if the node had another store
    /// before, so a new node gets no record.
    fn finish_recovery(&mut self, own: NodeId) {
        let Some(node) = self.catalog.node_by_id(own) else { return };
        if self.is_new_store && node.past.is_empty() {
            self.recorder.cancel();
        } else {
            self.recorder.finish("");
        }
    }

    fn update_headroom(&mut self) {
        self.headroom.set(self.catalog.copy_bytes());
    }

    fn mark(&mut self, id: StreamId) {
        if let Some(streams) = &mut self.to_reconcile {
            streams.insert(id);
        }
    }
}

pub(crate) struct MetaReplica {
    inner: NoSyncMutex<Inner>,
    disk: Arc<dyn Disk>,
    wal: Wal,
    dir: PathBuf,
    runtime: tokio::runtime::Handle,
    /// Signaled when the catalog, its leader or a link has changed.
    changed: Notify,
    /// Signaled when a checkpoint write has ended.
    persisted_moved: Notify,
}

impl MetaReplica {
    /// Loads the catalog from its checkpoint. Raft then replays the log entries after it.
    pub(crate) fn open(store: &Store, budget: &Arc<MemoryBudget>) -> io::Result<Arc<Self>> {
        let (disk, wal, dir) = (Arc::clone(store.disk()), store.wal().clone(), layout::meta_dir(store.dir()));
        // The catalog's Raft group fsyncs every entry, so it can always recover by replaying its own log.
        let last = wal.group(super::GROUP).and_then(|group| group.last).unwrap_or_default();
        let phase = PhaseLatch::new(&RecoveryPlan::Replay { from: LogIndex::new(0) }, last.index);
        disk.create_dir_all(&dir)?;
        // The log is purged up to the checkpoint, so the checkpoint's directory entry must be durable. The last run may
        // have ended before it fsynced the directory.
        disk.sync_dir(&dir)?;
        let found = MetaCheckpoint::load(&*disk, &dir).map_err(io::Error::other)?;
        let (catalog, head) = match &found {
            Some(c) => (read_catalog(c)?, Some(head_of(c)?)),
            None => (Catalog::default(), None),
        };
        let recovered = head.as_ref().map_or((None, Members::default()), |h| (Some(h.at), h.members.clone()));
        Ok(Arc::new(Self {
            inner: NoSyncMutex::new(Inner {
                headroom: Headroom::new(budget, catalog.copy_bytes()),
                catalog,
                members: recovered.1.clone(),
                applied: recovered.0,
                persisted: head,
                file: found.map(|found| found.encode_in_parts()).unwrap_or_default(),
                recovered,
                writing: false,
                to_reconcile: None,
                phase,
                recorder: Recorder::default(),
                is_new_store: false,
                leads: false,
                failed: None,
            }),
            disk,
            wal,
            dir,
            runtime: tokio::runtime::Handle::current(),
            changed: Notify::new(),
            persisted_moved: Notify::new(),
        }))
    }

    /// Starts to measure the catalog's recovery. That is never reported as verified by a digest (a stream's hash of its
    /// messages), because the catalog's checkpoint has only a checksum.
    pub(crate) fn begin_recovery(&self, last_run: LastRunFacts, start: Start) {
        let log_end = self.wal.group(super::GROUP).and_then(|group| group.last);
        let found = Found { persisted: self.persisted(), log_end, ..Found::default() };
        let mut inner = self.inner.lock();
        inner.is_new_store = !last_run.known;
        inner.recorder.begin(if last_run.known { cause_of(last_run.stop) } else { RecoveryCause::Repair }, start);
        inner.recorder.opened(found);
    }

    /// Calls `f` with the catalog locked.
    pub(crate) fn read<T>(&self, f: impl FnOnce(&Catalog) -> T) -> T {
        f(&self.inner.lock().catalog)
    }

    /// Records that Raft has loaded the log.
    pub(crate) fn loaded(&self) {
        self.inner.lock().phase.loaded();
    }

    pub(crate) fn phase(&self) -> Phase {
        self.inner.lock().phase.phase().clone()
    }

    pub(crate) fn is_recovered(&self) -> bool {
        self.inner.lock().phase.is_recovered()
    }

    pub(crate) fn last_recovery(&self) -> Option<RecoveryRecord> {
        self.inner.lock().recorder.last()
    }

    /// Resolves when the catalog, its leader or a link has changed. Only one task may wait.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(crate) fn notify_changed(&self) {
        self.changed.notify_one();
    }

    /// Resolves when a checkpoint write has ended, whether or not it succeeded. Only one task may wait.
    pub(crate) async fn checkpointed(&self) {
        self.persisted_moved.notified().await;
    }

    /// Marks a stream to be reconciled with the catalog again.
    pub(crate) fn reconcile_again(&self, id: StreamId) {
        self.inner.lock().mark(id);
        self.changed.notify_one();
    }

    /// The catalog's index, and the streams that changed since the last call. `None` stands for all.
    pub(crate) fn take_changes(&self) -> (LogIndex, Option<BTreeSet<StreamId>>) {
        let mut inner = self.inner.lock();
        (inner.catalog.applied(), inner.to_reconcile.replace(BTreeSet::new()))
    }

    /// Stops this replica until the process restarts. It applies no more entries, and the node then quarantines itself.
    pub(crate) fn fail(&self, why: String) {
        let mut inner = self.inner.lock();
        if inner.failed.is_some() {
            return;
        }
        tracing::error!(why, "the local catalog has stopped: this node serves nothing until it is restarted");
        inner.phase.failed(why.clone());
        inner.failed = Some(why);
        drop(inner);
        self.changed.notify_one();
    }

    /// As [`MetaReplica::fail`], for a store that the cluster has rejected.
    pub(crate) fn quarantine(&self, why: &str) {
        self.inner.lock().phase.quarantined(why);
        self.fail(why.to_owned());
    }

    /// Prepares for reopening the Raft member within this process: Raft resumes after the last applied entry, so that
    /// no entry is applied twice.
    pub(crate) fn reopen(&self) {
        let mut inner = self.inner.lock();
        if inner.applied.is_some() {
            inner.recovered = (inner.applied, inner.members.clone());
        }
    }

    /// Why this replica has stopped, if it has.
    pub(crate) fn failure(&self) -> Option<String> {
        self.inner.lock().failed.clone()
    }

    /// Whether this replica has caught up since the node started. It then includes every change that the node acted on
    /// before it restarted.
    pub(crate) fn is_current(&self) -> bool {
        matches!(self.inner.lock().phase.phase(), Phase::Persisting | Phase::Recovered)
    }

    pub(crate) fn applied(&self) -> Option<LogPos> {
        self.inner.lock().applied
    }

    /// The voters of the last membership that was applied. Unlike Raft's newest one, it is known to be committed.
    pub(crate) fn committed_voters(&self) -> BTreeSet<RaftNodeId> {
        self.inner.lock().members.voters()
    }

    pub(crate) fn persisted(&self) -> LogIndex {
        self.inner.lock().persisted.as_ref().map_or(LogIndex::new(0), |h| h.at.index)
    }

    /// Advances the recovery phase, and starts a checkpoint if the phase is waiting for one. The replica counts as
    /// recovered only once a checkpoint covers the *barrier*, the first commit index that it learned from a leader in
    /// this boot.
    pub(crate) fn observe_phase(self: &Arc<Self>, own: NodeId, raft: &headwater_raft::GroupState) {
        let member = own.member_id();
        let waits = {
            let mut inner = self.inner.lock();
            let index = |at: Option<LogPos>| at.map_or(LogIndex::new(0), |p| p.index);
            let (applied, persisted) = (index(inner.applied), index(inner.persisted.as_ref().map(|h| h.at)));
            let progress = Progress {
                applied,
                persisted,
                committed: raft.committed.max(applied),
                leader_known: raft.commit_known,
                counts: raft.members.counts(member) || stays_learner(&inner.catalog, &raft.members.voters(), member),
            };
            inner.leads = raft.leader == Some(member);
            if inner.phase.observe(progress) {
                tracing::info!(phase = inner.phase.phase().as_str(), "the catalog entered a new recovery phase");
            }
            if inner.phase.is_recovered() {
                inner.finish_recovery(own);
            }
            inner.phase.barrier().is_some_and(|barrier| barrier > persisted)
        };
        if waits {
            self.checkpoint();
        }
    }

    /// Starts to write a checkpoint, if an entry was applied since the last one. Does nothing while a write is in
    /// progress, or after the replica has failed.
    pub(crate) fn checkpoint(self: &Arc<Self>) {
        let (head, image) = {
            let mut inner = self.inner.lock();
            let Some(at) = inner.applied else { return };
            if inner.writing || inner.failed.is_some() || inner.persisted.as_ref().is_some_and(|h| h.at == at) {
                return;
            }
            inner.writing = true;
            (SnapshotHead { at, members: inner.members.clone() }, inner.catalog.deferred_image())
        };
        let this = Arc::clone(self);
        // A checkpoint must never be ahead of the log on disk, so wait for the WAL's fsync first. The next start would
        // take a shorter log for one that has lost fsynced entries.
        self.wal.sync_barrier(
            super::GROUP,
            head.at.index,
            Box::new(move |synced| {
                let runtime = this.runtime.clone();
                runtime.spawn_blocking(move || {
                    let checkpoint = MetaCheckpoint {
                        applied: head.at,
                        membership: Bytes::from(serde_json::to_vec(&head.members).expect("plain data")),
                        snapshot: Bytes::new(),
                        image: Bytes::from(image()),
                    };
                    let synced = synced.map_err(io::Error::other);
                    this.published(head, synced.and_then(|()| this.publish(&checkpoint)));
                    drop(checkpoint);
                    // New streams would put their mostly unused Raft buffers on these pages, and keep them resident.
                    headwater_host::memory::release_free_pages();
                });
            }),
        );
    }

    /// Atomically replaces the checkpoint file, and returns its content. The log reaches this checkpoint, so the marker
    /// file that exempts an installed snapshot from that check is removed.
    fn publish(&self, checkpoint: &MetaCheckpoint) -> io::Result<[Bytes; 2]> {
        checkpoint.publish(&*self.disk, &self.dir)?;
        if let Err(error) = log_check::clear_installed(&*self.disk, &self.dir) {
            tracing::warn!(%error, "cannot clear the catalog's snapshot marker; retrying at the next checkpoint");
        }
        Ok(checkpoint.encode_in_parts())
    }

    fn published(&self, head: SnapshotHead, result: io::Result<[Bytes; 2]>) {
        let mut inner = self.inner.lock();
        inner.writing = false;
        match result {
            Ok(file) => (inner.persisted, inner.file) = (Some(head), file),
            // The error is transient, such as a full disk. No data is at risk: the log is not purged until a checkpoint
            // succeeds.
            Err(error) if passes(&error) => {
                tracing::warn!(%error, "the catalog's checkpoint waits for free disk space; enlarge the volume");
            }
            Err(error) => {
                drop(inner);
                self.fail(format!("the catalog's checkpoint failed: {error}"));
            }
        }
        self.persisted_moved.notify_one();
    }
}

fn read_catalog(found: &MetaCheckpoint) -> io::Result<Catalog> {
    Catalog::from_image(&found.image).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
}

fn head_of(found: &MetaCheckpoint) -> io::Result<SnapshotHead> {
    let members = serde_json::from_slice(&found.membership)?;
    Ok(SnapshotHead { at: found.applied, members })
}
