//! The recovery phase, corruption, and the record of lost messages.
//!
//! A replica with peers is repaired from them. What cannot be repaired is recorded as a *loss*, so that it is reported:
//! the corrupt messages of an R1 stream, or messages that were acknowledged before fsync and may be gone after a crash.

use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::loss::{Loss, LossKind, Losses};
use headwater_core::recovery::PhaseLatch;
use headwater_core::replica::lifecycle::{Failure, Integrity};
use headwater_core::stream::{Kept, Live as _, Lost, StreamState};
use headwater_storage::FileError;
use headwater_storage::blocks::{CorruptBlock, passes};

use super::{FileUse, Log, Machine};

/// Classifies a read error. Running out of file descriptors, for example, is transient.
pub(crate) fn failure_of(error: &FileError) -> Failure {
    match error {
        FileError::Io { source, .. } => Failure { why: format!("{error}: {source}"), is_transient: passes(source) },
        FileError::Damaged { .. } | FileError::Newer { .. } => Failure::permanent(error.to_string()),
    }
}

/// Salvaging replaces unreadable pages with zeros, so the next load finds corruption. This names the cause instead.
fn blame_read_error(mut error: FileError, salvaged: &[CorruptBlock]) -> FileError {
    if let FileError::Damaged { path, found, .. } = &mut error {
        let is_its_file = |block: &CorruptBlock| path.ends_with(block.extent.block.file_name());
        let has_zeros = |block: &CorruptBlock| block.unreadable.iter().any(|page| *page < block.extent.valid_bytes);
        if salvaged.iter().any(|block| is_its_file(block) && has_zeros(block)) {
            "zeros in place of data that the device failed to read (EIO)".clone_into(found);
        }
    }
    error
}

/// Whether the stream still has the messages of this loss, because nothing has dropped them yet.
fn is_held(loss: &Loss, state: &StreamState) -> bool {
    loss.kind == LossKind::Damaged
        && state.includes(loss.first)
        && state.live_count(loss.first..=loss.last) == loss.messages
}

pub(crate) struct Health {
    pub(crate) phase: PhaseLatch,
    pub(crate) integrity: Integrity,
    /// Lost messages. They are reported until the stream has moved past them or an administrator accepts them.
    pub(crate) losses: Losses,
    pub(super) has_unsaved_losses: bool,
    /// The store of an R1 stream is replacing its corrupt blocks.
    pub(super) is_salvaging: bool,
    /// An R1 stream has met a read error, or corruption that costs no message, so there may be no loss to accept.
    pub(super) needs_search: bool,
    /// An R1 stream has failed to read a message that it does not report. Consumers wait there until a search does.
    has_unreported_error: bool,
}

impl Health {
    pub(crate) fn new(phase: PhaseLatch, losses: Losses) -> Self {
        Self {
            phase,
            integrity: Integrity::Intact,
            losses,
            has_unsaved_losses: false,
            is_salvaging: false,
            needs_search: false,
            has_unreported_error: false,
        }
    }

    pub(crate) fn has_unreported_error(&self) -> bool {
        self.has_unreported_error
    }

    /// Why messages of an R1 stream are unreadable, unless the stream has moved past them or the loss is accepted.
    pub(crate) fn corruption_loss(&self, state: &StreamState) -> Option<&str> {
        self.losses.since(state.first_seq()).find(|loss| loss.kind == LossKind::Damaged).map(|loss| &*loss.why)
    }

    /// Whether an R1 stream needs a search, or still has unreadable messages whose loss is accepted. A loss may
    /// also span intact messages, so one that has changed since counts only while a block is known to be corrupt.
    pub(crate) fn wants_salvage(&self, state: &StreamState) -> bool {
        let is_corrupt = self.integrity.corruption().is_some();
        let mut accepted = self.losses.iter().filter(|loss| loss.accepted && loss.kind == LossKind::Damaged);
        (is_corrupt && self.needs_search)
            || accepted.any(|loss| is_held(loss, state) || (is_corrupt && state.live_count(loss.first..=loss.last) > 0))
    }

    /// Records the live messages in these ranges as unreadable.
    fn record_unreadable(&mut self, state: &StreamState, ranges: &[(StreamSeq, StreamSeq)], why: &str, now: Timestamp) {
        for &(first, last) in ranges {
            // Each search must name the same range, or it would undo the acceptance of the last.
            if let live @ 1.. = state.live_count(first..=last)
                && let Some((first, last)) = state.live_from(first).next().zip(state.last_live_up_to(last))
            {
                self.record(state, LossKind::Damaged, (first, last), live, why, now);
            }
        }
    }

