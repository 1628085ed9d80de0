//! openraft's state machine, as a thin adapter over a [`Replica`].
//!
//! A replica applies entries in memory and writes its files later, so its checkpoint (`persisted`) lags behind what is
//! applied. The checkpoint is the only snapshot that openraft is given. So openraft replays the log from there after a
//! crash, purges the log no further, and sends the checkpoint's files to a follower that is too far behind.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, TryStreamExt};
use headwater_core::ids::GroupId;
use headwater_storage::wal::{Need, Sideloads, WalEntry};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};

use super::containment::{uncontained, uncontained_future};
use super::log_pins::LogPins;
use super::log_reads::{LogReads, Reservation};
use super::log_store::LogStore;
use super::tags::Tags;
use super::types::*;

/// Bytes of entries applied before other tasks run. A follower that catches up may have gigabytes.
const TURN_BYTES: usize = 256 << 10;
/// The fixed cost that each entry counts in addition to its payload.
const ENTRY_BYTES: usize = 1 << 10;

pub(super) type Raft = openraft::Raft<TypeConfig, Machine>;

/// A committed entry, as the replica sees it.
#[derive(Debug)]
pub enum Committed<'a> {
    /// A new leader's first entry.
    Blank,
    Command(&'a Bytes),
    Members(&'a Members),
}

impl Committed<'_> {
    /// Bytes of the command, if it is one.
    pub fn size(&self) -> usize {
        match self {
            Self::Command(bytes) => bytes.len(),
            Self::Blank | Self::Members(_) => 0,
        }
    }
}

/// The data of a snapshot.
pub(crate) enum SnapshotBody {
    /// No data, for a snapshot whose position is all that openraft needs. Before a transfer, openraft calls
    /// `get_current_snapshot`, which returns a pinned one.
    Unpinned,
    /// At the sender: a checkpoint and its files, *pinned* so that they stay readable while the replica changes.
    Pinned(Box<dyn crate::transfer::Outgoing>),
    /// At the receiver: a complete, fsynced staging directory.
    Staged(crate::transfer::Staged),
}

/// One group's replica on this node: the catalog or a stream.
///
/// An implementation must apply entries in order, report in `recovered` the state after which it would resume applying,
/// and never report a snapshot beyond `persisted`.
pub trait Replica: Send + Sync + 'static {
    /// The position and membership after which applying resumes. That is `persisted` if the files were just opened, and
    /// the applied state if only the Raft task is restarted.
    fn recovered(&self) -> (Option<LogPos>, Members);
    /// Applies one entry. The result goes to the proposer, if that is on this node.
    fn apply(&self, at: LogPos, what: Committed<'_>) -> Bytes;
    /// The work that [`apply`](Self::apply) has left unfinished. The entry counts as applied once this resolves.
    fn finish_apply(&self) -> Option<BoxFuture<'_, ()>> {
        None
    }
    /// Called just before entries are appended to the log. Returns the places in the replica's files that the WAL is to
    /// write their payloads to.
    #[doc(hidden)]
    fn sideload(&self, _entries: &[WalEntry], _need: Need) -> Sideloads {
        Sideloads::default()
    }
    /// Where the tags of commands are kept, if they have any. Called once.
    #[doc(hidden)]
    fn tags(&self) -> Option<Arc<dyn Tags>> {
        None
    }
    /// Called after each batch of entries has been applied.
    fn applied_run(&self);
    /// The current checkpoint, if there is one.
    fn snapshot(&self) -> Option<SnapshotHead>;
    /// Pins the files of the state at `persisted` for a transfer.
    fn pin(&self) -> crate::transfer::Pinning<'_>;
    /// Replaces the state and its files with a staged snapshot, which is complete and fsynced.
    fn install(&self, head: SnapshotHead, staged: crate::transfer::Staged) -> BoxFuture<'_, io::Result<()>>;
    /// A snapshot transfer received this many bytes over the network.
    fn fetched(&self, _bytes: u64) {}
    /// The bytes that a snapshot transfer has received, and those that it needs in all, which are 0 until they are
    /// known. `None` once the snapshot is installed or the transfer has failed.
    #[doc(hidden)]
    fn receiving(&self, _progress: Option<(u64, u64)>) {}
    /// An incoming snapshot cannot be written because of a transient error, such as a full disk.
    fn cannot_stage(&self, error: &io::Error);
    /// The leader's log conflicts with entries that this replica has committed, so the voters have lost them. A learner
    /// can find this after the voters crashed in a weak sync mode (`interval` or `noWait`), which acknowledges entries
    /// before they are fsynced.
    fn diverged(&self) {}
    /// Called at least once in each heartbeat interval, except while the group sleeps because it is idle.
    fn note_awake(&self) {}
    /// Applies backpressure: resolves when the replica can take more entries. `None` if it can already.
    fn room(&self) -> Option<BoxFuture<'_, ()>>;
    /// Resolves when the applied entries are written, or the node has memory to keep them. `None` if so already.
    /// Called only after entries that were read from disk.
    #[doc(hidden)]
    fn unflushed_fits(&self) -> Option<BoxFuture<'_, ()>> {
        None
    }
}

