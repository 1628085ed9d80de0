//! One timer that drives all Raft groups of the node.
//!
//! openraft has timers in each member, and with a thousand quiet groups their wakeups would be most of the node's work.
//! This module switches the heartbeat timer of streams off, and visits each member that is not asleep every 100 ms,
//! which is one *turn*. It triggers a leader's heartbeat when that is due, so that heartbeats share transport frames.
//! It also puts idle groups to sleep (see `sleep`), and enables a stream member's election timer only while that member
//! hears no leader. The catalog's member keeps openraft's timers as well.

use std::time::Duration;

use headwater_core::ids::GroupId;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio_util::sync::CancellationToken;

use super::member::Member;
use super::poll::poll_once;
use super::receiver::Receiver;
use super::sleep::Sleepers;
use super::timing::{TURN_MS, TURNS, Timing};
use super::types::GroupKind;

/// Drives the groups of `receiver` until `stopping` is cancelled.
pub async fn keep(receiver: Receiver, stopping: CancellationToken) {
    let mut turns = tokio::time::interval(Duration::from_millis(TURN_MS));
    turns.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for turn in (0..TURNS).cycle() {
        tokio::select! {
            _ = turns.tick() => {}
            () = stopping.cancelled() => return,
        }
        for (group, member) in receiver.waking_members() {
            let every = Timing::of(member.kind).heartbeat_every / TURN_MS;
            pace(&receiver.sleepers, group, &member, (turn + every - group.get() % every) % every);
        }
        receiver.sleepers.tick();
    }
}

/// Takes one member's turn. A group falls asleep one turn after a heartbeat, so that its lease lasts until the first
/// keepalive is answered.
fn pace(sleepers: &Sleepers, group: GroupId, member: &Member, turns_since_due: u64) {
    member.replica.note_awake();
    let sleep = &member.shared.sleep;
    if !sleep.is_awake() {
        Sleepers::finish_leader_wakeup(member);
    }
    let leads = member.raft.server_metrics().borrow_watched().state == ServerState::Leader;
    let is_stream = member.kind == GroupKind::Stream;
    if is_stream && member.raft.runtime_config().is_tick_enabled() {
        member.raft.runtime_config().tick(false);
    }
    member.shared.set_election_timer(&member.raft, member.kind);
    if leads && turns_since_due == 1 && is_stream && sleep.is_awake() {
        sleepers.try_sleep(group, member);
    }
    if leads && turns_since_due == 0 {
        // Never waits: a group whose queue is full has other messages on their way to its followers.
        let _stopped = poll_once(member.raft.trigger().heartbeat());
    }
}
