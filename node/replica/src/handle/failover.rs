//! What a client's node asks of a leader after the former one has failed (ADR 82).

use std::time::Duration;

use bytes::Bytes;
use headwater_core::consumer::{Ack, Withdrawal};
use headwater_core::ids::{NodeId, StreamSeq};
use headwater_core::stream::Command;

use crate::Replica;
use crate::forward::TermFence;
use crate::verdict::{Query, Verdict};

#[doc(hidden)]
impl Replica {
    pub fn leads_in(&self, fence: TermFence) -> bool {
        self.0.read(|machine| machine.leads_in(fence))
    }

    /// A sequence that precedes every message that the leader of `fence` has yet to admit.
    pub fn applied_before(&self, fence: TermFence) -> StreamSeq {
        self.read(|view| {
            let is_comparable = (self.spec().group, view.state.applied().term) == (fence.group, fence.term);
            if is_comparable && !view.state.is_applying() { view.state.last_seq() } else { StreamSeq::ZERO }
        })
    }

    /// Says which of the publishes that `node` has forwarded were stored. Those of its batches that reach this replica
    /// at all must have done so. `None` if this replica does not lead, or cannot commit.
    pub async fn verdict(&self, node: NodeId, query: &Query) -> Option<Verdict> {
        if !self.poll_until(|machine| !machine.has_deferred()).await {
            return None;
        }
        // Once an empty command is applied, so is every frame of this or an earlier term that ever takes effect.
        self.command(Command::Consumers(Bytes::new())).await.ok()?;
        let (verdict, applied) = self.0.turn(|machine, fx| (machine.verdict(node, query, fx), machine.applied()));
        let is_durable = self.poll_until(|machine| machine.has_answered(applied)).await;
        (is_durable && !self.is_stopped()).then_some(verdict)
    }

    /// Closes the pulls with one ticket, and takes back the deliveries that have not reached their client.
    pub fn withdraw_pulls(&self, consumer: &str, withdrawal: Withdrawal) {
        self.0.turn(|machine, fx| machine.withdraw_pulls(consumer, withdrawal, self.0.now(), fx));
    }

    /// Takes an ack that was passed to a former leader `age` ago, for a delivery with the count `deliveries`.
    pub fn repeat_ack(&self, consumer: &str, ack: Ack, deliveries: u32, age: Duration) {
        let (age_ns, now) = (u64::try_from(age.as_nanos()).unwrap_or(u64::MAX), self.0.now());
        self.0.turn(|machine, fx| machine.repeat_ack(consumer, (ack, deliveries), age_ns, now, fx));
    }
}
