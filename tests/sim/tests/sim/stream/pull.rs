//! One pull request, and the deliveries that answer it.

use std::sync::Arc;

use serde_json::json;

use super::Stream;
use crate::client::{Connection, Inbox, Message, TIMEOUT_MS};

const EXPIRES_MS: u64 = 1000;

pub(crate) struct Pull {
    connection: Arc<Connection>,
    inbox: Inbox,
    left: u64,
    /// Whether the consumer has ended the request because it had nothing more to deliver.
    pub(crate) has_expired: bool,
}

pub(crate) struct Delivery {
    connection: Arc<Connection>,
    pub(crate) message: Message,
    pub(crate) seq: u64,
    pub(crate) consumer_seq: u64,
    pub(crate) deliveries: u64,
    /// When the stream stored the message.
    pub(crate) stored_ns: u64,
}

impl Pull {
    pub(crate) fn send(connection: Arc<Connection>, stream: &Stream, consumer: &str, batch: u64) -> Self {
        let (inbox, subject) =
            (connection.subscribe(), format!("$JS.API.CONSUMER.MSG.NEXT.{}.{consumer}", stream.name));
        let request = json!({"batch": batch, "expires": EXPIRES_MS * 1_000_000}).to_string();
        connection.publish(&subject, Some(&inbox.subject), &[], request.as_bytes());
        Self { connection, inbox, left: batch, has_expired: false }
    }

    /// `None` once the batch is full, or the request has ended or timed out.
    pub(crate) async fn next(&mut self) -> Option<Delivery> {
        self.left = self.left.checked_sub(1)?;
        let message = self.inbox.next(EXPIRES_MS + TIMEOUT_MS).await?;
        self.has_expired = message.status() == Some(408);
        let (seq, deliveries) = message.delivery()?;
        let token = |from_end: usize| message.reply.as_ref()?.rsplit('.').nth(from_end)?.parse::<u64>().ok();
        let (consumer_seq, stored_ns) = token(2).zip(token(1))?;
        Some(Delivery { connection: Arc::clone(&self.connection), message, seq, consumer_seq, deliveries, stored_ns })
    }
}

impl Delivery {
    pub(crate) fn ack_subject(&self) -> &str {
        self.message.reply.as_deref().expect("a delivery has an ack subject")
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.message.payload).into_owned()
    }

    /// Sends a verb such as `-NAK`, without asking for a reply.
    pub(crate) fn tell(&self, verb: &str) {
        self.connection.publish(self.ack_subject(), None, &[], verb.as_bytes());
    }

    /// Sends a verb once. Returns whether the server has replied.
    pub(crate) async fn confirm(&self, verb: &str) -> bool {
        let answer = self.connection.request(self.ack_subject(), &[], verb.as_bytes()).await;
        answer.is_some_and(|answer| answer.status().is_none())
    }
}
