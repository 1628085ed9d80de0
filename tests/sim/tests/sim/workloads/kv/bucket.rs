//! Sends the requests of key-value clients, and records them with their answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use headwater_protocol::api::linearizable_reads;
use headwater_protocol::rfc3339::ApiTime;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::judge::{Answer, Moment, Operation, Request, Version};
use crate::client::{Client, Message, TIMEOUT_MS};
use crate::stream::Stream;

pub(super) const NAME: &str = "KV_b";
pub(super) const PREFIX: &str = "$KV.b.";
/// Longer than a node holds a request, because a late answer can be wrong too.
const ANSWER_MS: u64 = 8000;

pub(super) struct Bucket {
    pub(super) stream: Arc<Stream>,
    pub(super) history: Mutex<Vec<Operation>>,
    /// What a direct get from this bucket counts as.
    pub(super) direct_get: Request,
    client: Arc<Client>,
    next_order: AtomicU64,
}

impl Bucket {
    pub(super) fn new(stream: Arc<Stream>) -> Self {
        let is_linearizable = linearizable_reads::is_on(&stream.config());
        Self {
            direct_get: if is_linearizable { Request::LinearizableGet } else { Request::DirectGet },
            client: Client::new(&stream.world),
            stream,
            history: Mutex::default(),
            next_order: AtomicU64::new(0),
        }
    }

    fn now(&self) -> Moment {
        Moment { order: self.next_order.fetch_add(1, Ordering::Relaxed), ms: self.stream.world.now_ms() }
    }

    /// Sends a request once. `None` if its outcome is unknown, or the node accepts no connection.
    pub(super) async fn send(&self, host: usize, key: usize, request: Request) -> Option<Answer> {
        let connection = timeout(Duration::from_millis(TIMEOUT_MS), self.client.to(host)).await.ok()??;
        let (operation, subject) =
            (Operation { host, key, request, invoked: self.now(), completed: None }, format!("{PREFIX}{key}"));
        let index = {
            let mut history = self.history.lock();
            history.push(operation);
            history.len() - 1
        };
        let condition = match request {
            Request::Update(seq) => Some(("Nats-Expected-Last-Subject-Sequence", seq.to_string())),
            Request::Append(seq) => Some(("Nats-Expected-Last-Sequence", seq.to_string())),
            _ => None,
        };
        let (subject, payload) = match request {
            Request::LeaderRead => {
                (format!("$JS.API.STREAM.MSG.GET.{NAME}"), json!({"last_by_subj": subject}).to_string())
            }
            Request::DirectGet | Request::LinearizableGet => {
                (format!("$JS.API.DIRECT.GET.{NAME}.{subject}"), String::new())
            }
            _ => (subject, index.to_string()),
        };
        let (mut inbox, header) = (connection.inbox(), condition.as_ref().map(|(name, seq)| (*name, seq.as_str())));
        connection.publish(&subject, Some(&inbox.subject), header.as_slice(), payload.as_bytes());
        let message = inbox.next(ANSWER_MS).await?;
        let answer = self.decode(request, &message).with_context(|| format!("kv: {operation:?} got {message:?}"));
        let answer = answer.map_err(|error| self.stream.world.journal.check(Err(error))).ok()??;
        self.history.lock()[index].completed = Some((self.now(), answer));
        Some(answer)
    }

    /// `None` if the answer says that the outcome is unknown.
    fn decode(&self, request: Request, message: &Message) -> Result<Option<Answer>> {
        Ok(Some(match (request, message.status()) {
            (_, Some(503)) | (Request::LinearizableGet, Some(504)) => Answer::Rejected,
            (Request::DirectGet | Request::LinearizableGet, Some(500)) => Answer::Rejected,
            (Request::DirectGet | Request::LinearizableGet, Some(404)) => Answer::NotFound,
            (Request::DirectGet | Request::LinearizableGet, None) => Answer::Found(self.direct_version(message)?),
            (_, None) => return self.decode_json(request, &message.json().context("the answer is empty")?),
            (_, Some(status)) => bail!("status {status} is unexpected"),
        }))
    }

    fn decode_json(&self, request: Request, body: &Value) -> Result<Option<Answer>> {
        let (error, message) = (&body["error"], &body["message"]);
        let why = error["description"].as_str().unwrap_or_default();
        Ok(Some(match error["err_code"].as_u64() {
            None if request.is_write() => Answer::Stored(body["seq"].as_u64().context("no sequence")?),
            None => {
                let text = |field: &str| message[field].as_str().with_context(|| format!("no {field}"));
                let (seq, value) = (message["seq"].as_u64().context("no sequence")?, text("data")?);
                Answer::Found(self.version(seq, text("subject")?, &BASE64_STANDARD.decode(value)?, text("time")?)?)
            }
            Some(10037) => Answer::NotFound,
            Some(10071) => Answer::Conflict(why.trim_start_matches("wrong last sequence: ").parse()?),
            Some(_) if why.contains("the outcome is unknown") => return Ok(None),
            // A corrupt block is unreadable until it is repaired.
            Some(10051) if self.stream.world.witness.is_corrupted(self.stream.id) => Answer::Rejected,
            Some(_) if error["code"] == 503 => Answer::Rejected,
            Some(_) => bail!("this error is unexpected"),
        }))
    }

    fn direct_version(&self, message: &Message) -> Result<Version> {
        let header = |name| message.header(name).with_context(|| format!("no {name}"));
        let seq = header("Nats-Sequence")?.parse()?;
        self.version(seq, header("Nats-Subject")?, &message.payload, header("Nats-Time-Stamp")?)
    }

    /// Fails if the message is from the future, as when a leader has followed a jump of its clock (ADR 47).
    fn version(&self, seq: u64, subject: &str, value: &[u8], time: &str) -> Result<Version> {
        let time = time.parse::<ApiTime>()?.ns().context("the time is zero")?;
        let ahead_ns = time.saturating_sub(self.stream.world.latest_clock().get());
        ensure!(ahead_ns == 0, "message {seq} is {} ms ahead of the latest clock", ahead_ns / 1_000_000);
        let key = subject.strip_prefix(PREFIX).context("the subject is no key")?.parse()?;
        Ok(Version { seq, key, value: str::from_utf8(value)?.parse()? })
    }

    /// Reads every message in the stream, which shows what became of unanswered writes. Returns the direct get and the
    /// messages, or `None` if the batch breaks off.
    pub(super) async fn scan(&self) -> Result<Option<(Operation, Vec<Version>)>> {
        let connection = self.client.any().await;
        let scan =
            Operation { host: connection.host, key: 0, request: self.direct_get, invoked: self.now(), completed: None };
        let (mut inbox, mut log) = (connection.inbox(), Vec::<Version>::new());
        let all = json!({"seq": 1, "next_by_subj": format!("{PREFIX}>"), "batch": 100_000}).to_string();
        connection.publish(&format!("$JS.API.DIRECT.GET.{NAME}"), Some(&inbox.subject), &[], all.as_bytes());
        while let Some(message) = inbox.next(TIMEOUT_MS).await {
            // A link between two nodes that breaks can lose a part of the answer.
            let previous = message.header("Nats-Last-Sequence").and_then(|seq| seq.parse().ok());
            if previous.is_some_and(|previous: u64| previous != log.last().map_or(0, |last| last.seq)) {
                break;
            }
            match message.status() {
                None => log.push(self.direct_version(&message)?),
                Some(status) => return Ok(matches!(status, 204 | 404).then_some((scan, log))),
            }
        }
        Ok(None)
    }
}
