//! What a leader can conclude from its followers' answers: how long its lease lasts, and whether it has lost its quorum.

use std::sync::atomic::Ordering;

use headwater_core::cluster::fitness::Condition;
use headwater_core::cluster::liveness::{CONTACT_PROMISE_MS, follower_promise_ms, quorum_promise_ms, reliable_ms};
use headwater_core::ids::{RaftNodeId, Term};

use super::RaftGroup;
use crate::clock::BootInstant;
use crate::timing::Timing;
use crate::{GroupState, Role, RoleState};

impl RaftGroup {
    /// Whether this member's lease in `term` has ended early. It ends with a leadership transfer, even one that fails,
    /// because the message may still arrive. It also ends with a later term, in which the member may vote for another.
    #[doc(hidden)]
    pub fn has_given_up_lease(&self, term: Term) -> bool {
        self.shared.transferred_term.load(Ordering::Acquire) >= term.get() || self.shared.vote_syncs.term() > term.get()
    }

    /// The member's state, and for how many milliseconds from the start of this call no other leader can be elected.
    /// The caller must also check [`has_given_up_lease`](Self::has_given_up_lease).
    #[doc(hidden)]
    pub fn state_and_lease_ms(&self) -> (GroupState, u64) {
        let (now, state) = (BootInstant::now(), self.state());
        let lease = Timing::of(self.kind).lease;
        let promise_ms = |voter| {
            let acked = state.heard_ms.iter().find(|(id, _)| *id == voter);
            match acked.zip(self.net.node_of(self.group, voter)) {
                _ if voter == self.raft_id => u64::MAX,
                Some(((_, ms), node)) => follower_promise_ms(*ms, self.shared.liveness.support(node, now), lease),
                None => 0,
            }
        };
        let by_raft = state.quorum_contact().lease_left_ms(lease);
        // The voters may change before the lease ends. All that binds a majority of the new ones is the request that
        // brings them the change.
        let by_future_voters = reliable_ms(CONTACT_PROMISE_MS);
        let lease_ms = by_raft.min(by_future_voters).min(quorum_promise_ms(&state.members.configs, promise_ms));
        (state, lease_ms)
    }

    /// Whether this member would have its lease by Raft's timeouts alone. That proves nothing, but the lease is then
    /// likely to return with the followers' next answers.
    #[doc(hidden)]
    pub fn has_raft_lease(&self) -> bool {
        let RoleState { role, term, quorum_ack_ms, .. } = self.role_state();
        let is_answered = quorum_ack_ms.is_some_and(|ms| ms < Timing::of(self.kind).lease);
        role == Role::Leader && is_answered && !self.has_given_up_lease(term)
    }

    /// Whether no quorum has answered this leader for most of a lease, and slow disks do not explain that.
    #[doc(hidden)]
    pub fn has_silent_quorum(&self) -> bool {
        let silent_ms = Timing::of(self.kind).lease * 2 / 3;
        if self.role_state().quorum_ack_ms.is_some_and(|ms| ms < silent_ms) {
            return false;
        }
        let state = self.state();
        let may_answer = |voter: &RaftNodeId| {
            let condition = self.net.node_of(self.group, *voter).and_then(|it| self.shared.liveness.condition_of(it));
            *voter == self.raft_id
                || (condition.is_some_and(Condition::has_slow_disk) && !self.shared.is_absent(*voter))
                || state.heard_ms.iter().any(|(id, ms)| id == voter && *ms < silent_ms)
        };
        !state.members.is_quorum(&state.members.voters().into_iter().filter(may_answer).collect())
    }
}
