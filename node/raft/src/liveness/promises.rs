//! Answers the peers' probes with promises, and withdraws a promise that has expired.
//!
//! A promise is made to one process, because the next one on that store may run a release that knows nothing of them.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use headwater_core::cluster::liveness::PROMISE_MS_MAX;
use headwater_core::ids::NodeId;
use headwater_transport::Socket;
use tokio::time::{Instant, sleep, sleep_until};

use super::{HEADER, Liveness, SILENCE_MAX};
use crate::clock::BootInstant;

/// While the connection is open, a promise is withdrawn only after two waits of this length beyond its end. If this
/// process was paused during the first, it reads during the second what has arrived meanwhile.
const GRACE: Duration = Duration::from_millis(35);
/// The further wait if those have ended late. Whatever has stalled this process may have stalled the peer too.
const GRACE_AFTER_STALL: Duration = Duration::from_millis(200);

/// The promises to one peer.
#[derive(Default)]
pub(super) struct Promised {
    /// The newest process of the peer that has connected.
    boot_epoch: u64,
    current: Option<Promise>,
    /// The promise to the process before, and when its successor connected.
    former: Option<(Promise, BootInstant)>,
}

struct Promise {
    boot_epoch: u64,
    epoch: u64,
    until: Instant,
    withdrawn: Option<Ending>,
}

/// How the probes stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Closed,
    Silence,
}

impl Promised {
    pub(super) fn is_heard(&self) -> bool {
        self.current.as_ref().is_some_and(|promise| promise.withdrawn.is_none() && Instant::now() < promise.until)
    }

    fn note_boot(&mut self, boot_epoch: u64) {
        if boot_epoch > self.boot_epoch {
            self.boot_epoch = boot_epoch;
            if let Some(promise) = self.current.take() {
                self.former = Some((promise, BootInstant::now()));
            }
        }
    }

    /// Returns the promise's epoch and end, or `None` if that process has been replaced.
    fn renew(&mut self, boot_epoch: u64, promise_ms: u64) -> Option<(u64, Instant)> {
        self.note_boot(boot_epoch);
        if boot_epoch != self.boot_epoch {
            return None;
        }
        let end = |ms: u64| Instant::now() + Duration::from_millis(ms.min(PROMISE_MS_MAX));
        // The first promise outlasts any that this node made before it restarted.
        let first = || Promise { boot_epoch, epoch: new_epoch(), until: end(PROMISE_MS_MAX), withdrawn: None };
        let promise = self.current.get_or_insert_with(first);
        if promise.withdrawn.take().is_some() {
            promise.epoch = new_epoch();
        }
        promise.until = promise.until.max(end(promise_ms));
        Some((promise.epoch, promise.until))
    }

    /// Returns false if there is nothing to withdraw, as when another connection has renewed the promise.
    fn withdraw(&mut self, boot_epoch: u64, ending: Ending) -> bool {
        let mut promises = self.current.iter_mut().chain(self.former.iter_mut().map(|(promise, _)| promise));
        let has_expired = |promise: &Promise| promise.withdrawn.is_none() && promise.until <= Instant::now();
        let expired = promises.find(|promise| promise.boot_epoch == boot_epoch && has_expired(promise));
        expired.map(|promise| promise.withdrawn = Some(ending)).is_some()
    }
}

fn new_epoch() -> u64 {
    tokio::random() | 1
}

impl Liveness {
    /// Must be called when a peer opens a link, before any of its messages is handled.
    pub fn on_called(&self, node: NodeId, boot_epoch: u64) {
        self.0.lock().promised.entry(node).or_default().note_boot(boot_epoch);
    }

    /// Whether the probes of `node` have stopped without its connection being closed, as in a partition.
    pub fn misses(&self, node: NodeId) -> bool {
        let state = self.0.lock();
        state.promised.get(&node).and_then(|promised| promised.current.as_ref()?.withdrawn) == Some(Ending::Silence)
    }

