//! Recoveries and changes that no port announces. They are counted so that a run can show that it has exercised them.

use std::collections::{BTreeMap, BTreeSet};

use headwater_admin::wire::LossKind;
use headwater_core::ids::RaftNodeId;
use headwater_core::stream::StreamState;
use headwater_replica::{Replica, ReplicaSpec};

use crate::journal::Journal;

#[derive(Default)]
pub(crate) struct Effects {
    /// The last index that each member has opened at or applied.
    applied: BTreeMap<RaftNodeId, u64>,
    /// The voter that is switching to stricter durability. A weaker one leaves no grant in the state.
    granted: Option<RaftNodeId>,
    /// The first sequence of each loss that a resumed group has reported.
    resumed_at: BTreeSet<u64>,
}

impl Effects {
    pub(super) fn opened(&mut self, spec: &ReplicaSpec, state: &StreamState) {
        self.applied.insert(spec.raft_id, state.applied().index.get());
    }

    /// A member has reached `state`, with the last `entries` from its log. Only a snapshot lets it skip any.
    pub(crate) fn reached(&mut self, spec: &ReplicaSpec, state: &StreamState, entries: u64, journal: &Journal) {
        let index = state.applied().index.get();
        if spec.is_replicated && self.applied.insert(spec.raft_id, index).is_some_and(|last| last + entries < index) {
            journal.event("snapshot", format_args!("{}, member {}", spec.name, spec.raft_id));
        }
    }

    /// The history has a new entry, which led to `state`.
    pub(super) fn extended(&mut self, state: &StreamState, journal: &Journal) {
        let granted = state.durability().moving();
        let is_new = std::mem::replace(&mut self.granted, granted) != granted;
        journal.count("durability-granted", (is_new && granted.is_some()).into());
    }

    /// A replica is healthy again after a fault. A group reports unsynced messages only if it had to resume.
    pub(crate) fn recovered(&mut self, replica: &Replica, journal: &Journal) {
        for loss in replica.report().losses.iter().filter(|loss| loss.kind == LossKind::Unsynced) {
            journal.count("resumed", (replica.is_replicated() && self.resumed_at.insert(loss.first_seq)).into());
        }
    }
}
