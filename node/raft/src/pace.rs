//! One timer that drives all Raft groups of the node.
//!
//! openraft has timers in each member, and with a thousand quiet groups their wakeups would be most of the node's work.
//! This module switches the heartbeat timer of streams off, and visits each member that is not asleep every 100 ms,
//! which is one *turn*. It triggers a leader's heartbeat when that is due, so that heartbeats share transport frames.
//! It also puts idle groups to sleep (see `sleep`), and enables a stream member's election timer only while that member
//! hears no leader. The catalog's member keeps openraft's timers as well.

use std::time::Duration;

use futures::FutureExt as _;
use headwater_core::ids::GroupId;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio_util::sync::CancellationToken;

use super::group::GroupKind;
use super::receiver::{Member, Receiver};
use super::sleep::Sleepers;
use super::timing::Timing;

/// Heartbeats are spread by group id over up to this many turns, so that a thousand groups do not all need the data
/// thread at once.
const TURNS: u64 = 4;
const TURN_MS: u64 = 100;
/// A stream's member enables its election timer when it has heard no leader for this long. That is one and a half
/// default heartbeat intervals, so the timer is running well before an election may begin.
pub(super) const ELECTION_TIMER_AFTER: Duration = Duration::from_millis(TURNS * TURN_MS * 3 / 2);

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

/// Polls `future` once, and returns its output if it is ready.
///
/// This bypasses tokio's cooperative budget, which makes every operation wait once a task has performed about a hundred
/// without yielding. A caller that never awaits would lose those operations.
pub(super) fn poll_once<F: Future>(future: F) -> Option<F::Output> {
    tokio::task::unconstrained(future).now_or_never()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_thousand_sends_succeed_without_yielding() {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1000);
        for group in 0..1000 {
            assert!(matches!(poll_once(sender.send(group)), Some(Ok(()))), "group {group}");
        }
        assert!(poll_once(sender.send(1000)).is_none(), "it is full");
        assert_eq!(receiver.recv().await, Some(0));
    }
}
