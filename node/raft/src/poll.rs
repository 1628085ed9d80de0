//! Polling without waiting.

use futures::FutureExt as _;

/// Polls `future` once, and returns its output if it is ready.
///
/// This bypasses tokio's cooperative budget, which makes every operation wait once a task has performed about a hundred
/// without yielding. A caller that never awaits would lose those operations.
pub(super) fn poll_once<F: Future>(future: F) -> Option<F::Output> {
    tokio::task::unconstrained(future).now_or_never()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_thousand_sends_succeed_without_yielding() {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1000);
        for group in 0..1000 {
            assert!(matches!(poll_once(sender.send(group)), Some(Ok(()))), "group {group}");
        }
        assert!(poll_once(sender.send(1000)).is_none(), "it is full");
        assert_eq!(receiver.recv().await, Some(0));
    }
}
