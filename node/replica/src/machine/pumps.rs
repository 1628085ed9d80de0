//! Keeps one *pump* for each consumer while the replica leads: the delivery state that is not replicated, such as
//! waiting pulls. A new leader starts its pumps from the consumers' logged state.

use std::any::Any;
use std::collections::BTreeMap;

use headwater_core::consumer::{
    CarriedPull, ConsumerEffects, ConsumerId, ConsumerPump, ConsumerState, CreateOutcome, EndReason, Pending,
    PumpAction, PumpSet, StreamTraits, Token, Tracking,
};
use headwater_core::frame::Frame;
use headwater_core::ids::Timestamp;
use headwater_core::memory::GroupBudget;
use headwater_core::stream::{Applied, Retention, StreamEvent, StreamState};

use super::{Advisory, Effect, Effects, end_pulls};

/// A new push consumer waits at most this long for its creation to be answered, since clients take the answer's
/// `num_pending` for the number of messages to expect.
const CREATED_PAUSE_NS: u64 = 15_000_000_000;

pub(crate) struct Pumps {
    pub(crate) set: PumpSet,
    /// Dropping one ends the watch on a push consumer's subject.
    pub(super) watches: BTreeMap<ConsumerId, Box<dyn Any + Send>>,
    has_peers: bool,
    /// Whether the stream was full of dead letters after the last entry. Their consumers then get no new messages.
    was_full: bool,
    /// A change away from limits retention is in flight. Consumer positions will then decide which messages are
    /// removed, so new consumers must log their position already.
    pub(super) leaves_limits: bool,
    /// The pulls that a former leader has offered and not yet released. `None` until the term's first offer.
    pub(super) offered: Option<Vec<CarriedPull>>,
}

