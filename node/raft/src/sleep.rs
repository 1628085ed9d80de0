//! Idle groups sleep (ADR 32). One keepalive between two nodes then stands for the heartbeats of all of them.
//!
//! A keepalive renews a sleeping follower's promise not to vote or stand for election. The follower keeps that promise
//! by replaying its last heartbeat to openraft whenever it wakes, which starts the lease anew. The leader counts only
//! keepalives whose answer did not report such a wakeup.

mod follower;
mod leader;
pub(super) mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use headwater_core::ids::{GroupId, RaftNodeId, Term};
use headwater_transport::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::receiver::Member;

const AWAKE: u8 = 0;
const ASLEEP: u8 = 1;
/// It has woken, and openraft's own lease has not been renewed yet.
const WAKING: u8 = 2;

/// The number and time of the last keepalive: when it arrived at a follower, or when the leader sent it if it was
/// answered.
type Pulse = Arc<Mutex<Option<(u64, Instant)>>>;

/// One member's part in the sleep of its group. Reading it takes no lock that other groups share.
#[derive(Default)]
pub(super) struct Sleep {
    phase: AtomicU8,
    /// Somebody waits for the next heartbeat.
    is_urgent: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    role: Option<Sleeper>,
    /// What keepalives had shown when it last woke.
    contact: Contact,
    /// The end of the log, and from when the group may sleep if that stays the same.
    idle: Option<(Option<u64>, Instant)>,
}

enum Sleeper {
    Leader(leader::Asleep),
    Follower(follower::Asleep),
}

/// What keepalives have shown, in place of heartbeats.
#[derive(Clone, Default)]
pub(super) struct Contact {
    /// At a follower.
    pub(super) leader_heard: Option<Instant>,
    /// At a leader, the term in which the rest holds.
    pub(super) term: Term,
    pub(super) quorum_acked: Option<Instant>,
    pub(super) followers_acked: Vec<(RaftNodeId, Instant)>,
}

impl Sleep {
    pub(super) fn is_asleep(&self) -> bool {
        self.phase.load(Ordering::Acquire) == ASLEEP
    }

    /// Whether openraft's timers and leases are up to date.
    pub(super) fn is_awake(&self) -> bool {
        self.phase.load(Ordering::Acquire) == AWAKE
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.is_urgent.load(Ordering::Relaxed)
    }

    pub(super) fn contact(&self) -> Contact {
        let state = self.state.lock();
        match &state.role {
            None => state.contact.clone(),
            Some(Sleeper::Leader(asleep)) => asleep.contact(),
            Some(Sleeper::Follower(asleep)) => asleep.contact(),
        }
    }

    fn begin(&self, role: Sleeper) {
        self.state.lock().role = Some(role);
        self.phase.store(ASLEEP, Ordering::Release);
    }

    /// Later keepalives no longer count. The lock of [`Sleepers`] must be held.
    fn end(&self) -> Option<Sleeper> {
        let contact = self.contact();
        let mut state = self.state.lock();
        let role = state.role.take()?;
        state.contact = contact;
        self.phase.store(WAKING, Ordering::Release);
        Some(role)
    }

    fn finish_waking(&self) {
        let _asleep_again = self.phase.compare_exchange(WAKING, AWAKE, Ordering::AcqRel, Ordering::Acquire);
        self.is_urgent.store(false, Ordering::Relaxed);
    }
}

/// The sleeping members of a node, by the peer that they exchange keepalives with.
#[derive(Clone, Default)]
pub(super) struct Sleepers(Arc<Mutex<Sessions>>);

#[derive(Default)]
struct Sessions {
    leading: BTreeMap<NodeId, leader::Session>,
    following: BTreeMap<NodeId, follower::Session>,
    /// Peers whose session failed, and when to try again.
    retry_at: BTreeMap<NodeId, Instant>,
    is_stalled: bool,
}

impl Sleepers {
    /// Must precede every message that the member is given.
    pub(super) fn wake(&self, group: GroupId, member: &Member) {
        // Also while it is waking, because another thread may be about to replay its heartbeat.
        if !member.told.sleep.is_awake() {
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
        match member.told.sleep.end() {
            Some(Sleeper::Leader(asleep)) => self.leader_woke(group, member, &asleep),
            Some(Sleeper::Follower(asleep)) => self.follower_woke(group, member, asleep),
            None => {}
        }
    }
}
