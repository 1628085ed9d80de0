//! Accepts client connections.

use std::io;
use std::os::fd::AsFd as _;
use std::time::Duration;

use headwater_host::shard_threads::ShardThreads;
use headwater_protocol::encode;
use headwater_protocol::wire_error::WireError;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::buffer::BufferPool;
use super::session;
use super::tls::{PeerCertificate, TlsThread};
use crate::Broker;

/// The pause after a failed accept, such as one for too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// At shutdown, clients that have not read their remaining output within this time are disconnected.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Rejected clients that may hold a file descriptor while they read their error.
const LINGERING_MAX: usize = 16;
/// A cgroup is charged for socket buffers, up to 4 MiB for each slow reader. This keeps the backlog in the outbox, where
/// it is counted. It does not limit the bytes in flight.
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// Where a session runs.
struct Shard {
    runtime: tokio::runtime::Handle,
    tls: Option<TlsThread>,
    pool: BufferPool,
}

/// Serves clients on `listener` until `shutdown`, then lets every connection write its pending output, and returns.
/// Connections are assigned to the threads round-robin.
pub async fn run(listener: std::net::TcpListener, broker: Broker, threads: ShardThreads, shutdown: CancellationToken) {
    match listener.set_nonblocking(true).and_then(|()| TcpListener::from_std(listener)) {
        Ok(listener) => run_on(listener, broker, threads, shutdown).await,
        Err(error) => tracing::error!(%error, "client listener cannot be used"),
    }
}

/// As [`run`], on a listener of the runtime, which may be simulated.
#[doc(hidden)]
pub async fn run_on(listener: TcpListener, broker: Broker, threads: ShardThreads, shutdown: CancellationToken) {
    let pool = BufferPool::new(&broker.inner.memory);
    // If TLS is configured and its thread cannot start, no client is served.
    let shard = |index| {
        let tls = broker.tls().map(|_| TlsThread::start()).transpose()?;
        Ok(Shard { runtime: threads.runtime(index).clone(), tls, pool: pool.clone() })
    };
    let shards = match (0..threads.count()).map(shard).collect::<io::Result<Vec<_>>>() {
        Ok(shards) => shards,
        Err(error) => {
            tracing::error!(%error, "cannot start a TLS thread: clients cannot be served");
            return;
        }
    };
    let (mut sessions, mut next) = (JoinSet::new(), 0);
    let cut_off = CancellationToken::new();
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = listener.accept() => accepted,
            // Reaps finished sessions, which would otherwise pile up.
            Some(_) = sessions.join_next() => continue,
        };
        match accepted {
            Ok((stream, _)) => {
                accept(stream, &broker, &shards[next], &mut sessions, &shutdown, &cut_off);
                next = (next + 1) % shards.len();
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a client connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    let ended = tokio::time::timeout(CLOSE_TIMEOUT, async { while sessions.join_next().await.is_some() {} });
    if ended.await.is_err() {
        cut_off.cancel();
        while sessions.join_next().await.is_some() {}
    }
}

fn accept(
    stream: TcpStream,
    broker: &Broker,
    Shard { runtime, tls, pool }: &Shard,
    sessions: &mut JoinSet<()>,
    shutdown: &CancellationToken,
    cut_off: &CancellationToken,
) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "client gone before it was served");
        return;
    }
    if !tokio::simulated::is_active() {
        headwater_platform::platform().limit_unsent_bytes(stream.as_fd(), UNSENT_BYTES_MAX);
    }
    let conn = broker.connect(stream.peer_addr().ok(), cut_off.child_token());
    let (broker, pool, shutdown) = (broker.clone(), pool.clone(), shutdown.clone());
    match (conn, tls.as_ref().zip(broker.tls())) {
        (Some(conn), None) => match move_to(runtime, stream).map(TcpStream::into_split) {
            Ok((read, write)) => {
                sessions.spawn_on(
                    session::run(read, write, conn, PeerCertificate::default(), broker, pool, shutdown),
                    runtime,
                );
            }
            Err(error) => {
                tracing::warn!(%error, "cannot move a client connection to its thread");
                broker.disconnect(&conn);
            }
        },
        (Some(conn), Some((thread, tls))) => {
            match thread.carry(stream, &tls.now(), broker.inner.handshake, broker.limits().tls_deadline) {
                Ok((plain, tunnel)) => {
                    let (read, write) = tokio::io::split(plain);
                    let session = async move {
                        session::run(read, write, conn, tunnel.certificate(), broker, pool, shutdown).await;
                        tunnel.close().await;
                    };
                    sessions.spawn_on(session, runtime);
                }
                Err(error) => {
                    tracing::debug!(%error, "client gone before it was served");
                    broker.disconnect(&conn);
                }
            }
        }
        (None, _) => {
            let linger = sessions.len() < broker.inner.conns.lock().len() + LINGERING_MAX;
            sessions.spawn(async move {
                // Best effort: the client may already be gone.
                let _ = tokio::time::timeout(session::LINGER, refuse(stream, &broker, linger)).await;
            });
        }
    }
}

/// Registers a socket with the runtime that will poll it.
fn move_to(runtime: &tokio::runtime::Handle, stream: TcpStream) -> io::Result<TcpStream> {
    if tokio::simulated::is_active() {
        return Ok(stream);
    }
    let stream = stream.into_std()?;
    let _entered = runtime.enter();
    TcpStream::from_std(stream)
}

/// SDKs report an error only if it follows INFO, which also tells them of the other nodes.
async fn refuse(mut stream: TcpStream, broker: &Broker, linger: bool) -> io::Result<()> {
    let mut lines = Vec::new();
    encode::info(&mut lines, &broker.server_info());
    encode::err(&mut lines, &WireError::ConnectionsExceeded);
    stream.write_all(&lines).await?;
    stream.shutdown().await?;
    if linger {
        // Closing with the client's CONNECT unread would reset the connection and could discard the error.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    }
    Ok(())
}
