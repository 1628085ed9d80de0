//! WebSocket clients (ADR 72). After the HTTP upgrade, the payloads of the frames form the same byte stream that a TCP
//! client sends, and the same session serves it.

mod compressor;
mod decoder;
mod fuzzing;
mod reader;
#[cfg(test)]
mod tests;
mod upgrade;
mod writer;

use std::sync::Arc;

use headwater_protocol::encode;
use headwater_protocol::wire_error::WireError;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tungstenite::http::StatusCode;
use tungstenite::protocol::frame::coding::CloseCode;

pub(super) use self::compressor::Compressor;
use self::decoder::Decoder;
pub use self::fuzzing::decode_any;
use self::reader::Reader;
use self::upgrade::{Rejection, Upgrade};
pub use self::upgrade::{is_origin, is_response_header};
use self::writer::Writer;
use super::login::Presented;
use super::session::{self, LINGER};
use super::writer::Output as _;
use crate::memory::Use;
use crate::observed::Observed;
use crate::settings::WebSocketSettings;
use crate::tls::PeerCertificate;
use crate::{Broker, ConnHandle};

/// The most that the HTTP request may take, cookies included.
const REQUEST_BYTES_MAX: usize = 32 << 10;
const REQUEST_READ_BYTES: usize = 2 << 10;

/// The content of a close frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Close {
    code: CloseCode,
    reason: &'static str,
}

/// What the reader of a connection and its writer tell each other.
#[derive(Default)]
struct Control {
    /// Only the latest ping is answered, so a flood of them queues nothing.
    ping: Option<Vec<u8>>,
    close: Option<Close>,
    discards_input: bool,
}

type SharedControl = Arc<Mutex<Control>>;

/// A connection to the WebSocket port, past its TLS handshake if it has one.
pub(super) struct Client {
    /// `None` if the node admits no more clients.
    pub(super) conn: Option<ConnHandle>,
    pub(super) certificate: PeerCertificate,
    pub(super) broker: Broker,
    pub(super) settings: Arc<WebSocketSettings>,
    pub(super) compressor: Option<Compressor>,
    pub(super) shared: session::Shared,
    pub(super) shutdown: CancellationToken,
}

impl Client {
    /// Serves the client from its HTTP request to its last frame.
    pub(super) async fn run(
        self,
        mut read: impl AsyncRead + Unpin,
        mut write: impl AsyncWrite + Send + Unpin + 'static,
    ) {
        let upgraded = self.shutdown.run_until_cancelled(Box::pin(self.upgrade(&mut read, &mut write))).await;
        let Self { conn, certificate, broker, settings, compressor, shared, shutdown } = self;
        let Some((Upgrade { is_compressed, cookies, .. }, early)) = upgraded.flatten() else {
            conn.inspect(|conn| broker.disconnect(conn));
            return;
        };
        let control = SharedControl::default();
        let compressor = compressor.filter(|_| is_compressed);
        // With TLS, `write` is a pipe, and the other thread observes the socket.
        let observer = conn.as_ref().filter(|_| compressor.is_some() && settings.tls.is_none());
        let write = Observed::new(write, observer.map(ConnHandle::on_blocked));
        let mut writer = Writer::new(write, conn.clone(), &control, compressor, &broker);
        let Some(conn) = conn else {
            control.lock().close = Some(Close { code: CloseCode::Again, reason: "Maximum Connections Exceeded" });
            let _gone = timeout(LINGER, refuse(&mut read, &mut writer, &broker)).await;
            return;
        };
        let mut decoder = Decoder::new(is_compressed);
        decoder.push(&early);
        drop(early);
        let reader = Reader::new(read, decoder, conn.clone(), control, &broker);
        let certificate = if settings.maps_certificates { certificate } else { PeerCertificate::default() };
        session::run(reader, writer, conn, Presented { certificate, cookies }, broker, shared, shutdown).await;
    }

    /// Answers the HTTP request. Also returns the bytes that followed it.
    async fn upgrade(
        &self,
        read: &mut (impl AsyncRead + Unpin),
        write: &mut (impl AsyncWrite + Unpin),
    ) -> Option<(Upgrade, Vec<u8>)> {
        let late = || Rejection::new(StatusCode::REQUEST_TIMEOUT, "this port serves WebSocket; send an HTTP upgrade");
        let deadline = self.settings.handshake_timeout;
        match timeout(deadline, self.read_request(read)).await.unwrap_or_else(|_| Some(Err(late())))? {
            Ok((upgrade, early)) => {
                timeout(deadline, write.write_all(&upgrade.response)).await.ok()?.ok()?;
                Some((upgrade, early))
            }
            Err(rejection) => {
                let remote = self.conn.as_ref().and_then(ConnHandle::remote);
                tracing::info!(?remote, why = rejection.why, "WebSocket client refused");
                let answer = async {
                    write.write_all(&rejection.response()).await?;
                    write.shutdown().await?;
                    // Closing with unread input would reset the connection and could discard the response.
                    tokio::io::copy(read, &mut tokio::io::sink()).await
                };
                let _gone = timeout(LINGER, answer).await;
                None
            }
        }
    }

    /// `None` if the client leaves first.
    async fn read_request(&self, read: &mut (impl AsyncRead + Unpin)) -> Option<Result<(Upgrade, Vec<u8>), Rejection>> {
        let (mut request, mut held) = (Vec::new(), self.broker.inner.memory.hold(Use::Input, 0));
        while request.len() < REQUEST_BYTES_MAX {
            request.reserve_exact(REQUEST_READ_BYTES);
            held.set(request.capacity());
            read.read_buf(&mut request).await.ok().filter(|bytes| *bytes > 0)?;
            match upgrade::answer(&request, &self.settings) {
                Ok(None) => {}
                Ok(Some((upgrade, length))) => return Some(Ok((upgrade, request[length..].to_vec()))),
                Err(rejection) => return Some(Err(rejection)),
            }
        }
        Some(Err(Rejection::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "the request is larger than 32 KiB")))
    }
}

/// A web page cannot see the status of a failed upgrade, so a client beyond the limit is told as one on TCP is.
async fn refuse(
    read: &mut (impl AsyncRead + Unpin),
    writer: &mut Writer<impl AsyncWrite + Send + Unpin + 'static>,
    broker: &Broker,
) -> std::io::Result<u64> {
    let mut lines = Vec::new();
    encode::info(&mut lines, &broker.info_for(true));
    encode::err(&mut lines, &WireError::ConnectionsExceeded);
    writer.write(&lines).await?;
    writer.close().await?;
    tokio::io::copy(read, &mut tokio::io::sink()).await
}
