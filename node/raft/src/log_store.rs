//! openraft's log storage, on the WAL that all groups of the node share.
//!
//! `append` queues its entries and returns. The WAL calls back once they are in memory, written or fsynced, whichever
//! the replica's *effective* sync mode requires, and only then does openraft count them towards a quorum. The effective
//! mode is the one in force at this replica, which can differ from the desired one during a durability change. In
//! `interval`, the WAL also waits for the fsync while an unsynced entry of the group is older than the interval.
//!
//! Raft assumes that an acknowledged entry survives a crash, which holds only if it was fsynced. This file does not
//! make up for that. A replica that may have lost acknowledged entries in a weaker mode is detected at the next start,
//! and normally rejoins under a new Raft id (I-9: see `headwater_core::recovery`).
//!
//! Votes and membership changes are fsynced in every mode. A group's records reach the disk in the order of the calls,
//! so an fsync also covers every earlier truncation or purge, and those need not wait for one (I-2, I-3). The log is
//! never purged past `persisted`, the last entry that the replica's checkpoint covers (I-4).

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::Bytes;
use headwater_core::codec::SharedReader;
use headwater_core::durability::SyncMode;
use headwater_core::ids::{GroupId, LogIndex};
use headwater_storage::wal::{
    AppendBatch, Cached, GroupState as GroupLog, Need, Prefetched, Sideloads, Wal, WalEntry, WalFailure,
};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::codec;
use super::containment::uncontained;
use super::elections::VoteSyncs;
use super::in_memory::check_payloads;
use super::log_reads::{FREE_BYTES_MAX, LogReads, Reservation, note_read_to_send};
use super::types::*;

/// A read for replication or apply returns at most this many payload bytes, but at least one entry. This bounds the
/// size of one append to a follower.
pub(super) const READ_BYTES_MAX: usize = 1 << 20;

/// How many terms a member skips if its last vote may have been lost to a corrupt WAL tail. See `doubt`.
pub(super) const SKIPPED_TERMS: u64 = 1000;

/// The sync mode that decides when an append is acknowledged. It can change while the group runs, because a replica
/// derives its mode from the entries that it applies.
#[derive(Debug)]
pub struct EffectiveSync(AtomicU8);

impl EffectiveSync {
    pub fn new(mode: SyncMode) -> Arc<Self> {
        let this = Arc::new(Self(AtomicU8::new(0)));
        this.set(mode);
        this
    }

    pub fn set(&self, mode: SyncMode) {
        let value = match mode {
            SyncMode::Always => 0,
            SyncMode::Interval => 1,
            SyncMode::NoWait => 2,
        };
        self.0.store(value, Ordering::Release);
    }

    fn need(&self) -> Need {
        match self.0.load(Ordering::Acquire) {
            1 => Need::Written,
            2 => Need::Memory,
            _ => Need::Synced,
        }
    }
}

/// The state that a log shares with its readers.
#[derive(Debug)]
struct Shared {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    last: Option<LogId>,
    /// The index of the newest membership change, until an append finds it fsynced.
    members: Option<LogIndex>,
}

/// The log of one group.
#[derive(Clone)]
pub(super) struct LogStore {
    wal: Wal,
    group: GroupId,
    sync: Arc<EffectiveSync>,
    shared: Arc<Mutex<Shared>>,
    persisted: Persisted,
    pub(super) vote_syncs: VoteSyncs,
    pub(super) sideload: Sideload,
}

/// See `Replica::sideload`.
type Sideload = Arc<dyn Fn(&[WalEntry], Need) -> Sideloads + Send + Sync>;

/// Returns the replica's `persisted` index.
pub(super) type Persisted = Arc<dyn Fn() -> LogIndex + Send + Sync>;

impl LogStore {
    /// Opens the log from what the WAL scan `found` for `group`, which is `None` if the group has never written.
    pub(super) fn open(
        wal: Wal,
        group: GroupId,
        found: Option<&GroupLog>,
        sync: Arc<EffectiveSync>,
        persisted: Persisted,
    ) -> io::Result<Self> {
        let vote = match found.and_then(|f| f.vote.clone()) {
            Some(bytes) => Some(codec::read_vote(&mut SharedReader::new(bytes)).map_err(io::Error::other)?),
            None => None,
        };
        let purged = found.and_then(|f| f.purged.map(to_log_id));
        let last = found.and_then(|f| f.last.map(to_log_id)).or(purged);
        let committed = found.and_then(|f| f.committed.map(to_log_id));
        let shared = Arc::new(Mutex::new(Shared { vote, committed, purged, last, members: None }));
        let sideload: Sideload = Arc::new(|_, _| Sideloads::default());
        Ok(Self { wal, group, sync, shared, persisted, vote_syncs: VoteSyncs::default(), sideload })
    }

