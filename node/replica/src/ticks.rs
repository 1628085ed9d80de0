//! Tracks which replicas are busy, so that periodic work can skip the idle ones.

use std::collections::BTreeSet;

use headwater_core::ids::StreamId;
use parking_lot::Mutex;

/// A replica that requests no tick still gets one in this many, which is enough for upkeep that is due every 2 s.
const IDLE_TICKS: u64 = 21;

#[derive(Default)]
pub(crate) struct Ticks(Mutex<Requests>);

#[derive(Default)]
struct Requests {
    tick: u64,
    for_this_tick: BTreeSet<StreamId>,
    for_next_tick: BTreeSet<StreamId>,
}

impl Ticks {
    /// Includes the stream in the next tick.
    pub(crate) fn request(&self, stream: StreamId) {
        self.0.lock().for_next_tick.insert(stream);
    }

    /// Begins a tick, and returns a predicate for the idle streams that it includes.
    pub(crate) fn begin(&self) -> impl Fn(StreamId) -> bool + use<> {
        let mut requests = self.0.lock();
        requests.tick += 1;
        requests.for_this_tick = std::mem::take(&mut requests.for_next_tick);
        let turn = requests.tick % IDLE_TICKS;
        move |stream| stream.get() % IDLE_TICKS == turn
    }

    /// The streams that requested this tick or the next, in order.
    pub(crate) fn busy(&self) -> Vec<StreamId> {
        let requests = self.0.lock();
        requests.for_this_tick.union(&requests.for_next_tick).copied().collect()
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
