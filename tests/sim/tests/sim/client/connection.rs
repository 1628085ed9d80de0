//! One NATS connection.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use headwater_sim::{Net, random};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use super::REQUEST_TIMEOUT_MS;
use super::overdue::Server;
use crate::machine::CLIENT_PORT;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) subject: String,
    pub(crate) reply: Option<String>,
    /// The whole `NATS/1.0` block, or empty.
    pub(crate) headers: String,
    pub(crate) payload: Bytes,
}

impl Message {
    /// The status in the headers' first line, such as 503.
    pub(crate) fn status(&self) -> Option<u16> {
        self.headers.lines().next()?.split(' ').nth(1)?.parse().ok()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
    }

    /// The sequence in the acknowledgement of a publish. `None` for an error.
    pub(crate) fn acked_seq(&self) -> Option<u64> {
        self.json().filter(|ack| ack["error"].is_null())?["seq"].as_u64()
    }

    /// A delivered message's stream sequence, and the number of its deliveries.
    pub(crate) fn delivery(&self) -> Option<(u64, u64)> {
        // $JS.ACK.<stream>.<consumer>.<deliveries>.<stream sequence>.<consumer sequence>.<time>.<pending>
        let token = |from_end| self.reply.as_ref()?.rsplit('.').nth(from_end)?.parse().ok();
        token(3).zip(token(4))
    }

    /// `None` for a status.
    pub(crate) fn json(&self) -> Option<Value> {
        (!self.payload.is_empty()).then(|| serde_json::from_slice(&self.payload).expect("the answer is JSON"))
    }
}

/// The receivers of messages, by subscription id. `None` once the connection has closed.
type Receivers = Arc<Mutex<Option<BTreeMap<u64, UnboundedSender<Message>>>>>;

pub(crate) struct Connection {
    pub(crate) host: usize,
    server: Server,
    out: UnboundedSender<Vec<u8>>,
    receivers: Receivers,
    /// Subscription 0 covers every inbox with this prefix. The last token of an inbox is its id.
    inbox_prefix: String,
    next_id: AtomicU64,
}

/// The messages of a reply subject or a subscription.
pub(crate) struct Inbox {
    pub(crate) subject: String,
    /// The connection's queue, if there is a subscription to end.
    unsubscribe: Option<UnboundedSender<Vec<u8>>>,
    id: u64,
    messages: UnboundedReceiver<Message>,
    receivers: Receivers,
}

impl Inbox {
    /// `None` if the time passes or the connection closes.
    pub(crate) async fn next(&mut self, timeout_ms: u64) -> Option<Message> {
        timeout(Duration::from_millis(timeout_ms), self.messages.recv()).await.ok()?
    }

    pub(super) fn is_closed(&self) -> bool {
        self.receivers.lock().is_none()
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.receivers.lock().as_mut().map(|receivers| receivers.remove(&self.id));
        let _closed = self.unsubscribe.as_ref().map(|out| out.send(format!("UNSUB {}\r\n", self.id).into_bytes()));
    }
}

impl Connection {
    pub(super) async fn open(server: Server) -> Option<Arc<Self>> {
        let host = server.host;
        let greeted = async {
            let (read, write) = TcpStream::connect(Net::addr(host, CLIENT_PORT)).await.ok()?.into_split();
            let (mut read, mut info) = (BufReader::new(read), String::new());
            read.read_line(&mut info).await.ok()?;
            info.starts_with("INFO ").then_some((read, write))
        };
        let (read, write) = timeout(CONNECT_TIMEOUT, greeted).await.ok()??;
        let (out, queued) = unbounded_channel();
        let receivers = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let inbox_prefix = format!("_INBOX.{:x}", random::next());
        let this = Self { host, server, out, receivers, inbox_prefix, next_id: AtomicU64::new(1) };
        this.introduce("");
        this.send(format!("SUB {}.* 0\r\n", this.inbox_prefix).into_bytes());
        let (pongs, receivers) = (this.out.downgrade(), Arc::clone(&this.receivers));
        tokio::spawn(async move {
            let pong = || drop(pongs.upgrade().map(|out| out.send(b"PONG\r\n".to_vec())));
            let _closed = tokio::select! {
                closed = receive(read, &receivers, pong) => closed,
                closed = transmit(write, queued) => closed,
            };
            *receivers.lock() = None;
        });
        Some(Arc::new(this))
    }

    /// Sends CONNECT as the SDK for `lang` does.
    pub(crate) fn introduce(&self, lang: &str) {
        let options = r#""verbose":false,"protocol":1,"headers":true,"no_responders":true"#;
        self.send(format!("CONNECT {{{options},\"lang\":\"{lang}\"}}\r\n").into_bytes());
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.receivers.lock().is_none()
    }

    fn send(&self, bytes: Vec<u8>) {
        let _closed = self.out.send(bytes);
    }

