//! Tracks when each replica needs its next tick, so that periodic work can skip those with nothing due.

use std::collections::BTreeSet;
use std::time::Duration;

use headwater_core::ids::StreamId;
use parking_lot::Mutex;

/// The period of ticks.
pub const TICK: Duration = Duration::from_millis(100);
/// A replica that requests no tick still gets one in this many, which is enough for upkeep that is due every 2 s.
const IDLE_TICKS: u64 = 21;
/// A replica that requests a later tick gets one within this many.
pub(crate) const LATER_TICKS: u64 = 10;

#[derive(Default)]
pub(crate) struct Ticks(Mutex<Requests>);

#[derive(Default)]
struct Requests {
    tick: u64,
    for_this_tick: BTreeSet<StreamId>,
    for_next_tick: BTreeSet<StreamId>,
    /// Spread over the ticks by stream id.
    for_later: [BTreeSet<StreamId>; LATER_TICKS as usize],
}

impl Requests {
    fn later(&mut self, number: u64) -> &mut BTreeSet<StreamId> {
        &mut self.for_later[(number % LATER_TICKS) as usize]
    }
}

impl Ticks {
    /// Includes the stream in the next tick.
    pub(crate) fn request(&self, stream: StreamId) {
        self.0.lock().for_next_tick.insert(stream);
    }

    /// Includes the stream in one of the next [`LATER_TICKS`].
    pub(crate) fn request_later(&self, stream: StreamId) {
        self.0.lock().later(stream.get()).insert(stream);
    }

    /// Begins a tick, and returns a predicate for the streams that it includes.
    pub(crate) fn begin(&self) -> impl Fn(StreamId) -> bool + use<> {
        let requests = &mut *self.0.lock();
        requests.tick += 1;
        requests.for_this_tick = std::mem::take(requests.later(requests.tick));
        requests.for_this_tick.append(&mut requests.for_next_tick);
        let (requested, turn) = (Vec::from_iter(requests.for_this_tick.iter().copied()), requests.tick % IDLE_TICKS);
        move |stream| stream.get() % IDLE_TICKS == turn || requested.binary_search(&stream).is_ok()
    }

    /// The streams that requested this tick or a later one, in order.
    pub(crate) fn busy(&self) -> Vec<StreamId> {
        let requests = self.0.lock();
        let sets = requests.for_later.iter().chain([&requests.for_this_tick, &requests.for_next_tick]);
        let mut busy: Vec<_> = sets.flatten().copied().collect();
        busy.sort();
        busy.dedup();
        busy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_busy_from_its_request_until_its_tick_is_over() {
        let (ticks, stream) = (Ticks::default(), StreamId::new(7));
        ticks.request(stream);
        for busy in [&[stream][..], &[stream], &[]] {
            assert_eq!(ticks.busy(), busy);
            let _idle = ticks.begin();
        }
    }

    #[test]
    fn a_stream_that_requests_later_ticks_skips_the_others_and_stays_busy() {
        // Its turn as an idle stream comes after these ticks.
        let (ticks, stream) = (Ticks::default(), StreamId::new(3 * IDLE_TICKS));
        ticks.request_later(stream);
        let mut included = Vec::new();
        for tick in 1..IDLE_TICKS {
            if ticks.begin()(stream) {
                included.push(tick);
                ticks.request_later(stream);
            }
            assert_eq!(ticks.busy(), [stream]);
        }
        assert_eq!(included, [3, 3 + LATER_TICKS]);
    }

    #[test]
    fn idle_streams_take_turns() {
        let (ticks, mut visited) = (Ticks::default(), Vec::new());
        for _ in 0..IDLE_TICKS {
            let is_due = ticks.begin();
            let due: Vec<u64> = (0..2 * IDLE_TICKS).filter(|id| is_due(StreamId::new(*id))).collect();
            assert_eq!(due.len(), 2);
            visited.extend(due);
        }
        visited.sort_unstable();
        assert_eq!(visited, Vec::from_iter(0..2 * IDLE_TICKS));
    }
}
