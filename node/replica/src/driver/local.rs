//! The log task of an R1 stream, which has one replica and no Raft log. It applies each frame (a batch of messages, or
//! a command) at once, and the acks wait until the store is as durable as the sync mode promises.

use std::sync::Arc;

use headwater_raft::Committed;

use super::Driver;
use super::slices::Pause;
use crate::machine::{Effect, Effects, LOCAL_TERM, Machine};

impl Driver {
    pub(super) async fn run_local(self: &Arc<Self>) {
        let term = self.turn(|machine, _| {
            machine.log_started();
            machine.state().applied().term.max(LOCAL_TERM)
        });
        self.follow_role(Some(term));
        while !self.status.has_ended() {
            // The task runs after the connection's read has ended, so one frame gathers all messages of that read.
            self.log_task.notified().await;
            while let Some(pause) = self.turn(|machine, fx| self.apply_sealed(machine, fx)) {
                self.resume(pause).await;
            }
        }
    }

    fn apply_sealed(self: &Arc<Self>, machine: &mut Machine, fx: &mut Effects) -> Option<Pause> {
        while let Some((at, frame)) = machine.seal_local() {
            if let Some(pause) = self.apply(machine, at, Committed::Command(&frame), fx) {
                return Some(pause);
            }
            // Deliveries read the store, which the next frame may change.
            self.perform(machine, fx);
        }
        self.poll_flush(machine, fx);
        fx.push(Effect::WakeConsumers);
        None
    }
}
