//! Reads the start of a stream's archive, as `STREAM.SNAPSHOT` sends it.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use serde::de::IgnoredAny;
use serde_json::json;

use crate::{Connection, Error};

const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

impl Connection {
    /// Passes the chunks of an archive to `read` until that has a result, and abandons the rest.
    #[doc(hidden)]
    pub async fn read_snapshot<T>(
        &self,
        stream: &str,
        with_consumers: bool,
        mut read: impl FnMut(&[u8]) -> Option<Result<T, Error>>,
    ) -> Result<T, Error> {
        let api = format!("STREAM.SNAPSHOT.{stream}");
        let interrupted = || Error::Unavailable(format!("{api}: the transfer was interrupted"));
        let client = self.client().await?;
        let inbox = client.new_inbox();
        let mut chunks = client.subscribe(inbox.clone()).await.map_err(|_| interrupted())?;
        let request = json!({"deliver_subject": inbox, "no_consumers": !with_consumers}).to_string();
        self.request::<IgnoredAny>(&api, request).await?;
        loop {
            let chunk = tokio::time::timeout(CHUNK_TIMEOUT, chunks.next()).await.ok().flatten();
            // Only the status that ends a transfer is empty.
            let chunk = chunk.filter(|chunk| !chunk.payload.is_empty()).ok_or_else(interrupted)?;
            let result = read(&chunk.payload);
            // The server ends the transfer when its next chunk has no subscriber, so the ack must come second.
            if result.is_some() {
                chunks.unsubscribe().await.map_err(|_| interrupted())?;
            }
            // nats-server expects no ack for its last chunk.
            if let Some(ack) = chunk.reply {
                client.publish(ack, Bytes::new()).await.map_err(|_| interrupted())?;
            }
            if let Some(result) = result {
                return result;
            }
        }
    }
}
