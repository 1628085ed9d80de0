//! The leader's side of sleep, in which one *keepalive* between two nodes replaces the heartbeats of their idle groups
//! (see the parent module). A leader puts its idle group to sleep and keeps its lease through answered keepalives.
//! openraft does not see those, so a leader that wakes has it regain the lease with a heartbeat.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use headwater_core::codec::SharedReader;
use headwater_core::ids::{GroupId, NodeId, RaftNodeId, Term};
use headwater_core::replica::leader_lease::PROPOSAL_WAIT_MS;
use headwater_transport::{Kind, NodeTransport};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;
use openraft::{RaftMetrics, ServerState};

use super::wire::{self, Keepalive};
use super::{Sessions, Sleepers};
use crate::clock::BootInstant;
use crate::codec;
use crate::member::Member;
use crate::poll::poll_once;
use crate::sleep_state::{Follower, Pulse, Sleeper, SleepingLeader};
use crate::timing::Timing;
use crate::types::{GroupKind, TypeConfig, spawn};

/// A group that has woken stays awake this long. After a session has failed, its peer gets no new one for as long.
const AWAKE_MIN: Duration = Duration::from_secs(1);
/// The most groups that one keepalive puts to sleep. The peer's answer waits for all of them.
const FALLING_ASLEEP_MAX: usize = 512;

/// The groups that sleep with a follower on one node. One keepalive is in flight at a time.
pub(super) struct Session {
    id: u64,
    transport: NodeTransport,
    next_number: u64,
    is_waiting: bool,
    pulse: Pulse,
    members: BTreeMap<GroupId, Member>,
    /// The last heartbeat of each group that the next keepalive puts to sleep.
    falling_asleep: BTreeMap<GroupId, Bytes>,
    /// Groups that have woken, to be reported in the next keepalive.
    woken: Vec<GroupId>,
}

impl Session {
    fn new(transport: &NodeTransport) -> Self {
        Self {
            id: tokio::random(),
            transport: transport.clone(),
            next_number: 0,
            is_waiting: false,
            pulse: Pulse::default(),
            members: BTreeMap::new(),
            falling_asleep: BTreeMap::new(),
            woken: Vec::new(),
        }
    }
}

impl Sessions {
    pub(super) fn leader_woke(&mut self, group: GroupId, member: &Member, asleep: &SleepingLeader) {
        for follower in &asleep.followers {
            let Some(session) = self.leading.get_mut(&follower.node) else { continue };
            session.members.remove(&group);
            if session.falling_asleep.remove(&group).is_none() {
                session.woken.push(group);
            }
        }
        if let Some((_, from)) = &mut member.shared.sleep.state.lock().idle {
            *from = BootInstant::now() + AWAKE_MIN;
        }
        // Keepalives no longer count for this group, and openraft's own lease has probably expired. Renew it now, and
        // not at the next regular heartbeat.
        let _stopped = poll_once(member.raft.trigger().heartbeat());
    }

    pub(super) fn stop_leading(&mut self, follower: NodeId) {
        let Some(session) = self.leading.remove(&follower) else { return };
        self.retry_at.insert(follower, BootInstant::now() + AWAKE_MIN);
        session.members.iter().for_each(|(group, member)| self.wake(*group, member));
    }

    /// Handles the answer to a keepalive. `woken` is `None` if the peer has ended the session, is unreachable, or runs
    /// a release without keepalives.
    fn answered(&mut self, node: NodeId, keepalive: &Keepalive, sent_at: BootInstant, woken: Option<Vec<GroupId>>) {
        let Some(session) = self.leading.get_mut(&node).filter(|session| session.id == keepalive.session) else {
            return;
        };
        let Some(woken) = woken else { return self.stop_leading(node) };
        session.is_waiting = false;
        let pulse = Arc::clone(&session.pulse);
        let woken: Vec<_> = woken.iter().filter_map(|group| session.members.remove_entry(group)).collect();
        // These groups wake before the keepalive is recorded, because this answer renews no promise for them.
        woken.iter().for_each(|(group, member)| self.wake(*group, member));
        *pulse.lock() = Some((keepalive.number, sent_at));
    }

