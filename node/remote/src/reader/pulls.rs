//! Reading a backlog through a temporary consumer, which costs both sides much less than a request for each message.
//!
//! The client library keeps neither the order nor the spacing of headers, so a message that has any is fetched again.
//! Whatever goes wrong here, the reader continues with gets.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::try_join_all;
use headwater_protocol::ack::AckSubject;
use headwater_protocol::copy::Message;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::Origin;
use crate::connection::{REQUEST_TIMEOUT, until_lost};
use crate::{Error, StreamInfo};

/// How the names of a reader's temporary consumers begin.
pub const CONSUMER_PREFIX: &str = "headwater-copy-";

/// A shorter backlog is not worth a consumer.
const BACKLOG_MIN: u64 = 2048;
const PULL_MESSAGES: usize = 8192;
const INACTIVE_NS: u64 = 30_000_000_000;
const DELETE_TIMEOUT: Duration = Duration::from_millis(250);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Pulls {
    consumer: Option<Consumer>,
    has_few_headers: bool,
    failed_at: Option<Instant>,
}

struct Consumer {
    name: String,
    deliveries: u64,
    through: u64,
}

impl Pulls {
    pub(super) fn observe(&mut self, messages: &[Message]) {
        self.has_few_headers =
            2 * messages.iter().filter(|message| !message.headers.is_empty()).count() < messages.len();
    }

    /// At least one message, or `None` if the caller must use gets.
    pub(super) async fn read(&mut self, origin: &Origin, info: &StreamInfo, after: u64) -> Option<Vec<Message>> {
        // Under any other retention a delivery removes the message. A limited slot is left to the applications.
        let is_harmless = info.config["retention"] == "limits" && info.config["max_consumers"].as_i64() <= Some(0);
        let has_failed = self.failed_at.is_some_and(|at| at.elapsed() < PAUSE_AFTER_FAILURE);
        let is_useful = match &self.consumer {
            Some(consumer) => consumer.through == after,
            None => (info.state.last_seq - after).min(info.state.messages) >= BACKLOG_MIN,
        };
        if is_harmless && is_useful && self.has_few_headers && !has_failed {
            match self.pull(origin, after).await {
                Ok(messages) => return Some(messages),
                Err(error) => tracing::debug!(stream = origin.stream, %error, "reading without a consumer"),
            }
            self.failed_at = Some(Instant::now());
        }
        self.close(origin).await;
        None
    }

    pub(super) async fn close(&mut self, origin: &Origin) {
        if let Some(Consumer { name, .. }) = self.consumer.take() {
            let api = format!("CONSUMER.DELETE.{}.{name}", origin.stream);
            let _expires_otherwise = timeout(DELETE_TIMEOUT, origin.connection.request::<IgnoredAny>(&api, "")).await;
        }
    }

    async fn pull(&mut self, origin: &Origin, after: u64) -> Result<Vec<Message>, Error> {
        let consumer = match &mut self.consumer {
            Some(consumer) => consumer,
            None => self.consumer.insert(Consumer::create(origin, after).await?),
        };
        let (mut messages, with_headers) = consumer.pull(origin).await?;
        let mut removed = Vec::new();
        for indexes in with_headers.chunks(super::gets::LANES_MAX) {
            let gets: Vec<_> = indexes.iter().map(|index| origin.first_from(messages[*index].seq)).collect();
            for (index, stored) in indexes.iter().zip(try_join_all(gets).await?) {
                match stored.ok_or_else(|| failed("a delivered message is not found"))? {
                    stored if stored.seq == messages[*index].seq => messages[*index] = stored,
                    _ => removed.push(messages[*index].seq),
                }
            }
        }
        messages.retain(|message| removed.binary_search(&message.seq).is_err());
        if messages.is_empty() { Err(failed("nothing was delivered")) } else { Ok(messages) }
    }
}

impl Consumer {
    async fn create(origin: &Origin, after: u64) -> Result<Self, Error> {
        let Origin { connection, stream, filter, .. } = origin;
        let name = format!("{CONSUMER_PREFIX}{:016x}", rand::random::<u64>());
        let config = json!({
            "name": name,
            "deliver_policy": "by_start_sequence",
            "opt_start_seq": after + 1,
            "filter_subject": if filter == ">" { "" } else { filter },
            "ack_policy": "none",
            "inactive_threshold": INACTIVE_NS,
            "mem_storage": true,
            "num_replicas": 1,
        });
        let body = json!({"stream_name": stream, "config": config}).to_string();
        connection.request::<IgnoredAny>(&format!("CONSUMER.CREATE.{stream}.{name}"), body).await?;
        Ok(Self { name, deliveries: 0, through: after })
    }

    /// Messages without their headers, and the indexes of those that have some.
    async fn pull(&mut self, origin: &Origin) -> Result<(Vec<Message>, Vec<usize>), Error> {
        let client = origin.connection.client().await?;
        let inbox = client.new_inbox();
        let replies = client.subscribe(inbox.clone()).await.map_err(failed)?;
        let mut replies = std::pin::pin!(replies.take_until(until_lost(&client)));
        let mut bytes_left = origin.read_bytes;
        let body = json!({"batch": PULL_MESSAGES, "max_bytes": bytes_left, "no_wait": true}).to_string();
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{}", origin.stream, self.name);
        client.publish_with_reply(subject, inbox, body.into()).await.map_err(failed)?;
        let (mut messages, mut with_headers) = (Vec::new(), Vec::new());
        while messages.len() < PULL_MESSAGES && bytes_left > 0 {
            let reply = timeout(REQUEST_TIMEOUT, replies.next()).await.map_err(failed)?;
            let reply = reply.ok_or_else(|| failed("connection lost"))?;
            // A status ends the pull.
            let Some(ack) = reply.reply.as_ref().and_then(|subject| AckSubject::parse(subject.as_bytes())) else {
                break;
            };
            if ack.consumer_seq != self.deliveries + 1 || ack.stream_seq <= self.through {
                return Err(failed("a delivery was lost"));
            }
            (self.deliveries, self.through) = (ack.consumer_seq, ack.stream_seq);
            bytes_left = bytes_left.saturating_sub(reply.length);
            if reply.headers.is_some() {
                with_headers.push(messages.len());
            }
            messages.push(Message {
                seq: ack.stream_seq,
                time_ns: ack.timestamp_ns,
                subject: Bytes::copy_from_slice(reply.subject.as_bytes()),
                headers: Bytes::new(),
                payload: reply.payload,
            });
            if ack.pending == 0 {
                break;
            }
        }
        Ok((messages, with_headers))
    }
}

fn failed(why: impl ToString) -> Error {
    Error::Unavailable(why.to_string())
}
