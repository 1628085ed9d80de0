//! The checks that decide whether a replica may be changed now, and each voter's progress in a durability change.
//!
//! A group of n voters keeps serving only while a majority is up. A step that changes a replica therefore needs every
//! *other* voter to answer: if one is already down, the step could cost the quorum.

use crate::observed::{GroupView, Observed, ReplicaView, failed};
use crate::step::WaitingOn;
use crate::wire::Durability;
use crate::{Storage, SyncMode};

/// A stream's storage and replica count, which decide which durability settings have an effect.
#[derive(Clone, Copy, Debug)]
pub struct Acting {
    /// Storage of the stream.
    pub storage: Storage,
    /// Replicas it is configured with.
    pub replicas: usize,
}

impl Acting {
    /// Whether two settings have the same effect.
    pub fn same(self, a: Durability, b: Durability) -> bool {
        a.acting(self.storage, self.replicas) == b.acting(self.storage, self.replicas)
    }

    /// Whether moving from one to the other makes any effective guarantee stricter.
    pub fn tightens(self, from: Durability, to: Durability) -> bool {
        from.acting(self.storage, self.replicas).tightens_to(to.acting(self.storage, self.replicas))
    }
}

/// One voter's progress toward the group's desired durability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It has switched, according to both the Raft log and its own report.
    Done,
    /// It has its grant, and has not completed the switch.
    Moving,
    /// The log says it completed, and its own answer does not agree yet.
    Settling,
    /// It has no grant yet.
    Pending,
}

/// A voter's progress. Without the leader's record of it the result is `Settling`, so that the planner waits.
pub fn progress(voter: &ReplicaView, group: &GroupView, acting: Acting) -> Progress {
    let Some(recorded) = voter.recorded else {
        return Progress::Settling;
    };
    if recorded.granted.is_some() {
        return Progress::Moving;
    }
    if !acting.same(recorded.effective, group.desired) {
        return Progress::Pending;
    }
    let agrees = voter.effective.is_some_and(|own| acting.same(own, group.desired));
    // A replica that switched in this generation must show that it has passed the barrier. One that
    // had the setting all along has nothing to drain.
    let drained = recorded.generation != group.generation || drained(voter, group, acting);
    if agrees && drained { Progress::Done } else { Progress::Settling }
}

/// Whether the entries before the change are as durable on this replica as the new setting promises.
fn drained(voter: &ReplicaView, group: &GroupView, acting: Acting) -> bool {
    let (Some(barrier), Some(marks)) = (group.barrier, voter.watermarks) else {
        return group.barrier.is_none();
    };
    if acting.storage == Storage::Memory || acting.replicas <= 1 {
        // These streams have no async flush, so nothing is left to drain.
        return true;
    }
    let desired = group.desired.acting(acting.storage, acting.replicas);
    let stored = desired.allow_async_flush || marks.persisted >= barrier;
    let synced = desired.sync_mode != SyncMode::Always || marks.synced >= barrier;
    stored && synced
}

/// Voters that did not answer.
pub fn missing(observed: &Observed) -> Vec<WaitingOn> {
    observed
        .voters()
        .filter_map(|voter| match &voter.reach {
            crate::observed::Reach::Reachable => None,
            crate::observed::Reach::Unreachable { why } => {
                Some(WaitingOn::Voter { node: voter.node.clone(), why: why.clone() })
            }
        })
        .collect()
}

/// Voters that answered and have not recovered.
pub fn unrecovered(observed: &Observed) -> Vec<WaitingOn> {
    observed
        .voters()
        .filter(|voter| voter.reach.is_reachable() && !voter.is_sound())
        .map(|voter| WaitingOn::Recovery { node: voter.node.clone(), phase: voter.phase, why: voter.phase_why.clone() })
        .collect()
}

/// Voters that answered and are failed or quarantined. Even a change to weaker durability waits for them.
pub fn broken(observed: &Observed) -> Vec<WaitingOn> {
    unrecovered(observed)
        .into_iter()
        .filter(|waiting| matches!(waiting, WaitingOn::Recovery { phase, .. } if failed(*phase)))
        .collect()
}

/// Why the members of the group are not those the configuration asks for, if they are not.
pub fn membership(observed: &Observed, replicas: usize) -> Option<WaitingOn> {
    let voters = observed.voters().count();
    let learners = observed.replicas.len() - voters;
    (voters != replicas || learners > 0).then_some(WaitingOn::Membership { voters, replicas, learners })
}

/// A replica's persisted index and the end of its Raft log, for ranking replicas.
pub fn standing(replica: &ReplicaView) -> (u64, u64) {
    replica.watermarks.map_or((0, 0), |marks| (marks.persisted, marks.accepted))
}