    fn accepts_sleeper(&self, node: NodeId) -> bool {
        !self.is_stalled
            && !self.retry_at.contains_key(&node)
            && self.leading.get(&node).is_none_or(|session| session.falling_asleep.len() < FALLING_ASLEEP_MAX)
    }
}

impl Sleepers {
    /// Puts a leader's group to sleep if it is idle.
    pub(crate) fn try_sleep(&self, group: GroupId, member: &Member) {
        let sessions = &mut *self.0.lock();
        let Some((heartbeat, followers)) = last_heartbeat(member) else { return };
        let node_of = |id| member.net.node_of(group, id).map(|node| (id, node));
        let Some(followers) = followers.into_iter().map(node_of).collect::<Option<Vec<_>>>() else { return };
        // Two members on one node, as during a rejoin, would share an entry of its session.
        let is_alone = |node| followers.iter().filter(|(_, other)| *other == node).count() == 1;
        if member.shared.is_removed()
            || !followers.iter().all(|(_, node)| sessions.accepts_sleeper(*node) && is_alone(*node))
        {
            return;
        }
        let enlist = |(id, node): (RaftNodeId, NodeId)| {
            let session = sessions.leading.entry(node).or_insert_with(|| Session::new(&member.net.transport));
            let mut head = BytesMut::new();
            [group.get(), id.get()].into_iter().for_each(|number| head.put_u64_le(number));
            session.falling_asleep.insert(group, codec::append_request(head, &heartbeat).concat().into());
            session.members.insert(group, member.clone());
            Follower { id, node, pulse: Arc::clone(&session.pulse), first_number: session.next_number }
        };
        let followers = followers.into_iter().map(enlist).collect();
        member
            .shared
            .sleep
            .begin(Sleeper::Leader(SleepingLeader { term: Term::new(heartbeat.vote.leader_id().term), followers }));
    }

    pub(super) fn send_keepalives(&self) {
        let (sessions, now) = (&mut *self.0.lock(), BootInstant::now());
        if sessions.is_stalled {
            return;
        }
        sessions.retry_at.retain(|_, at| now < *at);
        sessions.leading.retain(|_, session| !session.members.is_empty() || !session.woken.is_empty());
        for (&node, session) in sessions.leading.iter_mut().filter(|(_, session)| !session.is_waiting) {
            let keepalive = Keepalive {
                session: session.id,
                number: session.next_number,
                woken: std::mem::take(&mut session.woken),
                heartbeats: std::mem::take(&mut session.falling_asleep).into_values().collect(),
            };
            (session.next_number, session.is_waiting) = (session.next_number + 1, true);
            let (this, asked) = (self.clone(), session.transport.ask(node, Kind::Keepalive, &[keepalive.encode()]));
            spawn(async move {
                // No timeout is needed: the lease runs out by itself, and the transport drops the link to a silent
                // peer.
                let answer = match asked {
                    Ok(mut asked) => poll_fn(|cx| asked.poll_answer(cx)).await.ok(),
                    Err(_) => None,
                };
                let woken = answer.and_then(|body| wire::read_groups(&mut SharedReader::new(body)).ok());
                this.0.lock().answered(node, &keepalive, now, woken);
            });
        }
    }

