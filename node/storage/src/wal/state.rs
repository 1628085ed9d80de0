//! The WAL's shared state: the queue, the watermarks, the groups and the segments.
//!
//! ```text
//!   enqueue          writer             sync             (positions in one queue of all groups)
//!      │  queue        │  unsynced       │
//!      ▼───────────────▼─────────────────▼
//!   enqueued    ≥    written      ≥    synced
//! ```
//!
//! This is plain data under one mutex. Nothing here does I/O or runs a callback: methods return the callbacks as a
//! [`Ready`], which the caller runs after unlocking.
//!
//! The *active* segment is the one that is written to. A record is *live* while its group needs it, and *pins* its
//! segment meanwhile. The *keeper* is the thread that prepares and retires segments (`keeper.rs`).

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::HashMap;
use headwater_core::ids::{GroupId, LogIndex, LogPosition, Term};
use headwater_core::memory::{Charge, Pool};

use super::Need;
use super::erasure::Erasure;
use super::failure::{Damage, WalFailure};
use super::index::{GroupLog, Lsn, Place, Slot};
use super::links::Links;
use super::options::WalOptions;
use super::record::{HEADER_LEN, Head, RecordType, padded};
use super::scan::LogEnd;
use super::segment::{LiveRefs, Prepared, Segment, SegmentSeq};
use super::sideload::Destination;
use crate::resources::{IDLE_TICKS, Resources};

/// Called with the outcome of a write or sync.
pub type Done = Box<dyn FnOnce(Result<(), WalFailure>) + Send>;
/// Called when the queue is below its bound again.
pub(crate) type CapacityCallback = Box<dyn FnOnce() + Send>;

/// Unsynced bytes that start an fsync although no caller asked for one. No record of the next segment is synced before
/// the last fsync of this one, so the threshold falls from the maximum to the minimum as the segment fills.
const UNSYNCED_BYTES_MAX: u64 = 8 << 20;
const UNSYNCED_BYTES_MIN: u64 = 128 << 10;

/// A record that waits for the writer.
pub(crate) struct Queued {
    pub(crate) lsn: Lsn,
    pub(crate) head: Head,
    pub(crate) payload: Bytes,
    /// Where the writer is to sideload the payload.
    pub(crate) destination: Option<Destination>,
}

impl Queued {
    pub(crate) fn padded_len(&self) -> usize {
        padded(HEADER_LEN + self.payload.len())
    }

    /// Its length when it was enqueued, which is before it became a reference.
    pub(crate) fn queued_len(&self) -> usize {
        let reference = self.head.reference(&self.payload);
        reference.map_or_else(|| self.padded_len(), |reference| padded(HEADER_LEN + reference.len as usize))
    }
}

/// A retired segment file that can be reused.
pub(crate) struct Spare {
    pub(crate) path: PathBuf,
}

/// A written payload that stays readable without the disk.
struct Cached {
    group: GroupId,
    index: LogIndex,
    lsn: Lsn,
    /// The tick (second) of [`Resources`] at which it was written.
    tick: u64,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) writes: u64,
    pub(crate) written_bytes: u64,
    pub(crate) sideloaded_bytes: u64,
    pub(crate) syncs: u64,
    pub(crate) syncing: Duration,
    pub(crate) rewritten_records: u64,
    pub(crate) overdue_appends: u64,
}

