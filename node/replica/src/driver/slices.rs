//! Runs large entries and reads a slice at a time, so that they do not stall the other streams on the thread (ADR 26).
//! A *slice* is the work that fits one [`Budget`].

use std::sync::Arc;

use headwater_core::budget::Budget;
use headwater_core::ids::LogPosition;
use headwater_raft::Committed;
use headwater_storage::blocks::PendingRead;
use tokio::time::Instant;

use super::Driver;
use crate::machine::{Effects, Machine};

/// How many times smaller each slice after the first is. Most work fits in the first. While sliced work continues, a
/// publish to another stream waits for about two slices at each of its hops.
const LATER_SLICE_DIVISOR: u64 = 16;

/// The pause between two slices. It waits for a read from disk if one is needed, and lets the thread's other tasks run.
#[must_use]
pub(super) struct Pause(Option<PendingRead>);

impl Pause {
    /// Must be called in the turn of the slice.
    fn after_slice(machine: &Machine) -> Self {
        Self(machine.store().take_pending_read())
    }
}

impl Driver {
    /// Applies one slice of an entry. After a pause, [`resume`](Self::resume) must return before the next entry.
    pub(super) fn apply(
        self: &Arc<Self>,
        machine: &mut Machine,
        at: LogPosition,
        entry: Committed<'_>,
        fx: &mut Effects,
    ) -> Option<Pause> {
        let frame: &[u8] = if let Committed::Command(frame) = entry { frame } else { &[] };
        let (bytes, was_sliced) = (entry.size(), machine.unfinished().is_some());
        let mut budget = self.slice_budget(was_sliced);
        machine.apply(at, entry, &mut budget, self.now(), fx);
        if machine.unfinished().is_some() {
            return Some(Pause::after_slice(machine));
        }
        self.record_applied(machine, at, frame, bytes);
        if !machine.slices.is_yield_due(&budget) && !was_sliced {
            return None;
        }
        // Checkpoints, consumers and readers only run between entries, and the next entry may be sliced too.
        self.perform(machine, fx);
        self.poll_flush(machine, fx);
        machine.wake_consumers_with_work(fx);
        Some(Pause(None))
    }

    fn slice_budget(&self, is_later: bool) -> Budget {
        let first = self.env.host.slice_budget();
        if is_later { Budget::new(first.left() as u64 / LATER_SLICE_DIVISOR) } else { first }
    }

    fn record_applied(&self, machine: &Machine, at: LogPosition, frame: &[u8], bytes: usize) {
        let is_running = !machine.lifecycle().has_ended();
        if is_running {
            self.env.host.applied(&self.spec, frame, machine.state());
        }
        if machine.log().has_peers() && !machine.health().phase.is_recovered() {
            self.recovery.meter.lock().applied(at, bytes, Instant::now());
            let mut recorder = self.recovery.recorder.lock();
            recorder.applied(at, if machine.leader().is_some() { 0 } else { bytes });
            if is_running && machine.log().mark().is_some_and(|mark| mark.at == at) {
                recorder.verified();
            }
        }
    }

    pub(super) async fn resume(self: &Arc<Self>, pause: Pause) {
        self.wait(pause).await;
        self.finish_entry().await;
    }

    /// Applies the remaining slices of an unfinished entry.
    pub(super) async fn finish_entry(self: &Arc<Self>) {
        let next_slice = |machine: &mut Machine, fx: &mut Effects| {
            let (at, frame) = machine.unfinished()?.clone();
            self.apply(machine, at, Committed::Command(&frame), fx)
        };
        while let Some(pause) = self.turn(next_slice) {
            self.wait(pause).await;
        }
    }

    /// Repeats `slice` between entries until it has a result. `None` if the replica ends first, or if a search meets a
    /// block that cannot be read.
    pub(crate) async fn in_slices<T>(
        self: &Arc<Self>,
        mut slice: impl FnMut(&mut Machine, &mut Effects, &mut Budget) -> Option<T>,
    ) -> Option<T> {
        let mut applied = None;
        loop {
            let attempt = self.turn(|machine, fx| {
                let is_whole = !machine.state().is_applying();
                is_whole.then(|| {
                    // A search must outpace the stream's growth, so its slices shrink only while the stream is idle.
                    let is_idle = applied.replace(machine.applied()) == Some(machine.applied());
                    let failures = machine.state().failed_searches();
                    match slice(machine, fx, &mut self.slice_budget(is_idle)) {
                        None if machine.state().failed_searches() == failures => Err(Pause::after_slice(machine)),
                        result => Ok(result),
                    }
                })
            });
            match attempt {
                Some(Ok(result)) => return result,
                _ if self.status.has_ended() => return None,
                Some(Err(pause)) => self.wait(pause).await,
                None => self.until(|machine| machine.unfinished().is_none()).await,
            }
        }
    }

    async fn wait(&self, Pause(read): Pause) {
        if let Some(read) = read {
            // A hung disk must not keep a replica from closing.
            tokio::select! {
                biased;
                () = read => {}
                () = self.until(|machine| machine.lifecycle().has_ended()) => {}
            }
        }
        tokio::task::yield_now().await;
    }

    pub(super) fn discard(&self, garbage: Box<dyn Send>) {
        self.env.host.spawn_blocking(Box::new(move || drop(garbage)));
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let state = self.machine.lock().0.take_large_state();
        if let Some(state) = state {
            self.discard(state);
        }
    }
}
