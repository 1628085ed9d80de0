//! The follower's side of sleep, in which one *keepalive* between two nodes replaces the heartbeats of their idle
//! groups (see the parent module). A follower falls asleep when a keepalive brings its group's last heartbeat. Each
//! keepalive renews its promise not to vote, which openraft does not see. So a follower that wakes replays that
//! heartbeat, and openraft then rejects candidates for a full election timeout.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use headwater_core::codec::SharedReader;
use headwater_core::ids::{GroupId, NodeId, RaftNodeId};
use tokio::time::timeout;

use super::wire::{self, Keepalive};
use super::{Sessions, Sleepers};
use crate::append::Append;
use crate::clock::BootInstant;
use crate::codec;
use crate::member::{Member, NotServed};
use crate::sleep_state::{Pulse, Sleeper, SleepingFollower};
use crate::timing::{HEARTBEAT_ANSWER_MAX, Timing};
use crate::types::{GroupKind, spawn};

/// The members that sleep under one node's leadership.
pub(super) struct Session {
    id: u64,
    pulse: Pulse,
    members: BTreeMap<GroupId, Member>,
    /// Groups that have woken, to be reported in the next answer.
    woken: Vec<GroupId>,
}

impl Sessions {
    pub(super) fn follower_woke(&mut self, group: GroupId, member: &Member, asleep: SleepingFollower) {
        if let Some(session) = self.following.get_mut(&asleep.leader) {
            session.members.remove(&group);
            session.woken.push(group);
        }
        // openraft sees the replay as a delayed duplicate. The election timer stays off until openraft has handled it.
        // The replay is no sign of a live leader, so `result` gets no state in which to record a contact.
        let (replay, shared) = (Append::submit(member, asleep.heartbeat), Arc::clone(&member.shared));
        spawn(async move {
            let _may_be_outdated = replay.result(None).await;
            shared.sleep.finish_waking();
        });
    }

    pub(super) fn stop_following(&mut self, leader: NodeId) {
        for (group, member) in self.following.remove(&leader).into_iter().flat_map(|session| session.members) {
            self.wake(group, &member);
        }
    }

    /// Wakes the followers whose leader's node has stopped sending keepalives, so that they can elect another leader.
    pub(super) fn wake_abandoned(&mut self) {
        let silence_max = Duration::from_millis(Timing::of(GroupKind::Stream).keepalive_silence_max);
        let is_silent = |session: &Session| session.pulse.lock().is_none_or(|(_, at)| at.elapsed() >= silence_max);
        let silent: Vec<_> =
            self.following.iter().filter(|(_, session)| is_silent(session)).map(|(node, _)| *node).collect();
        silent.into_iter().for_each(|leader| self.stop_following(leader));
    }

    /// Renews the session, and wakes the groups that the leader's node reports as woken. Keepalive 0 starts a new
    /// session, and wakes all members of the old one.
    fn hear(&mut self, from: NodeId, keepalive: &Keepalive) -> Result<Pulse, NotServed> {
        if keepalive.number == 0 {
            self.stop_following(from);
            let (id, members) = (keepalive.session, BTreeMap::new());
            self.following.insert(from, Session { id, pulse: Pulse::default(), members, woken: Vec::new() });
        }
        let session = self.session(from, keepalive.session)?;
        let pulse = Arc::clone(&session.pulse);
        let woken: Vec<_> = keepalive.woken.iter().filter_map(|group| session.members.remove_entry(group)).collect();
        woken.iter().for_each(|(group, member)| self.wake(*group, member));
        *pulse.lock() = Some((keepalive.number, BootInstant::now()));
        Ok(pulse)
    }

    fn session(&mut self, leader: NodeId, id: u64) -> Result<&mut Session, NotServed> {
        self.following.get_mut(&leader).filter(|session| session.id == id).ok_or(NotServed::SessionEnded)
    }
}

impl Sleepers {
    /// Answers a keepalive with the groups that have woken or did not fall asleep. For all other groups of the session,
    /// the answer renews the promise not to vote.
    pub(crate) async fn answer(
        &self,
        find_member: impl Fn(GroupId, RaftNodeId) -> Option<Member>,
        from: NodeId,
        body: Bytes,
    ) -> Result<Bytes, NotServed> {
        let keepalive = Keepalive::decode(body)?;
        let pulse = self.0.lock().hear(from, &keepalive)?;
        let (mut awake, mut submitted) = (Vec::new(), Vec::new());
        for heartbeat in keepalive.heartbeats {
            let mut r = SharedReader::new(heartbeat);
            let (group, target) = codec::read_address(&mut r)?;
            let heartbeat = codec::read_append_request(&mut r)?;
            let sessions = &mut *self.0.lock();
            let session = sessions.session(from, keepalive.session)?;
            // Under the lock, so that a member that is being removed is either not found or woken.
            let Some(member) = find_member(group, target).filter(|member| member.shared.sleep.is_awake()) else {
                awake.push(group);
                continue;
            };
            let Ok(append) = Append::new(&member, heartbeat.clone()) else {
                awake.push(group);
                continue;
            };
            // The member sleeps before openraft has answered the heartbeat. A concurrent vote request then either makes
            // openraft reject the heartbeat, or finds the member asleep and wakes it.
            let asleep = SleepingFollower { leader: from, pulse: Arc::clone(&pulse), heartbeat };
            member.shared.sleep.begin(Sleeper::Follower(asleep));
            member.shared.set_election_timer(&member.raft, member.kind);
            session.members.insert(group, member.clone());
            submitted.push((group, member, append));
        }
        let wake_unless_accepted = |(group, member, append): (GroupId, Member, Append)| async move {
            let accepted = append.result(Some(&member.shared));
            if !matches!(timeout(HEARTBEAT_ANSWER_MAX, accepted).await, Ok(Ok(Ok(_)))) {
                self.wake(group, &member);
            }
        };
        join_all(submitted.into_iter().map(wake_unless_accepted)).await;
        awake.append(&mut self.0.lock().session(from, keepalive.session)?.woken);
        Ok(wire::encode_groups(&awake))
    }

    /// Wakes a member that the receiver has just removed.
    pub(crate) fn remove(&self, group: GroupId, member: &Member) {
        self.0.lock().wake(group, member);
    }
}
