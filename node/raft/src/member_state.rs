//! What a member knows beyond openraft's state, and when its election timer runs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use headwater_core::ids::{GroupId, RaftNodeId};
use openraft::rt::watch::{Watch as _, WatchSender as _};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::clock::BootInstant;
use super::doubt::Floor;
use super::elections::{Backing, VoteSyncs};
use super::liveness::Liveness;
use super::machine::Raft;
use super::sleep_state::Sleep;
use super::tags::Tags;
use super::timing::{ELECTION_TIMER_AFTER, UNFIT_ELECTION_TIMER_AFTER};
use super::transfer::Failures;
use super::types::{GroupKind, LogId, Members, StoredMembership, from_stored};
use super::watch::{self, Watch};

/// The rejection of a request for a member that its node does not run. It crosses the link as text.
pub(super) fn not_here(group: GroupId, member: RaftNodeId) -> String {
    format!("member {member} of group {group} is not here")
}

/// At a leader: until when its followers may be serving reads.
pub(super) struct ExpectedReads(watch::Sender<Option<Instant>>);

impl Default for ExpectedReads {
    fn default() -> Self {
        Self(Watch::channel(None).0)
    }
}

impl ExpectedReads {
    pub(super) fn expect(&self, time: Duration) {
        let now = Instant::now();
        // Watchers are woken only when reads begin.
        self.0.send_if_modified(|until| until.replace(now + time).is_none_or(|until| until <= now));
    }

    pub(super) fn watch(&self) -> watch::Receiver<Option<Instant>> {
        self.0.subscribe()
    }
}

/// The state that a member keeps outside openraft, shared by its handle, its senders and the receiver. It is not
/// persisted.
#[derive(Default)]
pub(super) struct MemberState {
    /// The highest commit index that a leader has proven. See `append::proven_commit`.
    leader_commit: AtomicU64,
    /// The highest commit index that this member has sent to a follower.
    sent_commit: AtomicU64,
    /// When an append from a leader was last accepted.
    leader_heard: Mutex<Option<BootInstant>>,
    /// When a leader's request last arrived. openraft may acknowledge it much later.
    leader_request: Mutex<Option<BootInstant>>,
    pub(super) liveness: Liveness,
    pub(super) tags: Option<Arc<dyn Tags>>,
    pub(super) backing: Backing,
    /// The last term in which this member has campaigned in a `takeover`.
    pub(super) takeover_term: AtomicU64,
    pub(super) sleep: Sleep,
    /// Keeps the election timer off: see `RaftGroup::stand_for_election`. The lock is held while the timer is switched.
    is_election_disabled: Mutex<bool>,
    pub(super) vote_syncs: VoteSyncs,
    pub(super) floor: Floor,
    pub(super) failed_transfers: Failures,
    pub(super) follower_reads: ExpectedReads,
    /// The last term in which this member has sent a leadership transfer.
    pub(super) transferred_term: AtomicU64,
    is_removed: AtomicBool,
    /// The members whose nodes answered the last heartbeat, but do not run them, as during a quarantine.
    absent: Mutex<BTreeSet<RaftNodeId>>,
    /// openraft's membership as last seen, and its conversion.
    members: Mutex<Option<(Arc<StoredMembership>, Arc<Members>)>>,
}

impl MemberState {
    pub(super) fn new(liveness: &Liveness, tags: Option<Arc<dyn Tags>>) -> Self {
        Self { liveness: liveness.clone(), tags, ..Self::default() }
    }

    /// Must be called before openraft gets a request whose answer can renew a leader's lease.
    pub(super) fn record_leader_request(&self) {
        *self.leader_request.lock() = Some(BootInstant::now());
    }

    /// When such a request or a keepalive last arrived.
    pub(super) fn last_leader_request(&self) -> Option<BootInstant> {
        let request = *self.leader_request.lock();
        request.max(self.sleep.contact().leader_heard)
    }

