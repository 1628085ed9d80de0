//! A client that writes as it is told and reads as it likes, which no SDK would.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::ReadHalf;
use tokio::time::sleep;

const CONNECT: &[u8] = b"CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true}\r\n";
const UPGRADE: &str = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
const DEFLATE: &str = "Sec-WebSocket-Extensions: permessage-deflate\r\n";
const READ_BYTES: usize = 256 << 10;
const SLOW_PAUSE: Duration = Duration::from_millis(100);
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);
/// Only the start of each read is searched for errors.
const SEARCHED_BYTES: usize = 1024;
const ERRORS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    Fast,
    Slow,
    Never,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Tcp,
    WebSocket,
    /// A WebSocket whose output the node compresses.
    Compressed,
}

impl Transport {
    async fn connect(self, address: &str) -> std::io::Result<TcpStream> {
        let mut socket = TcpStream::connect(address).await?;
        if self != Self::Tcp {
            let extension = if self == Self::Compressed { DEFLATE } else { "" };
            socket
                .write_all(format!("GET / HTTP/1.1\r\nHost: {address}\r\n{UPGRADE}{extension}\r\n").as_bytes())
                .await?;
            let mut answer = Vec::new();
            while !answer.ends_with(b"\r\n\r\n") {
                answer.push(socket.read_u8().await?);
            }
        }
        Ok(socket)
    }

    /// What precedes `len` bytes: for a WebSocket, the header of a binary frame whose mask changes nothing.
    fn frame_header(self, len: usize) -> Vec<u8> {
        let size = match len {
            _ if self == Self::Tcp => return Vec::new(),
            0..126 => vec![0x80 | len as u8],
            126..0x1_0000 => [&[0xfe][..], &(len as u16).to_be_bytes()].concat(),
            _ => [&[0xff][..], &(len as u64).to_be_bytes()].concat(),
        };
        [&[0x82][..], &size, &[0; 4]].concat()
    }
}

/// What the clients of one multiplier have seen.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) sent: Cell<usize>,
    pub(super) received: Cell<usize>,
    closed: Cell<usize>,
    errors: RefCell<BTreeSet<String>>,
}

impl Tally {
    pub(super) fn note_received(&self, bytes: &[u8]) {
        self.received.update(|total| total + bytes.len());
        if self.errors.borrow().len() >= ERRORS_MAX {
            return;
        }
        let text = String::from_utf8_lossy(&bytes[..bytes.len().min(SEARCHED_BYTES)]);
        let found = ["\"err_code\":", "-ERR ", "NATS/1.0 4", "NATS/1.0 5"].iter().find_map(|start| text.find(start));
        let error = found.and_then(|at| text[at..].split(['\r', '}']).next());
        self.errors.borrow_mut().extend(error.map(|error| error.chars().take(110).collect()));
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sent, received) = (self.sent.get() >> 10, self.received.get() >> 10);
        write!(f, "{sent} KiB sent, {received} KiB received, {} closed", self.closed.get())?;
        self.errors.borrow().iter().try_for_each(|error| write!(f, "; {error}"))
    }
}

/// The operations that a client writes next.
#[derive(Default)]
pub(super) struct Script {
    bytes: Vec<u8>,
    /// The wait before the next script.
    pub(super) pause: Duration,
}

impl Script {
    pub(super) fn raw(&mut self, bytes: impl AsRef<[u8]>) {
        self.bytes.extend_from_slice(bytes.as_ref());
    }

    pub(super) fn publish(&mut self, subject: &str, reply: &str, payload: impl AsRef<[u8]>) {
        self.raw(format!("PUB {subject} {reply} {}\r\n", payload.as_ref().len()));
        self.raw(payload);
        self.raw("\r\n");
    }

    /// `headers` are lines that end in CRLF.
    pub(super) fn publish_with(&mut self, subject: &str, reply: &str, headers: &str, payload: &[u8]) {
        let block = format!("NATS/1.0\r\n{headers}\r\n");
        self.raw(format!("HPUB {subject} {reply} {} {}\r\n{block}", block.len(), block.len() + payload.len()));
        self.raw(payload);
        self.raw("\r\n");
    }

    pub(super) fn api(&mut self, subject: &str, reply: &str, body: &serde_json::Value) {
        self.publish(&format!("$JS.API.{subject}"), reply, body.to_string());
    }
}

/// Subscribes to everything below `inbox`, and writes one script after the other. `write` gets the number of each,
/// which begins at 0 again when the client reconnects. Never returns.
pub(super) async fn run(
    (transport, address): (Transport, &str),
    inbox: &str,
    reading: Reading,
    tally: &Tally,
    mut write: impl FnMut(usize, &mut Script),
) {
    loop {
        if let Ok(mut socket) = transport.connect(address).await {
            let (from, mut to) = socket.split();
            let writing = async {
                let mut script = Script::default();
                script.raw(CONNECT);
                script.raw(format!("SUB {inbox}.> 0\r\n"));
                for round in 0.. {
                    write(round, &mut script);
                    to.write_all(&transport.frame_header(script.bytes.len())).await?;
                    to.write_all(&script.bytes).await?;
                    tally.sent.update(|total| total + script.bytes.len());
                    sleep(std::mem::take(&mut script).pause).await;
                }
                std::io::Result::Ok(())
            };
            tokio::select! {
                _closed = writing => {}
                () = read(from, reading, tally) => {}
            }
        }
        tally.closed.update(|count| count + 1);
        sleep(RECONNECT_PAUSE).await;
    }
}

async fn read(mut from: ReadHalf<'_>, reading: Reading, tally: &Tally) {
    if reading == Reading::Never {
        return std::future::pending().await;
    }
    let mut buffer = Vec::with_capacity(READ_BYTES);
    while let Ok(1..) = from.read_buf(&mut buffer).await {
        tally.note_received(&buffer);
        buffer.clear();
        if reading == Reading::Slow {
            sleep(SLOW_PAUSE).await;
        }
    }
}
