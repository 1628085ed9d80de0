//! Holds that stop the balancer: a pause or maintenance mode for the whole node, and pins that keep a stream's leader
//! in place. They are kept in memory, so a restart clears them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use headwater_core::ids::{StreamId, Term};
use parking_lot::Mutex;

/// How long the balancer leaves the result of a requested transfer alone, if the request covered all streams or named
/// no target.
pub(crate) const AFTER_TRANSFER: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct Holds {
    paused_until: Mutex<Option<Instant>>,
    maintenance_until: Mutex<Option<Instant>>,
    /// The pinned term, and when the pin expires.
    pins: Mutex<HashMap<StreamId, (Term, Option<Instant>)>>,
}

impl Holds {
    /// Pauses balancing. A zero `ttl` ends the pause. Any other can only extend it, so the operator's short pauses do
    /// not shorten an administrator's long one.
    pub(crate) fn pause(&self, ttl: Duration) {
        let mut until = self.paused_until.lock();
        *until = if ttl.is_zero() { None } else { (*until).max(Some(Instant::now() + ttl)) };
    }

    pub(crate) fn set_maintenance(&self, ttl: Duration) {
        *self.maintenance_until.lock() = Some(Instant::now() + ttl);
    }

    pub(super) fn is_paused(&self) -> bool {
        let now = Some(Instant::now());
        *self.paused_until.lock() > now || *self.maintenance_until.lock() > now
    }

    pub(super) fn pin(&self, stream: StreamId, term: Term, expires: bool) {
        self.pins.lock().insert(stream, (term, expires.then(|| Instant::now() + AFTER_TRANSFER)));
    }

    pub(super) fn is_pinned(&self, stream: StreamId, term: Term) -> bool {
        let pin = self.pins.lock().get(&stream).copied();
        pin.is_some_and(|(pinned, until)| pinned == term && until.is_none_or(|until| until > Instant::now()))
    }

    pub(super) fn retain_pins(&self, exists: impl Fn(StreamId) -> bool) {
        self.pins.lock().retain(|stream, _| exists(*stream));
    }
}
