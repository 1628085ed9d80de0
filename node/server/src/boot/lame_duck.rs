//! Lame duck mode: a stop that first moves the clients away a few at a time, so that they do not all reconnect at once.
//!
//! The node keeps serving the clients that are left, and stays a voter of its groups.

use std::sync::Arc;
use std::time::Duration;

use headwater_broker::Broker;
use tokio::time::{Instant, sleep, timeout};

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
        let (start, broker) = (Instant::now(), stopper.broker());
        tracing::info!("Entering lame duck mode, stop accepting new clients");
        broker.close_ports();
        broker.lame_duck();
        let clients = async {
            while start.elapsed() < times.grace_period && broker.client_count() > 0 {
                sleep(POLL).await;
            }
            close_gradually(broker, times.duration.saturating_sub(start.elapsed())).await;
        };
        // The node can win an election, and a peer forgets that it is leaving when their link goes down.
        let mut clients = std::pin::pin!(clients);
        stopper.hand_over().await;
        while timeout(HAND_OVER_EVERY, &mut clients).await.is_err() {
            stopper.hand_over().await;
        }
    };
    shutdown.requested.run_until_cancelled(drain).await;
    shutdown.requested.cancel();
}

/// Leaves the last clients to the stop, which first answers what they have in flight.
async fn close_gradually(broker: &Broker, time: Duration) {
    let (start, total, mut closed) = (Instant::now(), broker.client_count(), 0);
    let time = time.min(PAUSE_MAX * u32::try_from(total.saturating_sub(1)).unwrap_or(u32::MAX));
    tracing::info!(clients = total, ?time, "Closing existing clients");
    while start.elapsed() < time && broker.client_count() > 0 {
        let due = 1 + (start.elapsed().div_duration_f64(time) * (total - 1) as f64) as usize;
        if due > closed {
            broker.close_oldest_clients(due - closed);
            closed = due;
        }
        sleep(POLL).await;
    }
}
