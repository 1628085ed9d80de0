//! Records the possible loss of a replica that has resumed from quarantine (see `set::rejoin`).
//!
//! The replica decides once, when it reaches its new leader's first entry. That entry arrives in the log or inside a
//! snapshot. Either way the decision precedes the readmission, after which peers count the replica as healthy.

use headwater_core::ids::{LogPosition, Timestamp};
use headwater_core::rejoin::Resumption;
use headwater_raft::SnapshotHead;

use super::{Log, Machine};

const WHY: &str = "most replicas stopped before fsync";

impl Machine {
    /// Whether the replica has yet to decide, and must do so before it advances to `at`.
    pub(crate) fn ends_resumption(&self, at: LogPosition) -> bool {
        let resumption = self.log.raft().and_then(|log| log.resumption.as_ref());
        resumption.is_some_and(|resumption| at.term > resumption.last_term())
    }

    /// Decides before the blank entry `at` is applied. Any lost messages followed the stream's current last one.
    pub(super) fn end_resumption_at_entry(&mut self, at: LogPosition, now: Timestamp) {
        if let Some(resumption) = self.take_resumption(at)
            && resumption.may_have_lost(self.state.applied(), &self.members.configs)
        {
            self.health.record_unsynced(&self.state, WHY, now);
        }
    }

    /// Decides before the snapshot `head` replaces the state. A snapshot does not show where a term began, so the loss
    /// is recorded at the earliest sequence that it can have: the one after this replica's last message.
    pub(super) fn end_resumption_at_snapshot(&mut self, head: &SnapshotHead, now: Timestamp) {
        let Some(resumption) = self.take_resumption(head.at) else { return };
        if resumption.may_have_lost_between(&self.members.configs, &head.members.configs)
            && !resumption.is_reported(&self.health.losses, self.state.last_seq().next())
        {
            self.health.record_unsynced(&self.state, WHY, now);
        }
    }

    fn take_resumption(&mut self, at: LogPosition) -> Option<Resumption> {
        let is_due = self.ends_resumption(at);
        let Log::Raft(log) = &mut self.log else { return None };
        log.resumption.take_if(|_| is_due)
    }
}
