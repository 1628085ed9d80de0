//! Measures a replica's recovery and keeps the record of the last one.
//!
//! That record is of this boot (ADR 18). Earlier ones are in the node's `histories`.

use headwater_admin::LastRecovery;
use headwater_admin::RecoveryCause;
use headwater_admin::wire::RecoveryRecord;
use headwater_core::ids::{LogIndex, LogPosition, Timestamp};
use headwater_core::recovery::Stop;
use headwater_protocol::rfc3339::ApiTime;
use tokio::time::Instant;

const NS_PER_MS: u64 = 1_000_000;

/// When a recovery began, on the wall clock and the monotonic clock.
#[derive(Clone, Copy)]
pub struct Start(ApiTime, Instant);

impl Start {
    pub fn new(now: Timestamp) -> Self {
        Self(ApiTime::from_ns(now.get() / NS_PER_MS * NS_PER_MS), Instant::now())
    }

    pub(crate) fn time(&self) -> Timestamp {
        Timestamp::new(self.0.ns().unwrap_or_default())
    }

    pub fn elapsed(&self) -> std::time::Duration {
        self.1.elapsed()
    }
}

/// The cause of the recoveries that follow this stop.
pub fn cause_of(stop: Stop) -> RecoveryCause {
    if stop.clean && !stop.log_failed {
        RecoveryCause::CleanStop
    } else if stop.kept_written() {
        RecoveryCause::Crash
    } else {
        RecoveryCause::PowerLoss
    }
}

/// What opening a replica's files found.
#[derive(Clone, Copy, Default)]
pub struct Found {
    /// Index of the checkpoint.
    pub persisted: LogIndex,
    /// Whether the blocks matched the checkpoint's digest.
    pub is_verified: bool,
    /// Index of the snapshot mark, a digest of the state that can be ahead of the checkpoint.
    pub mark: Option<LogIndex>,
    /// Operations that an R1 stream replayed from its blocks.
    pub replayed: u64,
    /// The end of the local Raft log.
    pub log_end: Option<LogPosition>,
}

struct Running {
    record: RecoveryRecord,
    began: Instant,
    log_end: Option<LogPosition>,
}

/// One replica's recovery in progress and its last completed one. It outlives a reopening of the replica.
#[derive(Default)]
pub struct Recorder {
    running: Option<Running>,
    last: Option<RecoveryRecord>,
}

impl Recorder {
    pub fn last(&self) -> Option<RecoveryRecord> {
        self.last
    }

    /// Begins a recovery. One that is in progress continues, and becomes a repair if this is one.
    pub fn begin(&mut self, cause: RecoveryCause, Start(started_at, began): Start) {
        let record = RecoveryRecord {
            cause,
            snapshot_index: 0,
            snapshot_async: false,
            persisted_index: 0,
            entries_replayed: 0,
            digest_verified: false,
            bytes_fetched: 0,
            started_at,
            duration_ms: 0,
        };
        let running = self.running.get_or_insert(Running { record, began, log_end: None });
        if cause == RecoveryCause::Repair {
            running.record.cause = cause;
        }
    }

    /// The files were opened. If they are discarded and opened again, the record describes the last opening.
    pub fn opened(&mut self, found: Found) {
        let Some(Running { record, log_end, .. }) = &mut self.running else { return };
        let ahead = found.mark.filter(|mark| *mark > found.persisted);
        record.snapshot_index = ahead.unwrap_or(found.persisted).get();
        record.snapshot_async = ahead.is_some();
        record.persisted_index = found.persisted.get();
        record.entries_replayed = found.replayed;
        record.digest_verified = ahead.is_none() && found.is_verified;
        *log_end = found.log_end;
    }

    /// An entry was applied. `bytes` is its size, or 0 if this replica proposed it.
    pub fn applied(&mut self, at: LogPosition, bytes: usize) {
        let Some(Running { record, log_end, .. }) = &mut self.running else { return };
        // An entry of a later term has replaced an uncommitted local one.
        if log_end.is_some_and(|end| at.index <= end.index && at.term <= end.term) {
            record.entries_replayed += 1;
        } else {
            record.bytes_fetched += bytes as u64;
        }
    }

    /// Replay reached a snapshot mark that was ahead of the checkpoint, and the digests match.
    pub fn verified(&mut self) {
        if let Some(running) = &mut self.running {
            running.record.digest_verified = true;
        }
    }

    /// Files of a peer's snapshot arrived.
    pub fn fetched(&mut self, bytes: u64) {
        if let Some(running) = &mut self.running {
            running.record.bytes_fetched += bytes;
        }
    }

    /// A peer's snapshot was installed. It is the starting point of a replica that had none of its own.
    pub fn installed(&mut self, index: LogIndex, is_verified: bool) {
        if let Some(running) = self.running.as_mut().filter(|running| running.record.snapshot_index == 0) {
            running.record.snapshot_index = index.get();
            running.record.digest_verified = is_verified;
        }
    }

    /// Drops the recovery in progress: there was nothing to recover.
    pub fn cancel(&mut self) {
        self.running = None;
    }

    /// The replica has recovered. `stream` is empty for the catalog.
    pub fn finish(&mut self, stream: &str) {
        self.complete(stream);
    }

    /// As [`finish`](Self::finish). Returns the record, if a recovery was in progress.
    pub(crate) fn complete(&mut self, stream: &str) -> Option<RecoveryRecord> {
        let Running { mut record, began, .. } = self.running.take()?;
        record.duration_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        tracing::info!(stream, "the replica {}", LastRecovery::from(record));
        self.last = Some(record);
        self.last
    }
}