pub(crate) struct State {
    pub(crate) queue: VecDeque<Queued>,
    pub(crate) queued_bytes: usize,
    /// The queue should be written now. False while it holds only entries that were acknowledged from memory, which can
    /// wait for a larger batch.
    pub(crate) write_wanted: bool,
    pub(crate) enqueued: Lsn,
    pub(crate) written: Lsn,
    pub(crate) synced: Lsn,
    /// Callbacks that wait for `written`, in queue order. One that names a group waits for `synced` too, if that group
    /// is overdue by then (`interval.rs`).
    on_written: VecDeque<(Lsn, Option<GroupId>, Done)>,
    /// Callbacks that wait for `synced`. The ticket keeps those with the same LSN in call order.
    on_synced: BTreeMap<(Lsn, u64), Done>,
    synced_ticket: u64,
    on_capacity: Vec<CapacityCallback>,
    /// A sync is wanted up to here though no callback waits for it.
    pub(crate) sync_floor: Lsn,
    /// The writer waits until it is woken.
    pub(crate) writer_sleeps: bool,
    /// After a slow write, callers leave all writes to the writer thread until this time.
    pub(crate) write_here_from: Option<Instant>,
    /// By when the next sync must end for groups that sync on an interval.
    pub(crate) interval_deadline: Option<Instant>,
    /// The latest time to start that sync. Meaningless without a deadline.
    pub(crate) interval_start: Option<Instant>,
    /// That deadline for the records which the running sync covers.
    pub(crate) syncing_deadline: Option<Instant>,
    /// How many groups sync on an interval.
    interval_groups: usize,
    /// The groups that have an append which waits for an overdue fsync.
    pub(super) waiting_groups: Vec<GroupId>,
    pub(crate) groups: HashMap<GroupId, GroupLog>,
    dirty_committed: Vec<GroupId>,
    /// Oldest first, with contiguous numbers. The last one is active. Never empty once the WAL is open.
    pub(crate) segments: VecDeque<Segment>,
    /// Bytes of the last segment handed to the kernel.
    pub(crate) active_end: u64,
    /// Bytes of the last segment known to be synced; 0 while the one before it is not synced to its end.
    pub(crate) active_synced: u64,
    /// The highest `synced` offset in the header of a written record of the last segment. A scan after a crash can
    /// prove only this much to be synced, however far `active_synced` is.
    pub(crate) active_stated: u64,
    /// The next segment, if the keeper has it ready.
    pub(crate) prepared: Option<Prepared>,
    /// Why preparing failed. It stops the WAL only when the writer needs the segment and a retry fails too.
    pub(crate) prepare_error: Option<WalFailure>,
    /// The size that the next segment needs. More than usual if an oversized record waits for it.
    pub(crate) capacity_wanted: u64,
    pub(crate) spares: Vec<Spare>,
    pub(crate) failure: Option<WalFailure>,
    pub(crate) closing: bool,
    pub(crate) writer_done: bool,
    /// There may be housekeeping to do; kept here so that no wake-up is lost.
    pub(crate) keep_wanted: bool,
    /// A record that the keeper could not read. It copies no entry until that segment is retired.
    pub(crate) damage: Option<Damage>,
    pub(crate) counters: Counters,
    cache: VecDeque<Cached>,
    cached_bytes: usize,
    cached_count: usize,
    /// The segment before the active one, until it is synced to its end: its last record, and where that ends.
    pub(crate) unsynced_seal: Option<(Lsn, u64)>,
    /// Whether the format level allows records in the active segment meanwhile.
    pub(crate) may_write_past_seal: bool,
    /// Where the last sync ended.
    pub(crate) synced_end: Option<LogEnd>,
    /// The keeper copies no more records forward until its last copies, which end here, are written.
    pub(crate) rewriting_until: Lsn,
    pub(crate) erasure: Erasure,
    pub(crate) links: Links,
    options: WalOptions,
    pub(crate) resources: Arc<Resources>,
    queue_charge: Charge,
    cache_charge: Charge,
}

impl State {
    pub(crate) fn new(options: WalOptions) -> Self {
        let resources = Resources::standalone();
        Self {
            queue: VecDeque::new(),
            queued_bytes: 0,
            write_wanted: false,
            enqueued: Lsn(0),
            written: Lsn(0),
            synced: Lsn(0),
            on_written: VecDeque::new(),
            on_synced: BTreeMap::new(),
            synced_ticket: 0,
            on_capacity: Vec::new(),
            sync_floor: Lsn(0),
            writer_sleeps: false,
            write_here_from: None,
            interval_deadline: None,
            interval_start: None,
            syncing_deadline: None,
            interval_groups: 0,
            waiting_groups: Vec::new(),
            groups: HashMap::new(),
            dirty_committed: Vec::new(),
            segments: VecDeque::new(),
            active_end: 0,
            active_synced: 0,
            active_stated: 0,
            prepared: None,
            prepare_error: None,
            capacity_wanted: options.segment_bytes,
            spares: Vec::new(),
            failure: None,
            closing: false,
            writer_done: false,
            keep_wanted: true,
            damage: None,
            counters: Counters::default(),
            cache: VecDeque::new(),
            cached_bytes: 0,
            cached_count: 0,
            unsynced_seal: None,
            may_write_past_seal: false,
            synced_end: None,
            rewriting_until: Lsn(0),
            erasure: Erasure::default(),
            links: Links::default(),
            options,
            queue_charge: resources.budget.charge(Pool::WalQueue),
            cache_charge: resources.budget.charge(Pool::LogCache),
            resources,
        }
    }

