//! Consumers at the stream's leader: starts, wakes and ends their pumps.

mod advisories;
mod listeners;
mod perform;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::consumer::{
    ConsumerEffects, ConsumerId, ConsumerPump, ConsumerState, CreateOutcome, EndReason, PumpSet, StreamTraits, Tracking,
};
use headwater_core::frame::Frame;
use headwater_core::ids::{Account, Timestamp};
use headwater_core::stream::{Applied, Retention, StreamEvent, StreamState, StreamView};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::replica::{Inner, StreamReplica};
use headwater_broker::route::Watch;

/// Bytes that one consumer hands out in one turn, by the stream's mean message size.
const TURN_BYTES: u64 = 1 << 20;
/// Until a leader checks again whether it has its lease.
const LEASE_PAUSE_NS: u64 = 20_000_000;
/// A new push consumer waits at most this long for its creation to be answered, since clients take the answer's
/// `num_pending` for the number of messages to expect.
const CREATED_PAUSE_NS: u64 = 2_000_000_000;
/// A request waits at most this long for the acks that came before it.
const ACKS_TIMEOUT: Duration = Duration::from_secs(1);

/// What a leader keeps for its consumers.
#[derive(Default)]
pub(crate) struct Pumps {
    pub(crate) set: PumpSet,
    watches: HashMap<ConsumerId, Watch>,
    dead_letters: advisories::StorePermits,
}

/// Reaches the pump task without the replica's lock.
#[derive(Default)]
pub(crate) struct PumpWake {
    notify: Notify,
    /// Push consumers whose deliver subject gained or lost a subscriber.
    rebound: Mutex<Vec<ConsumerId>>,
}

impl PumpWake {
    pub(crate) fn notify_one(&self) {
        self.notify.notify_one();
    }
}

impl StreamReplica {
    fn tracking(&self, state: &StreamState, consumer: &ConsumerState) -> Tracking {
        let limits_retention = state.settings().retention == Retention::Limits;
        Tracking::of(consumer.config(), StreamTraits { replicated: self.is_replicated(), limits_retention })
    }

    /// Starts a pump for every consumer: this replica has begun to lead.
    pub(crate) fn start_pumps(&self, inner: &mut Inner) {
        let Inner { state, leading: Some(leading), .. } = inner else { return };
        for (id, consumer) in state.consumers().iter() {
            let pump = ConsumerPump::start(id, self.tracking(state, consumer), consumer, headwater_host::clock::now());
            self.install_pump(&mut leading.pumps, state, pump);
            self.advise_consumer_leader(&consumer.config().name);
        }
    }

    fn install_pump(&self, pumps: &mut Pumps, state: &StreamState, pump: ConsumerPump) {
        if let Some(subject) = pump.deliver_subject() {
            let (id, wake) = (pump.id(), Arc::clone(&self.pump_wake));
            let on_change = Arc::new(move || {
                wake.rebound.lock().push(id);
                wake.notify_one();
            });
            pumps.watches.insert(id, self.context.broker.router(&Account::GLOBAL).watch(subject, on_change));
        }
        pumps.set.insert(pump, state.last_seq());
    }

    /// Ends every waiting pull request: this replica does not lead any more.
    pub(crate) fn end_pumps(&self, pumps: Pumps, why: EndReason) {
        for pump in pumps.set.into_pumps() {
            self.end_pump(pump, why);
        }
    }

    /// Tells the pumps what an entry stored, removed and changed. `frame` is the entry.
    pub(crate) fn tell_pumps(&self, inner: &mut Inner, frame: &Frame, applied: &Applied) {
        let Inner { state, leading: Some(leading), .. } = inner else { return };
        let pumps = &mut leading.pumps;
        if let Some(stored) = applied.stored {
            let messages = frame.records().map(|record| (record.seq, record.subject()));
            pumps.set.messages_stored(state.consumers(), messages, stored.last);
        }
        if !applied.removed.is_empty() && !pumps.set.is_empty() {
            let ranges = applied.removed.iter().map(|range| (range.first, range.last));
            pumps.set.messages_removed(state.consumers(), state, ranges);
        }
        for event in &applied.events {
            if let StreamEvent::Consumers(effects) = event {
                self.consumers_changed(pumps, state, effects);
            } else if let StreamEvent::Configured(_) = event {
                for (id, consumer) in state.consumers().iter() {
                    self.log_if_required(pumps, state, id, consumer);
                }
            }
        }
    }

    fn consumers_changed(&self, pumps: &mut Pumps, state: &StreamState, effects: &ConsumerEffects) {
        let consumers = state.consumers();
        for outcome in &effects.created {
            if let CreateOutcome::Created(id) = *outcome
                && let Some(consumer) = consumers.get(id)
            {
                let now = headwater_host::clock::now();
                let mut pump = ConsumerPump::start(id, self.tracking(state, consumer), consumer, now);
                pump.suspend(pump.deliver_subject().map(|_| now.plus_ns(CREATED_PAUSE_NS)));
                self.install_pump(pumps, state, pump);
                self.advise_created(consumer.config());
            }
        }
        for id in &effects.updated {
            if let Some(consumer) = consumers.get(*id)
                && let Some(mut pump) = pumps.set.remove(*id)
            {
                pump.config_changed(consumer);
                self.install_pump(pumps, state, pump);
                self.log_if_required(pumps, state, *id, consumer);
            }
        }
        for id in &effects.reset {
            if let (Some(pump), Some(consumer)) = (pumps.set.wake(*id), consumers.get(*id)) {
                pump.position_reset(consumer);
            }
        }
        for (id, name) in &effects.deleted {
            pumps.watches.remove(id);
            if let Some(pump) = pumps.set.remove(*id) {
                self.end_pump(pump, EndReason::ConsumerDeleted);
            }
            self.advise_deleted(name);
        }
    }