    /// Wakes a leader and waits until openraft holds the lease again, without which it rejects every change. This also
    /// restarts the idle period, so the group cannot fall asleep again before the caller's change is in the log.
    ///
    /// Gives up silently `PROPOSAL_WAIT_MS` after a quorum was last heard, or at once if none ever was.
    pub(crate) async fn wake_leader(&self, group: GroupId, member: &Member) {
        let sleep = &member.shared.sleep;
        {
            let mut sessions = self.0.lock();
            sessions.wake(group, member);
            sleep.state.lock().idle = None;
        }
        if sleep.is_awake() {
            return;
        }
        let by_heartbeat = member.raft.metrics().borrow_watched().last_quorum_acked.map(|at| at.elapsed());
        let Some(age) = by_heartbeat.into_iter().chain(sleep.contact().quorum_acked.map(|at| at.elapsed())).min()
        else {
            return;
        };
        let (mut metrics, interval) = (member.raft.metrics(), Timing::of(GroupKind::Stream).heartbeat_every);
        let renewed = async {
            while !has_woken(&metrics.borrow_watched()) {
                sleep.is_urgent.store(true, Ordering::Relaxed);
                let _stopped = member.raft.trigger().heartbeat().await;
                let answered = metrics.wait_until(has_woken);
                if let Ok(Err(_stopped)) = tokio::time::timeout(Duration::from_millis(interval), answered).await {
                    return;
                }
            }
            sleep.finish_waking();
        };
        let _no_quorum =
            tokio::time::timeout(Duration::from_millis(PROPOSAL_WAIT_MS).saturating_sub(age), renewed).await;
        sleep.is_urgent.store(false, Ordering::Relaxed);
    }

    /// Completes the wakeup of a member that slept as the leader, if no call to [`wake_leader`](Self::wake_leader)
    /// does. A follower's wakeup completes with the replay of its heartbeat.
    pub(crate) fn finish_leader_wakeup(member: &Member) {
        let sleep = &member.shared.sleep;
        if sleep.contact().leader_heard.is_none() && has_woken(&member.raft.metrics().borrow_watched()) {
            sleep.finish_waking();
        }
    }
}

/// Whether openraft holds the lease by its own heartbeats, or needs none.
fn has_woken(metrics: &RaftMetrics<TypeConfig>) -> bool {
    let lease = Duration::from_millis(Timing::of(GroupKind::Stream).lease);
    metrics.state != ServerState::Leader || metrics.last_quorum_acked.is_some_and(|at| at.elapsed() < lease)
}

/// The heartbeat that puts a leader's followers to sleep, and their ids. `None` unless the group is idle, has applied
/// its whole log and has no learner or joint membership, and every follower holds that log and has answered within the
/// lease.
fn last_heartbeat(member: &Member) -> Option<(AppendEntriesRequest<TypeConfig>, Vec<RaftNodeId>)> {
    let metrics = member.raft.metrics().borrow_watched().clone();
    if !member.shared.sleep.observe_idle(metrics.last_log_index) || metrics.state != ServerState::Leader {
        return None;
    }
    let last = metrics.last_applied.filter(|id| Some(id.index()) == metrics.last_log_index)?;
    let (membership, lease) = (metrics.membership_config.membership(), Timing::of(GroupKind::Stream).lease);
    let (matched, heard) = (metrics.replication.as_ref()?, metrics.heartbeat.as_ref()?);
    let is_current = |id: &u64| {
        let is_heard = heard.get(id).and_then(Option::as_ref).is_some_and(|at| at.elapsed().as_millis() < lease.into());
        is_heard && matched.get(id) == Some(&Some(last))
    };
    let followers: Vec<u64> = membership.voter_ids().filter(|id| *id != member.id.get()).collect();
    let is_plain = membership.get_joint_config().len() == 1
        && membership.non_write_voter_ids().next().is_none()
        && membership.nodes().count() == followers.len() + 1;
    let heartbeat = AppendEntriesRequest {
        vote: metrics.vote,
        prev_log_id: Some(last),
        entries: Vec::new(),
        leader_commit: Some(last),
    };
    (is_plain && !followers.is_empty() && followers.iter().all(is_current))
        .then(|| (heartbeat, followers.into_iter().map(RaftNodeId::new).collect()))
}
