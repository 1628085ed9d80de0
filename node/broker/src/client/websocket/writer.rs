//! Frames the output of a WebSocket client. Each frame is a whole message.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf as _;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

use super::{Close, Compressor, SharedControl};
use crate::client::session::LINGER;
use crate::client::writer::Output;
use crate::memory::{Held, Use};
use crate::state::conn::CloseReason;
use crate::{Broker, ConnHandle};

/// A browser shows nothing of a message before it has all of it.
pub(super) const FRAME_BYTES_MAX: usize = 64 << 10;
/// A shorter frame gains too little from compression.
pub(super) const COMPRESSED_BYTES_MIN: usize = 256;

pub(super) struct Writer<W> {
    to: W,
    conn: Option<ConnHandle>,
    control: SharedControl,
    compressor: Option<Compressor>,
    /// The copies that compression makes.
    held: Held,
    write_deadline: Duration,
    /// A frame was written in part, so no other can follow.
    is_mid_frame: bool,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub(super) fn new(
        to: W,
        conn: Option<ConnHandle>,
        control: &SharedControl,
        compressor: Option<Compressor>,
        broker: &Broker,
    ) -> Self {
        let (held, write_deadline) = (broker.inner.memory.hold(Use::Output, 0), broker.limits().write_deadline);
        Self { to, conn, control: Arc::clone(control), compressor, held, write_deadline, is_mid_frame: false }
    }

    async fn send(&mut self, opcode: OpCode, is_compressed: bool, payload: &[u8]) -> io::Result<()> {
        let (header, length) = (FrameHeader { opcode, rsv1: is_compressed, ..FrameHeader::default() }, payload.len());
        let mut head = [0; 10];
        header.format(length as u64, &mut head.as_mut_slice()).map_err(io::Error::other)?;
        self.is_mid_frame = true;
        self.to.write_all_buf(&mut head[..header.len(length as u64)].chain(payload)).await?;
        self.is_mid_frame = false;
        Ok(())
    }

    /// The reader's reason, or else the session's.
    fn why_closed(&self) -> Close {
        let reason = self.conn.as_ref().map(|conn| conn.0.close_reason()).unwrap_or_default();
        self.control.lock().close.unwrap_or(Close { code: close_code(reason), reason: reason.name() })
    }
}

fn close_code(reason: CloseReason) -> CloseCode {
    use CloseReason as Why;
    match reason {
        Why::ClientClosed => CloseCode::Normal,
        Why::Unknown | Why::ServerShutdown | Why::CutOff | Why::ReadError | Why::WriteError => CloseCode::Away,
        Why::ParseError | Why::ProtocolViolation => CloseCode::Protocol,
        Why::PayloadTooLarge | Why::ControlLineTooLong => CloseCode::Size,
        Why::OutOfMemory => CloseCode::Again,
        Why::Kicked
        | Why::SlowPending
        | Why::SlowWrite
        | Why::Stale
        | Why::AuthenticationFailure
        | Why::AuthenticationTimeout
        | Why::AccountConnectionsExceeded
        | Why::BadProtocolVersion
        | Why::NoRespondersRequiresHeaders => CloseCode::Policy,
    }
}

impl<W: AsyncWrite + Send + Unpin + 'static> Output for Writer<W> {
    const AWAITS_CLOSE: bool = true;

    async fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(FRAME_BYTES_MAX)];
        let mut compressed = None;
        if bytes.len() >= COMPRESSED_BYTES_MIN
            && let (Some(compressor), Some(conn)) = (&self.compressor, &self.conn)
        {
            compressed = compressor.compress(conn, bytes, &mut self.held).await?;
        }
        self.send(OpCode::Data(Data::Binary), compressed.is_some(), compressed.as_deref().unwrap_or(bytes)).await?;
        self.held.set(0);
        Ok(bytes.len())
    }

    async fn answer_ping(&mut self) -> io::Result<()> {
        let Some(payload) = self.control.lock().ping.take() else { return Ok(()) };
        timeout(self.write_deadline, self.send(OpCode::Control(Control::Pong), false, &payload)).await?
    }

    async fn close(&mut self) -> io::Result<()> {
        let Close { code, reason } = self.why_closed();
        let reads_on = self.conn.as_ref().is_some_and(ConnHandle::is_read_after_close);
        self.control.lock().discards_input = !reads_on;
        if !self.is_mid_frame {
            let payload = [u16::from(code).to_be_bytes().as_slice(), reason.as_bytes()].concat();
            // A client that does not read must not hold up a stop.
            let sent = timeout(LINGER, self.send(OpCode::Control(Control::Close), false, &payload)).await;
            if reads_on && matches!(sent, Ok(Ok(()))) {
                // A proxy ends both directions when it reads the end of one.
                return Ok(());
            }
        }
        self.to.shutdown().await
    }
}