    /// Restarts a consumer that kept its position in memory and must log it after a change of configuration.
    fn log_if_required(&self, pumps: &mut Pumps, state: &StreamState, id: ConsumerId, consumer: &ConsumerState) {
        let tracking = self.tracking(state, consumer);
        if tracking != Tracking::Local
            && pumps.set.get(id).is_some_and(|pump| pump.tracking() == Tracking::Local)
            && let Some(old) = pumps.set.remove(id)
        {
            self.end_pump(old, EndReason::LeadershipChange);
            self.install_pump(pumps, state, ConsumerPump::start(id, tracking, consumer, headwater_host::clock::now()));
        }
    }

    /// Runs `act` on a consumer's pump, which is polled afterwards; `None` if the consumer is not led here.
    pub(crate) fn with_pump<T>(
        &self,
        consumer: &str,
        act: impl FnOnce(&mut ConsumerPump, &ConsumerState, &StreamView<'_>) -> T,
    ) -> Option<T> {
        let mut inner = self.lock();
        let unsettled = inner.unsettled();
        let Inner { state, store, leading: Some(leading), .. } = &mut *inner else { return None };
        let (id, consumer) = state.consumers().by_name(consumer)?;
        let view = StreamView { state, records: store, has_peers: self.is_replicated(), unsettled };
        let result = act(leading.pumps.set.wake(id)?, consumer, &view);
        self.pump_wake.notify_one();
        Some(result)
    }

    /// Resolves when the acks and pulls that a consumer has received so far show in its state.
    pub(crate) async fn consumer_caught_up(self: &Arc<Self>, consumer: &str) {
        self.pump_once();
        let Some(Some(token)) = self.with_pump(consumer, |pump, _, _| pump.newest_in_flight()) else { return };
        let landed = async {
            loop {
                let applied = self.room.notified();
                if self.with_pump(consumer, |pump, _, _| pump.is_in_flight(token)) != Some(true) {
                    return;
                }
                applied.await;
            }
        };
        // Without a quorum the state stays as it is, and that is the answer.
        let _stalled = tokio::time::timeout(ACKS_TIMEOUT, landed).await;
    }

    /// Closes the requests of clients that are gone, so that their consumers can become inactive.
    pub(crate) fn drop_unheard_requests(&self) {
        let mut inner = self.lock();
        let Some(leading) = &mut inner.leading else { return };
        leading.pumps.set.sweep(self, headwater_host::clock::now());
        if leading.pumps.set.has_work() {
            self.pump_wake.notify_one();
        }
    }

    /// Polls the pumps that have something to do, and returns when the next one has.
    fn pump_once(self: &Arc<Self>) -> Option<Timestamp> {
        let now = headwater_host::clock::now();
        if !self.leads() {
            return None;
        }
        if !self.leads_alone() {
            // Another leader may have delivered what is due here.
            return Some(now.plus_ns(LEASE_PAUSE_NS));
        }
        let mut inner = self.lock();
        let unsettled = inner.unsettled();
        let Inner { state, store, leading: Some(leading), .. } = &mut *inner else { return None };
        for id in self.pump_wake.rebound.lock().drain(..) {
            leading.pumps.set.wake(id);
        }
        let view = StreamView { state, records: store, has_peers: self.is_replicated(), unsettled };
        let mean = (state.bytes() / state.messages().max(1)).max(1);
        let turn_max = usize::try_from(TURN_BYTES / mean).unwrap_or(usize::MAX);
        let turn = leading.pumps.set.poll(state.consumers(), &view, &**self, turn_max, now);
        // Corruption that a pump ran into must not be taken for that of the next delivery.
        let _known = self.met_damage(&mut inner);
        self.perform(&mut inner, turn.actions);
        for (consumer, notice) in turn.notices {
            self.send_notice(&inner, consumer, notice);
        }
        inner.leading.as_ref()?.pumps.set.next_deadline()
    }

    /// The task beside each replica that runs its consumers.
    pub(crate) async fn run_pumps(self: Arc<Self>) {
        while !self.pumps_stopped() {
            let deadline = self.pump_once();
            let now = headwater_host::clock::now();
            let woken = self.pump_wake.notify.notified();
            match deadline {
                // More is ready, but others on this thread go first.
                Some(at) if at <= now => tokio::task::yield_now().await,
                Some(at) => {
                    let wait = Duration::from_nanos(at.since_ns(now)).min(Duration::from_secs(30));
                    let _due = tokio::time::timeout(wait, woken).await;
                }
                None => woken.await,
            }
        }
    }
}
