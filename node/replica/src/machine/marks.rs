//! Takes snapshot marks, and verifies replay against the mark found at start.
//!
//! A mark holds the state's *digest*, a hash of its live messages, sequences and configuration, at an entry that the
//! WAL has fsynced (see `files::snapshot`). A replay that reaches that entry with another digest fails the replica. In
//! a sync mode that acknowledges before fsync, the WAL's fsync lags behind what is applied, so the digests of recent
//! entries are kept until it catches up.

use std::collections::VecDeque;

use headwater_core::ids::{LogIndex, LogPosition};

use crate::files::snapshot::SnapshotMark;

/// Bounds the digests that wait for the WAL's fsync.
const DIGESTS_MAX: usize = 4096;
/// Applied bytes between two marks.
const MARK_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
#[error("the state at entry {index} has digest {found:016x}, its snapshot says {expected:016x}")]
pub(super) struct DigestMismatch {
    index: LogIndex,
    found: u64,
    expected: u64,
}

#[derive(Default)]
pub(crate) struct Marks {
    /// The state's digest after each recent entry.
    digests: VecDeque<(LogPosition, u64)>,
    latest: Option<SnapshotMark>,
    /// The mark found at start, until replay passes it.
    unverified: Option<SnapshotMark>,
    bytes_since: usize,
}

impl Marks {
    pub(super) fn new(found: Option<SnapshotMark>, persisted: LogIndex) -> Self {
        Self { latest: found, unverified: found.filter(|mark| mark.is_async(persisted)), ..Self::default() }
    }

    pub(super) fn latest(&self) -> Option<SnapshotMark> {
        self.latest
    }

    pub(super) fn applied(&mut self, at: LogPosition, digest: u64, bytes: usize) {
        if self.digests.len() == DIGESTS_MAX {
            self.digests.pop_front();
        }
        self.digests.push_back((at, digest));
        self.bytes_since += bytes;
    }

    /// Drops the digests that a checkpoint has made useless.
    pub(super) fn persisted(&mut self, index: LogIndex) {
        while self.digests.pop_front_if(|(at, _)| at.index < index).is_some() {}
        self.digests.shrink_to(64);
    }

    /// Compares the digests when replay reaches the mark, and then returns its index, once. An entry of another term at
    /// that index is not the marked one, and is not compared.
    pub(super) fn verify(&mut self, applied: LogIndex) -> Result<Option<LogIndex>, DigestMismatch> {
        let Some(mark) = self.unverified.take_if(|mark| mark.at.index <= applied) else { return Ok(None) };
        match self.digests.iter().find(|(at, _)| at.index == mark.at.index) {
            Some(&(at, found)) if at == mark.at && found != mark.digest => {
                Err(DigestMismatch { index: at.index, found, expected: mark.digest })
            }
            // An entry without a frame has no digest.
            found => Ok(found.map(|(at, _)| at.index)),
        }
    }

    /// No new mark replaces the one found at start before that is verified.
    pub(super) fn is_due(&self) -> bool {
        self.bytes_since >= MARK_BYTES && self.unverified.is_none()
    }

    /// A mark at the newest applied entry that the WAL has synced, unless that one is marked already.
    pub(super) fn take(&mut self, synced: LogIndex, persisted: LogIndex) -> Option<SnapshotMark> {
        let newest = self.digests.partition_point(|(at, _)| at.index <= synced).checked_sub(1)?;
        let (at, digest) = self.digests[newest];
        if self.latest.is_some_and(|mark| mark.at.index >= at.index) {
            return None;
        }
        self.digests.drain(..newest);
        self.bytes_since = 0;
        self.latest = Some(SnapshotMark { at, persisted, digest });
        self.latest
    }
}
