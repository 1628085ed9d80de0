//! The frames of an incoming link, whichever thread reads its socket.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::io::ReadHalf;
use tokio::sync::mpsc;

use super::frame::{Filled, Frame, FrameBuffer};
use super::keepalive::Pulse;
use super::link_threads::Place;
use super::tls::Socket;

/// A link thread stops reading when its next read finds this many waiting, which is backpressure on the sender.
const READS_AHEAD_MAX: usize = 2;

pub(super) enum Incoming {
    Here(Reader),
    Away {
        reads: mpsc::Receiver<VecDeque<Frame>>,
        frames: VecDeque<Frame>,
        /// Resolves once the link thread has stopped reading.
        reader: BoxFuture<'static, io::Result<()>>,
    },
}

pub(super) struct Reader {
    socket: ReadHalf<Socket>,
    buffer: FrameBuffer,
    pulse: Arc<Pulse>,
}

impl Reader {
    /// `None` at the end of the stream.
    async fn fill(&mut self) -> io::Result<Option<Filled>> {
        let filled = Some(self.buffer.fill(&mut self.socket).await?).filter(|filled| filled.bytes > 0);
        Ok(filled.inspect(|_| self.pulse.note_received()))
    }

    fn next(&mut self) -> io::Result<Option<Frame>> {
        self.buffer.next().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    async fn pass_on(mut self, reads: mpsc::Sender<VecDeque<Frame>>) -> io::Result<()> {
        while let Some(filled) = self.fill().await? {
            let mut frames = VecDeque::new();
            let parsed =
                std::iter::from_fn(|| self.next().transpose()).try_for_each(|f| f.map(|f| frames.push_back(f)));
            if !frames.is_empty() && reads.send(frames).await.is_err() {
                break;
            }
            parsed?;
            if filled.more {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }
}

impl Incoming {
    pub(super) fn new(socket: ReadHalf<Socket>, pulse: &Arc<Pulse>, place: &Place) -> Self {
        let reader = Reader { socket, buffer: FrameBuffer::default(), pulse: Arc::clone(pulse) };
        if !place.is_link_thread() {
            return Self::Here(reader);
        }
        let (sender, reads) = mpsc::channel(READS_AHEAD_MAX);
        Self::Away { reads, frames: VecDeque::new(), reader: Box::pin(place.run(reader.pass_on(sender))) }
    }

    /// Waits for more bytes, once [`next`](Self::next) has no frame left. Returns whether still more are probably
    /// waiting, or `None` at the end of the stream. It must not be called again after that or an error.
    pub(super) async fn fill(&mut self) -> io::Result<Option<bool>> {
        match self {
            Self::Here(reader) => Ok(reader.fill().await?.map(|filled| filled.more)),
            Self::Away { reads, frames, reader } => {
                let Some(read) = reads.recv().await else { return reader.await.map(|()| None) };
                *frames = read;
                // What has arrived meanwhile is one batch, as it would be in the socket.
                let waiting = reads.len();
                frames.extend(std::iter::from_fn(|| reads.try_recv().ok()).take(waiting).flatten());
                Ok(Some(waiting > 0))
            }
        }
    }

    pub(super) fn next(&mut self) -> io::Result<Option<Frame>> {
        match self {
            Self::Here(reader) => reader.next(),
            Self::Away { frames, .. } => Ok(frames.pop_front()),
        }
    }
}