    /// A subject for replies. The node sees a subscriber to it for as long as the connection lasts.
    pub(crate) fn inbox(&self) -> Inbox {
        let (id, (sender, messages)) = (self.next_id.fetch_add(1, Ordering::Relaxed), unbounded_channel());
        self.receivers.lock().as_mut().map(|receivers| receivers.insert(id, sender));
        Inbox {
            subject: format!("{}.{id}", self.inbox_prefix),
            unsubscribe: None,
            id,
            messages,
            receivers: Arc::clone(&self.receivers),
        }
    }

    /// A new subject with a subscription of its own. Deliveries need one, because they keep their message's subject.
    pub(crate) fn subscribe(&self) -> Inbox {
        self.subscribe_to(&format!("{}.sub.{}", self.inbox_prefix, self.next_id.load(Ordering::Relaxed)), "")
    }

    /// `queue` names a queue group, or is empty.
    pub(crate) fn subscribe_to(&self, subject: &str, queue: &str) -> Inbox {
        let mut inbox = self.inbox();
        (inbox.subject, inbox.unsubscribe) = (subject.to_owned(), Some(self.out.clone()));
        self.send(format!("SUB {subject} {queue} {}\r\n", inbox.id).into_bytes());
        inbox
    }

    pub(crate) fn publish(&self, subject: &str, reply: Option<&str>, headers: &[(&str, &str)], payload: &[u8]) {
        let reply = reply.map_or(String::new(), |reply| format!("{reply} "));
        let head = if headers.is_empty() {
            format!("PUB {subject} {reply}{}\r\n", payload.len())
        } else {
            let lines: String = headers.iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]).collect();
            let block = format!("NATS/1.0\r\n{lines}\r\n");
            format!("HPUB {subject} {reply}{} {}\r\n{block}", block.len(), block.len() + payload.len())
        };
        self.send([head.as_bytes(), payload, b"\r\n"].concat());
    }

    /// `None` if no answer comes, in which case the request may still take effect at any later time.
    pub(crate) async fn request(&self, subject: &str, headers: &[(&str, &str)], payload: &[u8]) -> Option<Message> {
        let mut inbox = self.inbox();
        self.publish(subject, Some(&inbox.subject), headers, payload);
        let answer = inbox.next(REQUEST_TIMEOUT_MS).await;
        // An ack that cannot take effect gets no answer, because some SDKs take any answer for a success.
        if answer.is_none() && !subject.starts_with("$JS.ACK.") {
            tokio::spawn(self.server.clone().await_overdue(subject.to_owned(), inbox));
        }
        answer
    }

    /// A request to `$JS.API.<subject>`. `None` if there is no answer or no responder.
    pub(crate) async fn api(&self, subject: &str, body: &Value) -> Option<Value> {
        let payload = if body.is_null() { String::new() } else { body.to_string() };
        self.request(&format!("$JS.API.{subject}"), &[], payload.as_bytes()).await?.json()
    }
}

async fn transmit(mut write: OwnedWriteHalf, mut queued: UnboundedReceiver<Vec<u8>>) -> io::Result<()> {
    while let Some(mut bytes) = queued.recv().await {
        while let Ok(more) = queued.try_recv() {
            bytes.extend(more);
        }
        write.write_all(&bytes).await?;
    }
    Ok(())
}

async fn receive(mut read: BufReader<OwnedReadHalf>, receivers: &Receivers, pong: impl Fn()) -> io::Result<()> {
    let mut line = String::new();
    loop {
        line.clear();
        read.read_line(&mut line).await?;
        let Some(words) = line.strip_suffix("\r\n") else { return Ok(()) };
        let number = |word: &str| word.parse::<usize>().expect("a length is a number");
        let (subject, reply, header_len, len) = match Vec::from_iter(words.split(' '))[..] {
            ["MSG", subject, _, ref reply @ .., len] => (subject, reply.first().copied(), 0, number(len)),
            ["HMSG", subject, _, ref reply @ .., header_len, len] => {
                (subject, reply.first().copied(), number(header_len), number(len))
            }
            ["PING"] => {
                pong();
                continue;
            }
            ["INFO" | "PONG", ..] => continue,
            ["-ERR", ..] => return Ok(()),
            _ => panic!("the node sent {line:?}"),
        };
        let mut body = vec![0; len + 2];
        read.read_exact(&mut body).await?;
        let headers = String::from_utf8_lossy(&body[..header_len]).into_owned();
        let payload = Bytes::from(body).slice(header_len..len);
        let message = Message { subject: subject.to_owned(), reply: reply.map(str::to_owned), headers, payload };
        let id = match words.split(' ').nth(2).and_then(|sid| sid.parse().ok()) {
            Some(0) => subject.rsplit('.').next().and_then(|id| id.parse().ok()),
            sid => sid,
        };
        let _dropped = receivers.lock().as_ref().and_then(|receivers| receivers.get(&id?)?.send(message).ok());
    }
}
