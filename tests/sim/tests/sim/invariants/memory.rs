//! The audit of an in-memory stream, which has more than one history.
//!
//! It gets a new group when most of its replicas have restarted, and may then lack a suffix. When all have restarted,
//! it begins again with a new `created`. Neither may cost it a message that a running member holds (I-16).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use headwater_admin::wire::{Loss, LossKind};
use headwater_core::catalog::StreamEntry;
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::{GroupId, RaftNodeId, Timestamp};
use headwater_core::stream::StreamState;
use headwater_replica::ReplicaSpec;

use super::history::Fingerprint;
use crate::journal::Journal;

/// A loss must be reported within this time after a lost sequence is used again.
const REPORTED_MS: u64 = 2000;

/// What a running process has of the stream.
#[derive(Clone, Copy, Debug)]
struct Held {
    raft_id: RaftNodeId,
    is_replicated: bool,
    created: Timestamp,
    applied: u64,
    /// 0 if it has no message.
    last_seq: u64,
}

impl Held {
    fn of(spec: &ReplicaSpec, state: &StreamState) -> Self {
        Self {
            raft_id: spec.raft_id,
            is_replicated: spec.is_replicated,
            created: state.created(),
            applied: state.applied().index.get(),
            last_seq: if state.messages() == 0 { 0 } else { state.last_seq().get() },
        }
    }
}

/// A message that a replica has applied.
#[derive(Clone, Copy, Debug)]
struct Stored {
    host: usize,
    group: GroupId,
    created: Timestamp,
    seq: u64,
    crc: u32,
}

/// One log. An R1 stream keeps its group when it begins again, so its key also has its `created`.
type LogKey = (GroupId, Option<Timestamp>);

fn log_key(spec: &ReplicaSpec, state: &StreamState) -> LogKey {
    (spec.group, (!spec.is_replicated).then_some(state.created()))
}

#[derive(Default)]
pub(crate) struct MemoryAudit {
    /// Each entry's result, with the stream's `created`.
    logs: BTreeMap<LogKey, BTreeMap<u64, (Fingerprint, Timestamp)>>,
    /// What the newest group has stored, by `created` and sequence.
    messages: BTreeMap<(Timestamp, u64), Stored>,
    /// The sequence and checksum of every message, including those that are gone.
    ever_stored: BTreeSet<(u64, u32)>,
    held: BTreeMap<usize, Held>,
    /// The members that lost entries with their process.
    ended: BTreeSet<RaftNodeId>,
    /// The groups that were continued without a quorum, each with the last sequence that a survivor held.
    regrouped: BTreeMap<GroupId, u64>,
    /// The lowest sequence that a replica has reported as lost, by `created`.
    reported: BTreeMap<Timestamp, u64>,
    /// A message that took the sequence of a lost one which no replica has reported yet, and when it did.
    unreported: Option<(Stored, u64)>,
}

impl MemoryAudit {
    /// A member never returns under its id after a restart (I-9), and an R1 stream loses nothing without a restart.
    pub(crate) fn opened(&mut self, host: usize, spec: &ReplicaSpec, state: &StreamState) -> Result<()> {
        let now = Held::of(spec, state);
        let before = self.held.insert(host, now);
        if spec.is_replicated {
            ensure!(!self.ended.contains(&spec.raft_id), "member {} runs again without its entries", spec.raft_id);
        } else if let Some(before) = before {
            let is_kept = before.last_seq == 0 || (now.created == before.created && now.last_seq >= before.last_seq);
            ensure!(is_kept, "without a restart, {before:?} has become {now:?}");
            self.logs.entry(log_key(spec, state)).or_default().retain(|index, _| *index <= now.applied);
        }
        Ok(())
    }