impl Pumps {
    pub(super) fn start(
        state: &StreamState,
        budget: &GroupBudget,
        has_peers: bool,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Self {
        let mut pumps = Self {
            set: PumpSet::default(),
            watches: BTreeMap::new(),
            has_peers,
            was_full: state.is_full_of_letters(),
            leaves_limits: false,
            offered: None,
        };
        pumps.set.set_budget(budget.clone());
        for (id, consumer) in state.consumers().iter() {
            pumps.insert(state, ConsumerPump::start(id, pumps.tracking(state, consumer), consumer, now), fx);
            fx.push(Effect::Advise(Advisory::ConsumerLeaderElected(consumer.config().name.clone())));
        }
        pumps
    }

    pub(super) fn end(self, why: EndReason, fx: &mut Effects) {
        end_pulls(self.offered.unwrap_or_default(), fx);
        for pump in self.set.into_pumps() {
            end_pump(pump, why, fx);
        }
    }

    /// Tells pumps that these proposals will not be applied.
    pub(super) fn refuse(&mut self, tokens: Vec<(ConsumerId, Token)>) {
        for (id, token) in tokens {
            if let Some(pump) = self.set.wake(id) {
                pump.refused(token);
            }
        }
    }

    fn tracking(&self, state: &StreamState, consumer: &ConsumerState) -> Tracking {
        let limits_retention = state.settings().retention == Retention::Limits && !self.leaves_limits;
        Tracking::of(consumer.config(), StreamTraits { replicated: self.has_peers, limits_retention })
    }

    fn insert(&mut self, state: &StreamState, pump: ConsumerPump, fx: &mut Effects) {
        if pump.deliver_subject().is_some() {
            fx.push(Effect::Watch(pump.id()));
        }
        self.set.insert(pump, state.last_seq());
    }

    /// Tells the pumps what an entry stored, removed and changed.
    pub(super) fn entry_applied(
        &mut self,
        state: &StreamState,
        frame: &Frame,
        applied: &Applied,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if let Some(stored) = applied.stored {
            let messages = frame.records().map(|record| (record.seq, record.subject()));
            self.set.messages_stored(state.consumers(), messages, stored.last);
        }
        if !applied.removed.is_empty() && !self.set.is_empty() {
            self.report_abandoned(state, fx);
            let ranges = applied.removed.iter().map(|range| (range.first, range.last));
            self.set.messages_removed(state.consumers(), state, ranges);
        }
        if std::mem::replace(&mut self.was_full, state.is_full_of_letters()) && !self.was_full {
            self.set.wake_all();
            fx.push(Effect::WakeConsumers);
        }
        for event in &applied.events {
            if let StreamEvent::Consumers(changes) = event {
                self.consumers_changed(state, changes, now, fx);
            } else if let StreamEvent::Configured(_) = event {
                self.leaves_limits = false;
                for (id, consumer) in state.consumers().iter() {
                    self.log_if_required(state, id, consumer);
                }
            }
        }
    }

    fn consumers_changed(&mut self, state: &StreamState, changes: &ConsumerEffects, now: Timestamp, fx: &mut Effects) {
        let consumers = state.consumers();
        for outcome in &changes.created {
            if let CreateOutcome::Created(id) = *outcome
                && let Some(consumer) = consumers.get(id)
            {
                let mut pump = ConsumerPump::start(id, self.tracking(state, consumer), consumer, now);
                pump.suspend(pump.deliver_subject().map(|_| now.plus_ns(CREATED_PAUSE_NS)));
                self.insert(state, pump, fx);
                let config = consumer.config();
                fx.push(Effect::Advise(Advisory::ConsumerLeaderElected(config.name.clone())));
                fx.push(Effect::Advise(Advisory::ConsumerCreated(config.name.clone())));
                if config.pause_until > Some(now) {
                    fx.push(Effect::Advise(Advisory::ConsumerPause(config.name.clone(), config.pause_until)));
                }
            }
        }
        for id in &changes.updated {
            if let Some(consumer) = consumers.get(*id)
                && let Some(mut pump) = self.set.remove(*id)
            {
                pump.config_changed(consumer);
                self.insert(state, pump, fx);
                self.log_if_required(state, *id, consumer);
            }
        }
        for id in &changes.reset {
            if let (Some(pump), Some(consumer)) = (self.set.wake(*id), consumers.get(*id)) {
                pump.position_reset(consumer);
            }
        }
        for (id, name) in &changes.deleted {
            self.watches.remove(id);
            if let Some(pump) = self.set.remove(*id) {
                end_pump(pump, EndReason::ConsumerDeleted, fx);
            }
            fx.push(Effect::Advise(Advisory::ConsumerDeleted(name.clone())));
        }
    }

    /// Tells a consumer that keeps its position in memory if it must log it after a change of configuration.
    fn log_if_required(&mut self, state: &StreamState, id: ConsumerId, consumer: &ConsumerState) {
        if self.tracking(state, consumer) != Tracking::Local
            && self.set.get(id).is_some_and(|pump| pump.tracking() == Tracking::Local)
            && let Some(pump) = self.set.wake(id)
        {
            pump.want_logging();
        }
    }

    /// Reports the delivered messages that the last entry removed, unless their ack is on its way.
    fn report_abandoned(&self, state: &StreamState, fx: &mut Effects) {
        let (listed, unlisted) = state.consumers().abandoned();
        let is_open =
            |(id, entry): &&(ConsumerId, Pending)| self.set.get(*id).is_some_and(|pump| !pump.is_settling(entry.seq));
        let messages: Vec<_> = listed.iter().filter(is_open).copied().collect();
        if !messages.is_empty() || unlisted > 0 {
            fx.push(Effect::Abandoned { messages, unlisted });
        }
    }
}

/// Ends the pump's waiting pulls.
fn end_pump(mut pump: ConsumerPump, why: EndReason, fx: &mut Effects) {
    let mut actions = Vec::new();
    pump.end(why, &mut actions);
    for action in actions {
        if let PumpAction::Status { to, status } = action {
            fx.push(Effect::Status { to, headers: status.header_block() });
        }
    }
}
