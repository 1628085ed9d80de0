//! One timer that drives all Raft groups of the node.
//!
//! openraft has timers in each member, and with a thousand quiet groups their wakeups would be most of the node's work.
//! This module switches the heartbeat timer of streams off, and takes a *turn* every 100 ms. It visits a member that is
//! not asleep in the turn in which its group's heartbeat is due, so that heartbeats share transport frames. Only a
//! stream's member that hears no leader or is about to sleep is visited in between. A visit triggers a leader's
//! heartbeat, puts an idle group to sleep (see `sleep`), and enables a stream member's election timer only while that
//! member hears no leader. The catalog's member is visited in every turn, and keeps openraft's timers as well.

use std::collections::HashSet;
use std::time::Duration;

use headwater_core::ids::GroupId;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{RaftMetrics, ServerState};
use tokio_util::sync::CancellationToken;

use super::member::Member;
use super::poll::poll_once;
use super::receiver::Receiver;
use super::sleep::Sleepers;
use super::timing::{ELECTION_TIMER_AFTER, TURN_MS, TURNS, Timing};
use super::types::{GroupKind, TypeConfig};

/// Drives the groups of `receiver` until `stopping` is cancelled.
pub async fn keep(receiver: Receiver, stopping: CancellationToken) {
    let mut turns = tokio::time::interval(Duration::from_millis(TURN_MS));
    turns.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut revisited = HashSet::new();
    for turn in (0..TURNS).cycle() {
        tokio::select! {
            _ = turns.tick() => {}
            () = stopping.cancelled() => return,
        }
        let turns_since_due = |group: GroupId, kind| {
            let every = Timing::of(kind).heartbeat_every / TURN_MS;
            (turn + every - group.get() % every) % every
        };
        let due = receiver.waking_members(|group, kind| {
            kind == GroupKind::Meta || turns_since_due(group, kind) == 0 || revisited.contains(&group)
        });
        revisited.clear();
        for (group, member) in due {
            if visit(&receiver.sleepers, group, &member, turns_since_due(group, member.kind)) {
                revisited.insert(group);
            }
        }
        receiver.sleepers.tick();
    }
}

/// Returns whether the member needs the next turn too. A group falls asleep one turn after a heartbeat, so that its
/// lease lasts until the first keepalive is answered.
fn visit(sleepers: &Sleepers, group: GroupId, member: &Member, turns_since_due: u64) -> bool {
    member.replica.note_awake();
    let (sleep, is_stream) = (&member.shared.sleep, member.kind == GroupKind::Stream);
    if !sleep.is_awake() {
        Sleepers::finish_leader_wakeup(member);
    }
    if is_stream && member.raft.runtime_config().is_tick_enabled() {
        member.raft.runtime_config().tick(false);
    }
    member.shared.set_election_timer(&member.raft, member.kind);
    if member.raft.server_metrics().borrow_watched().state != ServerState::Leader {
        return !member.shared.heard_leader_within(ELECTION_TIMER_AFTER);
    }
    if turns_since_due == 0 {
        let watch = member.raft.metrics();
        let metrics = watch.borrow_watched();
        let (needs_heartbeat, log_end) = (needs_heartbeat(member.kind, &metrics), metrics.last_log_index);
        drop(metrics);
        if needs_heartbeat {
            // Never waits: a group whose queue is full has other messages on their way to its followers.
            let _stopped = poll_once(member.raft.trigger().heartbeat());
        }
        return is_stream && sleep.observe_idle(log_end);
    }
    if turns_since_due == 1 && is_stream && sleep.is_awake() {
        sleepers.try_sleep(group, member);
    }
    false
}

/// Whether a follower has not answered recently. openraft checks that too, but its task would have to be woken for it.
fn needs_heartbeat(kind: GroupKind, metrics: &RaftMetrics<TypeConfig>) -> bool {
    let interval = Duration::from_millis(Timing::of(kind).heartbeat_min_interval);
    let mut followers = metrics.heartbeat.iter().flatten().filter(|(id, _)| **id != metrics.id);
    followers.any(|(_, answered)| answered.as_ref().is_none_or(|at| at.elapsed() >= interval))
}