    pub(crate) fn is_sync_awaited(&self) -> bool {
        !self.on_synced.is_empty()
    }

    pub(crate) fn attach(&mut self, resources: &Arc<Resources>) {
        self.queue_charge = resources.budget.charge(Pool::WalQueue);
        self.cache_charge = resources.budget.charge(Pool::LogCache);
        self.resources = Arc::clone(resources);
    }

    /// Evicts idle payloads and updates the memory budget. The WAL is alone in its pools, so only metrics read these
    /// charges.
    pub(crate) fn release_idle(&mut self) {
        self.evict(self.resources.now().saturating_sub(IDLE_TICKS));
        self.cache.shrink_to(4 * self.cache.len());
        self.queue_charge.set(self.queued_bytes);
        self.cache_charge.set(self.cached_bytes);
    }

    pub(crate) fn queue_bytes_max(&self) -> usize {
        self.options.queue_bytes_max.min(self.resources.budget.capacity(Pool::WalQueue))
    }

    /// Why new records are rejected, if they are.
    pub(crate) fn refusal(&self) -> Option<WalFailure> {
        if self.closing && self.failure.is_none() {
            return Some(WalFailure::ShutDown);
        }
        self.failure.clone()
    }

    pub(crate) fn group(&mut self, group: GroupId) -> &mut GroupLog {
        self.groups.entry(group).or_default()
    }

    pub(crate) fn set_interval(&mut self, group: GroupId, interval: Option<Duration>) {
        let before = std::mem::replace(&mut self.group(group).interval, interval);
        self.interval_groups = self.interval_groups + usize::from(interval.is_some()) - usize::from(before.is_some());
    }

    pub(crate) fn has_interval_groups(&self) -> bool {
        self.interval_groups > 0
    }

    /// Puts a record into the queue.
    pub(crate) fn enqueue(&mut self, head: Head, payload: Bytes) -> Lsn {
        self.enqueued = Lsn(self.enqueued.0 + 1);
        let lsn = self.enqueued;
        let queued = Queued { lsn, head, payload, destination: None };
        self.queued_bytes += queued.padded_len();
        self.queue.push_back(queued);
        self.write_wanted = true;
        if let Some(log) = self.groups.get_mut(&head.group) {
            log.newest = lsn;
        }
        lsn
    }

    /// Checks that `first` is the group's next index.
    pub(crate) fn check_order(&self, group: GroupId, first: LogIndex) -> Result<(), WalFailure> {
        let expected = self.groups.get(&group).and_then(GroupLog::expected_next);
        match expected {
            Some(expected) if expected != first => Err(WalFailure::OutOfOrder { group, expected, found: first }),
            _ => Ok(()),
        }
    }

    pub(crate) fn append(&mut self, group: GroupId, index: LogIndex, term: Term, kind: u8, payload: Bytes) -> Lsn {
        self.groups.entry(group).or_default();
        let head = Head { record: RecordType::Append, rewritten: false, kind, group, term, index: Some(index) };
        let lsn = self.enqueue(head, payload.clone());
        let len = payload.len() as u32;
        let slot = Slot { term, kind, len, lsn, place: None, sideloaded: None, payload: Some(payload) };
        self.group(group).push(index, slot);
        lsn
    }

    pub(crate) fn vote(&mut self, group: GroupId, vote: Bytes) -> Lsn {
        self.groups.entry(group).or_default();
        let lsn = self.enqueue(Head::plain(RecordType::Vote, group), vote.clone());
        let log = self.group(group);
        log.vote = Some(vote);
        log.vote_record.lsn = lsn;
        lsn
    }