    /// Reads the range that `wanted` returns. The log can change during a wait for the disk, so `wanted` is called
    /// again after each wait, and the result is always the log as of one instant.
    async fn read(&self, bytes_max: usize, mut wanted: impl FnMut() -> (u64, u64)) -> io::Result<Vec<Entry>> {
        let mut prefetched = Prefetched::default();
        let found = loop {
            let (start, end) = wanted();
            let range = LogIndex::new(start)..LogIndex::new(end);
            if let Some(found) =
                self.wal.try_read(self.group, range.clone(), bytes_max, &prefetched).map_err(io::Error::other)?
            {
                break found;
            }
            let (done, result) = oneshot::channel();
            self.wal.prefetch(self.group, range, bytes_max, move |read| {
                let _cancelled = done.send(read);
            });
            prefetched = result.await.map_err(|_| io::Error::other("the read pool stopped"))?;
        };
        self.decode(found)
    }

    fn decode(&self, found: Vec<WalEntry>) -> io::Result<Vec<Entry>> {
        check_payloads(self.group, &found)?;
        found
            .into_iter()
            .map(|e| codec::entry_from(e.term.get(), e.index.get(), e.kind, e.payload).map_err(io::Error::other))
            .collect()
    }

    fn cached(&self, bytes_max: usize, (start, end): (u64, u64)) -> io::Result<Cached> {
        self.wal.read_cached(self.group, LogIndex::new(start)..LogIndex::new(end), bytes_max).map_err(io::Error::other)
    }

    fn no_entry(&self, index: u64) -> io::Error {
        io::Error::other(format!("the Raft log of group {} has no entry {index}", self.group))
    }

    /// As [`read`](Self::read), for one append to a follower.
    async fn read_to_send(&self, mut wanted: impl FnMut() -> (u64, u64)) -> io::Result<Vec<Entry>> {
        let cached = self.cached(READ_BYTES_MAX, wanted())?;
        if cached.missing.is_empty() {
            return self.decode(cached.entries);
        }
        note_read_to_send(payload_bytes(cached));
        self.read(READ_BYTES_MAX, wanted).await
    }

    /// Reads a range that does not change meanwhile, with placeholders for the commands that are only on disk.
    async fn read_with_placeholders(&self, bytes_max: usize, range: (u64, u64)) -> io::Result<Vec<Entry>> {
        let Cached { mut entries, missing } = self.cached(bytes_max, range)?;
        let mut memberships = Vec::new();
        for (nth, _) in missing {
            let entry = &mut entries[nth];
            if entry.kind == codec::ENTRY_MEMBERS {
                memberships.push((nth, entry.index.get()));
                // Without its payload it cannot be decoded as a membership. It is replaced below.
                entry.kind = codec::ENTRY_BLANK;
            } else if entry.kind == codec::ENTRY_COMMAND {
                entry.payload = Command::unread().0;
            }
        }
        let mut entries = self.decode(entries)?;
        for (nth, index) in memberships {
            entries[nth] = self.read(1, || (index, index + 1)).await?.pop().ok_or_else(|| self.no_entry(index))?;
        }
        Ok(entries)
    }

    /// Reads the first chunk of a range of committed entries. With `reads`, it first waits for the memory.
    pub(super) async fn read_to_apply(
        &self,
        range: (u64, u64),
        reads: Option<&Arc<LogReads>>,
    ) -> io::Result<(Vec<Entry>, Reservation)> {
        let mut reservation = Reservation::default();
        if let Some(reads) = reads {
            let bytes = payload_bytes(self.cached(READ_BYTES_MAX, range)?);
            if bytes > FREE_BYTES_MAX {
                reservation = reads.reserve(&self.wal.budget(), bytes).await;
            }
        }
        Ok((self.read(READ_BYTES_MAX, || range).await?, reservation))
    }

