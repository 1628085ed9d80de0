//! Work of the leader that waits for a *cold read*: a stored message that the read pool must first load from disk.
//! Publishes, timers and deliveries can all need one, and the data thread must not block on it.
//!
//! Publishes that wait for dead letters to arrive use the same queue.

use std::collections::VecDeque;

use headwater_core::ids::Timestamp;
use headwater_core::stream::Publish;
use headwater_storage::blocks::PendingRead;

use super::{Effect, Effects, Machine, PublishFacts};
use crate::acks::{PendingAck, Recipient};
use crate::{AckTo, PublishOutcome};

/// Publishers wait while this many bytes are deferred.
const BACKPRESSURE_BYTES: usize = 256 << 10;
/// Beyond this, publishes are rejected (I-14: every queue has a limit).
const DEFERRED_BYTES_MAX: usize = 16 << 20;
/// Deferred publishes that one turn admits.
const TURN_MAX: usize = 1024;

/// The recipient of a deferred publish's outcome.
pub(crate) enum Publisher {
    Plain(Option<AckTo>),
    /// The reply subject of a fast-ingest message.
    Fast(Box<[u8]>),
}

struct Deferred {
    /// Subject, headers and payload.
    parts: [Box<[u8]>; 3],
    publisher: Publisher,
}

impl Deferred {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.parts.iter().map(|part| part.len()).sum::<usize>()
    }
}

fn message([subject, headers, payload]: &[Box<[u8]>; 3], now: Timestamp) -> Publish<'_> {
    Publish { subject, headers, payload, now }
}

#[derive(Default)]
pub(super) struct ColdReads {
    /// The first of these publishes needs a stored message for its admission, or waits for dead letters. The others wait
    /// behind it to keep their order.
    deferred: VecDeque<Deferred>,
    pub(super) deferred_bytes: usize,
    /// Whether a task will call [`Machine::resume_after_read`].
    is_awaited: bool,
}

impl ColdReads {
    pub(super) fn is_full(&self) -> bool {
        self.deferred_bytes >= BACKPRESSURE_BYTES
    }
}

impl Machine {
    /// Whether a publish has to go to [`defer`](Self::defer): it has to wait, or an earlier one does.
    pub(crate) fn must_defer(&mut self, message: &Publish<'_>) -> bool {
        let Self { state, store, cold_reads, leader: Some(leader), .. } = self else { return false };
        !cold_reads.deferred.is_empty()
            || leader.admission.waits_for_letters(state)
            || !leader.admission.is_ready(state, store, message)
    }

    pub(crate) fn has_deferred(&self) -> bool {
        !self.cold_reads.deferred.is_empty()
    }

    pub(crate) fn defer(
        &mut self,
        message: Publish<'_>,
        publisher: Publisher,
        facts: PublishFacts<'_>,
        fx: &mut Effects,
    ) {
        while self.cold_reads.deferred_bytes >= DEFERRED_BYTES_MAX && self.admit_deferred(facts, message.now, fx) {}
        if self.cold_reads.deferred_bytes >= DEFERRED_BYTES_MAX {
            return self.reject_deferred(publisher, fx);
        }
        let deferred =
            Deferred { parts: [message.subject, message.headers, message.payload].map(Box::from), publisher };
        self.cold_reads.deferred_bytes += deferred.bytes();
        self.cold_reads.deferred.push_back(deferred);
        self.await_missed_read(fx);
    }

    /// Call after anything that may have needed a message that is not loaded yet.
    pub(super) fn await_missed_read(&mut self, fx: &mut Effects) {
        if let Some(read) = self.store.take_pending_read() {
            self.resume_after(Some(read), fx);
        }
    }

    /// Call when publishes that wait for dead letters may be able to continue.
    pub(super) fn retry_deferred(&mut self, fx: &mut Effects) {
        if self.has_deferred() {
            self.resume_after(None, fx);
        }
    }

    /// Any finished read ends a wait, so one waiting task serves all misses.
    pub(super) fn resume_after(&mut self, read: Option<PendingRead>, fx: &mut Effects) {
        if !std::mem::replace(&mut self.cold_reads.is_awaited, true) {
            fx.push(Effect::ResumeAfter(read));
        }
    }

    pub(crate) fn resume_after_read(&mut self, facts: PublishFacts<'_>, now: Timestamp, fx: &mut Effects) {
        self.cold_reads.is_awaited = false;
        if let Some(leader) = &mut self.leader {
            leader.pumps.set.wake_readers();
        }
        self.wake_consumers_with_work(fx);
        // If the limit ends the loop, the rest is admitted in a later turn.
        if (0..TURN_MAX).all(|_| self.admit_deferred(facts, now, fx)) {
            self.resume_after(None, fx);
        }
        self.await_missed_read(fx);
        fx.push(Effect::WakeWaiters);
    }

    /// Admits or rejects the first deferred publish. False if there is none, or it still has to wait.
    fn admit_deferred(&mut self, facts: PublishFacts<'_>, now: Timestamp, fx: &mut Effects) -> bool {
        // A full queue overdraws the credit, so that a target that stores its letters gets no publish rejected.
        if self.waits_for_letters() && self.cold_reads.deferred_bytes < DEFERRED_BYTES_MAX {
            return false;
        }
        let Self { state, store, cold_reads, leader, .. } = self;
        // The queue may hold more than can be in flight. The next applied entry continues it.
        if leader.as_ref().is_some_and(|leader| !leader.admission.has_room())
            && cold_reads.deferred_bytes < DEFERRED_BYTES_MAX
        {
            return false;
        }
        let is_ready = |next: &mut Deferred| {
            leader.as_mut().is_none_or(|leader| leader.admission.is_ready(state, store, &message(&next.parts, now)))
        };
        let Some(next) = cold_reads.deferred.pop_front_if(is_ready) else {
            cold_reads.deferred.shrink_to(4 * cold_reads.deferred.len());
            return false;
        };
        cold_reads.deferred_bytes -= next.bytes();
        let message = message(&next.parts, now);
        match next.publisher {
            Publisher::Plain(to) => self.publish(message, to.map(Recipient::Publisher), facts, fx),
            Publisher::Fast(reply) => self.publish_fast(message, &reply, facts, fx),
        }
    }

    /// Leadership has ended. Nothing deferred was proposed, so its publishers can retry.
    pub(super) fn reject_all_deferred(&mut self, fx: &mut Effects) {
        self.cold_reads.deferred_bytes = 0;
        for deferred in std::mem::take(&mut self.cold_reads.deferred) {
            self.reject_deferred(deferred.publisher, fx);
        }
    }

    /// Rejects a deferred publish. A fast-ingest publisher is not answered, and learns of the gap from its next
    /// message.
    fn reject_deferred(&self, publisher: Publisher, fx: &mut Effects) {
        if let Publisher::Plain(Some(to)) = publisher
            && !self.state.settings().no_ack
        {
            fx.push(Effect::Ack(PendingAck { to: Recipient::Publisher(to), outcome: PublishOutcome::not_ready() }));
        }
    }
}