    pub(crate) fn truncate_after(&mut self, group: GroupId, index: Option<LogIndex>) -> Lsn {
        self.groups.entry(group).or_default();
        let lsn = self.enqueue(Head { index, ..Head::plain(RecordType::TruncateAfter, group) }, Bytes::new());
        let gone = self.group(group).truncate_after(index);
        self.release_slots(group, &gone, lsn);
        lsn
    }

    pub(crate) fn purge(&mut self, group: GroupId, upto: LogPosition) -> Lsn {
        let log = self.groups.entry(group).or_default();
        if log.purged.is_some_and(|purged| purged.index >= upto.index) {
            return log.purge_record.lsn;
        }
        let head = Head { index: Some(upto.index), term: upto.term, ..Head::plain(RecordType::PurgeUpto, group) };
        let lsn = self.enqueue(head, Bytes::new());
        let log = self.group(group);
        log.purged = Some(upto);
        log.purge_record.lsn = lsn;
        let gone = log.purge(upto.index);
        self.release_slots(group, &gone, lsn);
        lsn
    }

    /// Remembers a committed index for the next write.
    pub(crate) fn committed(&mut self, group: GroupId, committed: LogPosition) {
        let log = self.groups.entry(group).or_default();
        log.committed = Some(committed);
        self.dirty(group);
    }

    fn dirty(&mut self, group: GroupId) {
        if let Some(log) = self.groups.get_mut(&group)
            && !std::mem::replace(&mut log.committed_dirty, true)
        {
            self.dirty_committed.push(group);
        }
    }

    pub(crate) fn has_dirty_committed(&self) -> bool {
        !self.dirty_committed.is_empty()
    }

    /// Bytes that the remembered committed indexes will take.
    pub(crate) fn committed_bytes(&self) -> usize {
        self.dirty_committed.len() * padded(HEADER_LEN)
    }

    /// Enqueues a record for each commit index that has changed.
    pub(crate) fn enqueue_committed(&mut self) {
        for group in std::mem::take(&mut self.dirty_committed) {
            let Some(log) = self.groups.get_mut(&group) else {
                continue;
            };
            log.committed_dirty = false;
            let Some(committed) = log.committed else {
                continue;
            };
            let head = Head {
                index: Some(committed.index),
                term: committed.term,
                ..Head::plain(RecordType::Committed, group)
            };
            self.enqueue(head, Bytes::new());
        }
    }

    pub(crate) fn drop_group(&mut self, group: GroupId) -> Lsn {
        let lsn = self.enqueue(Head::plain(RecordType::GroupDrop, group), Bytes::new());
        self.erasure.group_dropped(group);
        self.links.release_group(group, lsn);
        if let Some(mut log) = self.groups.remove(&group) {
            self.interval_groups -= usize::from(log.interval.is_some());
            let gone = log.truncate_after(None);
            self.release_slots(group, &gone, lsn);
            for segment in [log.vote_record.segment, log.purge_record.segment] {
                self.release_state(group, segment, lsn);
            }
        }
        lsn
    }

    /// The position in `segments` of the segment of a live record.
    fn position_of(&self, seq: SegmentSeq) -> usize {
        let nth = self.segments.front().and_then(|oldest| seq.get().checked_sub(oldest.header.seq.get()));
        let nth = nth.and_then(|nth| usize::try_from(nth).ok()).filter(|nth| *nth < self.segments.len());
        nth.expect("the segment of a live record is not retired")
    }

    fn segment_mut(&mut self, seq: SegmentSeq) -> &mut Segment {
        let nth = self.position_of(seq);
        &mut self.segments[nth]
    }

    /// The segment of a live record.
    pub(crate) fn segment(&self, seq: SegmentSeq) -> &Segment {
        &self.segments[self.position_of(seq)]
    }

    fn release_slots(&mut self, group: GroupId, slots: &[Slot], by: Lsn) {
        for slot in slots {
            let Some(place) = slot.place else { continue };
            if slot.payload.is_some() {
                self.cached_bytes -= slot.len as usize;
                self.cached_count -= 1;
            }
            self.segment_mut(place.segment).release(group, entry_refs(slot.len), by.0);
            if let Some(at) = slot.sideloaded {
                self.links.release_entry(at.link, by);
            }
        }
    }