#[derive(Clone)]
pub(crate) struct Machine {
    replica: Arc<dyn Replica>,
    /// The position of the newest snapshot that openraft knows of.
    last_snapshot: Option<LogPos>,
    /// The group was shut down. openraft's worker may still have work queued, but must not touch the replica, which may
    /// already belong to a new Raft task.
    closed: Arc<AtomicBool>,
    /// The group and its node's pins.
    pub(super) pins: Option<(GroupId, LogPins)>,
    /// Where commands are read that openraft has only placeholders for.
    pub(super) log: Option<LogStore>,
    /// `None` if those reads need not wait for memory.
    pub(super) reads: Option<Arc<LogReads>>,
}

impl Machine {
    pub(super) fn new(replica: Arc<dyn Replica>, closed: Arc<AtomicBool>) -> Self {
        let last_snapshot = replica.snapshot().map(|s| s.at);
        Self { replica, last_snapshot, closed, pins: None, log: None, reads: None }
    }

    /// Tells the replica that a run of entries is applied, and waits until it can take more.
    async fn end_run(&self, reservation: &mut Reservation) {
        uncontained(|| self.replica.applied_run());
        if let Some(backpressure) = self.replica.room() {
            reservation.during(backpressure).await;
        }
    }

    /// Reads the entry at `index`, and a chunk of the `following` ones.
    async fn read_chunk(&self, index: u64, following: usize) -> io::Result<(Vec<Entry>, Reservation)> {
        self.check_open()?;
        let log = self.log.as_ref().ok_or_else(|| io::Error::other("the state machine has no log"))?;
        log.read_to_apply((index, index + 1 + following as u64), self.reads.as_ref()).await
    }

    /// The replica keeps the commands of a chunk in memory until it has written them, so the reservation lasts as long.
    async fn end_chunk(&self, reservation: Reservation) {
        uncontained(|| self.replica.applied_run());
        if let Some(fits) = self.replica.unflushed_fits() {
            reservation.outlasts(fits).await;
        }
    }

    fn check_open(&self) -> io::Result<()> {
        if self.closed.load(Ordering::Acquire) { Err(io::Error::other("the group was shut down")) } else { Ok(()) }
    }
}

type Snap = openraft::alias::SnapshotOf<TypeConfig, SnapshotBody>;

fn meta(head: &SnapshotHead) -> SnapshotMeta {
    SnapshotMeta { last_log_id: Some(to_log_id(head.at)), last_membership: to_stored(&head.members) }
}

impl RaftSnapshotBuilder<TypeConfig> for Machine {
    type SnapshotData = SnapshotBody;