    /// Records that acknowledged messages after the stream's last one may have been lost.
    pub(crate) fn record_unsynced(&mut self, state: &StreamState, why: &str, now: Timestamp) {
        self.record_unsynced_from(state, state.last_seq().next(), why, now);
    }

    /// Records that acknowledged messages from `first` on may have been lost.
    pub(super) fn record_unsynced_from(&mut self, state: &StreamState, first: StreamSeq, why: &str, now: Timestamp) {
        self.record(state, LossKind::Unsynced, (first, first), 0, why, now);
    }

    /// Records messages that a load has dropped, unless reads have reported them already.
    fn record_dropped(&mut self, state: &StreamState, lost: &Lost, why: &str, now: Timestamp) {
        let known = || {
            let damaged = self.losses.iter().filter(|known| known.kind == LossKind::Damaged);
            let current = damaged.filter(|known| known.accepted || known.last >= state.first_seq());
            current.filter(|known| known.first <= lost.last && lost.first <= known.last)
        };
        let has = |seq| known().any(|known| (known.first..=known.last).contains(&seq));
        let is_same = |known: &Loss| known.first == lost.first && lost.last <= known.last;
        let count: u64 = known().map(|known| known.messages).sum();
        let is_known = known().any(|known| known.accepted && is_same(known))
            || (has(lost.first) && has(lost.last) && count >= lost.messages);
        if is_known {
            return;
        }
        // A loss is reported until the stream's first sequence passes it. Losing the oldest messages advances that
        // sequence, so the range is extended to reach it.
        let last = lost.last.max(state.first_seq());
        self.record(state, LossKind::Damaged, (lost.first, last), lost.messages, why, now);
        // Drops the reports that this one covers, which would count their messages twice.
        let all = std::mem::take(&mut self.losses);
        self.losses.merge(&all);
    }

    fn record(
        &mut self,
        state: &StreamState,
        kind: LossKind,
        (first, last): (StreamSeq, StreamSeq),
        messages: u64,
        why: &str,
        now: Timestamp,
    ) {
        let loss = Loss { kind, first, last, messages, since: now, why: why.to_owned(), accepted: false };
        self.losses.forget_before(state.first_seq());
        self.has_unsaved_losses |= self.losses.add(loss);
    }
}

impl Machine {
    /// Takes the store's last read error and records it. An unreadable message must not pass for an absent one.
    pub(crate) fn take_read_error(&mut self, now: Timestamp) -> Option<Failure> {
        self.take_file_error(now).as_ref().map(failure_of)
    }

    /// As [`take_read_error`](Self::take_read_error), for a caller that needs the cause.
    pub(super) fn take_file_error(&mut self, now: Timestamp) -> Option<FileError> {
        self.store.take_damage().inspect(|error| self.record_file_error(error, now))
    }

    fn record_file_error(&mut self, error: &FileError, now: Timestamp) {
        if !failure_of(error).is_transient {
            self.report_corruption(error, now);
        }
        let Self { store, health, log, .. } = self;
        if let Some(seq) = store.failed_for_now().filter(|_| error.is_failed_read() && !log.has_peers()) {
            let covers = |loss: &Loss| loss.kind == LossKind::Damaged && (loss.first..=loss.last).contains(&seq);
            health.has_unreported_error |= !health.losses.iter().any(covers);
        }
    }

    /// A search has reported all that it could not read.
    pub(crate) fn forget_unreported_error(&mut self) {
        self.health.has_unreported_error = false;
    }

    /// Records corruption. An R1 stream continues without the corrupt messages. Any other replica continues until its
    /// group can spare it, and is then repaired. It stops earlier if an entry or a delivery needs a corrupt message.
    pub(crate) fn report_corruption(&mut self, error: &FileError, now: Timestamp) {
        let Self { state, store, health, log, spec, .. } = self;
        let why = failure_of(error).why;
        if health.integrity == Integrity::Intact {
            tracing::error!(stream = spec.name, why, "stored data cannot be read");
        }
        match log {
            Log::Raft(_) => health.phase.repairing(),
            Log::Local(_) => {
                let ranges = store.ranges_at(error);
                health.record_unreadable(state, &ranges, &why, now);
                let is_harmless = matches!(error, FileError::Damaged { .. })
                    && ranges.iter().all(|&(first, last)| Kept(&*state).live_count(first..=last) == 0);
                // Only a search shows which messages a read error costs.
                health.needs_search |= is_harmless || error.is_failed_read();
            }
        }
        health.integrity.report(why);
    }

