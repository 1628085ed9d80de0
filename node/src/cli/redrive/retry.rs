//! Repeats a request while the cluster is unavailable.

use std::time::Duration;

use headwater_remote::Error;
use tokio::time::Instant;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The request must be safe to repeat. No attempt begins after `timeout`.
pub(super) async fn retry<T>(
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let started = Instant::now();
    loop {
        match Box::pin(attempt()).await {
            Err(error) if error.is_transient() && started.elapsed() < timeout => {}
            outcome => return outcome,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
