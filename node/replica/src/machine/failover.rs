//! Tags a leader's frames, and finishes what a former leader has left in doubt (ADR 82).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::consumer::{Ack, ConsumerEffects, Withdrawal};
use headwater_core::format_level::FormatLevel;
use headwater_core::frame::FrameKind;
use headwater_core::ids::{NodeId, Ordinal, Timestamp};
use headwater_core::stream::StreamState;

use super::{Answers, Effect, Effects, Machine};
use crate::acks::{PendingAck, Recipient};
use crate::forward::TermFence;
use crate::verdict::{Query, Run, Verdict};
use crate::{AckTo, PublishOutcome, tags};

/// How long a new leader lets no ack wait end, so that repeated acks and reports of lost deliveries arrive first.
const REPORTS_WAIT_NS: u64 = 250_000_000;
/// How long a leader that is cut off from its quorum waits before it tells its publishers that the outcome is unknown.
const CUT_OFF_NS: u64 = 3_000_000_000;
/// Allows for the time that a repeated ack has taken to arrive.
const ACK_TRANSIT_NS: u64 = 1_000_000_000;
/// A position that a client's node reports may precede a reset that is this old.
const REPORT_AGE_NS: u64 = 10_000_000_000;
const REWINDS_MAX: usize = 256;

/// When consumers were last reset or deleted, by this node's clock. An ack from before that must not be repeated,
/// because it would settle a later delivery of its message.
pub(super) struct Rewinds {
    recent: VecDeque<(Timestamp, String)>,
    /// Any consumer may have been rewound until then. `None` stands for the present.
    unknown_until: Option<Timestamp>,
}

impl Rewinds {
    pub(super) fn after_loading(state: &StreamState) -> Self {
        Self { recent: VecDeque::new(), unknown_until: (state.applied().index.get() == 0).then_some(Timestamp::ZERO) }
    }

    pub(super) fn note(&mut self, state: &StreamState, changes: &ConsumerEffects, now: Timestamp) {
        let reset = changes.reset.iter().filter_map(|id| Some(&state.consumers().get(*id)?.config().name));
        for name in reset.chain(changes.deleted.iter().map(|(_, name)| name)) {
            self.recent.push_back((now, name.clone()));
            if self.recent.len() > REWINDS_MAX {
                self.forget_oldest();
            }
        }
    }

    pub(super) fn tick(&mut self, now: Timestamp) {
        self.unknown_until.get_or_insert(now);
        while self.recent.front().is_some_and(|(at, _)| now.since_ns(*at) > 30 * ACK_TRANSIT_NS) {
            self.forget_oldest();
            self.recent.shrink_to(2 * self.recent.len());
        }
    }

    fn forget_oldest(&mut self) {
        if let (Some((at, _)), Some(until)) = (self.recent.pop_front(), &mut self.unknown_until) {
            *until = at.max(*until);
        }
    }

    /// A remembered rewind counts at any age, because a report may have waited on its way for longer than it says.
    fn has_any_within(&self, name: &str, age_ns: u64, now: Timestamp) -> bool {
        let is_within = |at: Timestamp| now.since_ns(at) <= age_ns.saturating_add(ACK_TRANSIT_NS);
        self.unknown_until.is_none_or(is_within) || self.recent.iter().any(|(_, its)| its == name)
    }
}

/// The message of a forwarded batch that an ack reports as stored in the ack's own frame.
fn stored_for_peer(ack: &PendingAck) -> Option<Run> {
    let Recipient::Publisher(AckTo::Peer { node, batch, message }) = ack.to else { return None };
    let is_stored = matches!(
        ack.outcome,
        PublishOutcome::Stored { .. } | PublishOutcome::Counted { .. } | PublishOutcome::Batch { .. }
    );
    let node = NodeId::from_untyped(node);
    is_stored.then(|| Run { node, batch, first: message, count: 1, outcome: ack.outcome.clone() })
}

impl Machine {
    /// Whether this replica's frames get tags when it leads.
    pub(super) fn tags_frames(&self) -> bool {
        self.format_level >= FormatLevel::REQUESTS_IN_DOUBT && self.log.has_peers()
    }

    /// Must precede the frame's proposal.
    pub(super) fn tag(&mut self, ordinal: Ordinal, frame: &Bytes) {
        let is_tagged = self.tags_frames();
        let Some(leader) = self.leader.as_mut().filter(|it| is_tagged && ordinal > it.untagged_through) else { return };
        let waiters = leader.in_flight.iter_mut().rfind(|(other, _)| *other <= ordinal).filter(|it| it.0 == ordinal);
        let tag = match waiters {
            Some((_, waiters)) if waiters.dispatches.is_empty() => {
                tags::of_publishes(waiters.acks.iter().filter_map(stored_for_peer))
            }
            Some((_, waiters)) => std::mem::take(&mut waiters.dispatches),
            None => Vec::new(),
        };
        self.tags.0.lock().add(frame, tag.into());
    }

