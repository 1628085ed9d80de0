//! A stream has one history. Only a suffix can be lost, and only if its sync mode and the faults allow that.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use headwater_core::durability::SyncMode;
use headwater_core::ids::RaftNodeId;
use headwater_core::stream::StreamState;

/// An entry and its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    term: u64,
    frame: u32,
    digest: u64,
    consumers: u32,
}

impl Fingerprint {
    pub(super) fn of(frame: &[u8], state: &StreamState) -> Self {
        let mut consumers = 0;
        for (_, consumer) in state.consumers().iter() {
            let cursors = [
                consumer.delivered().stream.get(),
                consumer.delivered().consumer.get(),
                consumer.ack_floor().stream.get(),
            ];
            for number in cursors.into_iter().chain([consumer.pending_count() as u64]) {
                consumers = crc32c::crc32c_append(consumers, &number.to_le_bytes());
            }
        }
        Self { term: state.applied().term.get(), frame: crc32c::crc32c(frame), digest: state.digest(), consumers }
    }
}

/// The weakest mode in force on any replica.
pub(super) fn weakest_mode(state: &StreamState) -> SyncMode {
    let durability = state.durability();
    durability.replicas().values().map(|replica| replica.effective.sync).fold(durability.desired().sync, Ord::max)
}

struct Entry {
    fingerprint: Fingerprint,
    is_replicated: bool,
    at_ms: u64,
    last_seq: u64,
    /// The weakest mode in force on any replica.
    mode: SyncMode,
    /// How durable it must be. A committed entry is promised at once, and an R1 entry when it is revealed.
    promised: Option<SyncMode>,
    /// Whether a client may know of it.
    is_told: bool,
    /// [`History::exposed`] when it was first applied.
    exposed: Option<SyncMode>,
}

#[derive(Default)]
pub(crate) struct History {
    entries: BTreeMap<u64, Entry>,
    /// Committed entries that were lost, by index and term. A learner may hold them until it hears from the new leader.
    lost: BTreeMap<(u64, u64), Fingerprint>,
    /// The strictest mode in which the faults since the stream was last healthy can lose something.
    pub(crate) exposed: Option<SyncMode>,
    /// A scenario has corrupted the only copy, so a replica may drop messages without an entry.
    pub(crate) has_corrupt_only_copy: bool,
    /// How far each voter has both applied and synced.
    pub(crate) synced: BTreeMap<RaftNodeId, u64>,
    /// The number of suffixes that were lost.
    pub(crate) losses: usize,
    /// The first sequence of each lost suffix with a message that a client may know of, until the stream moves past it.
    pub(crate) told_losses: Vec<u64>,
    /// When the oldest promised entry that was lost had been applied.
    pub(crate) lost_since_ms: Option<u64>,
}

impl History {
    pub(crate) fn last_index(&self) -> u64 {
        self.entries.last_key_value().map_or(0, |(index, _)| *index)
    }

    pub(crate) fn has_lost(&self) -> bool {
        self.losses > 0 || !self.lost.is_empty()
    }

    pub(super) fn is_replicated(&self, index: u64) -> bool {
        self.entries.get(&index).is_some_and(|entry| entry.is_replicated)
    }

    /// Whether this entry has been applied before. Fails if it had a different result then.
    pub(super) fn is_repeat(&self, index: u64, new: Fingerprint, is_replicated: bool) -> Result<bool> {
        if is_replicated && self.lost.get(&(index, new.term)) == Some(&new) {
            return Ok(true);
        }
        let Some(known) = self.entries.get(&index) else { return Ok(false) };
        let is_repeat = is_replicated && known.is_replicated && known.fingerprint.term == new.term;
        let is_equal = known.fingerprint == new || self.has_corrupt_only_copy;
        ensure!(!is_repeat || is_equal, "entry {index} is {new:x?}, and was {:x?}", known.fingerprint);
        Ok(is_repeat)
    }