    fn release_state(&mut self, group: GroupId, segment: Option<SegmentSeq>, by: Lsn) {
        if let Some(segment) = segment {
            self.segment_mut(segment).release(group, LiveRefs { states: 1, ..LiveRefs::default() }, by.0);
        }
    }

    /// Records the location of a record that was just written, and updates which segments its group pins. A record that
    /// was removed or replaced while it was queued pins nothing.
    pub(crate) fn place(&mut self, queued: &Queued, place: Place) {
        let Queued { lsn, head, .. } = *queued;
        let group = head.group;
        match (head.record, self.groups.get_mut(&group)) {
            (RecordType::Append | RecordType::Reference, _) => self.place_entry(queued, place),
            (RecordType::Vote | RecordType::PurgeUpto, Some(log)) => {
                let record = if head.record == RecordType::Vote { &mut log.vote_record } else { &mut log.purge_record };
                if record.lsn != lsn {
                    return;
                }
                let old = record.segment.replace(place.segment);
                self.release_state(group, old, lsn);
                self.segment_mut(place.segment).retain(group, LiveRefs { states: 1, ..LiveRefs::default() });
            }
            (RecordType::Committed, Some(log)) => log.committed_segment = Some(place.segment),
            (_, None) | (RecordType::TruncateAfter | RecordType::GroupDrop | RecordType::Mark | RecordType::End, _) => {
            }
        }
    }

    fn place_entry(&mut self, Queued { lsn, head, payload, .. }: &Queued, place: Place) {
        let (group, reference) = (head.group, head.reference(payload));
        let slot = self.groups.get_mut(&group).zip(head.index).and_then(|(log, index)| log.slot_mut(index));
        // A rewritten record is a copy of a written entry. It has its own LSN, so the term identifies the entry.
        let slot = slot.filter(|slot| match head.rewritten {
            true => slot.term == head.term && slot.place.is_some(),
            false => slot.lsn == *lsn,
        });
        if let Some(reference) = reference {
            self.counters.sideloaded_bytes += u64::from(reference.len);
            self.links.note_written(reference.at.link, reference.len);
            match head.index.filter(|_| slot.is_some()) {
                Some(index) => self.links.retain_entry(reference.at.link, index),
                // The record that removed the entry is somewhere in the queue.
                None => self.links.hold(reference.at.link, self.enqueued),
            }
        }
        let Some(slot) = slot else { return };
        let (old, len) = (slot.place.replace(place), slot.len);
        // The original's segment and link are released, but are not removed before the copy is synced.
        if let Some(at) = std::mem::replace(&mut slot.sideloaded, reference.map(|reference| reference.at)) {
            self.links.release_entry(at.link, *lsn);
        }
        if let Some(old) = old {
            self.segment_mut(old.segment).release(group, entry_refs(len), lsn.0);
        }
        self.segment_mut(place.segment).retain(group, entry_refs(len));
        if old.is_none() {
            self.cache(group, head.index.unwrap_or_default(), *lsn, len as usize);
        }
    }

    /// Counts a payload as cached, and evicts the oldest ones if the cache is full.
    fn cache(&mut self, group: GroupId, index: LogIndex, lsn: Lsn, len: usize) {
        let held = self.groups.get(&group).and_then(|log| log.slot(index)).is_some_and(|slot| slot.payload.is_some());
        if !held {
            return;
        }
        self.cached_bytes += len;
        self.cached_count += 1;
        self.cache.push_back(Cached { group, index, lsn, tick: self.resources.now() });
        self.evict(0);
    }

