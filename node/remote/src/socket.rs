//! A client connection for one pull or one round of publishes at a time, which leaves header blocks unparsed (ADR 38).
//!
//! Nothing reads it in between, so it has no task and no queue. After an error it must be dropped.

use std::io::{Error, Result};
use std::sync::Arc;

use async_nats::{ServerAddr, ServerInfo};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use headwater_protocol::copy::Message;
use nkeys::KeyPair;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::Settings;
use crate::login::Login;

const BUFFER_BYTES: usize = 64 << 10;
const LINE_BYTES_MAX: u64 = 128 << 10;
/// The largest `max_payload`, and the headers that a server adds.
const MESSAGE_BYTES_MAX: usize = 65 << 20;

trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

pub(crate) struct Socket {
    stream: BufReader<Box<dyn Stream>>,
    /// The subscription of the latest request.
    sid: u64,
}

pub(crate) struct Reply {
    pub(crate) subject: Bytes,
    /// Empty for a status.
    pub(crate) ack_subject: Bytes,
    pub(crate) headers: Bytes,
    pub(crate) payload: Bytes,
}

impl Socket {
    /// A rejected login fails the first request.
    pub(crate) async fn open(url: &str, settings: &Settings, name: &str) -> Result<Self> {
        let address: ServerAddr = url.parse()?;
        let tcp = TcpStream::connect((address.host(), address.port())).await?;
        tcp.set_nodelay(true)?;
        let mut socket = Self::new(tcp);
        if settings.tls_first {
            socket = socket.secure(address.host(), settings).await?;
        }
        let info: ServerInfo = serde_json::from_str(socket.line().await?.strip_prefix("INFO").ok_or_else(malformed)?)?;
        let uses_tls = settings.requires_tls() || info.tls_required;
        if uses_tls && !settings.tls_first {
            socket = socket.secure(address.host(), settings).await?;
        }
        let mut options = login_options(settings.login().map_err(Error::other)?, &info.nonce)?;
        options["name"] = name.into();
        options["verbose"] = false.into();
        options["headers"] = true.into();
        options["no_responders"] = true.into();
        options["tls_required"] = uses_tls.into();
        socket.send(&format!("CONNECT {options}\r\n")).await?;
        Ok(socket)
    }

    /// From now on, replies to earlier requests are dropped.
    pub(crate) async fn request(&mut self, subject: &str, body: &str) -> Result<()> {
        let (old, sid, len) = (self.sid, self.sid + 1, body.len());
        let inbox = format!("_INBOX.{:032x}", rand::random::<u128>());
        self.sid = sid;
        self.send(&format!("UNSUB {old}\r\nSUB {inbox} {sid}\r\nPUB {subject} {inbox} {len}\r\n{body}\r\n")).await
    }

    /// Sends every message with a reply subject that ends in its index. Replies to earlier requests are dropped.
    pub(crate) async fn publish(&mut self, messages: &[&Message]) -> Result<()> {
        let (old, sid) = (self.sid, self.sid + 1);
        let inbox = format!("_INBOX.{:032x}", rand::random::<u128>());
        self.sid = sid;
        let mut bytes = format!("UNSUB {old}\r\nSUB {inbox}.* {sid}\r\n").into_bytes();
        for (index, Message { subject, headers, payload, .. }) in messages.iter().enumerate() {
            let line = format!(" {inbox}.{index} {} {}\r\n", headers.len(), headers.len() + payload.len());
            let parts: [&[u8]; 6] = [b"HPUB ", subject, line.as_bytes(), headers, payload, b"\r\n"];
            parts.iter().for_each(|part| bytes.extend_from_slice(part));
        }
        self.stream.write_all(&bytes).await?;
        self.stream.flush().await
    }

    pub(crate) async fn next_reply(&mut self) -> Result<Reply> {
        loop {
            let line = self.line().await?;
            let words: Vec<_> = line.split([' ', '\r', '\n']).filter(|word| !word.is_empty()).collect();
            let (subject, sid, ack_subject, headers_len, len) = match words[..] {
                ["MSG", subject, sid, len] => (subject, sid, "", "0", len),
                ["MSG", subject, sid, ack, len] => (subject, sid, ack, "0", len),
                ["HMSG", subject, sid, headers_len, len] => (subject, sid, "", headers_len, len),
                ["HMSG", subject, sid, ack, headers_len, len] => (subject, sid, ack, headers_len, len),
                ["PING"] => {
                    self.send("PONG\r\n").await?;
                    continue;
                }
                ["INFO", ..] => continue,
                ["-ERR", ..] => return Err(Error::other(line.trim_end())),
                _ => return Err(malformed()),
            };
            let len = length(len, MESSAGE_BYTES_MAX)?;
            let headers_len = length(headers_len, len)?;
            let head = subject.len() + ack_subject.len();
            let mut bytes = Vec::with_capacity(head + len + 2);
            bytes.extend_from_slice(subject.as_bytes());
            bytes.extend_from_slice(ack_subject.as_bytes());
            bytes.resize(head + len + 2, 0);
            self.stream.read_exact(&mut bytes[head..]).await?;
            if !bytes.ends_with(b"\r\n") {
                return Err(malformed());
            }
            if sid.parse() == Ok(self.sid) {
                let mut bytes = Bytes::from(bytes);
                let [subject, ack_subject, headers, payload] =
                    [subject.len(), ack_subject.len(), headers_len, len - headers_len].map(|len| bytes.split_to(len));
                return Ok(Reply { subject, ack_subject, headers, payload });
            }
        }
    }

    fn new(stream: impl Stream + 'static) -> Self {
        Self { stream: BufReader::with_capacity(BUFFER_BYTES, Box::new(stream)), sid: 0 }
    }

    async fn secure(self, host: &str, settings: &Settings) -> Result<Self> {
        let connector = TlsConnector::from(Arc::new(settings.tls().map_err(Error::other)?));
        let host = ServerName::try_from(host.to_owned()).map_err(Error::other)?;
        Ok(Self::new(connector.connect(host, self.stream.into_inner()).await?))
    }

    /// Fails for a subject that is not UTF-8. Gets replace such bytes, and both ways to read must agree.
    async fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        (&mut self.stream).take(LINE_BYTES_MAX).read_line(&mut line).await?;
        match line.len() as u64 {
            _ if line.ends_with('\n') => Ok(line),
            LINE_BYTES_MAX => Err(malformed()),
            _ => Err(Error::other("the server closed the connection")),
        }
    }

    async fn send(&mut self, text: &str) -> Result<()> {
        self.stream.write_all(text.as_bytes()).await?;
        self.stream.flush().await
    }
}

fn login_options(login: Login, nonce: &str) -> Result<Value> {
    let sign =
        |key: &KeyPair| key.sign(nonce.as_bytes()).map(|sig| BASE64_URL_SAFE_NO_PAD.encode(sig)).map_err(Error::other);
    Ok(match login {
        Login::Anonymous => json!({}),
        Login::Password { user, password } => json!({"user": user, "pass": password}),
        Login::Token(token) => json!({"auth_token": token}),
        Login::Nkey(key) => json!({"nkey": key.public_key(), "sig": sign(&key)?}),
        Login::Jwt(jwt, key) => json!({"jwt": jwt, "sig": sign(&key)?}),
    })
}

fn length(word: &str, max: usize) -> Result<usize> {
    word.parse().ok().filter(|len| *len <= max).ok_or_else(malformed)
}

fn malformed() -> Error {
    Error::other("the server does not follow the NATS protocol")
}