    /// Starts over after the state was loaded from files.
    pub(super) fn forget_history(&mut self) {
        self.tags.0.lock().loaded(self.state.last_effective(), self.state.last_seq());
        self.rewinds = Rewinds::after_loading(&self.state);
    }

    /// Gives the nodes of a former leader's workers the time to report.
    pub(super) fn await_reports(&mut self, now: Timestamp) {
        let Some(leader) = self.leader.as_mut().filter(|_| self.tags.0.lock().has_dispatches()) else { return };
        for (id, _) in self.state.consumers().iter().filter(|(_, consumer)| consumer.pending_count() > 0) {
            if let Some(pump) = leader.pumps.set.get_mut(id) {
                pump.delay_redelivery(now.plus_ns(REPORTS_WAIT_NS));
            }
        }
    }

    pub(crate) fn leads_in(&self, fence: TermFence) -> bool {
        fence.group == self.spec.group && self.leader.as_ref().is_some_and(|leader| leader.term == fence.term)
    }

    /// What is applied of `node`'s batches. It may be sent once [`has_answered`](Self::has_answered) holds for the
    /// applied index.
    pub(crate) fn verdict(&mut self, node: NodeId, query: &Query, fx: &mut Effects) -> Verdict {
        if !self.log.has_peers() || query.fence.group != self.spec.group {
            return Verdict::default();
        }
        self.hold(FrameKind::Messages, Answers::default());
        self.open_gate(fx);
        fx.push(Effect::WakeLog);
        self.tags.0.lock().verdict(node, query)
    }

    /// Closes a ticket's pulls. If its client's node will pass on no more of their deliveries, the next pull continues
    /// after the last that has arrived.
    pub(crate) fn withdraw_pulls(&mut self, name: &str, withdrawal: Withdrawal, now: Timestamp, fx: &mut Effects) {
        let Withdrawal { ticket, received, is_final } = withdrawal;
        let (tags, may_be_rewound) = (Arc::clone(&self.tags), self.rewinds.has_any_within(name, REPORT_AGE_NS, now));
        self.with_pump(name, fx, |pump, consumer, view| {
            pump.withdraw(ticket);
            if is_final && consumer.pending_count() > 0 {
                let lost = tags.0.lock().lost(pump.id(), ticket, received.map(|last| (last.seq, last.deliveries)));
                lost.into_iter().for_each(|lost| pump.return_lost(lost, consumer));
            }
            if let Some(received) = received.filter(|_| is_final && !may_be_rewound) {
                pump.continue_after(received, consumer, view, now);
            }
        });
    }

    /// Takes an ack that a client sent `age_ns` ago, for a delivery with the count `deliveries`.
    pub(crate) fn repeat_ack(
        &mut self,
        name: &str,
        (ack, deliveries): (Ack, u32),
        age_ns: u64,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if !self.rewinds.has_any_within(name, age_ns, now) {
            self.with_pump(name, fx, |pump, consumer, _| pump.on_repeated_ack(ack, deliveries, consumer, now));
        }
    }

    /// Answers the publishes in flight once the quorum has been out of reach for a while, and no frame has committed.
    /// Raft would keep them waiting for as long as that lasts.
    pub(crate) fn tick_cut_off(&mut self, is_cut_off: impl FnOnce() -> bool, now: Timestamp, fx: &mut Effects) {
        let Some(leader) = &mut self.leader else { return };
        let stuck = leader.in_flight.front().map(|(oldest, _)| *oldest).filter(|_| is_cut_off());
        if stuck != leader.cut_off.map(|(oldest, _)| oldest) {
            leader.cut_off = stuck.map(|oldest| (oldest, now));
        } else if leader.cut_off.is_some_and(|(_, since)| now.since_ns(since) >= CUT_OFF_NS) {
            leader.untagged_through = leader.admission.newest_in_flight().unwrap_or(leader.untagged_through);
            let is_publisher = |ack: &mut PendingAck| matches!(ack.to, Recipient::Publisher(_));
            let acks = leader.in_flight.iter_mut().flat_map(|(_, waiters)| waiters.acks.extract_if(.., is_publisher));
            fx.push(Effect::Acks(acks.map(|ack| PendingAck { outcome: PublishOutcome::Unknown, ..ack }).collect()));
        }
    }
}