    /// Whether this entry, which is no repeat, was committed and then lost before any replica had applied it. If so,
    /// records the loss, and fails unless the faults allowed it in `mode` and the member that applies it is no voter.
    ///
    /// An entry of an earlier term can also replace the end of the history, but only under a later leader. The member
    /// that applies it is then in that leader's term, so `member_term` tells the two cases apart.
    pub(super) fn note_if_superseded(
        &mut self,
        index: u64,
        new: Fingerprint,
        mode: SyncMode,
        member_term: u64,
        is_voter: bool,
    ) -> Result<bool> {
        let is_later = |entry: &&Entry| entry.is_replicated && entry.fingerprint.term > new.term;
        let later = Vec::from_iter(self.entries.values().rev().take_while(is_later));
        let (Some(newest), Some(oldest)) = (later.first(), later.last()) else { return Ok(false) };
        if member_term > newest.fingerprint.term {
            return Ok(false);
        }
        ensure!(!is_voter, "a voter applies entry {index} of term {}, which its group has lost", new.term);
        let exposed = oldest.exposed;
        ensure!(
            exposed.is_some_and(|exposed| mode >= exposed),
            "entry {index} of term {} is lost: it was committed as {mode}, and the faults exposed {exposed:?}",
            new.term
        );
        let known = *self.lost.entry((index, new.term)).or_insert(new);
        ensure!(known == new, "the lost entry {index} is {new:x?}, and was {known:x?}");
        Ok(true)
    }

    pub(super) fn push(&mut self, fingerprint: Fingerprint, state: &StreamState, is_replicated: bool, at_ms: u64) {
        let (mode, exposed) = (weakest_mode(state), self.exposed);
        let last_seq = state.last_seq().get();
        let promised = is_replicated.then_some(mode);
        let entry =
            Entry { fingerprint, is_replicated, at_ms, last_seq, mode, promised, is_told: is_replicated, exposed };
        self.told_losses.retain(|first| *first >= state.first_seq().get());
        self.entries.insert(state.applied().index.get(), entry);
    }

    /// Whether `state` is the result of a committed entry that has been lost since.
    pub(crate) fn is_lost(&self, state: &StreamState) -> bool {
        if self.lost.is_empty() {
            return false;
        }
        let found = Fingerprint::of(&[], state);
        let lost = self.lost.get(&(state.applied().index.get(), found.term));
        lost.is_some_and(|lost| (lost.digest, lost.consumers) == (found.digest, found.consumers))
    }

    /// A state that was opened or installed equals the one that applying the log produced.
    pub(crate) fn check_state(&self, state: &StreamState) -> Result<()> {
        let (index, found) = (state.applied().index.get(), Fingerprint::of(&[], state));
        let known = self.entries.get(&index).map(|entry| entry.fingerprint);
        let is_equal = known.is_some_and(|known| (known.digest, known.consumers) == (found.digest, found.consumers));
        ensure!(
            index == 0 || is_equal || self.has_corrupt_only_copy,
            "the state at {index} is {found:x?}, and was {known:x?}"
        );
        Ok(())
    }

    pub(super) fn weakest_from(&self, index: u64) -> Option<SyncMode> {
        self.entries.range(index..).map(|(_, entry)| entry.mode).max()
    }

    /// Requires the entry to be as durable as the weakest mode from that entry on promises.
    pub(super) fn promise(&mut self, index: u64) {
        if let Some(mode) = self.weakest_from(index) {
            self.promise_as(index, mode);
            self.entries.entry(index).and_modify(|entry| entry.is_told = true);
        }
    }

    pub(crate) fn promise_as(&mut self, index: u64, mode: SyncMode) {
        if let Some(entry) = self.entries.get_mut(&index) {
            entry.promised = Some(entry.promised.map_or(mode, |before| before.min(mode)));
        }
    }

