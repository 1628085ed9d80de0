//! The replica's steps in a planned leadership transfer.
//!
//! They spare clients redeliveries, timeouts and lost batches. No committed entry depends on them.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::Replica;
use crate::forward::{BatchBuilder, Forwarded};
use crate::machine::Machine;

// A request to the next leader is laid out as a publish batch whose number says what it holds.
/// The messages of uncommitted atomic batches.
const ATOMIC: u64 = 0;
/// Name, reply stem and progress of each fast-ingest batch.
const FAST: u64 = 1;
/// One message, whose payload is the waiting pulls. Format level 4.
pub(super) const PULLS_OFFERED: u64 = 2;
/// No message: the offered pulls may be served. Format level 4.
pub(super) const PULLS_RELEASED: u64 = 3;
/// A request ends with the message that takes it past this size.
const REQUEST_BYTES: usize = 4 << 20;

/// After this long the transfer continues without the step: a leader with a stalled disk or peer must still step down.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(20);

/// Delivery resumes when this is dropped, if the replica still leads.
pub struct Parked(Replica);

impl Drop for Parked {
    fn drop(&mut self) {
        self.0.0.turn(Machine::unpark_consumers);
    }
}

impl Replica {
    /// Stops delivery and logs every consumer's position, so that the next leader continues exactly there.
    pub fn park_consumers(&self) -> Parked {
        self.0.turn(|machine, fx| machine.park_consumers(self.0.now(), fx));
        Parked(self.clone())
    }

    /// Waits until every publish admitted so far is answered. Consumers and timers keep proposing. False on a timeout.
    pub async fn answer_in_flight(&self) -> bool {
        if !self.poll_until(|machine| !machine.has_deferred()).await {
            return false;
        }
        let last = self.0.read(|machine| machine.leader()?.admission.newest_in_flight());
        let is_applied = |machine: &Machine| {
            let (term, ordinal) = machine.state().last_effective();
            machine.leader().is_none_or(|leader| {
                leader.admission.newest_in_flight().is_none() || (leader.term == term && Some(ordinal) >= last)
            })
        };
        if !self.poll_until(is_applied).await {
            return false;
        }
        let applied = self.0.read(Machine::applied);
        self.poll_until(|machine| machine.has_answered(applied)).await
    }

    pub(super) async fn poll_until(&self, is_done: impl Fn(&Machine) -> bool) -> bool {
        let began = Instant::now();
        while !self.0.read(&is_done) {
            if began.elapsed() >= STEP_TIMEOUT {
                return false;
            }
            sleep((began.elapsed() / 4).clamp(POLL_MIN, POLL_MAX)).await;
        }
        true
    }

    /// The open batches, as bodies of [`OpenBatches`](crate::ports::PeerRequest::OpenBatches) requests to the next
    /// leader.
    pub fn export_batches(&self) -> Vec<Bytes> {
        let mut requests: Vec<(u64, BatchBuilder)> = Vec::new();
        let mut add = |kind: u64, parts: [&[u8]; 3]| {
            if requests.last().is_none_or(|(last, builder)| *last != kind || builder.len() >= REQUEST_BYTES) {
                requests.push((kind, BatchBuilder::new(self.spec().stream, kind)));
            }
            requests.last_mut().expect("pushed above").1.push(None, parts[0], parts[1], parts[2]);
        };
        self.0.read(|machine| {
            let Some(leader) = machine.leader() else { return };
            for message in leader.admission.uncommitted_messages() {
                add(ATOMIC, message);
            }
            leader.fast_batches.export(|batch| add(FAST, batch));
        });
        requests.into_iter().map(|(_, builder)| builder.finish()).collect()
    }

    /// Answers a request of the former leader. `None` if it is rejected.
    pub(crate) fn import(&self, kind: u64, parts: &[Forwarded]) -> Option<Bytes> {
        match (kind, parts) {
            (PULLS_OFFERED, [offer]) => self.keep_offered_pulls(&offer.payload),
            (PULLS_RELEASED, []) => {
                self.0.turn(Machine::serve_offered_pulls);
                Some(Bytes::new())
            }
            _ => self.import_batches(kind, parts).then(Bytes::new),
        }
    }

    /// False if this replica does not lead, or the parts are not what [`export_batches`](Self::export_batches) writes.
    fn import_batches(&self, kind: u64, parts: &[Forwarded]) -> bool {
        parts.iter().all(|Forwarded { subject, headers, payload, .. }| match kind {
            ATOMIC => self.publish(subject, headers, payload, None),
            FAST => self.0.turn(|machine, _| machine.import_fast_batch([subject, headers, payload], self.0.now())),
            _ => false,
        })
    }
}