    /// Whether no promise protects a leader on `node` whose last request arrived at `contact`.
    pub(crate) fn has_withdrawn(&self, node: NodeId, contact: BootInstant) -> bool {
        self.0.lock().promised.get(&node).is_some_and(|Promised { current, former, .. }| match former {
            Some((promise, replaced)) if contact < *replaced => promise.withdrawn.is_some(),
            _ => current.as_ref().is_some_and(|promise| promise.withdrawn.is_some()),
        })
    }

    /// Answers the probes of one connection until it ends. Calls `on_withdrawn` after each withdrawal.
    pub(crate) async fn answer(
        &self,
        from: NodeId,
        header: &[u8],
        mut socket: Socket,
        on_withdrawn: impl Fn() + Sync,
    ) -> io::Error {
        let Some(boot_epoch) = header.strip_prefix(HEADER).and_then(<[u8]>::first_chunk).copied() else {
            return io::Error::new(io::ErrorKind::InvalidData, "the header has no boot epoch");
        };
        let boot_epoch = u64::from_le_bytes(boot_epoch);
        let withdraw = |ending| {
            let is_new = self.0.lock().promised.entry(from).or_default().withdraw(boot_epoch, ending);
            if is_new {
                on_withdrawn();
            }
        };
        let mut until = Instant::now();
        let Err::<Infallible, io::Error>(error) = async {
            loop {
                let silence = async {
                    sleep_until(until + GRACE).await;
                    sleep(GRACE).await;
                    if until.elapsed() > 3 * GRACE {
                        sleep(GRACE_AFTER_STALL).await;
                    }
                    withdraw(Ending::Silence);
                    sleep(SILENCE_MAX).await;
                };
                let promise_ms = self.receive(&mut socket, from, silence).await?;
                let renewed = self.0.lock().promised.entry(from).or_default().renew(boot_epoch, promise_ms);
                let (epoch, end) = renewed.ok_or_else(|| io::Error::other("the peer has restarted"))?;
                until = end;
                self.send(&mut socket, epoch).await?;
            }
        }
        .await;
        drop(socket);
        sleep_until(until).await;
        withdraw(Ending::Closed);
        error
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const PEER: NodeId = NodeId::new(7);

    fn with<T>(liveness: &Liveness, change: impl FnOnce(&mut Promised) -> T) -> T {
        change(liveness.0.lock().promised.entry(PEER).or_default())
    }

    async fn withdraws_after(liveness: &Liveness, boot_epoch: u64, ms: u64) -> bool {
        advance(Duration::from_millis(ms)).await;
        with(liveness, |promised| promised.withdraw(boot_epoch, Ending::Closed))
    }

    #[tokio::test(start_paused = true)]
    async fn a_promise_lasts_its_time_and_a_withdrawal_starts_a_new_epoch() {
        let liveness = Liveness::default();
        let renew = |ms| with(&liveness, |promised| promised.renew(1, ms)).unwrap().0;
        let first = renew(400);
        assert!(!withdraws_after(&liveness, 1, PROMISE_MS_MAX - 1).await, "the first promise is the longest");
        assert_eq!([renew(800), renew(400)], [first; 2]);
        assert!(!withdraws_after(&liveness, 1, 799).await, "a shorter promise does not cut a longer one");
        assert!(withdraws_after(&liveness, 1, 1).await && liveness.has_withdrawn(PEER, BootInstant::now()));
        assert_ne!(renew(400), first);
        assert!(!liveness.has_withdrawn(PEER, BootInstant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_withdrawal_does_not_apply_to_the_leaders_of_the_next_process() {
        let (liveness, before_restart) = (Liveness::default(), BootInstant::now() - Duration::from_millis(1));
        with(&liveness, |promised| promised.renew(1, 400));
        advance(Duration::from_millis(100)).await;
        liveness.on_called(PEER, 2);
        assert!(!liveness.has_withdrawn(PEER, before_restart), "a restart does not end the promise");
        assert!(withdraws_after(&liveness, 1, PROMISE_MS_MAX).await);
        assert!(liveness.has_withdrawn(PEER, before_restart) && !liveness.has_withdrawn(PEER, BootInstant::now()));
        assert_eq!(with(&liveness, |promised| promised.renew(1, 400)), None);
    }
}
