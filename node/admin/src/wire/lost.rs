//! How a node reports an R1 stream whose files are all gone.

use super::{GroupReport, Loss, LossKind, RecoveryReport};
use crate::ReplicaPhase;

/// Release 0.1.0 (level 2) reports a lost volume only by a `phase_why` that starts like this.
const LOST_IN_0_1_0: &str = "this node has an empty disk in place of the one that held the only copy of ";

impl Loss {
    /// The loss of every message. The sequences are unknown and given as 0.
    pub fn total(since: String, why: String) -> Self {
        Self { kind: LossKind::Damaged, first_seq: 0, last_seq: 0, messages: 0, since, why }
    }

    /// Whether every message is lost.
    pub fn is_total(&self) -> bool {
        self.kind == LossKind::Damaged && self.last_seq == 0
    }
}

/// Whether these parts of a replica's report describe an R1 stream whose files are gone.
pub fn is_lost(phase: ReplicaPhase, why: Option<&str>, losses: &[Loss]) -> bool {
    phase == ReplicaPhase::Failed
        && (losses.iter().any(Loss::is_total) || why.is_some_and(|why| why.starts_with(LOST_IN_0_1_0)))
}

impl GroupReport {
    /// Whether this is an R1 stream whose files are gone. Waiting cannot bring it back, and a restart cannot harm it.
    pub fn is_lost(&self) -> bool {
        is_lost(self.phase, self.phase_why.as_deref(), &self.losses)
    }
}

impl RecoveryReport {
    /// The groups that count toward the node's health: all but the [lost](GroupReport::is_lost) ones.
    pub fn live_groups(&self) -> impl Iterator<Item = &GroupReport> + Clone {
        self.groups.iter().filter(|group| !group.is_lost())
    }
}
