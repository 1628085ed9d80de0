//! Accepts client connections.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use headwater_host::shard_threads::ShardThreads;
use headwater_protocol::encode;
use headwater_protocol::wire_error::WireError;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::buffer::BufferPool;
use super::login::Presented;
use super::tls::{Handshake, PeerCertificate, TlsThread};
use super::websocket::Compressor;
use super::writer::Plain;
use super::{session, websocket};
use crate::settings::WebSocketSettings;
use crate::{Broker, ConnHandle};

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
    compressor: Option<Compressor>,
    shared: session::Shared,
}

/// Serves clients on `listener` until `shutdown`, then lets every connection write its pending output, and returns.
/// Connections are assigned to the threads round-robin.
pub async fn run(listener: std::net::TcpListener, broker: Broker, threads: ShardThreads, shutdown: CancellationToken) {
    match listener.set_nonblocking(true).and_then(|()| TcpListener::from_std(listener)) {
        Ok(listener) => run_on(listener, None, broker, threads, shutdown).await,
        Err(error) => tracing::error!(%error, "client listener cannot be used"),
    }
}

/// As [`run`], on listeners of the runtime, which may be simulated. The second is for the broker's WebSocket port.
#[doc(hidden)]
pub async fn run_on(
    standard: TcpListener,
    websocket: Option<TcpListener>,
    broker: Broker,
    threads: ShardThreads,
    shutdown: CancellationToken,
) {
    let pool = BufferPool::new(&broker.inner.memory);
    let websocket = websocket.zip(broker.inner.websocket_settings.clone());
    let needs_thread = broker.tls().is_some() || websocket.iter().any(|(_, it)| it.tls.is_some() || it.compression);
    // If TLS is configured and its thread cannot start, no client is served.
    let shard = |index| {
        let tls = needs_thread.then(TlsThread::start).transpose()?;
        let compressor = tls.as_ref().map(|thread| Compressor::new(thread.runtime()));
        Ok(Shard {
            runtime: threads.runtime(index).clone(),
            tls,
            compressor,
            shared: session::Shared::new(pool.clone()),
        })
    };
    let shards = match (0..threads.count()).map(shard).collect::<io::Result<Vec<_>>>() {
        Ok(shards) => shards,
        Err(error) => {
            tracing::error!(%error, "cannot start a TLS thread: clients cannot be served");
            return;
        }
    };
    let mut clients = Clients { broker, sessions: JoinSet::new(), shutdown, cut_off: CancellationToken::new() };
    let mut next = 0;
    loop {
        let on_websocket = async {
            let Some((listener, settings)) = &websocket else { return std::future::pending().await };
            (listener.accept().await, Some(settings))
        };
        let (accepted, settings) = tokio::select! {
            () = clients.shutdown.cancelled() => break,
            () = clients.broker.inner.ports_closed.cancelled() => break,
            accepted = standard.accept() => (accepted, None),
            accepted = on_websocket => accepted,
            // Reaps finished sessions, which would otherwise pile up.
            Some(_) = clients.sessions.join_next() => continue,
        };
        match accepted {
            Ok((stream, _)) => {
                clients.accept(stream, settings, &shards[next]);
                next = (next + 1) % shards.len();
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a client connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop((standard, websocket));
    let Clients { mut sessions, shutdown, cut_off, .. } = clients;
    shutdown.cancelled().await;
    let ended = tokio::time::timeout(CLOSE_TIMEOUT, async { while sessions.join_next().await.is_some() {} });
    if ended.await.is_err() {
        cut_off.cancel();
        while sessions.join_next().await.is_some() {}
    }
}

/// The sessions of both ports.
struct Clients {
    broker: Broker,
    sessions: JoinSet<()>,
    shutdown: CancellationToken,
    cut_off: CancellationToken,
}

impl Clients {
    fn accept(&mut self, stream: TcpStream, websocket: Option<&Arc<WebSocketSettings>>, shard: &Shard) {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "client gone before it was served");
            return;
        }
        if !tokio::simulated::is_active() {
            headwater_platform::platform().limit_unsent_bytes(stream.as_fd(), UNSENT_BYTES_MAX);
        }
        let conn = self.broker.connect(websocket.is_some(), stream.peer_addr().ok(), self.cut_off.child_token());
        let started = match (websocket, conn.clone()) {
            (None, Some(conn)) => self.start(stream, conn, shard),
            (None, None) => {
                let (broker, linger) = (self.broker.clone(), self.may_linger());
                self.sessions.spawn(async move {
                    // Best effort: the client may already be gone.
                    let _ = tokio::time::timeout(session::LINGER, refuse(stream, &broker, linger)).await;
                });
                Ok(())
            }
            (Some(_), None) if !self.may_linger() => Ok(()),
            (Some(settings), conn) => self.start_websocket(stream, conn, settings, shard),
        };
        if let Err(error) = started {
            tracing::debug!(%error, "client gone before it was served");
            conn.inspect(|conn| self.broker.disconnect(conn));
        }
    }

    fn may_linger(&self) -> bool {
        self.sessions.len() < self.broker.inner.conns.lock().len() + LINGERING_MAX
    }

    fn start(
        &mut self,
        stream: TcpStream,
        conn: ConnHandle,
        Shard { runtime, tls, shared, .. }: &Shard,
    ) -> io::Result<()> {
        let (broker, shared, shutdown) = (self.broker.clone(), shared.clone(), self.shutdown.clone());
        let Some((thread, tls)) = tls.as_ref().zip(self.broker.tls()) else {
            let (read, write) = move_to(runtime, stream)?.into_split();
            let session = session::run(read, Plain(write), conn, Presented::default(), broker, shared, shutdown);
            self.sessions.spawn_on(session, runtime);
            return Ok(());
        };
        let (handshake, deadline) = (broker.inner.handshake, broker.limits().tls_deadline);
        let (plain, tunnel) = thread.carry(stream, &tls.now(), handshake, deadline, Some(conn.on_blocked()))?;
        let (read, write) = tokio::io::split(plain);
        let session = async move {
            let presented = Presented { certificate: tunnel.certificate(), ..Presented::default() };
            session::run(read, Plain(write), conn, presented, broker, shared, shutdown).await;
            tunnel.close().await;
        };
        self.sessions.spawn_on(session, runtime);
        Ok(())
    }

    fn start_websocket(
        &mut self,
        stream: TcpStream,
        conn: Option<ConnHandle>,
        settings: &Arc<WebSocketSettings>,
        Shard { runtime, tls: thread, compressor, shared }: &Shard,
    ) -> io::Result<()> {
        let mut client = websocket::Client {
            conn,
            certificate: PeerCertificate::default(),
            broker: self.broker.clone(),
            settings: Arc::clone(settings),
            compressor: compressor.clone(),
            shared: shared.clone(),
            shutdown: self.shutdown.clone(),
        };
        let Some((thread, tls)) = thread.as_ref().zip(settings.tls.as_ref()) else {
            let (read, write) = move_to(runtime, stream)?.into_split();
            self.sessions.spawn_on(client.run(read, write), runtime);
            return Ok(());
        };
        let on_blocked = client.conn.as_ref().map(ConnHandle::on_blocked);
        let (plain, tunnel) =
            thread.carry(stream, &tls.now(), Handshake::First, settings.handshake_timeout, on_blocked)?;
        let (read, write) = tokio::io::split(plain);
        client.certificate = tunnel.certificate();
        let session = async move {
            client.run(read, write).await;
            tunnel.close().await;
        };
        self.sessions.spawn_on(session, runtime);
        Ok(())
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