    /// Forgets the entries from `from` on if none has a frame. A group's last member can elect itself again after its
    /// final checkpoint, and the R1 stream does not need the blank entry of that term.
    pub(super) fn forget_elections(&mut self, from: u64) {
        let is_blank = |entry: &Entry| entry.is_replicated && entry.fingerprint.frame == crc32c::crc32c(&[]);
        if self.entries.range(from..).all(|(_, entry)| is_blank(entry)) {
            self.entries.split_off(&from);
        }
    }

    /// Drops the entries from `from` on, if they may be lost. Returns their number.
    pub(super) fn truncate(&mut self, from: u64) -> Result<usize> {
        let lost = self.entries.split_off(&from);
        if !lost.is_empty() {
            let kept = self.entries.last_key_value().map_or(0, |(_, entry)| entry.last_seq);
            self.losses += 1;
            self.told_losses
                .extend(lost.values().any(|entry| entry.is_told && entry.last_seq > kept).then_some(kept + 1));
        }
        for (index, entry) in &lost {
            if entry.is_replicated {
                self.lost.insert((*index, entry.fingerprint.term), entry.fingerprint);
            }
            if let Some((voter, synced)) = self.synced.iter().find(|(_, synced)| *synced >= index) {
                bail!("entry {index} is lost, although voter {voter} had synced up to {synced}");
            }
            let (Some(promised), exposed) = (entry.promised, self.exposed) else { continue };
            ensure!(
                exposed.is_some_and(|exposed| promised >= exposed),
                "entry {index} of {} ms is lost: it was promised as {promised}, and the faults exposed {exposed:?}",
                entry.at_ms
            );
            self.lost_since_ms.get_or_insert(entry.at_ms);
        }
        Ok(lost.len())
    }
}

#[cfg(test)]
mod tests {
    use super::SyncMode::{Always, Interval, NoWait};
    use super::*;

    fn of_term(term: u64) -> Fingerprint {
        Fingerprint { term, frame: 0, digest: 0, consumers: 0 }
    }

    /// Entry 1 of term 4, and entries 2 and 3 of term 5, which began after faults that exposed `exposed`.
    fn resumed(exposed: Option<SyncMode>) -> History {
        let entry = |term, exposed| Entry {
            fingerprint: of_term(term),
            is_replicated: true,
            at_ms: 0,
            last_seq: 0,
            mode: NoWait,
            promised: Some(NoWait),
            is_told: true,
            exposed,
        };
        let entries = [(1, entry(4, None)), (2, entry(5, exposed)), (3, entry(5, None))].into();
        History { entries, ..History::default() }
    }

    #[test]
    fn a_lost_entry_that_is_first_applied_after_its_successor_leaves_the_history_whole() {
        for (index, member_term) in [(2, 4), (2, 5), (4, 4)] {
            let mut history = resumed(Some(Interval));
            assert!(history.note_if_superseded(index, of_term(4), NoWait, member_term, false).unwrap());
            assert!(history.has_lost() && history.is_repeat(index, of_term(4), true).unwrap());
            assert_eq!(history.last_index(), 3);
        }
    }

    #[test]
    fn a_superseded_entry_needs_a_fault_that_its_mode_does_not_survive() {
        for (exposed, mode) in [(None, NoWait), (Some(NoWait), Interval), (Some(Interval), Always)] {
            assert!(resumed(exposed).note_if_superseded(2, of_term(4), mode, 4, false).is_err());
        }
    }

    #[test]
    fn a_voter_may_not_apply_a_superseded_entry() {
        assert!(resumed(Some(Interval)).note_if_superseded(2, of_term(4), NoWait, 4, true).is_err());
    }

    #[test]
    fn an_entry_that_the_newest_leader_commits_is_not_superseded() {
        for (index, term, member_term) in [(4, 5, 5), (2, 4, 6), (2, 6, 6)] {
            let mut history = resumed(Some(Interval));
            assert!(!history.note_if_superseded(index, of_term(term), NoWait, member_term, true).unwrap());
            assert!(!history.has_lost());
        }
    }
}
