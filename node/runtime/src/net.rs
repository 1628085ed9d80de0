//! The part of tokio's TCP API that the node uses, over real or simulated connections.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
pub use tokio::net::{ToSocketAddrs, lookup_host};
use tokio::sync::{Mutex, mpsc};

use self::tcp::{OwnedReadHalf, OwnedWriteHalf};
use crate::sim;

/// The halves of a [`TcpStream`].
pub mod tcp {
    /// The reading half.
    pub type OwnedReadHalf = Box<dyn tokio::io::AsyncRead + Send + Sync + Unpin>;
    /// The writing half.
    pub type OwnedWriteHalf = Box<dyn tokio::io::AsyncWrite + Send + Sync + Unpin>;
}

/// See [`tokio::net::TcpListener`].
pub enum TcpListener {
    Real(tokio::net::TcpListener),
    Simulated { addr: SocketAddr, backlog: Mutex<mpsc::UnboundedReceiver<TcpStream>> },
}

impl TcpListener {
    pub async fn bind(addr: impl ToSocketAddrs) -> io::Result<Self> {
        tokio::net::TcpListener::bind(addr).await.map(Self::Real)
    }

    pub fn from_std(listener: std::net::TcpListener) -> io::Result<Self> {
        tokio::net::TcpListener::from_std(listener).map(Self::Real)
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Real(listener) => listener.local_addr(),
            Self::Simulated { addr, .. } => Ok(*addr),
        }
    }

    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::Real(listener) => listener.accept().await.map(|(stream, peer)| (TcpStream::Real(stream), peer)),
            Self::Simulated { backlog, .. } => {
                let stream = backlog.lock().await.recv().await.ok_or(io::ErrorKind::NotConnected)?;
                stream.peer_addr().map(|peer| (stream, peer))
            }
        }
    }
}

/// See [`tokio::net::TcpStream`].
pub enum TcpStream {
    Real(tokio::net::TcpStream),
    Simulated { peer: SocketAddr, read: OwnedReadHalf, write: OwnedWriteHalf },
}

impl TcpStream {
    pub async fn connect(addr: impl ToSocketAddrs) -> io::Result<Self> {
        if !sim::is_active() {
            return tokio::net::TcpStream::connect(addr).await.map(Self::Real);
        }
        let addr = lookup_host(addr).await?.next().ok_or(io::ErrorKind::NotFound)?;
        let connecting = sim::current().expect("a simulation stays on its thread").connect(addr);
        connecting.await
    }

    #[doc(hidden)]
    pub fn from_std(stream: std::net::TcpStream) -> io::Result<Self> {
        tokio::net::TcpStream::from_std(stream).map(Self::Real)
    }

    #[doc(hidden)]
    pub fn into_std(self) -> io::Result<std::net::TcpStream> {
        match self {
            Self::Real(stream) => stream.into_std(),
            Self::Simulated { .. } => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    #[doc(hidden)]
    pub async fn peek(&self, buf: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Real(stream) => stream.peek(buf).await,
            Self::Simulated { .. } => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        match self {
            Self::Real(stream) => stream.set_nodelay(nodelay),
            Self::Simulated { .. } => Ok(()),
        }
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Real(stream) => stream.peer_addr(),
            Self::Simulated { peer, .. } => Ok(*peer),
        }
    }

    pub fn into_split(self) -> (OwnedReadHalf, OwnedWriteHalf) {
        match self {
            Self::Real(stream) => {
                let (read, write) = stream.into_split();
                (Box::new(read), Box::new(write))
            }
            Self::Simulated { read, write, .. } => (read, write),
        }
    }

    fn writer(&mut self) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        let writer: &mut (dyn AsyncWrite + Unpin) = match self {
            Self::Real(stream) => stream,
            Self::Simulated { write, .. } => write,
        };
        Pin::new(writer)
    }
}

impl AsFd for TcpStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Real(stream) => stream.as_fd(),
            Self::Simulated { .. } => panic!("a simulated connection has no file descriptor"),
        }
    }
}

impl std::fmt::Debug for TcpStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TcpStream").field("peer", &self.peer_addr()).finish()
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Real(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Simulated { read, .. } => Pin::new(read).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_shutdown(cx)
    }
}