    /// Evicts the payloads that exceed the cache or were written before the tick `idle_before`.
    fn evict(&mut self, idle_before: u64) {
        let bytes_max = self.options.cache_bytes_max.min(self.resources.budget.capacity(Pool::LogCache));
        while self.cached_bytes > bytes_max || self.front_is_stale(idle_before) {
            let Some(oldest) = self.cache.pop_front() else {
                break;
            };
            let slot = self.groups.get_mut(&oldest.group).and_then(|log| log.slot_mut(oldest.index));
            if let Some(slot) = slot.filter(|slot| slot.lsn == oldest.lsn) {
                assert!(slot.place.is_some(), "a payload leaves memory only after it is written");
                slot.payload = None;
                self.cached_bytes -= slot.len as usize;
                self.cached_count -= 1;
            }
        }
        // Eviction stops at a valid front entry, so purged entries can pile up after one of an idle group.
        if self.cache.len() > 1024 && self.cache.len() > 2 * self.cached_count {
            let groups = &self.groups;
            self.cache.retain(|cached| is_cached(groups, cached));
        }
    }

    fn front_is_stale(&self, idle_before: u64) -> bool {
        self.cache.front().is_some_and(|cached| cached.tick < idle_before || !is_cached(&self.groups, cached))
    }

    /// Records that everything up to `upto` is written. `now` is the time, if the caller has read it.
    pub(crate) fn note_written(&mut self, upto: Lsn, bytes: usize, mut now: Option<Instant>) -> Ready {
        assert!(self.written < upto && upto <= self.enqueued, "written moves forward, and never past enqueued");
        self.written = upto;
        self.queued_bytes = self.queued_bytes.saturating_sub(bytes);
        let mut ready = Ready::default();
        while let Some((lsn, group, done)) = self.on_written.pop_front_if(|(lsn, ..)| *lsn <= upto) {
            if group.is_some_and(|group| self.overdue(group, *now.get_or_insert_with(Instant::now)).is_some()) {
                self.note_overdue_append(group, lsn);
                self.when_synced(lsn, done);
            } else {
                ready.ok.push(done);
            }
        }
        if !self.on_capacity.is_empty() && self.has_capacity() {
            ready.unblocked = std::mem::take(&mut self.on_capacity);
        }
        ready
    }

    /// Records that everything up to `upto` is synced.
    pub(crate) fn note_synced(&mut self, upto: Lsn) -> Ready {
        assert!(upto <= self.written, "only written records are reported as synced");
        self.synced = self.synced.max(upto);
        self.end_sync_waits();
        let later = self.on_synced.split_off(&(Lsn(self.synced.0 + 1), 0));
        let now = std::mem::replace(&mut self.on_synced, later);
        Ready { ok: now.into_values().collect(), ..Ready::default() }
    }

    /// Whether the sync thread has a reason to sync now.
    pub(crate) fn wants_sync(&self) -> bool {
        if self.failure.is_some() {
            return false;
        }
        if self.unsynced_seal.is_some() {
            return true;
        }
        if self.written <= self.synced {
            return false;
        }
        let free = self.active().map_or(0, |active| active.capacity.saturating_sub(self.active_end));
        if self.active_end - self.active_synced >= free.clamp(UNSYNCED_BYTES_MIN, UNSYNCED_BYTES_MAX)
            || self.links.unsynced_bytes >= UNSYNCED_BYTES_MAX
        {
            return true;
        }
        let waits = self.on_synced.keys().next().is_some_and(|(lsn, _)| *lsn <= self.written);
        waits || (self.sync_floor > self.synced && self.sync_floor <= self.written)
    }

    /// Whether an idle writer has a sync to state: of all records, or of the previous segment.
    pub(crate) fn needs_mark(&self) -> bool {
        self.active_synced > self.active_stated && (self.active_end == self.active_synced || self.active_stated == 0)
    }

    pub(super) fn has_reached(&self, lsn: Lsn, need: Need) -> bool {
        lsn <= if need == Need::Synced { self.synced } else { self.written }
    }

    pub(crate) fn when_written(&mut self, lsn: Lsn, unless_overdue: Option<GroupId>, done: Done) {
        self.on_written.push_back((lsn, unless_overdue, done));
    }

    pub(crate) fn when_synced(&mut self, lsn: Lsn, done: Done) {
        self.synced_ticket += 1;
        self.on_synced.insert((lsn, self.synced_ticket), done);
    }

    pub(crate) fn when_capacity(&mut self, callback: CapacityCallback) {
        self.on_capacity.push(callback);
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.queued_bytes < self.queue_bytes_max()
    }

