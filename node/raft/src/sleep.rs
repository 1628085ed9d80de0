//! Lets idle groups sleep, because the heartbeats of thousands of idle streams could fill a core (ADR 32).
//!
//! A sleeping group sends no heartbeats. Instead, the leader's node sends the follower's node one *keepalive* every 100
//! ms for all the groups that sleep between them. The keepalives from one node to another form a *session*. A group
//! wakes on any Raft message or proposal and when a link is lost. A follower also wakes when the keepalives stop.
//!
//! A leader's *lease* is the time in which no other leader can be elected. It rests on the promise of a follower that
//! has heard its leader neither to vote nor to campaign for an election timeout. Like a heartbeat, a keepalive renews
//! that promise, but openraft knows nothing of keepalives. So a sleeping follower's election timer is off, and a
//! follower that wakes first replays its last heartbeat to openraft, which then keeps the promise for a full timeout.
//! The follower's node reports the wakeup in its next answer, and the leader counts neither that answer nor later ones
//! for the group.
//!
//! The catalog's Raft group never sleeps.

mod follower;
mod leader;
pub(super) mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;

use headwater_core::ids::{GroupId, NodeId};
use parking_lot::Mutex;

use super::clock::BootInstant;
use super::member::Member;
use super::sleep_state::Sleeper;

/// The sleeping members of a node, by the peer that they exchange keepalives with.
#[derive(Clone, Default)]
pub(super) struct Sleepers(Arc<Mutex<Sessions>>);

#[derive(Default)]
struct Sessions {
    leading: BTreeMap<NodeId, leader::Session>,
    following: BTreeMap<NodeId, follower::Session>,
    /// Peers whose session failed, and when to try again.
    retry_at: BTreeMap<NodeId, BootInstant>,
    /// A data thread of this node hangs. No keepalives are sent, so that the sleeping groups that it leads fail over.
    is_stalled: bool,
}

impl Sleepers {
    /// Wakes a member. Must be called before a peer's message is passed to openraft, so that a follower's replayed
    /// heartbeat is queued ahead of any vote request.
    pub(super) fn wake(&self, group: GroupId, member: &Member) {
        // A member that is still waking takes the lock too, because another thread may be about to replay its
        // heartbeat.
        if !member.shared.sleep.is_awake() {
            self.0.lock().wake(group, member);
        }
    }

    /// The link to a peer is lost, so its groups go back to heartbeats and elections.
    pub(super) fn on_down(&self, node: NodeId) {
        let mut sessions = self.0.lock();
        sessions.stop_leading(node);
        sessions.stop_following(node);
    }

    pub(super) fn set_stalled(&self, is_stalled: bool) {
        self.0.lock().is_stalled = is_stalled;
    }

    /// Sends the keepalives that are due, and wakes the followers of silent leaders.
    pub(super) fn tick(&self) {
        self.0.lock().wake_abandoned();
        self.send_keepalives();
    }
}

impl Sessions {
    fn wake(&mut self, group: GroupId, member: &Member) {
        match member.shared.sleep.end() {
            Some(Sleeper::Leader(asleep)) => self.leader_woke(group, member, &asleep),
            Some(Sleeper::Follower(asleep)) => self.follower_woke(group, member, asleep),
            None => {}
        }
    }
}
