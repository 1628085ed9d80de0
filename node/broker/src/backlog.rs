//! Messages whose fan-out did not fit in one turn, the bounded amount of work that a task does before it yields.
//!
//! A later message waits behind them only if it matches one of the same filters. So every subscription gets its
//! messages in order, and other subjects are not delayed.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::fanout::{Behind, Fanout, Lagging, Outcome};
use crate::memory::Use;
use crate::message::{Envelope, Inbound, Source};
use crate::state::interest::backlog::TURN_UNITS;
use crate::state::router::Routes;
use crate::state::{Cursor, Interest, Queued};

/// Units for matching a queued message again.
const RESUME_UNITS: usize = 8;
/// Delivering a shared payload of any size is as much work as copying this many bytes.
const SHARED_COST_BYTES: usize = 512;
/// How long a turn waits for subscribers to read while the node is short of memory for output.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(50);
/// How often a waiting backlog checks whether it has grown long.
const LENGTH_POLL: Duration = Duration::from_millis(5);

impl Routes {
    /// Queues the rest of a fan-out. A client must wait for the returned receiver before it publishes again. A peer's
    /// link waits for a limited time, and this node cannot wait, so their messages are dropped when the backlog is full.
    pub(crate) fn defer(
        self: &Arc<Self>,
        interest: &mut Interest,
        envelope: Envelope<'_>,
        cursor: Cursor,
        outcome: &mut Outcome,
    ) -> Option<oneshot::Receiver<()>> {
        let Envelope { to, msg, source, queues } = envelope;
        let (backlog, memory) = (&mut interest.backlog, &self.node.memory);
        let (done, wait) = matches!(source, Source::Client { .. }).then(oneshot::channel).unzip();
        let (waiting, share) = (memory.backlog_bytes(), memory.share(Use::Backlog));
        if backlog.messages.is_empty() {
            self.node.runtime.spawn(Arc::clone(self).drain_backlog(outcome.behind.clone()));
        } else if done.is_none() && memory.used(Use::Backlog) >= share {
            backlog.dropped += 1;
            if backlog.dropped.is_power_of_two() {
                tracing::warn!(total = backlog.dropped, "messages were dropped: their fan-out cannot keep up");
            }
            return None;
        }
        let hits = interest.index.filters.matches(to);
        let filters: SmallVec<_> = hits.iter().filter(|all| !all.has_only_streams()).map(|all| all.id).collect();
        for filter in &filters {
            *backlog.filters.get_or_insert_with(*filter, || 0) += 1;
        }
        let bytes = 2 * size_of::<Queued>() + to.len() + queues.len() + msg.size();
        let purpose = if done.is_some() { Use::PacedBacklog } else { Use::Backlog };
        backlog.messages.push_back(Queued {
            parts: [to, queues, msg.subject, msg.headers, msg.payload].map(Box::from),
            shared: None,
            reply: msg.reply.map(Box::from),
            source,
            serial_end: interest.index.inserted,
            cursor,
            filters,
            _done: done,
            _memory: memory.hold(purpose, bytes),
        });
        outcome.reach.any = true;
        outcome.reach.pending_bytes = outcome.reach.pending_bytes.max(waiting);
        outcome.reach.crowded |= waiting > share / 4;
        wait
    }

    async fn drain_backlog(self: Arc<Self>, mut behind: Option<Behind>) {
        loop {
            // Each turn renews the publishers' credit, so the first one waits too.
            if let Some(receiver) = behind {
                tokio::select! {
                    biased;
                    () = self.until_backlog_is_long() => {}
                    () = receiver.wait() => {}
                }
            }
            tokio::task::yield_now().await;
            let mut outcome = Outcome::default();
            let Some(is_urgent) = self.backlog_turn(&mut outcome) else { return };
            behind = outcome.behind;
            if let Some(lagging @ Lagging::Client(_)) = outcome.lagging
                && self.node.memory.is_tight()
                && !is_urgent
            {
                lagging.wait(&self.node, DRAIN_TIMEOUT).await;
            }
        }
    }

    /// A long backlog waits for no receiver, because it would hold up the links, which carry Raft.
    async fn until_backlog_is_long(&self) {
        let memory = &self.node.memory;
        while memory.backlog_bytes() <= memory.share(Use::Backlog) / 4 {
            tokio::time::sleep(LENGTH_POLL).await;
        }
    }

    /// Whether the links would soon pause for the backlog. It then waits for no client.
    fn is_urgent(&self) -> bool {
        self.node.memory.used(Use::Backlog) > self.node.memory.share(Use::Backlog) / 4
    }

    /// Returns `None` if no messages are left, and otherwise whether they are [urgent](Self::is_urgent).
    fn backlog_turn(self: &Arc<Self>, outcome: &mut Outcome) -> Option<bool> {
        let interest = &mut *self.interest.lock();
        interest.backlog.credit = TURN_UNITS;
        let (mut budget, is_urgent) = (TURN_UNITS, self.is_urgent());
        while budget > RESUME_UNITS
            && let Some(mut queued) = interest.backlog.messages.pop_front()
        {
            budget -= RESUME_UNITS;
            let [to, queues, subject, headers, payload] = &queued.parts;
            // With the shared bytes as its payload, a delivery neither copies nor compares them.
            let shared = queued.shared.take().or_else(|| self.payloads.share(payload, &self.node.memory, &self.output));
            let speedup = if is_urgent && shared.is_some() { payload.len().div_ceil(SHARED_COST_BYTES) } else { 1 };
            let payload = shared.as_ref().map_or(&**payload, |it| it.bytes());
            let msg = &Inbound { subject, reply: queued.reply.as_deref(), headers, payload };
            let envelope = Envelope { to, msg, source: queued.source, queues };
            let mut hits = interest.index.filters.matches(to);
            hits.sort_unstable_by_key(|all| all.id);
            budget *= speedup;
            let fanout = Fanout::new(self, &interest.peers, envelope, queued.serial_end, &mut budget, outcome);
            match fanout.run(&hits, &queued.cursor) {
                Some(cursor) => {
                    (queued.cursor, queued.shared) = (cursor, shared);
                    interest.backlog.messages.push_front(queued);
                }
                None => interest.backlog.finish(&queued),
            }
            budget /= speedup;
            drop(hits);
            self.remove_ended(interest, outcome);
        }
        if interest.backlog.messages.is_empty() {
            interest.backlog.messages.shrink_to_fit();
        }
        (!interest.backlog.messages.is_empty()).then(|| self.is_urgent())
    }
}