    /// Stops the WAL and fails every waiting callback. Only the first failure is kept.
    pub(crate) fn fail(&mut self, failure: WalFailure) -> Ready {
        let first = self.failure.is_none();
        let failure = self.failure.get_or_insert(failure).clone();
        self.queue.clear();
        self.queued_bytes = 0;
        let mut err: Vec<Done> = self.on_written.drain(..).map(|(.., done)| done).collect();
        err.extend(std::mem::take(&mut self.on_synced).into_values());
        let unblocked = std::mem::take(&mut self.on_capacity);
        let report = if first { self.options.on_failure.clone() } else { None };
        Ready { ok: Vec::new(), err, unblocked, failure: Some(failure), report }
    }

    /// Whether the oldest segment has no live records, and both it and the records that made them obsolete are synced.
    pub(crate) fn oldest_is_dead(&self) -> bool {
        self.segments.len() > 1 + usize::from(self.unsynced_seal.is_some())
            && self
                .segments
                .front()
                .is_some_and(|oldest| oldest.live.is_empty() && Lsn(oldest.obsoleted_by) <= self.synced)
    }

    /// Removes the oldest segment if it is dead. The commit indexes that it held are repeated in the next write.
    pub(crate) fn retire_oldest(&mut self) -> Option<Segment> {
        if !self.oldest_is_dead() {
            return None;
        }
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        let oldest = self.segments.pop_front()?;
        let lost: Vec<GroupId> = self
            .groups
            .iter()
            .filter(|(_, log)| log.committed_segment == Some(oldest.header.seq))
            .map(|(group, _)| *group)
            .collect();
        for group in lost {
            self.group(group).committed_segment = None;
            self.dirty(group);
        }
        Some(oldest)
    }

    /// Checks the pins, which decide when a segment is retired, against the index. It reads no entries.
    fn check_invariants(&self) {
        for (group, log) in &self.groups {
            let pins = || self.segments.iter().filter_map(|segment| segment.live.get(group));
            debug_assert_eq!(
                pins().map(|live| live.entries).sum::<u64>(),
                log.count_reached(self.written) as u64,
                "each written entry of group {group} pins one segment"
            );
            debug_assert_eq!(
                pins().map(|live| live.states).sum::<u32>(),
                u32::from(log.vote_record.segment.is_some()) + u32::from(log.purge_record.segment.is_some()),
                "the vote and the purge marker of group {group} pin one segment each"
            );
        }
    }

    pub(crate) fn active(&self) -> Option<&Segment> {
        self.segments.back()
    }

    pub(crate) fn is_active(&self, seq: SegmentSeq) -> bool {
        self.active().is_some_and(|active| active.header.seq == seq)
    }
}

fn is_cached(groups: &HashMap<GroupId, GroupLog>, cached: &Cached) -> bool {
    groups
        .get(&cached.group)
        .and_then(|log| log.slot(cached.index))
        .is_some_and(|slot| slot.lsn == cached.lsn && slot.payload.is_some())
}

/// What an entry with this payload length holds of its segment. A sideloaded one counts in full, because moving it to
/// another segment copies the payload.
pub(crate) fn entry_refs(payload_len: u32) -> LiveRefs {
    LiveRefs { entries: 1, entry_bytes: padded(HEADER_LEN + payload_len as usize) as u64, states: 0 }
}

/// Callbacks to run after unlocking.
#[derive(Default)]
pub(crate) struct Ready {
    pub(crate) ok: Vec<Done>,
    pub(crate) err: Vec<Done>,
    /// Callers that waited for the queue to fall below its bound.
    pub(crate) unblocked: Vec<CapacityCallback>,
    pub(crate) failure: Option<WalFailure>,
    pub(crate) report: Option<super::options::FailureCallback>,
}

impl Ready {
    pub(crate) fn run(self) {
        let Self { ok, err, unblocked, failure, report } = self;
        for done in ok {
            done(Ok(()));
        }
        if let Some(failure) = failure {
            if let Some(report) = report {
                report(&failure);
            }
            for done in err {
                done(Err(failure.clone()));
            }
        }
        for callback in unblocked {
            callback();
        }
    }
}
