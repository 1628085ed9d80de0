//! Reading a backlog through a temporary consumer, which costs both sides much less than a request for each message.
//!
//! After any failure here, the reader falls back to `STREAM.MSG.GET`.

use std::sync::Arc;
use std::time::Duration;

use headwater_protocol::ack::AckSubject;
use headwater_protocol::copy::Message;
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};

use super::{Origin, READ_BYTES};
use crate::connection::REQUEST_TIMEOUT;
use crate::socket::{Reply, Socket};
use crate::{Connection, Error, StreamInfo};

/// How the names of a reader's temporary consumers begin.
pub const CONSUMER_PREFIX: &str = "headwater-copy-";

/// A shorter backlog is not worth a consumer.
const BACKLOG_MIN: u64 = 2048;
/// Under a `max_consumers`, this many are left to the applications.
const CONSUMERS_SPARE: u64 = 8;
/// An unused socket answers no ping, so its server may have closed it.
const SOCKET_IDLE_MAX: Duration = Duration::from_secs(5);
const PULL_MESSAGES: usize = 8192;
const INACTIVE_NS: u64 = 30_000_000_000;
const DELETE_TIMEOUT: Duration = Duration::from_millis(250);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(60);

/// What the consumers of one connection share. It is dropped with the last of them, which closes the sockets.
#[derive(Default)]
pub(crate) struct SharedPulls {
    idle: Mutex<Vec<(Instant, Socket)>>,
    account_max_consumers: OnceCell<Option<u64>>,
}

impl SharedPulls {
    fn of(connection: &Connection) -> Arc<Self> {
        let mut weak = connection.pulls.lock();
        let shared = weak.upgrade().unwrap_or_default();
        *weak = Arc::downgrade(&shared);
        shared
    }

    fn idle_socket(&self) -> Option<Socket> {
        let mut idle = self.idle.lock();
        idle.retain(|(since, _)| since.elapsed() < SOCKET_IDLE_MAX);
        idle.pop().map(|(_, socket)| socket)
    }
}

#[derive(Default)]
pub(super) struct Pulls {
    consumer: Option<Consumer>,
    has_read: bool,
    failed_at: Option<Instant>,
}

struct Consumer {
    shared: Arc<SharedPulls>,
    name: String,
    deliveries: u64,
    through: u64,
}

impl Pulls {
    /// At least one message, or `None` if the caller must use gets.
    pub(super) async fn read(&mut self, origin: &Origin, info: &StreamInfo, after: u64) -> Option<Vec<Message>> {
        // Under any other retention a delivery removes the message.
        let is_harmless = info.config["retention"] == "limits";
        // A mirror that cannot store its first batch retries with new readers, which would each leave a consumer.
        let has_read = std::mem::replace(&mut self.has_read, true);
        let has_failed = self.failed_at.is_some_and(|at| at.elapsed() < PAUSE_AFTER_FAILURE);
        let is_useful = match &self.consumer {
            Some(consumer) => consumer.through == after,
            None => (info.state.last_seq - after).min(info.state.messages) >= BACKLOG_MIN,
        };
        if is_harmless && is_useful && has_read && !has_failed {
            match self.pull(origin, info, after).await {
                Ok(messages) => return Some(messages),
                Err(error) => {
                    tracing::info!(stream = origin.stream, %error, "cannot read the backlog through a consumer: using slower requests")
                }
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

    async fn pull(&mut self, origin: &Origin, info: &StreamInfo, after: u64) -> Result<Vec<Message>, Error> {
        let consumer = match &mut self.consumer {
            Some(consumer) => consumer,
            None => self.consumer.insert(Consumer::create(origin, info, after).await?),
        };
        let mut socket = match consumer.shared.idle_socket() {
            Some(socket) => socket,
            None => origin.connection.socket().await.map_err(failed)?,
        };
        let mut messages = consumer.pull(&mut socket, &origin.stream, PULL_MESSAGES, Some(READ_BYTES)).await?;
        if messages.is_empty() {
            // The next message alone may exceed the limit.
            messages = consumer.pull(&mut socket, &origin.stream, 1, None).await?;
        }
        consumer.shared.idle.lock().push((Instant::now(), socket));
        if messages.is_empty() { Err(failed("nothing was delivered")) } else { Ok(messages) }
    }
}

impl Consumer {
    async fn create(origin: &Origin, info: &StreamInfo, after: u64) -> Result<Self, Error> {
        let Origin { connection, stream, filter } = origin;
        let shared = SharedPulls::of(connection);
        let ask = || async { connection.account_info().await.map(|account| account.max_consumers()) };
        let limits = [*shared.account_max_consumers.get_or_try_init(ask).await?, info.config["max_consumers"].as_u64()];
        let too_low = 1..=info.state.consumer_count.saturating_add(CONSUMERS_SPARE);
        if limits.iter().flatten().any(|max| too_low.contains(max)) {
            return Err(failed("the stream is near its max_consumers"));
        }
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
        Ok(Self { shared, name, deliveries: 0, through: after })
    }

    async fn pull(
        &mut self,
        socket: &mut Socket,
        stream: &str,
        count: usize,
        bytes_max: Option<usize>,
    ) -> Result<Vec<Message>, Error> {
        let body = json!({"batch": count, "max_bytes": bytes_max.unwrap_or(0), "no_wait": true}).to_string();
        socket.request(&format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{}", self.name), &body).await.map_err(failed)?;
        let (mut messages, mut bytes) = (Vec::new(), 0);
        while messages.len() < count && bytes_max.is_none_or(|max| bytes < max) {
            let reply = timeout(REQUEST_TIMEOUT, socket.next_reply()).await.map_err(failed)?;
            let Reply { subject, ack_subject, headers, payload } = reply.map_err(failed)?;
            // A status ends the pull.
            let Some(ack) = AckSubject::parse(&ack_subject) else { break };
            if ack.consumer_seq != self.deliveries + 1 || ack.stream_seq <= self.through {
                return Err(failed("a delivery was lost"));
            }
            (self.deliveries, self.through) = (ack.consumer_seq, ack.stream_seq);
            bytes += subject.len() + ack_subject.len() + headers.len() + payload.len();
            messages.push(Message { seq: ack.stream_seq, time_ns: ack.timestamp_ns, subject, headers, payload });
            if ack.pending == 0 {
                break;
            }
        }
        Ok(messages)
    }
}

fn failed(why: impl ToString) -> Error {
    Error::Unavailable(why.to_string())
}
