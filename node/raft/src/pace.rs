//! One clock for all stream groups of the node. openraft has timers in each member, and with a thousand quiet groups their
//! wakeups would be most of what the node does. Here the members that lead are told when a heartbeat is due, so that
//! heartbeats share frames, and only those that hear no leader have their election timer on.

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

/// Groups take turns, so that a thousand of them do not all want the data thread at once.
const TURNS: u64 = 4;
const TURN_MS: u64 = 100;
/// Without a leader for this long a member looks after itself: one missed heartbeat and a bit, so that its clock is on well
/// before an election may begin.
pub(super) const ALONE_AFTER: Duration = Duration::from_millis(TURNS * TURN_MS * 3 / 2);

/// Runs until `stopping`.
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

/// A group falls asleep one turn after a heartbeat, so that its lease lasts until the first keepalive is answered.
fn pace(sleepers: &Sleepers, group: GroupId, member: &Member, turns_since_due: u64) {
    member.replica.note_awake();
    let sleep = &member.told.sleep;
    if !sleep.is_awake() {
        Sleepers::settle(member);
    }
    let leads = member.raft.server_metrics().borrow_watched().state == ServerState::Leader;
    let is_stream = member.kind == GroupKind::Stream;
    if is_stream && member.raft.runtime_config().is_tick_enabled() {
        member.raft.runtime_config().tick(false);
    }
    member.told.set_election_timer(&member.raft, member.kind);
    if leads && turns_since_due == 1 && is_stream && sleep.is_awake() {
        sleepers.try_sleep(group, member);
    }
    if leads && turns_since_due == 0 {
        // Never waits: a group whose queue is full has other messages on their way to its followers.
        let _stopped = at_once(member.raft.trigger().heartbeat());
    }
}

/// What `future` comes to if it need not wait. tokio lets a task do some hundred things at a time, and has all others wait:
/// for somebody who does not, they would not happen.
pub(super) fn at_once<F: Future>(future: F) -> Option<F::Output> {
    tokio::task::unconstrained(future).now_or_never()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_thousand_groups_hear_of_it_in_one_turn() {
        let (tell, mut told) = tokio::sync::mpsc::channel(1000);
        for group in 0..1000 {
            assert!(matches!(at_once(tell.send(group)), Some(Ok(()))), "group {group}");
        }
        assert!(at_once(tell.send(1000)).is_none(), "it is full");
        assert_eq!(told.recv().await, Some(0));
    }
}
