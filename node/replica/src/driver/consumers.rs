//! The task that polls a leader's consumers.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::consumer::{ConsumerEvent, ConsumerId, Listeners};
use headwater_core::ids::Timestamp;
use headwater_core::memory::{Capacity, Purpose};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::Driver;
use crate::machine::Machine;

/// How long a leader without its lease, which may have been replaced unnoticed, waits before it checks again.
const LEASE_PAUSE_NS: u64 = 20_000_000;
/// Deadlines are on the wall clock, which can jump.
const SLEEP_MAX: Duration = Duration::from_secs(30);
/// Dead letters (advisories about messages that a consumer gives up) of one stream that are being stored at a time.
pub(super) const DEAD_LETTERS_MAX: usize = 256;
/// Advisories about removed messages that one stream queues (I-14: every queue has a limit).
const ABANDONED_MAX: usize = 1 << 16;

/// The state of the consumer task that can be used outside a turn.
pub(crate) struct ConsumerTask {
    notify: Notify,
    /// Push consumers whose deliver subject gained or lost a subscriber.
    rebound: Mutex<Vec<ConsumerId>>,
    pub(super) dead_letters: Semaphore,
    /// One permit for each advisory about a removed message that waits to be sent.
    pub(super) abandoned: Arc<Semaphore>,
    /// Held from the decision until the apply of a consumer change that must not interleave with another.
    pub(crate) changing: tokio::sync::Mutex<()>,
}

impl Default for ConsumerTask {
    fn default() -> Self {
        Self {
            notify: Notify::new(),
            rebound: Mutex::default(),
            dead_letters: Semaphore::new(DEAD_LETTERS_MAX),
            abandoned: Arc::new(Semaphore::new(ABANDONED_MAX)),
            changing: tokio::sync::Mutex::default(),
        }
    }
}

impl ConsumerTask {
    pub(super) fn wake(&self) {
        self.notify.notify_one();
    }
}

impl Driver {
    pub(super) async fn run_consumers(self: Arc<Self>) {
        while !self.status.has_ended() {
            let wait_ns = self.poll_consumers().map(|deadline| deadline.since_ns(self.now()));
            let woken = self.consumers.notify.notified();
            match wait_ns {
                // More is ready, but other tasks go first.
                Some(0) => tokio::task::yield_now().await,
                Some(ns) => {
                    let _due = tokio::time::timeout(Duration::from_nanos(ns).min(SLEEP_MAX), woken).await;
                }
                None => woken.await,
            }
        }
    }

    /// Polls the consumers, and returns the time at which the next poll is due.
    pub(crate) fn poll_consumers(self: &Arc<Self>) -> Option<Timestamp> {
        let now = self.status.leads().then(|| self.now())?;
        if !self.has_leader_lease() {
            if [Purpose::Deliveries, Purpose::RemoteDeliveries].iter().any(|it| self.env.budget.reserved(*it) > 0) {
                self.turn(|machine, _| machine.release_permits(now));
            }
            // Another leader may have delivered what is due here.
            return Some(now.plus_ns(LEASE_PAUSE_NS));
        }
        self.turn(|machine, fx| {
            if machine.state().is_applying() {
                // The last slice wakes this task.
                return None;
            }
            for id in self.consumers.rebound.lock().drain(..) {
                machine.wake_pump(id);
            }
            machine.poll_consumers(&**self, now, fx);
            // The results of deliveries can move the deadline.
            self.perform(machine, fx);
            machine.release_permits(now);
            machine.leader()?.pumps.set.next_deadline()
        })
    }

    pub(super) fn watch_subscribers(&self, machine: &mut Machine, id: ConsumerId) {
        let Some(subject) = machine.consumer(id).and_then(|(pump, _)| pump.deliver_subject()) else { return };
        let task = Arc::clone(&self.consumers);
        let on_change = Arc::new(move || {
            task.rebound.lock().push(id);
            task.wake();
        });
        let watch = self.clients.watch(subject, on_change);
        machine.keep_watch(id, watch);
    }
}

impl Listeners for Driver {
    fn generation(&self) -> u64 {
        self.clients.generation()
    }

    fn has_subscriber(&self, inbox: &[u8]) -> bool {
        self.clients.has_subscriber(inbox)
    }

    fn is_bound(&self, subject: &[u8], group: Option<&[u8]>) -> bool {
        self.clients.is_bound(self.spec.stream, subject, group)
    }

    fn reserve(&self, to: &[u8], bytes: usize, wanted: usize) -> Capacity {
        self.clients.reserve(to, bytes, wanted)
    }

    fn is_captured(&self, consumer: &str, event: &ConsumerEvent) -> bool {
        self.clients.stream_for(self.event_subject(consumer, event).as_bytes()).is_some()
    }
}
