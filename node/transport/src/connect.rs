//! Opens connections to peers.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::accept::BULK_HEADER_BYTES_MAX;
use super::hello::{self, HandshakeError, Purpose};
use super::keepalive::Timing;
use super::link::Link;
use super::link_threads::Mover;
use super::tls::{self, Socket};
use super::{Inner, NodeId, relay};

/// Resolved addresses of one target tried per dial.
const ADDRESSES_MAX: usize = 4;
const UNSENT_BYTES_MAX: u32 = 1 << 20;
/// A sender with Linux's default settings has no more in flight.
const UNREAD_BYTES_MAX: usize = 4 << 20;

/// Keeps the kernel's queues short. They count against the memory limit and delay Raft, and backpressure cannot see them.
pub(super) fn tune(stream: &TcpStream) -> io::Result<()> {
    if !tokio::simulated::is_active() {
        let platform = headwater_platform::platform();
        platform.limit_unsent_bytes(stream.as_fd(), UNSENT_BYTES_MAX);
        platform.limit_unread_bytes(stream.as_fd(), UNREAD_BYTES_MAX);
    }
    stream.set_nodelay(true)
}

pub(super) async fn open(inner: &Inner, addr: &str, mover: &Mover) -> Result<Socket, HandshakeError> {
    tls::dial(inner.handler.tls(), inner.timing.handshake_max, mover, || connect_tcp(addr, &inner.timing)).await
}

/// Resolves `addr` on every call, and connects to the first address that answers.
async fn connect_tcp(addr: &str, timing: &Timing) -> io::Result<TcpStream> {
    let resolving = timeout(timing.handshake_max, tokio::net::lookup_host(addr));
    let resolved: Vec<SocketAddr> =
        resolving.await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "name not resolved in time"))??.collect();
    let mut last = io::Error::new(io::ErrorKind::NotFound, "name has no address");
    for addr in resolved.into_iter().take(ADDRESSES_MAX) {
        match timeout(timing.connect_max, TcpStream::connect(addr)).await {
            Ok(Ok(stream)) => {
                tune(&stream)?;
                return Ok(stream);
            }
            Ok(Err(error)) => last = error,
            Err(_) => last = io::Error::new(io::ErrorKind::TimedOut, "connect timed out"),
        }
    }
    Err(last)
}

/// The whole handshake with a node that is already known.
pub(super) async fn greet(
    inner: &Inner,
    stream: &mut Socket,
    node: NodeId,
    purpose: Purpose,
) -> Result<(), HandshakeError> {
    let handshake = async {
        let (local, secret) = (inner.handler.local_hello(), inner.handler.secret());
        let peer = hello::introduce(stream, purpose, &local, secret.as_deref()).await?;
        if peer.node_id != node {
            hello::decline(stream).await?;
            return Err(io::Error::other("another node answers at this address").into());
        }
        Ok(hello::confirm(stream).await?)
    };
    timeout(inner.timing.handshake_max, handshake).await.map_err(|_| HandshakeError::TooSlow)?
}

/// Opens a bulk connection to the peer of `link`, directly or through `relay`, and sends `header`.
pub(super) async fn open_bulk(inner: &Inner, link: &Link, relay: Option<NodeId>, header: &[u8]) -> io::Result<Socket> {
    let len = u32::try_from(header.len()).ok().filter(|_| header.len() <= BULK_HEADER_BYTES_MAX);
    let Some(len) = len else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "bulk header is too long"));
    };
    let opened = async {
        let mut stream = match relay {
            Some(relay) => relay::open_through(inner, relay, &link.peer.node_name, &Mover::default()).await?,
            None => open(inner, &link.addr(), &Mover::default()).await?,
        };
        greet(inner, &mut stream, link.peer.node_id, Purpose::Bulk).await?;
        let sending = async {
            stream.write_all(&len.to_le_bytes()).await?;
            stream.write_all(header).await
        };
        timeout(inner.timing.handshake_max, sending).await.map_err(|_| HandshakeError::TooSlow)??;
        Ok(stream)
    };
    opened.await.map_err(|error| match error {
        HandshakeError::Io(error) => error,
        HandshakeError::TooSlow => io::Error::new(io::ErrorKind::TimedOut, "handshake took too long"),
        error => io::Error::other(error),
    })
}