    /// Records that an append from a leader was accepted. `commit` is the commit index that it proves.
    pub(super) fn record_leader_contact(&self, commit: u64) {
        self.leader_commit.fetch_max(commit, Ordering::Release);
        *self.leader_heard.lock() = Some(BootInstant::now());
    }

    /// The highest commit index that a leader has proven, or 0 if none has.
    pub(super) fn leader_commit(&self) -> u64 {
        self.leader_commit.load(Ordering::Acquire)
    }

    pub(super) fn record_absence(&self, member: RaftNodeId, is_absent: bool) {
        let mut absent = self.absent.lock();
        let _changed = if is_absent { absent.insert(member) } else { absent.remove(&member) };
    }

    pub(super) fn is_absent(&self, member: RaftNodeId) -> bool {
        self.absent.lock().contains(&member)
    }

    /// Must be called before an append or a heartbeat with this commit index is sent.
    pub(super) fn record_sent_commit(&self, commit: Option<LogId>) {
        self.sent_commit.fetch_max(commit.map_or(0, |id| id.index()), Ordering::AcqRel);
    }

    pub(super) fn sent_commit(&self) -> u64 {
        self.sent_commit.load(Ordering::Acquire)
    }

    /// How long ago a leader was last heard, by an append or a keepalive.
    pub(super) fn since_leader_heard(&self) -> Option<Duration> {
        let heard = *self.leader_heard.lock();
        heard.max(self.sleep.contact().leader_heard).map(BootInstant::elapsed)
    }

    /// Converts the membership only if it is another one than last time.
    pub(super) fn members(&self, stored: &Arc<StoredMembership>) -> Arc<Members> {
        let mut known = self.members.lock();
        known.take_if(|(seen, _)| !Arc::ptr_eq(seen, stored));
        Arc::clone(&known.get_or_insert_with(|| (Arc::clone(stored), Arc::new(from_stored(stored)))).1)
    }

    pub(super) fn set_removed(&self) {
        self.is_removed.store(true, Ordering::Release);
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Acquire)
    }

    /// Whether a leader was heard within this time.
    pub(super) fn heard_leader_within(&self, time: Duration) -> bool {
        self.since_leader_heard().is_some_and(|ago| ago < time)
    }

    /// Whether the election in which this member last voted may still be waiting for a disk.
    pub(super) fn awaits_slow_election(&self) -> bool {
        self.vote_syncs.is_election_slow(|time| self.heard_leader_within(time))
    }

    pub(super) fn may_take_over(&self) -> bool {
        let is_disabled = *self.is_election_disabled.lock();
        !is_disabled && !self.awaits_slow_election() && !self.liveness.own().is_unfit
    }

    pub(super) fn allow_elections(&self, raft: &Raft, kind: GroupKind, is_allowed: bool) {
        *self.is_election_disabled.lock() = !is_allowed;
        self.set_election_timer(raft, kind);
    }

    /// Switches openraft's election timer on or off.
    ///
    /// A stream's timer is off while its leader is heard, to save resetting it on each append. It must be off while the
    /// group sleeps (see `sleep`), because openraft then sees no heartbeats and would campaign against a live leader.
    pub(super) fn set_election_timer(&self, raft: &Raft, kind: GroupKind) {
        let is_disabled = self.is_election_disabled.lock();
        let is_needed =
            kind == GroupKind::Meta || (self.sleep.is_awake() && !self.heard_leader_within(ELECTION_TIMER_AFTER));
        let leaves_it_to_others =
            || self.liveness.own().is_unfit && self.heard_leader_within(UNFIT_ELECTION_TIMER_AFTER);
        let is_on = is_needed && !*is_disabled && !self.awaits_slow_election() && !leaves_it_to_others();
        // Setting it wakes the group's task.
        if raft.runtime_config().is_elect_enabled() != is_on {
            raft.runtime_config().elect(is_on);
        }
    }
}