    /// I-10: an index holds the same entry, with the same result, on every replica of a group.
    pub(crate) fn applied(
        &mut self,
        host: usize,
        spec: &ReplicaSpec,
        frame: &[u8],
        state: &StreamState,
        journal: &Journal,
    ) -> Result<()> {
        let (index, created) = (state.applied().index.get(), state.created());
        journal.trace(spec.raft_id.get() ^ index ^ state.digest());
        self.sampled(host, spec, state);
        let new = (Fingerprint::of(frame, state), created);
        if let Some(known) = self.logs.entry(log_key(spec, state)).or_default().insert(index, new) {
            ensure!(known == new, "entry {index} of group {} is {new:?}, and was {known:?}", spec.group);
            return Ok(());
        }
        if frame.is_empty() {
            return Ok(());
        }
        let frame = Frame::parse(Bytes::copy_from_slice(frame))?;
        let header = frame.header();
        if header.kind == FrameKind::Messages && state.last_effective() == (header.term, header.ordinal) {
            for i in 0..header.count {
                let record = frame.owned_record(i).context("a record does not decode")?;
                let (seq, crc) = (record.seq().get(), crc32c::crc32c(record.payload()));
                self.store(Stored { host, group: spec.group, created, seq, crc }, journal.now_ms())?;
            }
        }
        Ok(())
    }

    /// Under one `created`, a sequence is used again only in a later group, and only if no survivor had its message.
    fn store(&mut self, new: Stored, now_ms: u64) -> Result<()> {
        self.ever_stored.insert((new.seq, new.crc));
        let known = self.messages.entry((new.created, new.seq)).or_insert(new);
        // A member of a former group may still be applying what that group committed.
        let (earlier, later) = if known.group <= new.group { (*known, new) } else { (new, *known) };
        *known = later;
        if earlier.crc == later.crc {
            return Ok(());
        }
        let mut survived = self.regrouped.range(earlier.group..later.group).map(|(_, last_seq)| *last_seq);
        ensure!(
            survived.any(|last_seq| last_seq < new.seq),
            "{later:?} replaces {earlier:?}; the survivors of each group had the messages up to {:?}",
            self.regrouped
        );
        self.unreported.get_or_insert((later, now_ms));
        Ok(())
    }

    /// Takes in a running replica's state, which it may have reached by a snapshot.
    pub(crate) fn sampled(&mut self, host: usize, spec: &ReplicaSpec, state: &StreamState) {
        self.held.insert(host, Held::of(spec, state));
    }

    /// The host's process has ended. A loss report that was only in its memory can no longer be asked for.
    pub(crate) fn on_down(&mut self, host: usize) {
        let held = self.held.remove(&host).filter(|held| held.is_replicated && held.applied > 0);
        self.ended.extend(held.map(|held| held.raft_id));
        self.unreported = self.unreported.filter(|(message, _)| message.host != host);
    }

    /// The catalog's record has changed. The stream starts empty only if no member holds a message.
    pub(crate) fn on_entry(&mut self, before: &StreamEntry, after: &StreamEntry, journal: &Journal) -> Result<()> {
        // The source of the last change of groups may not have converted its files yet.
        let successor = |id: RaftNodeId| before.regrouped.filter(|it| it.source == id).map_or(id, |it| it.founder);
        let is_member = |id: RaftNodeId| before.members().any(|member| member.raft_id == successor(id));
        let survivors = self.held.values().filter(|held| is_member(held.raft_id));
        let last_seq = survivors.map(|held| held.last_seq).max().unwrap_or(0);
        let is_resize = !after.is_replicated() || after.regrouped.is_some_and(|regrouped| regrouped.had_no_log);
        if after.created != before.created {
            journal.event("memory-emptied", &after.key.name);
            ensure!(last_seq == 0, "it starts empty, although the running replicas are {:?}", self.held);
            ensure!(after.created > before.created, "`created` goes from {} to {}", before.created, after.created);
        } else if after.group != before.group && !is_resize {
            journal.event("memory-regrouped", format_args!("{}, up to message {last_seq}", after.key.name));
            self.regrouped.insert(before.group, last_seq);
        }
        Ok(())
    }

