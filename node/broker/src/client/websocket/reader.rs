//! The input of a WebSocket client, without its framing.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::timeout;
use tungstenite::protocol::frame::coding::CloseCode;

use super::decoder::{Decoder, End};
use super::{Close, SharedControl};
use crate::client::buffer::STALL_TIMEOUT;
use crate::memory::{Held, Memory, Use};
use crate::state::conn::CloseReason;
use crate::{Broker, ConnHandle};

/// The most bytes of one read from the socket. They are decoded before other tasks run.
const READ_BYTES_MAX: usize = 128 << 10;
/// The same with compression, where a byte can cost far more time.
const COMPRESSED_READ_BYTES_MAX: usize = 16 << 10;
/// Read buffers stay within this many shares of the memory. Beyond them, a client that stalls loses its inflater.
const INPUT_SHARES_BUFFERS: usize = 2;
/// Beyond this many, a client that keeps an inflater displaces the one that has been silent longest, or else itself.
const INPUT_SHARES_CROWDED: usize = 3;
/// Beyond this many, nobody may hold an inflater.
const INPUT_SHARES_MAX: usize = 4;
const OUT_OF_MEMORY: Close = Close { code: CloseCode::Again, reason: "the node is short of memory" };

/// Once a close frame has been sent, it discards its input until the client closes the socket, unless the node is
/// leaving.
pub(super) struct Reader<R> {
    from: R,
    decoder: Decoder,
    conn: ConnHandle,
    control: SharedControl,
    memory: Arc<Memory>,
    held: Held,
    /// The last read was as much as one turn may inflate.
    must_yield: bool,
    /// Set while the client is silent within a compressed message. Resolves when it must give up its inflater.
    eviction: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub(super) fn new(from: R, decoder: Decoder, conn: ConnHandle, control: SharedControl, broker: &Broker) -> Self {
        let memory = Arc::clone(&broker.inner.memory);
        Self {
            from,
            decoder,
            conn,
            control,
            held: memory.hold(Use::Input, 0),
            memory,
            must_yield: false,
            eviction: None,
        }
    }

    /// Decodes what has been read. `None` if that gives nothing.
    fn decode(&mut self, buf: &mut ReadBuf<'_>) -> Option<io::Result<()>> {
        if self.decoder.is_inflating() && self.memory.input_exceeds(INPUT_SHARES_MAX) {
            self.decoder.end_with(End::Fault(OUT_OF_MEMORY));
        }
        let decoded = self.decoder.read(buf.initialize_unfilled());
        self.held.set(self.decoder.held_bytes());
        if let Some(ping) = self.decoder.take_ping() {
            self.control.lock().ping = Some(ping);
            // Queuing nothing wakes the writer.
            self.conn.send_control(|_| {});
        }
        match decoded {
            Ok(0) => None,
            Ok(bytes) => {
                buf.advance(bytes);
                Some(Ok(()))
            }
            Err(End::Closed(code)) => {
                self.control.lock().close = Some(Close { code, reason: "" });
                Some(Ok(()))
            }
            Err(End::Fault(close)) => {
                tracing::info!(client = self.conn.id(), why = close.reason, "WebSocket client closed");
                self.conn.closing(if close == OUT_OF_MEMORY {
                    CloseReason::OutOfMemory
                } else {
                    CloseReason::ProtocolViolation
                });
                self.control.lock().close = Some(close);
                Some(Err(io::Error::new(io::ErrorKind::InvalidData, close.reason)))
            }
        }
    }

    /// Polled while the socket has nothing. Ready once the client's incomplete message has been dropped.
    fn poll_eviction(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.decoder.is_inflating() {
            return Poll::Pending;
        }
        let eviction = self.eviction.get_or_insert_with(|| Box::pin(until_evicted(Arc::clone(&self.memory))));
        ready!(eviction.as_mut().poll(cx));
        self.eviction = None;
        self.decoder.end_with(End::Fault(OUT_OF_MEMORY));
        self.held.set(self.decoder.held_bytes());
        Poll::Ready(())
    }
}

async fn until_evicted(memory: Arc<Memory>) {
    if memory.input_exceeds(INPUT_SHARES_CROWDED) {
        memory.inflater_wanted.notify_one();
    }
    let mut wanted = pin!(memory.inflater_wanted.notified());
    loop {
        match timeout(STALL_TIMEOUT, &mut wanted).await {
            Ok(()) if memory.input_exceeds(INPUT_SHARES_CROWDED) => return,
            Ok(()) => wanted.set(memory.inflater_wanted.notified()),
            Err(_) if memory.input_exceeds(INPUT_SHARES_BUFFERS) => return,
            Err(_) => {}
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Reader<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let is_open = !this.control.lock().discards_input;
        if is_open && let Some(decoded) = this.decode(buf) {
            return Poll::Ready(decoded);
        }
        // The session would read on for milliseconds, while the compressor waits for the writers of this thread.
        if std::mem::take(&mut this.must_yield) {
            return yield_now(cx);
        }
        // The caller's buffer holds the frames until the decoder has them, so an idle connection needs none.
        let limit = if this.decoder.allows_compression() { COMPRESSED_READ_BYTES_MAX } else { READ_BYTES_MAX };
        let length = buf.remaining().min(limit);
        let mut frames = ReadBuf::new(buf.initialize_unfilled_to(length));
        if Pin::new(&mut this.from).poll_read(cx, &mut frames)?.is_pending() {
            ready!(this.poll_eviction(cx));
            // The next poll reports the decoder's end.
            return yield_now(cx);
        }
        this.eviction = None;
        if frames.filled().is_empty() {
            return Poll::Ready(Ok(()));
        }
        this.must_yield = this.decoder.allows_compression() && frames.filled().len() == limit;
        if is_open {
            this.decoder.push(frames.filled());
            if let Some(decoded) = this.decode(buf) {
                return Poll::Ready(decoded);
            }
        }
        // Frames without data count as no work for the session, so a flood of them must yield here.
        this.must_yield = false;
        yield_now(cx)
    }
}

/// Unlike a wake, this lets the runtime poll the other sockets first.
fn yield_now<T>(cx: &mut Context<'_>) -> Poll<T> {
    let _pending = pin!(tokio::task::yield_now()).poll(cx);
    Poll::Pending
}
