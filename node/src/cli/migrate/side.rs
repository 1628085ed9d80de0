//! The source or the target, with retries while it is unavailable.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use async_nats::ServerInfo;
use headwater_protocol::api::error::{ApiError, STREAM_NOT_FOUND};
use headwater_protocol::copy::Batch;
use headwater_remote::{Connection, Endpoint, Error, Reader, Selection, StreamInfo};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::progress::Progress;

const RETRY_DELAY: Duration = Duration::from_millis(200);
const WARN_EVERY: Duration = Duration::from_secs(5);
/// Requests about one stream's consumers or messages that are in flight at once.
pub(super) const REQUESTS_AT_ONCE: usize = 64;

pub(super) struct Side {
    label: &'static str,
    pub(super) connection: Arc<Connection>,
    retry_for: Duration,
    progress: Progress,
    warned_at: Cell<Option<Instant>>,
}

pub(super) fn is_headwater(server: &ServerInfo) -> bool {
    server.go == "rust"
}

impl Side {
    pub(super) fn new(label: &'static str, endpoint: Endpoint, retry_for: Duration, progress: &Progress) -> Self {
        let connection = Connection::new(endpoint, "headwater migrate".to_owned());
        Self { label, connection, retry_for, progress: progress.clone(), warned_at: Cell::new(None) }
    }

    /// Does not retry, so that a wrong address fails at once. `flag` is the option that gave the address.
    pub(super) async fn connect(&self, flag: &str) -> anyhow::Result<ServerInfo> {
        self.connection.server().await.map_err(|error| {
            let advice = match error {
                Error::Denied(_) => format!("check the login for {flag}, and any certificates in {flag}-tls-dir"),
                _ => format!("check that the server is running, and that {flag} is its client address"),
            };
            anyhow!("{}: {error}; {advice}", self.label)
        })
    }

    pub(super) async fn is_headwater(&self) -> Result<bool, Error> {
        Ok(is_headwater(&self.connection.server().await?))
    }

    pub(super) async fn retry<T>(&self, mut attempt: impl AsyncFnMut() -> Result<T, Error>) -> anyhow::Result<T> {
        // A nats-server that has just started denies a stream that it has not recovered yet.
        let is_retryable = |error: &Error| error.is_transient() || error.is(&STREAM_NOT_FOUND);
        let started = Instant::now();
        loop {
            let error = match Box::pin(attempt()).await {
                Err(error) if is_retryable(&error) && started.elapsed() < self.retry_for => error,
                outcome => return outcome.context(self.label),
            };
            if self.warned_at.get().is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                self.warned_at.set(Some(Instant::now()));
                self.progress.say(&format!("{}: {error}; retrying", self.label));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Sends a request that is safe to repeat. `None` if it fails with one of the `expected` errors.
    pub(super) async fn attempt(&self, api: &str, body: &[u8], expected: &[ApiError]) -> anyhow::Result<Option<Value>> {
        self.retry(async || match self.connection.request(api, body.to_vec()).await {
            Err(error) if expected.iter().any(|expected| error.is(expected)) => Ok(None),
            outcome => outcome.map(Some),
        })
        .await
    }

    /// Sends a request that is safe to repeat.
    pub(super) async fn call(&self, api: &str, body: &impl Serialize) -> anyhow::Result<Value> {
        Ok(self.attempt(api, &serde_json::to_vec(body)?, &[]).await?.unwrap_or_default())
    }

    pub(super) async fn info(&self, stream: &str) -> anyhow::Result<StreamInfo> {
        self.retry(async || self.connection.stream_info(stream).await).await
    }

    /// Every page of `STREAM.NAMES` or `CONSUMER.NAMES`.
    pub(super) async fn names(&self, api: &str, field: &str) -> anyhow::Result<BTreeSet<String>> {
        let (mut names, mut offset) = (BTreeSet::new(), 0);
        loop {
            let page = self.call(api, &json!({"offset": offset})).await?;
            let listed: Vec<String> = serde_json::from_value::<Option<_>>(page[field].clone())?.unwrap_or_default();
            let count = listed.len() as u64;
            names.extend(listed);
            if count == 0 || page["total"].as_u64() <= Some(offset + count) {
                return Ok(names);
            }
            // Pages overlap, because a name moves to the page before when an ephemeral consumer expires.
            offset += count.div_ceil(2);
        }
    }

    /// The stream is known to reach beyond `after`. A leader that is still recovering may not show that yet.
    pub(super) async fn next_batch(&self, reader: &mut Reader, after: u64) -> anyhow::Result<Batch> {
        self.retry(async || match reader.next(after).await? {
            batch if batch.through > after => Ok(batch),
            _ => Err(Error::Unavailable(format!("the stream has lost its sequences after {after}"))),
        })
        .await
    }

    pub(super) fn reader(&self, stream: &str) -> Reader {
        Reader::new(&self.connection, Selection { stream: stream.to_owned(), ..Selection::default() })
    }
}