    async fn build_snapshot(&mut self) -> io::Result<Snap> {
        // This runs after every checkpoint. Pinning thousands of blocks each time would stall the stream.
        let head = self.replica.snapshot().ok_or_else(|| io::Error::other("nothing is persisted yet"))?;
        Ok(Snapshot { meta: meta(&head), snapshot: SnapshotBody::Unpinned })
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotBody;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let (at, members) = self.replica.recovered();
        Ok((at.map(to_log_id), to_stored(&members)))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let mut turn_bytes = 0;
        let (mut chunk, mut reservation) = (Vec::new().into_iter(), Reservation::default());
        while let Some((mut entry, responder)) = entries.try_next().await? {
            if turn_bytes >= TURN_BYTES {
                turn_bytes = 0;
                self.end_run(&mut reservation).await;
                tokio::task::yield_now().await;
            }
            let is_in_chunk =
                chunk.len() > 0 || matches!(&entry.payload, EntryPayload::Normal(command) if command.is_unread());
            if is_in_chunk {
                let id = entry.log_id();
                if chunk.len() == 0 {
                    let (read, reserved) = Box::pin(self.read_chunk(id.index(), entries.size_hint().0)).await?;
                    (chunk, reservation) = (read.into_iter(), reserved);
                }
                let lost = || io::Error::other(format!("the committed entry {id} is no longer in the Raft log"));
                entry = chunk.next().filter(|read| read.log_id() == id).ok_or_else(lost)?;
            }
            turn_bytes +=
                ENTRY_BYTES + if let EntryPayload::Normal(command) = &entry.payload { command.0.len() } else { 0 };
            self.check_open()?;
            let at = from_log_id(&entry.log_id());
            let reply = uncontained(|| match &entry.payload {
                EntryPayload::Blank => self.replica.apply(at, Committed::Blank),
                EntryPayload::Normal(command) => self.replica.apply(at, Committed::Command(&command.0)),
                EntryPayload::Membership(membership) => {
                    let stored = StoredMembership::new(Some(entry.log_id()), membership.clone());
                    self.replica.apply(at, Committed::Members(&from_stored(&stored)))
                }
            });
            if let Some(rest) = self.replica.finish_apply() {
                reservation.during(uncontained_future(rest)).await;
            }
            if let Some(responder) = responder {
                responder.send(Reply(reply));
            }
            if is_in_chunk && chunk.len() == 0 {
                drop(entry);
                Box::pin(self.end_chunk(std::mem::take(&mut reservation))).await;
            }
        }
        self.end_run(&mut reservation).await;
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self> {
        let now = self.replica.snapshot()?.at;
        // openraft would purge the log up to the new snapshot.
        let is_pinned = || self.pins.as_ref().is_some_and(|(group, pins)| pins.withholds(*group, now.index));
        if !force && (self.last_snapshot.is_some_and(|last| last >= now) || is_pinned()) {
            return None;
        }
        self.last_snapshot = Some(now);
        Some(self.clone())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, body: SnapshotBody) -> io::Result<()> {
        self.check_open()?;
        let at = meta
            .last_log_id
            .as_ref()
            .map(from_log_id)
            .ok_or_else(|| io::Error::other("the snapshot has no log position"))?;
        let head = SnapshotHead { at, members: from_stored(&meta.last_membership) };
        match body {
            SnapshotBody::Staged(staged) => uncontained_future(self.replica.install(head, staged)).await?,
            // At start, openraft installs a stored snapshot that is ahead of the applied state. A replica never has
            // one.
            SnapshotBody::Pinned(_) | SnapshotBody::Unpinned => {
                return Err(io::Error::other("the stored snapshot is ahead of the store"));
            }
        }
        self.last_snapshot = Some(at);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snap>> {
        Ok(self
            .replica
            .pin()
            .await?
            .map(|(head, body)| Snapshot { meta: meta(&head), snapshot: SnapshotBody::Pinned(body) }))
    }
}
