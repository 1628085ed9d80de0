//! A connection that can move to another socket once, without losing or reordering a byte.
//!
//! Each end stops writing to the first socket, and begins the second with the number of bytes that it has written so far,
//! as a `u64`. The other end reads that many from the first before it continues with the second.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

use super::tls::Socket;

const COUNT_BYTES: usize = 8;

/// Takes the second socket.
pub(super) type Switch = oneshot::Sender<Socket>;

/// Wraps `first`. Both ends of the connection must be wrapped, and both must be given the second socket.
pub(super) fn switchable(first: Socket) -> (Socket, Switch) {
    let (switch, expected) = oneshot::channel();
    let socket = Switchable {
        first: Some(first),
        expected: Some(expected),
        second: None,
        read: Side::default(),
        written: Side::default(),
    };
    (Box::new(socket), switch)
}

struct Switchable {
    /// `None` once both directions have moved.
    first: Option<Socket>,
    expected: Option<oneshot::Receiver<Socket>>,
    second: Option<Socket>,
    read: Side,
    written: Side,
}

/// One direction.
#[derive(Default)]
struct Side {
    /// The bytes that have passed through the first socket.
    bytes: u64,
    /// The count that the second socket begins with, and how much of it has passed.
    count: [u8; COUNT_BYTES],
    count_len: usize,
}

impl Side {
    fn count(&self) -> Option<u64> {
        (self.count_len == COUNT_BYTES).then(|| u64::from_le_bytes(self.count))
    }

    fn has_moved(&self) -> bool {
        self.count() == Some(self.bytes)
    }
}

fn truncated() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "bytes were lost while the link left its relay")
}

impl Switchable {
    fn close_first_if_done(&mut self) {
        if self.read.has_moved() && self.written.has_moved() {
            self.first = None;
        }
    }

    /// Reads as much of the peer's count as has arrived.
    fn read_count(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let Some(Poll::Ready(second)) = self.expected.as_mut().map(|expected| Pin::new(expected).poll(cx)) {
            (self.expected, self.second) = (None, second.ok());
        }
        while let Some(second) = self.second.as_mut().filter(|_| self.read.count().is_none()) {
            let mut buf = ReadBuf::new(&mut self.read.count[self.read.count_len..]);
            match Pin::new(second).poll_read(cx, &mut buf)? {
                Poll::Pending => break,
                Poll::Ready(()) if buf.filled().is_empty() => return Err(truncated()),
                Poll::Ready(()) => self.read.count_len += buf.filled().len(),
            }
        }
        Ok(())
    }

    /// The socket to write to. Its reader is the one that waits for the second socket.
    fn poll_writer(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Socket>>> {
        while let (Some(first), Some(second), None) = (&mut self.first, &mut self.second, self.written.count()) {
            ready!(Pin::new(first).poll_flush(cx))?;
            self.written.count = self.written.bytes.to_le_bytes();
            match ready!(Pin::new(second).poll_write(cx, &self.written.count[self.written.count_len..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                len => self.written.count_len += len,
            }
        }
        self.close_first_if_done();
        let socket = self.second.as_mut().or(self.first.as_mut());
        Poll::Ready(Ok(Pin::new(socket.expect("the first socket is kept until there is a second"))))
    }
}

impl AsyncRead for Switchable {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.read_count(cx)?;
        this.close_first_if_done();
        let first = match (&mut this.first, &mut this.second) {
            (_, Some(second)) if this.read.has_moved() => return Pin::new(second).poll_read(cx, buf),
            (first, _) => first.as_mut().expect("it is kept until both directions have moved"),
        };
        let before = buf.filled().len();
        ready!(Pin::new(first).poll_read(cx, buf))?;
        let len = buf.filled().len() - before;
        this.read.bytes += len as u64;
        Poll::Ready(match this.read.count() {
            Some(count) if len == 0 || this.read.bytes > count => Err(truncated()),
            // The peer closes the first socket once it has this end's count, and its own may still be under way.
            None if len == 0 && this.second.is_some() => return Poll::Pending,
            _ => Ok(()),
        })
    }
}

impl AsyncWrite for Switchable {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let len = ready!(ready!(this.poll_writer(cx))?.poll_write_vectored(cx, bufs))?;
        if this.second.is_none() {
            this.written.bytes += len as u64;
        }
        Poll::Ready(Ok(len))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_writer(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_writer(cx))?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::task::yield_now;
    use tokio::time::timeout;

    use super::*;
    use crate::test_support::PATIENCE;

    /// Sends `bytes` in small pieces, switches after `switch_after` turns, and returns what has arrived meanwhile.
    async fn exchange(first: Socket, second: Socket, bytes: &[u8], switch_after: usize) -> Vec<u8> {
        let (socket, switch) = switchable(first);
        let (mut read, mut write) = tokio::io::split(socket);
        let mut received = vec![0; bytes.len()];
        let writing = async {
            for piece in bytes.chunks(5) {
                write.write_all(piece).await.unwrap();
                yield_now().await;
            }
        };
        let switching = async {
            for _ in 0..switch_after {
                yield_now().await;
            }
            assert!(switch.send(second).is_ok());
        };
        futures::join!(writing, switching, read.read_exact(&mut received)).2.unwrap();
        received
    }

    #[tokio::test]
    async fn every_byte_arrives_in_order_whenever_each_end_switches() {
        let bytes: Vec<u8> = (0..=255).collect();
        for seed in 0..300 {
            let mut random = StdRng::seed_from_u64(seed);
            let [(near, far), (second_near, second_far)] = [(); 2].map(|()| duplex(random.random_range(1..40)));
            let near = exchange(Box::new(near), Box::new(second_near), &bytes, random.random_range(0..40));
            let far = exchange(Box::new(far), Box::new(second_far), &bytes, random.random_range(0..40));
            let received = timeout(PATIENCE, futures::future::join(near, far)).await;
            assert_eq!(received, Ok((bytes.clone(), bytes.clone())), "seed {seed}");
        }
    }

    #[tokio::test]
    async fn a_first_socket_that_ends_early_is_an_error_and_no_later_byte_is_read() {
        let ((near, mut far), (second_near, mut second_far)) = (duplex(64), duplex(64));
        let (mut socket, switch) = switchable(Box::new(near));
        assert!(switch.send(Box::new(second_near)).is_ok());
        far.write_all(b"abc").await.unwrap();
        drop(far);
        second_far.write_all(b"\x04\0\0\0\0\0\0\0efg").await.unwrap();
        drop(second_far);
        let mut received = Vec::new();
        let error = socket.read_to_end(&mut received).await.unwrap_err();
        assert_eq!((error.kind(), &received[..]), (io::ErrorKind::UnexpectedEof, &b"abc"[..]));
    }
}