    /// Whether the stream has ever continued without a quorum, which is its only reason to report a loss.
    pub(crate) fn has_regrouped(&self) -> bool {
        !self.regrouped.is_empty()
    }

    /// Takes in what a replica with this `created` reports.
    pub(crate) fn note_losses(&mut self, created: Timestamp, losses: &[Loss]) {
        for loss in losses.iter().filter(|loss| loss.kind == LossKind::Unsynced) {
            let first = self.reported.entry(created).or_insert(loss.first_seq);
            *first = loss.first_seq.min(*first);
        }
    }

    /// Fails if a loss has stayed unreported for too long.
    pub(crate) fn check_reported(&mut self, now_ms: u64) -> Result<()> {
        let Some((message, since_ms)) = self.unreported else { return Ok(()) };
        let first = self.reported.get(&message.created).copied();
        if first.is_some_and(|first| first <= message.seq) {
            self.unreported = None;
            return Ok(());
        }
        ensure!(now_ms < since_ms + REPORTED_MS, "{message:?} replaces a lost message; losses begin at {first:?}");
        Ok(())
    }

    pub(crate) fn awaits_report(&self) -> bool {
        self.unreported.is_some()
    }

    /// A client has seen this payload at `seq`.
    pub(crate) fn revealed(&self, seq: u64, payload: &[u8]) -> Result<()> {
        let was_stored = self.ever_stored.contains(&(seq, crc32c::crc32c(payload)));
        ensure!(was_stored, "a client saw {} at {seq}, which no replica has applied", payload.escape_ascii());
        Ok(())
    }

    /// A replica's messages, by sequence and checksum, are the stream's up to its last one. The tests remove none.
    pub(crate) fn check_messages(&self, created: Timestamp, found: &BTreeMap<u64, u32>) -> Result<()> {
        let last = found.last_key_value().map_or(0, |(seq, _)| *seq);
        let stored = self.messages.range((created, 0)..=(created, last)).map(|(_, stored)| (stored.seq, stored.crc));
        let stored = BTreeMap::from_iter(stored);
        let differing = Vec::from_iter((1..=last).filter(|seq| stored.get(seq) != found.get(seq)));
        ensure!(differing.is_empty(), "of its messages up to {last}, these are missing or differ: {differing:?}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CREATED: Timestamp = Timestamp::new(7);

    fn message(group: u64, seq: u64, crc: u32) -> Stored {
        Stored { host: 0, group: GroupId::new(group), created: CREATED, seq, crc }
    }

    /// Group 1 stored five messages, and was continued from a survivor with three of them.
    fn regrouped() -> MemoryAudit {
        let mut audit = MemoryAudit { regrouped: [(GroupId::new(1), 3)].into(), ..MemoryAudit::default() };
        (1..=5).for_each(|seq| audit.store(message(1, seq, 0), 0).unwrap());
        audit
    }

    #[test]
    fn only_a_message_that_no_survivor_held_may_be_replaced() {
        assert!(regrouped().store(message(2, 3, 1), 0).is_err());
        assert!(regrouped().store(message(1, 4, 1), 0).is_err());
        let mut audit = regrouped();
        audit.store(message(2, 4, 1), 0).unwrap();
        // Group 2 became group 3 by a resize.
        assert!(audit.store(message(3, 4, 2), 0).is_err());
    }

    #[test]
    fn a_replaced_message_must_be_reported_in_time() {
        for (first, is_covered) in [(None, false), (Some(5), false), (Some(4), true)] {
            let mut audit = regrouped();
            audit.store(message(2, 4, 1), 0).unwrap();
            audit.check_reported(REPORTED_MS - 1).unwrap();
            audit.reported.extend(first.map(|first| (CREATED, first)));
            assert_eq!(audit.check_reported(REPORTED_MS).is_ok(), is_covered, "reported from {first:?}");
        }
    }
}
