//! Whether one member sleeps, and what contact keepalives have given it. `sleep` explains and runs the protocol.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use headwater_core::ids::{NodeId, RaftNodeId, Term};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;

use super::clock::BootInstant;
use super::types::TypeConfig;

/// A group sleeps when its log has not grown for this long.
const IDLE: Duration = Duration::from_secs(3);

const AWAKE: u8 = 0;
const ASLEEP: u8 = 1;
/// The member has woken, but openraft's own lease has not been renewed yet.
const WAKING: u8 = 2;

/// The number and time of a session's last keepalive. At a follower, that is when it arrived. At a leader, it is when
/// the last answered keepalive was sent.
pub(super) type Pulse = Arc<Mutex<Option<(u64, BootInstant)>>>;

/// One member's sleep state. Reading it takes no lock that other groups share.
#[derive(Default)]
pub(super) struct Sleep {
    phase: AtomicU8,
    /// A caller is waiting for the next heartbeat, so that one is not batched.
    pub(super) is_urgent: AtomicBool,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    role: Option<Sleeper>,
    /// The contact by keepalives as of the last wakeup.
    contact: Contact,
    /// The last log index, and the time from which the group may sleep if its log has not grown.
    pub(super) idle: Option<(Option<u64>, BootInstant)>,
}

pub(super) enum Sleeper {
    Leader(SleepingLeader),
    Follower(SleepingFollower),
}

/// When a member last had contact with its peers through keepalives, which replace heartbeats during sleep.
#[derive(Clone, Default)]
pub(super) struct Contact {
    /// At a follower: when the last keepalive arrived.
    pub(super) leader_heard: Option<BootInstant>,
    /// At a leader: the term to which the following fields apply.
    pub(super) term: Term,
    pub(super) quorum_acked: Option<BootInstant>,
    pub(super) followers_acked: Vec<(RaftNodeId, BootInstant)>,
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

    /// Whether the log has ended at `log_end` for long enough to sleep. It counts from the first call with that end.
    pub(super) fn observe_idle(&self, log_end: Option<u64>) -> bool {
        let (idle, now) = (&mut self.state.lock().idle, BootInstant::now());
        idle.take_if(|(end, _)| *end != log_end);
        now >= idle.get_or_insert((log_end, now + IDLE)).1
    }

    pub(super) fn contact(&self) -> Contact {
        let state = self.state.lock();
        match &state.role {
            None => state.contact.clone(),
            Some(Sleeper::Leader(asleep)) => asleep.contact(),
            Some(Sleeper::Follower(asleep)) => asleep.contact(),
        }
    }

    pub(super) fn begin(&self, role: Sleeper) {
        self.state.lock().role = Some(role);
        self.phase.store(ASLEEP, Ordering::Release);
    }

    /// Starts to wake the member. Later keepalives no longer count for it. The lock of `Sleepers` must be held.
    pub(super) fn end(&self) -> Option<Sleeper> {
        let contact = self.contact();
        let mut state = self.state.lock();
        let role = state.role.take()?;
        state.contact = contact;
        self.phase.store(WAKING, Ordering::Release);
        Some(role)
    }

    pub(super) fn finish_waking(&self) {
        let _asleep_again = self.phase.compare_exchange(WAKING, AWAKE, Ordering::AcqRel, Ordering::Acquire);
        self.is_urgent.store(false, Ordering::Relaxed);
    }
}

pub(super) struct SleepingLeader {
    pub(super) term: Term,
    pub(super) followers: Vec<Follower>,
}

pub(super) struct Follower {
    pub(super) id: RaftNodeId,
    pub(super) node: NodeId,
    pub(super) pulse: Pulse,
    /// The number of the keepalive that puts this follower to sleep. Earlier ones do not count for it.
    pub(super) first_number: u64,
}

impl SleepingLeader {
    fn contact(&self) -> Contact {
        let acked = |follower: &Follower| {
            let (_, at) = follower.pulse.lock().filter(|(number, _)| *number >= follower.first_number)?;
            Some((follower.id, at))
        };
        let mut followers_acked: Vec<_> = self.followers.iter().filter_map(acked).collect();
        followers_acked.sort_by_key(|(_, at)| std::cmp::Reverse(*at));
        // All followers are voters, and the leader itself completes the majority.
        let quorum_acked = followers_acked.get(self.followers.len().div_ceil(2) - 1).map(|(_, at)| *at);
        Contact { leader_heard: None, term: self.term, quorum_acked, followers_acked }
    }
}

pub(super) struct SleepingFollower {
    pub(super) leader: NodeId,
    pub(super) pulse: Pulse,
    pub(super) heartbeat: AppendEntriesRequest<TypeConfig>,
}

impl SleepingFollower {
    fn contact(&self) -> Contact {
        Contact { leader_heard: self.pulse.lock().map(|(_, at)| at), ..Contact::default() }
    }
}