    /// Records all that an R1 stream has lost in a block. `error` is the first that a read of the block meets.
    pub(crate) fn report_block(&mut self, corrupt: &CorruptBlock, error: &FileError, now: Timestamp) {
        self.health.record_unreadable(&self.state, &self.store.ranges_missing(corrupt), &failure_of(error).why, now);
        self.store.close_if_unreadable(corrupt);
    }

    /// All blocks of an R1 stream have been read without an error, so the messages that it still has are not lost.
    pub(crate) fn report_intact(&mut self) {
        self.forget_corruption();
        let Self { state, health, .. } = self;
        health.has_unsaved_losses |= health.losses.withdraw(|loss| is_held(loss, state));
    }

    /// Known corruption, except in an R1 stream whose losses are all past or accepted.
    pub(crate) fn corruption(&self) -> Option<&str> {
        let matters = self.log.has_peers() || self.health.losses.since(self.state.first_seq()).next().is_some();
        self.health.integrity.corruption().filter(|_| matters)
    }

    /// Whether no other replica votes, as of the last applied entry. None is then known to have the stream's messages.
    pub(super) fn is_sole_voter(&self) -> bool {
        !self.log.has_peers() || self.members.voters().into_iter().eq([self.spec.raft_id])
    }

    /// Starts to replace the corrupt blocks of an R1 stream that has just been opened without their lost messages.
    pub(crate) fn begin_salvage(&mut self, corrupt: &[CorruptBlock]) {
        self.store.salvage(corrupt);
        self.health.is_salvaging = true;
    }

    pub(crate) fn is_salvaging(&self) -> bool {
        self.health.is_salvaging
    }

    /// The corrupt blocks of an R1 stream are gone. Its losses are still reported.
    pub(crate) fn forget_corruption(&mut self) {
        (self.health.integrity, self.health.needs_search) = (Integrity::Intact, false);
    }

    /// Records what loading the files found: messages `lost` to corruption, and whether the end may be missing.
    /// `salvaged` are the blocks that were prepared for salvage before the load.
    pub(crate) fn record_load(&mut self, lost: &[Lost], salvaged: &[CorruptBlock], may_be_short: bool, now: Timestamp) {
        let error = self.store.take_damage().map(|error| blame_read_error(error, salvaged));
        let error = error.inspect(|error| self.record_file_error(error, now));
        let why = error.map(|error| failure_of(&error).why).unwrap_or_default();
        let Self { state, health, log, .. } = self;
        let is_live = |loss: &Loss| loss.kind == LossKind::Damaged && state.live_count(loss.first..=loss.last) > 0;
        // No live message is in the corrupt range.
        if lost.is_empty() && !log.has_peers() && !health.losses.iter().any(is_live) {
            health.integrity = Integrity::Intact;
        }
        for range in lost {
            health.record_dropped(state, range, &why, now);
        }
        if may_be_short {
            health.record_unsynced(state, "the node of this R1 stream stopped before fsync", now);
        }
    }

    /// Accepts the known losses, which ends their reporting. Returns how many were being reported.
    pub(crate) fn accept_losses(&mut self, now: Timestamp) -> usize {
        let count = self.health.losses.since(self.state.first_seq()).count();
        self.health.losses.accept_at(now);
        self.health.has_unsaved_losses = true;
        count
    }

    /// The losses that the stream has not moved past, including accepted ones.
    pub(crate) fn current_losses(&self) -> Losses {
        let mut losses = self.health.losses.clone();
        losses.forget_before(self.state.first_seq());
        losses
    }

    /// Merges another replica's record into this one, for the caller to save. `None` if the replica has ended, because
    /// its files may be about to be deleted.
    pub(crate) fn adopt_losses(&mut self, mut theirs: Losses) -> Option<FileUse> {
        if self.lifecycle.has_ended() {
            return None;
        }
        theirs.forget_before(self.state.first_seq());
        self.health.losses.forget_before(self.state.first_seq());
        self.health.has_unsaved_losses |= self.health.losses.merge(&theirs);
        Some(self.flush.use_files())
    }

    pub(crate) fn take_unsaved_losses(&mut self) -> Option<Losses> {
        std::mem::take(&mut self.health.has_unsaved_losses).then(|| self.health.losses.clone())
    }

    pub(crate) fn losses_not_saved(&mut self) {
        self.health.has_unsaved_losses = true;
    }
}
