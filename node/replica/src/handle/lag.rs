//! Consumer lag, for callers that poll many streams.

use headwater_core::consumer::{ConsumerInfo, OldestMessages};

use crate::Replica;

impl Replica {
    /// Changes whenever a consumer's lag may have changed. Reading it leaves an idle replica idle.
    pub fn lag_version(&self) -> (u64, u64) {
        self.0.read(|machine| {
            // Some consumers keep their state on the leader, so the log does not show their progress.
            let led = machine.state().consumers().iter().filter_map(|(id, _)| machine.consumer(id));
            let progress = led.map(|(pump, consumer)| {
                let state = pump.state(consumer);
                state.delivered().consumer.get().wrapping_mul(2).wrapping_sub(state.pending_count() as u64)
            });
            (machine.applied().get(), progress.fold(0, |sum: u64, each| sum.wrapping_add(each).wrapping_add(1)))
        })
    }

    /// When a consumer's oldest unfinished messages were stored, if it is led here. Must run on the stream's thread.
    pub async fn oldest_messages(&self, name: &str) -> Option<OldestMessages> {
        let found = self.0.in_slices(|machine, fx, budget| {
            let found =
                machine.with_pump(name, fx, |pump, consumer, view| pump.oldest_messages(consumer, view, budget));
            found.map_or(Some(None), |oldest| oldest.map(Some))
        });
        found.await?
    }

    /// A consumer's counts, if it is led here. Must run on the stream's thread.
    pub async fn consumer_counts(&self, name: &str) -> Option<ConsumerInfo> {
        self.count_pending(name).await;
        self.with_pump(name, |pump, consumer, view| pump.info(consumer, view, self.0.now()))
    }
}
