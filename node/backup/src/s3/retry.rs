//! Retries requests, all of which are idempotent.
//!
//! The library's own retries are off. They miss a request that times out late, a listing that breaks off, and the
//! status 400 that S3 sends after a silence.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::{Reason, Result};

/// Attempts that are made even if they take longer than `retry_for`, as those that time out do.
const ATTEMPTS_MIN: u32 = 3;
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// With the largest settings, a request ends within five minutes. The locks depend on that.
pub(super) struct Retry {
    /// For one attempt, from fetching the credentials to the last byte of the response.
    pub(super) timeout: Duration,
    /// Zero turns retries off.
    pub(super) retry_for: Duration,
}

impl Retry {
    pub(super) async fn run<T, F: Future<Output = Result<T>>>(&self, attempt: impl Fn() -> F) -> Result<T> {
        let (began, mut attempts, mut pause) = (Instant::now(), 1, PAUSE_MIN);
        loop {
            let error = match timeout(self.timeout, attempt()).await {
                Ok(Err(error)) if error.reason.is_transient() => error,
                Ok(result) => return result,
                Err(_) => Reason::StorageUnavailable.error(format_args!(
                    "storage: a request to S3 or its token service did not finish within {:?}",
                    self.timeout
                )),
            };
            if self.retry_for.is_zero() || (attempts >= ATTEMPTS_MIN && began.elapsed() >= self.retry_for) {
                return Err(error);
            }
            if attempts == 1 {
                tracing::warn!("retrying: {error}");
            }
            sleep(pause.mul_f64(0.5 + rand::random::<f64>() / 2.0)).await;
            (attempts, pause) = (attempts + 1, PAUSE_MAX.min(2 * pause));
        }
    }
}
