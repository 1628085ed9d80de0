//! Removes every copy of a group's old entries from the WAL's files.
//!
//! A secure delete needs this, because purged entries stay readable in their segments, and in recycled files that no
//! index describes. A *round* of erasure therefore has the groups purge their entries, and then replaces all files: the
//! writer moves to a new segment, live records are copied there, and the old files are deleted. The keeper thread runs
//! every step.
//!
//! The file `erased` says that a round is due before the round starts, and lists a request as done only after the old
//! files are deleted. So after a crash the round starts over. Times are in *ticks*, which are seconds.
//! `blocks/erasure.rs` removes the copies in a stream's blocks.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use headwater_core::ids::{GroupId, LogIndex};
use serde::{Deserialize, Serialize};

use super::index::Lsn;
use super::record::{Head, RecordType};
use super::segment::SegmentSeq;
use super::shared::Shared;
use super::state::State;
use super::{PinnedGroup, Wal};
use crate::disk::{Disk, publish, read_file};
use crate::envelope::FileError;
use crate::resources::ERASURE_TICKS;
use crate::signed_json;

pub(crate) const FILE: &str = "erased";
const PREFIX: &str = "headwater-erased 1 ";
/// Followers have this long to receive the entries before they are purged.
pub(super) const GRACE_TICKS: u64 = 10;
/// The free space that a round needs, in segments: two new segments, a compacted block, and the streams' writes
/// meanwhile.
const FREE_SEGMENTS_MIN: u64 = 4;
/// Stands for dropped groups, which have nothing left to purge or to record.
const DROPPED: GroupId = GroupId::new(u64::MAX);
/// A group that takes longer to purge is left to the next round, so that it does not delay the others.
const PURGE_TICKS: u64 = 20;

/// For each group, the index up to which its entries are erased.
type Requests = BTreeMap<GroupId, LogIndex>;

/// The content of [`FILE`]. Replicas repeat their requests at every start, so an outdated file costs one more round.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Record {
    /// A round is due, even if the group that asked for it has been dropped since.
    pub(crate) pending: bool,
    /// The requests that are done.
    pub(crate) erased: Requests,
}

impl Record {
    pub(crate) fn decode(path: &Path, bytes: &[u8]) -> Result<Self, FileError> {
        signed_json::decode(PREFIX, "a record of erasures, version 1", path, bytes)
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    /// Followers may still fetch the entries, until this tick.
    Grace(u64),
    /// The groups purge their entries, until this tick at the latest.
    Purging(u64),
    /// The writer drains the queue, which may hold copies of the entries up to this position.
    Draining(Lsn),
    /// Segments up to this one are deleted.
    Replacing(SegmentSeq),
}

#[derive(Default)]
pub(crate) struct Erasure {
    record: Record,
    /// Requests for a later round.
    waiting: Requests,
    /// The requests of the current round.
    round: Requests,
    phase: Phase,
    /// The earliest tick of the next round.
    next_round: u64,
}

impl Erasure {
    /// Reads [`FILE`]. If it is unreadable, a round may have been due, so one is run.
    pub(super) fn load(disk: &dyn Disk, dir: &Path) -> Self {
        let path = dir.join(FILE);
        let record = match read_file(disk, &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Record::default()),
            read => read.ok().and_then(|bytes| Record::decode(&path, &bytes).ok()),
        };
        Self { record: record.unwrap_or(Record { pending: true, erased: Requests::new() }), ..Self::default() }
    }

    pub(super) fn is_pending(&self) -> bool {
        self.record.pending || !self.waiting.is_empty()
    }

    pub(super) fn is_in_round(&self) -> bool {
        self.phase != Phase::Idle
    }

    pub(super) fn is_replacing(&self) -> bool {
        matches!(self.phase, Phase::Replacing(_))
    }

    /// Whether this segment's file must be deleted rather than recycled.
    pub(super) fn deletes(&self, segment: SegmentSeq) -> bool {
        matches!(self.phase, Phase::Replacing(last) if segment <= last)
    }

    pub(super) fn group_dropped(&mut self, group: GroupId) {
        self.record.erased.remove(&group);
        for requests in [&mut self.waiting, &mut self.round] {
            if let Some(upto) = requests.remove(&group) {
                requests.insert(DROPPED, upto);
            }
        }
    }
}

impl State {
    fn holds(&self, group: GroupId, upto: LogIndex) -> bool {
        self.groups.get(&group).and_then(|log| log.first()).is_some_and(|first| first <= upto)
    }

    /// The groups that have yet to purge their entries in this round.
    pub(super) fn unpurged(&self) -> impl Iterator<Item = PinnedGroup> {
        let segment = self.segments.front().map_or(SegmentSeq::FIRST, |oldest| oldest.header.seq);
        let is_purging = matches!(self.erasure.phase, Phase::Purging(_));
        let held = self.erasure.round.iter().filter(move |(group, upto)| is_purging && self.holds(**group, **upto));
        held.map(move |(&group, &upto)| PinnedGroup { group, bytes: 0, segment, release_index: Some(upto) })
    }

    fn deletes_active(&self) -> bool {
        self.active().is_some_and(|active| self.erasure.deletes(active.header.seq))
    }

    /// Whether the next write *rolls*: ends the active segment, although it is not full, and starts the next. That one
    /// must already be prepared, because a failed roll stops the WAL, and the previous one synced, or the writer would
    /// wait for that.
    pub(super) fn rolls_early(&self) -> bool {
        self.deletes_active() && self.prepared.is_some() && self.unsynced_seal.is_none()
    }