    /// Clamps `range` to the entries that the log holds. The end is exclusive.
    fn bounds(&self, range: &impl RangeBounds<u64>) -> (u64, u64) {
        let shared = self.shared.lock();
        let first = shared.purged.as_ref().map_or(0, |p| p.index() + 1);
        let past_last = shared.last.as_ref().map_or(0, |l| l.index() + 1);
        let start = match range.start_bound() {
            Bound::Included(s) => *s,
            Bound::Excluded(s) => s + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(e) => e + 1,
            Bound::Excluded(e) => *e,
            Bound::Unbounded => u64::MAX,
        };
        (start.max(first), end.min(past_last))
    }

    /// How durable these entries must be before they are acknowledged.
    ///
    /// A membership change is fsynced in every mode. After a crash, the membership determines which replicas are asked
    /// for their logs, and a member that had forgotten its promotion to voter could not be elected. Appends that follow
    /// while that fsync is pending wait for one too, because openraft takes an append's callback to cover all earlier
    /// entries.
    fn need(&self, entries: &[WalEntry]) -> Need {
        let mut shared = self.shared.lock();
        if let Some(change) = entries.iter().rfind(|entry| entry.kind == codec::ENTRY_MEMBERS) {
            shared.members = Some(change.index);
        } else if shared.members.is_some() && self.wal.watermarks(self.group).synced >= shared.members {
            shared.members = None;
        }
        if shared.members.is_some() { Need::Synced } else { self.sync.need() }
    }

    async fn sync_vote(&self, vote: &Vote) -> io::Result<()> {
        let (tx, rx) = oneshot::channel::<Result<(), WalFailure>>();
        let done = Box::new(move |result| {
            // The receiver is gone only if this group is being dropped.
            let _gone = tx.send(result);
        });
        uncontained(|| self.wal.vote(self.group, codec::vote_bytes(vote), done));
        rx.await.map_err(|_| io::Error::other("the WAL stopped"))?.map_err(io::Error::other)
    }
}

/// The size of all payloads, including the cached ones, which may be evicted before they are read.
fn payload_bytes(Cached { entries, missing }: Cached) -> usize {
    entries.into_iter().map(|entry| entry.payload.len()).chain(missing.into_iter().map(|(_, bytes)| bytes)).sum()
}

/// Requests an fsync. False if it fails.
fn test_disk(wal: &Wal) -> impl Future<Output = bool> + use<> {
    let (tx, rx) = oneshot::channel();
    wal.test_disk(Box::new(move |result| {
        let _gone = tx.send(result.is_ok());
    }));
    async { rx.await == Ok(true) }
}

