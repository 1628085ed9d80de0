//! Limits how many pipelining clients a data thread serves before it runs its other tasks.
//!
//! A thread runs its ready tasks in rounds, and a replicated publish takes about seven of them. With hundreds of
//! clients that each have a buffer of operations to handle, every round would take a tenth of a second.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::Semaphore;

/// A client whose turn has this many messages is pipelining.
pub(super) const PIPELINED_MESSAGES: u64 = 8;
const TURNS_PER_ROUND: usize = 8;

/// The pipelining clients of one thread that wait for their next turns, in order of arrival.
#[derive(Debug)]
pub(super) struct TurnQueue {
    left_in_round: Semaphore,
    taken: AtomicUsize,
}

impl Default for TurnQueue {
    fn default() -> Self {
        Self { left_in_round: Semaphore::new(TURNS_PER_ROUND), taken: AtomicUsize::new(0) }
    }
}

impl TurnQueue {
    /// Returns at once, unless this round's turns are taken. Whoever takes the last one waits for the next round.
    pub(super) async fn wait(&self) {
        self.left_in_round.acquire().await.expect("it is never closed").forget();
        if self.taken.fetch_add(1, Relaxed) % TURNS_PER_ROUND == TURNS_PER_ROUND - 1 {
            let _round = Round(self);
            tokio::task::yield_now().await;
        }
    }
}

/// Begins the next round when it is dropped, so also if its session ends.
struct Round<'a>(&'a TurnQueue);

impl Drop for Round<'_> {
    fn drop(&mut self) {
        self.0.left_in_round.add_permits(TURNS_PER_ROUND);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_after_a_few_turns_and_every_client_gets_its_own() {
        let (queue, turns) = (Arc::new(TurnQueue::default()), Arc::new([const { AtomicUsize::new(0) }; 300]));
        for client in 0..turns.len() {
            let (queue, turns) = (Arc::clone(&queue), Arc::clone(&turns));
            tokio::spawn(async move {
                loop {
                    queue.wait().await;
                    turns[client].fetch_add(1, Relaxed);
                    tokio::task::yield_now().await;
                }
            });
        }
        let other = async move {
            let counts = || turns.iter().map(|count| count.load(Relaxed));
            while counts().min() < Some(3) {
                let before: usize = counts().sum();
                tokio::task::yield_now().await;
                assert!(counts().sum::<usize>() - before <= 2 * TURNS_PER_ROUND);
            }
            assert!(counts().max() <= Some(5));
        };
        tokio::spawn(other).await.unwrap();
    }

    #[tokio::test]
    async fn a_client_that_leaves_with_the_last_turn_stops_no_other() {
        let queue = TurnQueue::default();
        let passed = (0..3 * TURNS_PER_ROUND).filter_map(|_| queue.wait().now_or_never()).count();
        assert_eq!(passed, 3 * (TURNS_PER_ROUND - 1));
    }
}
