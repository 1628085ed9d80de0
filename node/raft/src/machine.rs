//! openraft's state machine as a thin shell over [`Replica`].

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, TryStreamExt};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};

use super::containment::{uncontained, uncontained_future};
use super::types::*;

/// Bytes of entries applied before other tasks run. A follower that catches up may have gigabytes.
const TURN_BYTES: usize = 256 << 10;
/// What an entry counts on top of its payload.
const ENTRY_BYTES: usize = 1 << 10;

/// What an entry asks of the replica.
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

/// The state *at `persisted`*: the only position a snapshot that leaves this replica ever has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHead {
    pub at: LogPos,
    pub members: Members,
}

/// What travels as a snapshot.
pub(crate) enum SnapshotBody {
    /// Of a snapshot that openraft only has to know the position of. It asks for the current one before a transfer.
    Unpinned,
    /// At the sender: pinned files and the checkpoint that covers them.
    Pinned(Box<dyn crate::transfer::Outgoing>),
    /// At the receiver: a complete, synced staging folder.
    Staged(crate::transfer::Staged),
}

/// One group's replica on this node: the meta catalogue or a stream.
///
/// Implementers MUST apply entries in order, keep `recovered` at the state they would go on from, and never
/// report a snapshot beyond `persisted`.
pub trait Replica: Send + Sync + 'static {
    /// The position and membership that the files on disk stand at (`persisted`), as found at open.
    fn recovered(&self) -> (Option<LogPos>, Members);
    /// Applies one entry; the answer goes to the proposer, if it is here.
    fn apply(&self, at: LogPos, what: Committed<'_>) -> Bytes;
    /// What [`apply`](Self::apply) has left to do. The entry counts as applied once this resolves.
    fn finish_apply(&self) -> Option<BoxFuture<'_, ()>> {
        None
    }
    /// One run of entries has been applied.
    fn applied_run(&self);
    /// The state at `persisted` now.
    fn snapshot(&self) -> Option<SnapshotHead>;
    /// Pins the files of the state at `persisted` for a transfer.
    fn pin(&self) -> crate::transfer::Pinning<'_>;
    /// Replaces the state and its files by staged ones, which are completely on disk.
    fn install(&self, head: SnapshotHead, staged: crate::transfer::Staged) -> BoxFuture<'_, io::Result<()>>;
    /// A snapshot transfer brought this many bytes over the network.
    fn fetched(&self, _bytes: u64) {}
    /// A snapshot on its way here cannot be written, for a reason that may pass.
    fn cannot_stage(&self, error: &io::Error);
    /// The leader has other entries where this replica has committed ones: the voters lost those while it was a learner.
    /// That can only happen in a weak sync mode.
    fn diverged(&self) {}
    /// Called about ten times a second while the group does not sleep.
    fn note_awake(&self) {}
    /// Resolves when there is room for what the next entries bring; `None` if there is.
    fn room(&self) -> Option<BoxFuture<'_, ()>>;
}

#[derive(Clone)]
pub(crate) struct Machine {
    replica: Arc<dyn Replica>,
    /// Position of the newest snapshot openraft was given.
    given: Option<LogPos>,
    /// The group was shut down. openraft's worker may still have work queued, and the replica is somebody else's by then.
    closed: Arc<AtomicBool>,
}

impl Machine {
    pub(super) fn new(replica: Arc<dyn Replica>, closed: Arc<AtomicBool>) -> Self {
        let given = replica.snapshot().map(|s| s.at);
        Self { replica, given, closed }
    }

    /// Tells the replica that a run of entries is applied, and waits until it can take more.
    async fn end_run(&self) {
        uncontained(|| self.replica.applied_run());
        if let Some(backpressure) = self.replica.room() {
            backpressure.await;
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
        // After every checkpoint: with thousands of blocks, pinning them each time would hold up the stream.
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
        while let Some((entry, responder)) = entries.try_next().await? {
            if turn_bytes >= TURN_BYTES {
                turn_bytes = 0;
                self.end_run().await;
                tokio::task::yield_now().await;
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
                uncontained_future(rest).await;
            }
            if let Some(responder) = responder {
                responder.send(Reply(reply));
            }
        }
        self.end_run().await;
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self> {
        let now = self.replica.snapshot()?.at;
        if !force && self.given.is_some_and(|given| given >= now) {
            return None;
        }
        self.given = Some(now);
        Some(self.clone())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, body: SnapshotBody) -> io::Result<()> {
        self.check_open()?;
        let at = meta.last_log_id.as_ref().map(from_log_id).ok_or_else(|| io::Error::other("a snapshot of nothing"))?;
        let head = SnapshotHead { at, members: from_stored(&meta.last_membership) };
        match body {
            SnapshotBody::Staged(staged) => uncontained_future(self.replica.install(head, staged)).await?,
            // openraft installs a stored snapshot that is ahead of the applied state at start; ours never is.
            SnapshotBody::Pinned(_) | SnapshotBody::Unpinned => {
                return Err(io::Error::other("the stored snapshot is ahead of the store"));
            }
        }
        self.given = Some(at);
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