impl RaftLogReader<TypeConfig> for LogStore {
    /// openraft calls this only at start, to replay entries and to find memberships and terms.
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = self.bounds(&range);
        // A log need not start at index 0. Indexes before its first entry are skipped, which is not an error here.
        let first = self.wal.group(self.group).and_then(|g| g.first).map_or(start, LogIndex::get);
        self.read_with_placeholders(usize::MAX, (start.max(first), end)).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let (this, vote) = (&*self, self.shared.lock().vote);
        // A leader that was deposed during the read must not read its successor's entries, or a truncated range.
        this.read_to_send(|| (start, if this.shared.lock().vote == vote { end } else { start })).await
    }

    async fn leader_bounded_stream<RB>(
        &mut self,
        leader: openraft::alias::LeaderIdOf<TypeConfig>,
        range: RB,
    ) -> impl futures::Stream<Item = openraft::storage::LeaderBoundedStreamResult<TypeConfig>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        use openraft::errors::LeaderChanged;
        use openraft::storage::LeaderBoundedStreamError;
        // One bounded read: openraft asks again for the rest, so a lagging follower never loads its whole backlog.
        let this = &*self;
        let read = this.read_to_send(move || this.bounds(&range)).await;
        // Checked after the read, during which another leader may have replaced entries.
        let vote = self.shared.lock().vote;
        let items: Vec<_> = if vote.is_some_and(|v| v.is_committed() && *v.leader_id() == leader) {
            match read {
                Ok(entries) => entries.into_iter().map(Ok).collect(),
                Err(e) => vec![Err(LeaderBoundedStreamError::IoError(e))],
            }
        } else {
            vec![Err(LeaderBoundedStreamError::LeaderChanged(LeaderChanged::new(leader, vote)))]
        };
        futures::stream::iter(items)
    }

    /// Reads entries for the state machine in chunks, so that a long tail does not hold the WAL's lock for long.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl futures::Stream<Item = io::Result<Entry>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (start, end) = self.bounds(&range);
        let this = self.clone();
        futures::stream::unfold((start, Vec::new().into_iter()), move |(next, mut chunk)| {
            let this = this.clone();
            async move {
                if let Some(entry) = chunk.next() {
                    return Some((Ok(entry), (next, chunk)));
                }
                if next >= end {
                    return None;
                }
                match this.read_with_placeholders(READ_BYTES_MAX, (next, end)).await {
                    Ok(entries) => {
                        let Some(last) = entries.last() else {
                            return Some((Err(this.no_entry(next)), (end, Vec::new().into_iter())));
                        };
                        let after = from_log_id(&last.log_id()).index.get() + 1;
                        let mut chunk = entries.into_iter();
                        chunk.next().map(|first| (Ok(first), (after, chunk)))
                    }
                    Err(e) => Some((Err(e), (end, Vec::new().into_iter()))),
                }
            }
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let shared = self.shared.lock();
        Ok(LogState { last_purged_log_id: shared.purged, last_log_id: shared.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (term, candidate) = (vote.leader_id().term, vote.leader_id().voted_for);
        let syncing = self.vote_syncs.begin(term);
        let before = self.shared.lock().vote.replace(*vote).map_or(0, |before| before.leader_id().term);
        // If a corrupt tail takes this vote, the member skips terms from the one before it, and must get past this one.
        // So a long jump first stops one term short. No peer is told of that vote, and this one proves it fsynced.
        if term >= before + SKIPPED_TERMS / 2 {
            self.sync_vote(&Vote::new(term - 1, candidate)).await?;
        }
        self.sync_vote(vote).await?;
        drop(syncing);
        if let Some(since) = self.vote_syncs.long_pause_since() {
            let wal = self.wal.clone();
            tokio::spawn(self.vote_syncs.clone().end_pause_when_fast(since, move || test_disk(&wal)));
        }
        Ok(())
    }

    /// Not fsynced. If a crash loses the index, the member applies fewer entries at start and learns the rest from a
    /// leader.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(id) = committed {
            self.shared.lock().committed = Some(id);
            uncontained(|| self.wal.committed(self.group, from_log_id(&id)));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<WalEntry> = entries
            .into_iter()
            .map(|entry| {
                let pos = from_log_id(&entry.log_id());
                let (kind, payload): (u8, Bytes) = codec::entry_payload(&entry);
                WalEntry { index: pos.index, term: pos.term, kind, payload }
            })
            .collect();
        if let Some(last) = entries.last() {
            self.shared.lock().last = Some(to_log_id(LogPos { term: last.term, index: last.index }));
        }
        let need = self.need(&entries);
        let batch = AppendBatch {
            group: self.group,
            entries,
            need,
            done: Box::new(move |result| callback.io_completed(result.map_err(io::Error::other))),
        };
        uncontained(|| {
            let sideloads = (self.sideload)(&batch.entries, need);
            self.wal.append_sideloaded(batch, &sideloads);
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        {
            let mut shared = self.shared.lock();
            // Truncation never extends the log, and never moves its end below the purged entries.
            let (end, purged) = (shared.last, shared.purged);
            shared.last = last.min(end).max(purged);
            shared.members = shared.members.filter(|at| last.is_some_and(|last| at.get() <= last.index()));
        }
        let index = last.map_or(LogIndex::new(0), |id| LogIndex::new(id.index()));
        uncontained(|| self.wal.truncate_after(self.group, last.map(|_| index))).map_err(io::Error::other)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        // A restart replays the entries after `persisted`, so they must stay (I-4).
        let persisted = (self.persisted)();
        if upto.index() > persisted.get() {
            let (group, index) = (self.group, upto.index());
            let why = format!("the Raft log of group {group} cannot be purged to {index}: the store is at {persisted}");
            return Err(io::Error::other(why));
        }
        {
            let mut shared = self.shared.lock();
            shared.purged = Some(upto);
            if shared.last < Some(upto) {
                shared.last = Some(upto);
            }
        }
        uncontained(|| self.wal.purge(self.group, from_log_id(&upto))).map_err(io::Error::other)
    }
}
