//! Tells a client that does not read from a node that has not written yet.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Is told whether a socket is full, at first and after each change.
pub(crate) type OnBlocked = Box<dyn Fn(bool) + Send + Sync>;

/// A socket that reports when its writes block.
pub(crate) struct Observed<S> {
    socket: S,
    is_blocked: bool,
    report: Option<OnBlocked>,
}

impl<S> Observed<S> {
    pub(crate) fn new(socket: S, report: Option<OnBlocked>) -> Self {
        if let Some(report) = &report {
            report(false);
        }
        Self { socket, is_blocked: false, report }
    }

    fn note<T>(&mut self, polled: Poll<T>) -> Poll<T> {
        if let Some(report) = &self.report
            && polled.is_pending() != self.is_blocked
            // The runtime also returns `Pending` to make a busy task yield.
            && (polled.is_ready() || tokio::task::coop::has_budget_remaining())
        {
            self.is_blocked = polled.is_pending();
            report(self.is_blocked);
        }
        polled
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.socket).poll_write(cx, buf);
        this.note(polled)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.socket).poll_write_vectored(cx, bufs);
        this.note(polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_shutdown(cx)
    }
}
