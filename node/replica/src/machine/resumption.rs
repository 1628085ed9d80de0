//! Records the possible loss of a replica that has resumed from quarantine (see `set::rejoin`).
//!
//! The replica decides once, when it reaches its new leader's first entry. That entry arrives in the log or inside a
//! snapshot. Either way the decision precedes the readmission, after which peers count the replica as healthy.

use headwater_core::ids::{LogPosition, StreamSeq, Timestamp};
use headwater_core::rejoin::Resumption;
use headwater_raft::SnapshotHead;

use super::{Log, Machine};

impl Machine {
    fn loss_cause(&self) -> &'static str {
        if self.is_in_memory {
            "most replicas of this in-memory stream stopped"
        } else {
            "most replicas stopped before fsync"
        }
    }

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
            self.health.record_unsynced(&self.state, self.loss_cause(), now);
        }
    }

    /// Decides before the snapshot `head`, whose first sequence is `first_seq`, replaces the files. The caller must
    /// save the losses before that too, because a restart from the snapshot is past the election.
    ///
    /// A snapshot does not show where a term began, so the loss is recorded at the earliest sequence that it can have:
    /// the one after this replica's last message, but at least `first_seq`, below which nothing is reported.
    pub(crate) fn end_resumption_at_snapshot(&mut self, head: &SnapshotHead, first_seq: StreamSeq, now: Timestamp) {
        let Some(resumption) = self.take_resumption(head.at) else { return };
        let earliest = self.state.last_seq().next().max(first_seq);
        if resumption.may_have_lost_between(&self.members.configs, &head.members.configs)
            && !resumption.is_reported(&self.health.losses, earliest)
        {
            self.health.record_unsynced_from(&self.state, earliest, self.loss_cause(), now);
        }
    }

    fn take_resumption(&mut self, at: LogPosition) -> Option<Resumption> {
        let is_due = self.ends_resumption(at);
        let Log::Raft(log) = &mut self.log else { return None };
        log.resumption.take_if(|_| is_due)
    }
}
