//! The audit of one stream. It sees every entry that any replica applies and every answer that a client gets.

mod consumers;
mod effects;
mod history;
mod interval;
mod ledger;
mod memory;
mod retention;
mod synced;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use headwater_core::durability::SyncMode;
use headwater_core::ids::{GroupId, RaftNodeId, Term, Timestamp};
use headwater_core::stream::{Command, StreamState};
use headwater_replica::ReplicaSpec;

pub(crate) use self::consumers::CONSUMERS;
use self::effects::Effects;
use self::history::{Fingerprint, History, weakest_mode};
use self::interval::IntervalBound;
pub(crate) use self::interval::{PROMPT_FSYNC_MS, Publish};
use self::ledger::Ledger;
use self::memory::MemoryAudit;
pub(crate) use self::synced::{check_synced_blocks, check_synced_logs};
use crate::journal::Journal;

/// The history of a stream with this name may begin with the state of a backup.
pub(crate) const RESTORED: &str = "RESTORED";

pub(crate) struct Audit {
    journal: Arc<Journal>,
    pub(crate) history: History,
    /// Whether the ledger follows the stream, which needs the subjects and consumers of `workloads::messages`.
    pub(crate) has_ledger: bool,
    pub(crate) ledger: Ledger,
    pub(crate) interval: IntervalBound,
    pub(crate) effects: Effects,
    /// Follows an in-memory stream, in place of the history and the ledger.
    pub(crate) memory: MemoryAudit,
    leaders: BTreeMap<(GroupId, Term), RaftNodeId>,
}

impl Audit {
    pub(crate) fn new(journal: Arc<Journal>, has_ledger: bool) -> Self {
        let (history, ledger, interval, effects, memory, leaders) = Default::default();
        Self { journal, history, has_ledger, ledger, interval, effects, memory, leaders }
    }

    /// I-10: an index holds the same entry, with the same result, on every replica and in every boot.
    /// `member_term` is the replica's current Raft term, if it has one.
    pub(crate) fn applied(
        &mut self,
        spec: &ReplicaSpec,
        frame: &[u8],
        state: &StreamState,
        member_term: Option<u64>,
        is_voter: bool,
        clock: Timestamp,
    ) -> Result<()> {
        let (index, fingerprint) = (state.applied().index.get(), Fingerprint::of(frame, state));
        self.journal.trace(spec.raft_id.get() ^ index ^ state.digest());
        self.effects.reached(spec, state, 1, &self.journal);
        if self.history.is_repeat(index, fingerprint, spec.is_replicated)? {
            return Ok(());
        }
        if let Some(term) = member_term
            && self.history.note_if_superseded(index, fingerprint, weakest_mode(state), term, is_voter)?
        {
            self.journal.event("lost-entry-applied", format_args!("{}, {index}, member {}", spec.name, spec.raft_id));
            return Ok(());
        }
        self.truncate(index)?;
        if weakest_mode(state) == SyncMode::NoWait {
            self.interval.waive();
        }
        self.effects.extended(state, &self.journal);
        self.history.push(fingerprint, state, spec.is_replicated, self.journal.now_ms());
        if self.has_ledger { self.ledger.apply(frame, state, clock, &self.journal) } else { Ok(()) }
    }

    /// A replica's files hold a state of the history. An R1 stream continues from there.
    pub(crate) fn opened(&mut self, spec: &ReplicaSpec, state: &StreamState) -> Result<()> {
        self.effects.opened(spec, state);
        if spec.name == RESTORED && self.history.last_index() == 0 && state.applied().index.get() > 0 {
            self.history.push(Fingerprint::of(&[], state), state, false, self.journal.now_ms());
        }
        if !(spec.is_replicated && self.history.is_lost(state)) {
            self.history.check_state(state)?;
        }
        if spec.is_replicated {
            return Ok(());
        }
        let next = state.applied().index.get() + 1;
        self.history.forget_elections(next);
        self.truncate(next)
    }

    fn truncate(&mut self, from: u64) -> Result<()> {
        let lost = self.history.truncate(from)?;
        if lost > 0 {
            self.journal.event("suffix-lost", format_args!("{lost} entries from {from}"));
            self.ledger.truncate(from);
            let had_publish =
                self.interval.lose(from).with_context(|| format!("the entries from {from} on are lost"))?;
            self.journal.count("interval-lost", had_publish.into());
        }
        Ok(())
    }

    /// I-2, by its effect: a term has at most one leader.
    pub(crate) fn leads(&mut self, spec: &ReplicaSpec, term: Term) -> Result<()> {
        let first = *self.leaders.entry((spec.group, term)).or_insert(spec.raft_id);
        ensure!(first == spec.raft_id, "term {term} has two leaders: {first} and {}", spec.raft_id);
        Ok(())
    }

    /// I-5: a message that a client has seen is at that sequence, and is as durable as the sync mode promises.
    pub(crate) fn revealed(&mut self, seq: u64, payload: &[u8]) -> Result<()> {
        let message = self.ledger.message(seq)?;
        ensure!(
            message.payload == payload,
            "a client saw {} at {seq}, which holds {message:?}",
            payload.escape_ascii()
        );
        self.history.promise(message.stored_at);
        Ok(())
    }

    /// A publisher has got `seq`. In `interval`, its message may be lost only for a short time.
    pub(crate) fn published(&mut self, seq: u64, publish: Publish) -> Result<()> {
        let index = self.ledger.message(seq)?.stored_at;
        if self.history.weakest_from(index) == Some(SyncMode::Interval) {
            self.interval.acknowledged(index, publish);
        }
        Ok(())
    }

    /// A purge or delete succeeded. In an R1 stream that is durable in every mode.
    pub(crate) fn removal_acknowledged(&mut self, request: &Command) -> Result<()> {
        let index = self.ledger.index_of(request)?;
        if !self.history.is_replicated(index) {
            self.history.promise_as(index, SyncMode::Always);
        }
        Ok(())
    }
}
