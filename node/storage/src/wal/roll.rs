//! Moves the writer from a full segment to the next one, which is called a *roll* (ADR 64).
//!
//! The writer seals the segment with an `End` record, and continues in the one that the keeper thread has prepared. It
//! does not wait for the sealed segment's fsync, so two segments can have unsynced records:
//!
//! * The sync thread syncs the sealed one first. A record is therefore reported as synced only if all earlier ones are.
//! * Until then, the records of the new segment state a `synced` offset of 0. Any other value proves to a scan that the
//!   previous segment was synced to its end.
//! * The next roll waits for that sync, so there is never a third.
//!
//! Builds without format level 4 take a torn tail in any segment but the newest for corruption. Below that level, the
//! writer waits for the sync.

use std::sync::atomic::Ordering;

use headwater_core::format_level::FormatLevel;
use headwater_core::ids::GroupId;

use super::Wal;
use super::failure::WalFailure;
use super::record::{Head, RecordType};
use super::segment::{HEADER_PAGE, Prepared, Segment, capacity_for};
use super::shared::Shared;
use super::state::State;

impl Shared {
    /// Seals the active segment and switches to one that can hold a record of `next_len` bytes. A crash in between
    /// leaves the next segment without records, so the next open treats this one as the newest and seals it again.
    pub(super) fn roll(&self, next_len: u64) -> Result<(), WalFailure> {
        self.wait(|state| state.unsynced_seal.is_none())?;
        self.wait_for_prepared(self.options.segment_bytes.max(capacity_for(next_len)))?;
        let active = self.active().ok_or(WalFailure::ShutDown)?;
        let end = Head::plain(RecordType::End, GroupId::new(0)).encode(active.salt, active.synced, &[]);
        let written = active.file.write_at(active.end, &end);
        written.map_err(|error| WalFailure::io("write", &self.path(active.seq), &error))?;

        let mut state = self.state.lock();
        let Prepared { header, file, capacity } = state.prepared.take().ok_or(WalFailure::ShutDown)?;
        assert_eq!(header.seq, active.seq.next(), "segment numbers are contiguous");
        state.segments.push_back(Segment { header, file, capacity, live: hashbrown::HashMap::new(), obsoleted_by: 0 });
        state.unsynced_seal = Some((state.written, active.end));
        (state.active_end, state.active_synced, state.active_stated) = (HEADER_PAGE, 0, 0);
        state.capacity_wanted = self.options.segment_bytes;
        self.sync.notify_one();
        self.nudge_keeper(&mut state);
        drop(state);
        self.wait(|state| state.may_write_past_seal || state.unsynced_seal.is_none())
    }

    fn wait_for_prepared(&self, capacity: u64) -> Result<(), WalFailure> {
        let mut state = self.state.lock();
        state.capacity_wanted = capacity;
        // Disk space may have been freed since the keeper failed, so it tries once more.
        state.prepare_error = None;
        drop(state);
        let mut error = None;
        self.wait(|state| {
            error.clone_from(&state.prepare_error);
            error.is_some() || state.prepared.as_ref().is_some_and(|next| next.capacity >= capacity)
        })?;
        error.map_or(Ok(()), Err)
    }

    /// Waits until `ready` returns true. An inline WAL runs the sync and prepare steps itself meanwhile.
    pub(super) fn wait(&self, mut ready: impl FnMut(&State) -> bool) -> Result<(), WalFailure> {
        let mut state = self.state.lock();
        loop {
            if let Some(failure) = &state.failure {
                return Err(failure.clone());
            }
            if ready(&state) {
                return Ok(());
            }
            self.nudge_keeper(&mut state);
            if self.inline.load(Ordering::Relaxed) {
                drop(state);
                self.sync_step(false);
                self.prepare_step();
                state = self.state.lock();
            } else {
                self.progress.wait(&mut state);
            }
        }
    }
}

impl Wal {
    /// From now on the WAL, and the stores that share its [resources](Self::resources), may be written in the formats
    /// of `level`. The node's hard state must record it first.
    #[doc(hidden)]
    pub fn allow_formats(&self, level: FormatLevel) {
        self.shared.state.lock().may_write_past_seal |= level >= FormatLevel::UNSYNCED_ROLLS;
        self.resources().allow_formats(level);
    }
}
