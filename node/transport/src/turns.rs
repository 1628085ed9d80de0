//! Gives the reader of a link its share of a busy thread.
//!
//! A link carries the traffic of all of a peer's clients and Raft groups, but is one task among a task for each local
//! client. With one step per turn, its queue would grow with the number of busy clients, and delay everything in it.

use std::time::Duration;

use tokio::time::Instant;

/// A reader may take one more step for each such time that the other tasks have taken, but no more time than they have.
/// A step with thousands of small publishes takes much longer than this.
const TIME_PER_STEP: Duration = Duration::from_millis(1);
/// What the reader passes on waits in memory until its turn has ended.
const EXTRA_STEPS_MAX: u128 = 15;

#[derive(Debug, Default)]
pub(super) struct Turns {
    steps_left: u128,
    deadline: Option<Instant>,
}

impl Turns {
    /// Ends a step, which is one read or a bounded number of frames. Other tasks run if it was the last of its turn.
    pub(super) async fn end_step(&mut self) {
        if self.steps_left > 0 && self.deadline > Some(Instant::now()) {
            self.steps_left -= 1;
            return;
        }
        let yielded = Instant::now();
        tokio::task::yield_now().await;
        let now = Instant::now();
        self.steps_left = ((now - yielded).as_nanos() / TIME_PER_STEP.as_nanos()).min(EXTRA_STEPS_MAX);
        self.deadline = Some(now + (now - yielded));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_turn_grows_with_the_time_that_other_tasks_take_and_lasts_no_longer() {
        for (others_ms, step_ms, extra_steps) in [(0, 0, 0), (4, 0, 4), (500, 0, 15), (20, 8, 2)] {
            let mut turns = Turns::default();
            {
                let mut last_step = pin!(turns.end_step());
                assert!((&mut last_step).now_or_never().is_none());
                tokio::time::advance(Duration::from_millis(others_ms)).await;
                last_step.await;
            }
            for step in 0..=extra_steps {
                tokio::time::advance(Duration::from_millis(step_ms)).await;
                assert_eq!(turns.end_step().now_or_never().is_some(), step < extra_steps, "{others_ms} ms, {step}");
            }
        }
    }
}
