//! Lame duck mode: a stop that first moves the clients away a few at a time, so that they do not all reconnect at once.
//!
//! The node keeps serving the clients that are left, and stays a voter of its groups.

use std::sync::Arc;
use std::time::Duration;

use headwater_broker::Broker;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::stop::Stopper;
use crate::config::nats::LameDuck;
use crate::runtime::Shutdown;

const POLL: Duration = Duration::from_millis(100);
const HAND_OVER_EVERY: Duration = Duration::from_secs(2);
/// A few clients are not spread over the whole duration.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Waits for lame duck mode, and requests the stop once it is over.
pub(super) async fn run(times: LameDuck, stopper: Arc<Stopper>, shutdown: Shutdown) {
    let drain = async {
        shutdown.lame_duck.cancelled().await;
        let broker = stopper.broker();
        tracing::info!("Entering lame duck mode, stop accepting new clients");
        broker.close_ports();
        broker.lame_duck();
        move_away(times, broker, || stopper.hand_over()).await;
    };
    shutdown.requested.run_until_cancelled(drain).await;
    shutdown.requested.cancel();
}

/// The node's clients.
trait Clients {
    fn count(&self) -> usize;
    fn close_oldest(&self, count: usize);
}

impl Clients for Broker {
    fn count(&self) -> usize {
        self.client_count()
    }

    fn close_oldest(&self, count: usize) {
        self.close_oldest_clients(count);
    }
}

/// Closes the clients on time however long a hand-over takes. One that is under way at the end is finished, because an
/// abandoned transfer loses open batches and waiting pulls.
async fn move_away<F: Future<Output = ()>>(times: LameDuck, clients: &impl Clients, hand_over: impl Fn() -> F) {
    let (start, closed) = (Instant::now(), CancellationToken::new());
    let close = async {
        while start.elapsed() < times.grace_period && clients.count() > 0 {
            sleep(POLL).await;
        }
        close_gradually(clients, times.duration.saturating_sub(start.elapsed())).await;
        closed.cancel();
    };
    // The node can win an election, and a peer forgets that it is leaving when their link goes down.
    let hand_overs = async {
        hand_over().await;
        while closed.run_until_cancelled(sleep(HAND_OVER_EVERY)).await.is_some() {
            hand_over().await;
        }
    };
    tokio::join!(close, hand_overs);
}

/// Leaves the last client to the stop.
async fn close_gradually(clients: &impl Clients, time: Duration) {
    let (start, total, mut closed) = (Instant::now(), clients.count(), 0);
    let time = time.min(PAUSE_MAX * u32::try_from(total.saturating_sub(1)).unwrap_or(u32::MAX));
    tracing::info!(clients = total, ?time, "Closing existing clients");
    while start.elapsed() < time && clients.count() > 0 {
        let due = 1 + (start.elapsed().div_duration_f64(time) * (total - 1) as f64) as usize;
        if due > closed {
            clients.close_oldest(due - closed);
            closed = due;
        }
        sleep(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    const TOTAL: usize = 100;

    /// When each client was closed.
    impl Clients for RefCell<Vec<Instant>> {
        fn count(&self) -> usize {
            TOTAL - self.borrow().len()
        }

        fn close_oldest(&self, count: usize) {
            self.borrow_mut().extend(vec![Instant::now(); count]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_hand_overs_delay_no_client_and_the_last_one_is_finished() {
        let times = LameDuck { grace_period: Duration::from_secs(1), duration: Duration::from_secs(30) };
        let (start, closed, hand_overs) = (Instant::now(), RefCell::new(Vec::<Instant>::new()), Cell::new(0));
        let hand_over = || {
            hand_overs.set(hand_overs.get() + 1);
            sleep(Duration::from_secs(5))
        };
        move_away(times, &closed, hand_over).await;
        assert_eq!(start.elapsed().as_secs(), 33, "the fifth hand-over begins after 28 s");
        let closed = closed.into_inner();
        assert_eq!((closed.len(), hand_overs.get()), (TOTAL - 1, 5));
        assert!(closed[0] - start <= times.grace_period + 2 * POLL);
        assert!(closed.windows(2).all(|pair| pair[1] - pair[0] <= PAUSE_MAX));
    }
}