    /// Whether all live records of the oldest segment are copied forward, however many they are.
    pub(super) fn evacuates_oldest(&self) -> bool {
        !self.deletes_active() && self.segments.front().is_some_and(|oldest| self.erasure.deletes(oldest.header.seq))
    }

    /// Called once a second. Returns whether the keeper may have work.
    pub(super) fn tick_erasure(&mut self) -> bool {
        if self.deletes_active() {
            // Otherwise only a full segment would cause another attempt.
            self.prepare_error = None;
        }
        if self.erasure.is_replacing() && self.resources.now().is_multiple_of(PURGE_TICKS) {
            // Retry the copy that failed: the read may work now, or the entry may have been purged.
            self.damage = None;
        }
        self.erasure.is_pending()
    }

    /// Defers the groups that have not purged in time to the next round, and continues with the others.
    fn end_purging(&mut self) {
        let late: Vec<GroupId> = self.unpurged().map(|pinned| pinned.group).collect();
        let Erasure { round, waiting, phase, next_round, .. } = &mut self.erasure;
        for (group, upto) in late.iter().filter_map(|group| round.remove_entry(group)) {
            waiting.entry(group).or_insert(upto);
        }
        if round.is_empty() && !late.is_empty() {
            // Nothing was copied, so the next attempt need not wait.
            (*phase, *next_round) = (Phase::Idle, 0);
        } else {
            *phase = Phase::Draining(self.enqueued);
        }
    }
}

impl Shared {
    /// Advances a round of erasure. Returns whether it did.
    pub(super) fn erasure_step(&self) -> bool {
        let mut state = self.state.lock();
        if !state.erasure.is_pending() || state.refusal().is_some() {
            return false;
        }
        let now = state.resources.now();
        match state.erasure.phase {
            Phase::Idle if !state.erasure.record.pending => {
                drop(state);
                self.save_erasures();
            }
            Phase::Idle if now >= state.erasure.next_round => {
                let erasure = &mut state.erasure;
                erasure.round = std::mem::take(&mut erasure.waiting);
                (erasure.phase, erasure.next_round) = (Phase::Grace(now + GRACE_TICKS), now + ERASURE_TICKS);
            }
            Phase::Grace(until) if now >= until => {
                // Other groups join the round, such as those that were still opening at its start.
                let Erasure { round, waiting, phase, .. } = &mut state.erasure;
                waiting.retain(|group, upto| *round.entry(*group).or_insert(*upto) != *upto);
                *phase = Phase::Purging(now + PURGE_TICKS);
            }
            Phase::Purging(until) if now >= until || state.unpurged().next().is_none() => state.end_purging(),
            Phase::Draining(queued) if state.written >= queued => {
                drop(state);
                return self.begin_replacing();
            }
            Phase::Replacing(_) if state.rolls_early() && state.written == state.enqueued => {
                // An idle writer needs something to write.
                state.enqueue(Head::plain(RecordType::Mark, GroupId::new(0)), Bytes::new());
                self.work.notify_one();
            }
            Phase::Replacing(last) if state.segments.front().is_some_and(|oldest| oldest.header.seq > last) => {
                let Erasure { record, round, phase, .. } = &mut state.erasure;
                round.remove(&DROPPED);
                record.erased.append(round);
                *phase = Phase::Idle;
                // The deleted segments held the commit indexes of idle groups.
                state.enqueue_committed();
                self.work.notify_one();
                drop(state);
                self.save_erasures();
            }
            _ => return false,
        }
        true
    }

    /// Deletes the spare files, which are retired segments, one in each step, and then starts [`Phase::Replacing`].
    /// After an error, or without enough free space, the next tick tries again.
    fn begin_replacing(&self) -> bool {
        let needed = FREE_SEGMENTS_MIN.saturating_sub(self.state.lock().spares.len() as u64);
        if self.disk.available_bytes(&self.dir).is_ok_and(|free| free < needed * self.options.segment_bytes) {
            return false;
        }
        let mut state = self.state.lock();
        let Some(spare) = state.spares.pop() else {
            let Some(active) = state.active() else { return false };
            // The prepared segment may be a recycled file too.
            state.erasure.phase = Phase::Replacing(active.header.seq.next());
            return true;
        };
        drop(state);
        let is_left = self.disk.remove(&spare.path).is_err_and(|error| error.kind() != io::ErrorKind::NotFound);
        if is_left {
            self.state.lock().spares.push(spare);
        }
        !is_left
    }

    /// Saves [`FILE`]. Must be called only between rounds.
    fn save_erasures(&self) {
        let mut state = self.state.lock();
        state.erasure.record.pending = !state.erasure.waiting.is_empty();
        let bytes = signed_json::encode(PREFIX, &state.erasure.record);
        drop(state);
        let _requests_are_repeated = publish(&*self.disk, &self.dir.join(FILE), &bytes);
    }
}

impl Wal {
    /// Removes the bytes of the group's entries up to `upto` from every file, in the background. The group appears in
    /// [`pinned_groups`](Self::pinned_groups) when it is to purge them. Repeating the last request has no effect.
    pub fn erase(&self, group: GroupId, upto: LogIndex) {
        let mut state = self.shared.state.lock();
        let Erasure { record, waiting, round, .. } = &mut state.erasure;
        if [&record.erased, &*round].iter().all(|requests| requests.get(&group) != Some(&upto))
            && waiting.insert(group, upto).is_none()
        {
            self.shared.nudge_keeper(&mut state);
        }
    }

    /// Whether a file may still hold entries that were [erased](Self::erase).
    #[must_use]
    pub fn is_erasing(&self) -> bool {
        self.shared.state.lock().erasure.is_pending()
    }
}
