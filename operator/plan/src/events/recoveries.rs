//! Decides which of a replica's earlier recoveries have had no event yet (ADR 55).
//!
//! The record in status has had its event, and so has everything before it. A recovery is identified by its start.

use headwater_crds::status::LastRecovery;
use headwater_protocol::rfc3339::ApiTime;

use crate::Now;
use crate::wire::RecoveryRecord;
use crate::wire::replay::PastRecovery;

/// The point in a replica's history up to which nothing is left to report.
#[derive(Clone, Copy, Debug)]
pub enum Reported {
    /// The start of the recovery in status.
    Through(ApiTime),
    /// Status has none. Recoveries from before the object's creation, at this time, are not its events.
    NoneSince(ApiTime),
}

impl Reported {
    pub fn new(in_status: Option<&LastRecovery>, created: Now) -> Self {
        match in_status.and_then(|record| record.started_at.parse().ok()) {
            Some(start) => Self::Through(start),
            None => Self::NoneSince(ApiTime::from_ns(created.unix_ms().unsigned_abs().saturating_mul(1_000_000))),
        }
    }

    /// Whether the history must be read, given the starts of the last recovery and of the one before.
    pub fn may_have_missed(self, last: ApiTime, previous: ApiTime) -> bool {
        match self {
            Self::Through(start) => start != last && start != previous,
            Self::NoneSince(created) => previous >= created,
        }
    }

    /// The unreported recoveries before `last`, oldest first. The order in `history` counts, because a node's clock may
    /// go back. Times are compared only with a record that it no longer has.
    pub fn missed(self, last: &RecoveryRecord, history: &[PastRecovery]) -> Vec<LastRecovery> {
        let records = || history.iter().map(|past| past.record);
        let position = |start: ApiTime| records().position(|record| record.started_at == start);
        let (Self::Through(since) | Self::NoneSince(since)) = self;
        let (from, to) = (position(since), position(last.started_at));
        let is_between = |(at, record): &(usize, RecoveryRecord)| {
            from.map_or(record.started_at > since, |from| *at > from)
                && to.map_or(record.started_at < last.started_at, |to| *at < to)
        };
        records().enumerate().filter(is_between).map(|(_, record)| record.into()).collect()
    }
}
