//! The driver's side of [`Log`]: the Raft member, the leader lease, and the start of leadership.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::catalog::StreamEntry;
use headwater_core::durability::{Durability, SyncMode};
use headwater_core::ids::{LogIndex, LogPosition, Term};
use headwater_core::replica::overload::is_wal_stalled;
use headwater_core::space::takes_messages;
use headwater_raft::timing::Timing;
use headwater_raft::{EffectiveSync, GroupKind, GroupState, LogState, RaftGroup, Role, uptime};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Driver;
use crate::Replica;
use crate::machine::{Capacity, Log, Machine};

pub(crate) enum LogDriver {
    Raft(Member),
    Local,
}

pub(crate) struct Member {
    /// `None` until the Raft task has started. Replaced when it restarts.
    pub(super) group: Mutex<Option<RaftGroup>>,
    /// The sync mode in which the member acknowledges appends. It starts as `always`, which is safe for any stream.
    pub(super) sync: Arc<EffectiveSync>,
    /// The leader lease as last computed: its term, and its end in milliseconds of [`uptime`].
    lease: Mutex<(Term, u64)>,
}

impl LogDriver {
    pub(super) fn new(log: &Log) -> Self {
        match log {
            Log::Raft(_) => Self::Raft(Member {
                group: Mutex::new(None),
                sync: EffectiveSync::new(SyncMode::Always),
                lease: Mutex::default(),
            }),
            Log::Local(_) => Self::Local,
        }
    }

    pub(crate) fn group(&self) -> Option<RaftGroup> {
        let Self::Raft(member) = self else { return None };
        member.group.lock().clone()
    }

    pub(crate) fn is_asleep(&self) -> bool {
        matches!(self, Self::Raft(member) if member.group.lock().as_ref().is_some_and(RaftGroup::is_asleep))
    }

    pub(super) fn leader_heard(&self) -> Option<Duration> {
        let Self::Raft(member) = self else { return None };
        member.group.lock().as_ref()?.leader_heard()
    }

    pub(crate) fn state(&self) -> Option<GroupState> {
        self.group().map(|group| group.state())
    }

    pub(crate) fn log_state(&self) -> Option<LogState> {
        let Self::Raft(member) = self else { return None };
        member.group.lock().as_ref().map(RaftGroup::log_state)
    }
}

fn lease_ms() -> u64 {
    Timing::of(GroupKind::Stream).lease
}

/// Whether to hold proposals back for a quorum that has only just fallen silent. Raft would reject them.
pub(super) fn delays_proposals(group: &RaftGroup) -> bool {
    !group.has_raft_lease() && group.state().quorum_contact().delays_proposals(lease_ms())
}

impl Driver {
    /// Runs the replica until it ends or the node stops.
    pub(crate) async fn run(self: &Arc<Self>, entry: &StreamEntry) {
        self.spawn(Arc::clone(self).run_consumers());
        match &self.log {
            LogDriver::Raft(member) => self.run_raft(member, entry).await,
            LogDriver::Local => self.run_local().await,
        }
    }

    /// Whether no other leader can have been elected: a quorum has acknowledged this one recently enough, and it has
    /// sent no leadership transfer in this term. Always true for an R1 stream.
    pub(crate) fn has_leader_lease(&self) -> bool {
        let LogDriver::Raft(member) = &self.log else { return true };
        let now = u64::try_from(uptime().as_millis()).unwrap_or(u64::MAX);
        let (mut term, mut until) = *member.lease.lock();
        if now >= until {
            let Some((state, left)) = self.log.group().map(|group| group.state_and_lease_ms()) else { return false };
            // The result is trusted until it expires, whatever happens to the role meanwhile.
            assert!(left == 0 || state.role == Role::Leader, "only a leader has a lease");
            assert!(left <= lease_ms(), "a lease ends before the followers accept another candidate");
            (term, until) = (state.term, now.saturating_add(left));
            *member.lease.lock() = (term, until);
        }
        now < until && member.group.lock().as_ref().is_some_and(|group| !group.has_given_up_lease(term))
    }

    pub(super) fn set_log_mode(&self, mode: Durability) {
        let LogDriver::Raft(member) = &self.log else { return };
        member.sync.set(mode.sync);
        let interval = (mode.sync == SyncMode::Interval).then(|| Duration::from_millis(mode.interval_ms.into()));
        self.env.wal.set_interval(self.spec.group, interval);
    }

    /// Whether this replica's acknowledgements have lately had to wait, because its disk is too slow for its interval.
    pub(crate) fn has_slow_syncs(&self, machine: &Machine) -> bool {
        match self.log {
            LogDriver::Raft(_) => self.env.wal.has_slow_syncs(self.spec.group),
            LogDriver::Local => machine.has_slow_store_syncs(Instant::now()),
        }
    }

    /// Has the WAL remove the bytes of all entries up to the last one that erased (securely deleted) a message. An R1
    /// stream does this too, because it may have been replicated when the message was published.
    pub(super) fn erase_log(&self, machine: &Machine) {
        if let Some(index) = machine.store().erased_at() {
            self.env.wal.erase(self.spec.group, index);
        }
    }

    pub(super) fn wal_synced(&self) -> Option<LogIndex> {
        self.env.wal.watermarks(self.spec.group).synced
    }

    /// The end of the log, or of the applied state if that reaches further.
    pub(crate) fn log_end(&self) -> LogPosition {
        let last = self.env.wal.group(self.spec.group).and_then(|log| log.last).unwrap_or_default();
        last.max(self.read(|machine| machine.state().applied()))
    }

    pub(crate) fn is_low_on_space(&self) -> bool {
        self.env.is_low_on_space(self.env.own_id())
    }

    pub(crate) fn capacity(&self, group: Option<&LogState>) -> Capacity {
        let env = &self.env;
        let voters = group.map_or_else(|| [self.spec.raft_id].into(), |group| group.members.voters());
        let low = voters.iter().filter(|voter| env.is_low_on_space(env.node_of(**voter))).count();
        let peers = group.iter().flat_map(|group| &group.members.nodes).filter(|id| **id != self.spec.raft_id);
        let peer_pressure = peers.map(|id| env.memory_pressure(env.node_of(*id))).max().unwrap_or_default();
        Capacity {
            peer_pressure,
            is_wal_stalled: is_wal_stalled(env.wal.queued_bytes(), env.wal.queue_bytes_max()),
            quorum_lacks_space: !takes_messages(voters.len().max(1), low, self.is_low_on_space()),
        }
    }

    /// Starts or stops leading. `leads_in` is the term in which this replica is the leader, if it is.
    pub(super) fn follow_role(self: &Arc<Self>, leads_in: Option<Term>) {
        let started = self.turn(|machine, fx| {
            let term = machine.observe_role(leads_in, fx).then_some(leads_in)??;
            // The last leader may have stepped down for lack of space, so capacity counts from the first message.
            machine.start_leading(term, self.capacity(self.log.log_state().as_ref()), self.now(), fx);
            machine.set_format_level(self.env.catalog.format_level());
            Some(term)
        });
        let Some(term) = started else { return };
        if let LogDriver::Raft(_) = self.log {
            tracing::info!(stream = self.spec.name, term = term.get(), "leading");
        }
        self.env.routing.elected(&Replica(Arc::clone(self)), term);
        // The leader adopts the catalog's configuration.
        self.env.catalog.reconcile_again(self.spec.stream);
    }
}
