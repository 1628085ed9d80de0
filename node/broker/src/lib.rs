//! Message routing: finds a subject's subscribers, on this node and on others, and the stream that stores it.
//!
//! One index holds clients, peers and streams, so a publish costs one look-up. Messages for clients are appended to the
//! connection's output buffer at once; a writer task per connection sends them in batches. Locks are taken in the order
//! interest, then output, and never across an await.

mod accounts;
mod backlog;
pub mod client;
mod conn;
mod decode_any;
mod emit;
mod eviction;
mod fanout;
mod interest;
mod jetstream;
mod memory;
mod outbox;
mod peer_wire;
mod peers;
mod reply_cache;
pub mod route;
mod router;
pub mod stats;
mod subscription;
mod system;
#[cfg(test)]
#[path = "../../transport/src/test_support.rs"]
mod test_support;
#[cfg(test)]
mod tests;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use headwater_core::ids::Account;
use headwater_core::memory::{Limit, MemoryBudget};
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;
use headwater_protocol::decode::Limits;
use headwater_protocol::encode;
use headwater_protocol::info::Info;
use parking_lot::{Mutex, RwLock};

use conn::Conn;
pub use conn::ConnHandle;
pub use decode_any::decode_any;
pub use jetstream::{Bottleneck, JetStream, Turn};
use memory::{Admission, Memory};
use outbox::Taken;
pub use router::Router;
pub use system::SystemRequests;

use crate::client::credentials::Credentials;
use crate::client::tls::{ClientTls, Handshake};
use headwater_host::watched_files::Watched;
use headwater_transport::Transport;

/// A message on its way through the broker.
#[derive(Debug, Clone, Copy)]
pub struct Inbound<'a> {
    pub subject: &'a [u8],
    pub reply: Option<&'a [u8]>,
    /// The whole `NATS/1.0` block, or empty.
    pub headers: &'a [u8],
    pub payload: &'a [u8],
}

impl Inbound<'_> {
    fn size(&self) -> usize {
        self.subject.len() + self.reply.map_or(0, <[u8]>::len) + self.headers.len() + self.payload.len()
    }
}

/// The broker's settings, most of which clients see in INFO.
#[derive(Debug, Clone)]
pub struct ServerInfo {
    pub server_id: String,
    pub server_name: String,
    /// The version clients gate features on.
    pub version: String,
    pub git_commit: String,
    /// Where the client listener is bound, unless another address is advertised.
    pub host: String,
    pub port: u16,
    /// `host:port` that clients should use instead.
    pub client_advertise: Option<String>,
    pub cluster: String,
    pub domain: String,
    pub jetstream: bool,
    /// The accepted credentials. Without them, every client is admitted.
    pub credentials: Option<Watched<Credentials>>,
    /// The TLS configuration. Without it, clients connect in plaintext.
    pub tls: Option<Watched<ClientTls>>,
    pub handshake: Handshake,
    pub limits: ClientLimits,
    /// Bounds buffers and queues, and the number of connections and subscriptions.
    pub budget: Arc<MemoryBudget>,
}

impl ServerInfo {
    pub fn new(server_id: impl Into<String>, server_name: impl Into<String>) -> ServerInfo {
        let info = Info::default();
        ServerInfo {
            server_id: server_id.into(),
            server_name: server_name.into(),
            version: info.version,
            git_commit: String::new(),
            host: "0.0.0.0".to_owned(),
            port: info.port,
            client_advertise: None,
            cluster: String::new(),
            domain: String::new(),
            jetstream: true,
            credentials: None,
            tls: None,
            handshake: Handshake::default(),
            limits: ClientLimits::default(),
            budget: MemoryBudget::unlimited(),
        }
    }
}

/// Limits and timeouts for client connections.
#[derive(Debug, Clone, Copy)]
pub struct ClientLimits {
    /// Headers and payload of one message.
    pub payload_bytes_max: usize,
    pub control_line_bytes_max: usize,
    /// Output that may wait for one connection before it counts as a slow consumer.
    pub pending_bytes_max: usize,
    /// The most connections that the file descriptor limit allows. The broker lowers it to the limit in its budget.
    pub connections_max: usize,
    pub ping_interval: Duration,
    /// Pings that may stay unanswered.
    pub pings_unanswered_max: u32,
    /// A write that makes no progress for this long ends the connection.
    pub write_deadline: Duration,
    /// A client that must log in has this long for it.
    pub login_deadline: Duration,
    /// A client has this long for its TLS handshake.
    pub tls_deadline: Duration,
}

impl Default for ClientLimits {
    fn default() -> Self {
        let wire = Limits::default();
        ClientLimits {
            payload_bytes_max: wire.payload_bytes_max,
            control_line_bytes_max: wire.control_line_bytes_max,
            pending_bytes_max: 64 << 20,
            connections_max: usize::MAX,
            ping_interval: Duration::from_secs(120),
            pings_unanswered_max: 2,
            write_deadline: Duration::from_secs(10),
            login_deadline: Duration::from_secs(2),
            tls_deadline: Duration::from_secs(2),
        }
    }
}

/// Handle to the broker; clones share it.
#[derive(Clone)]
pub struct Broker {
    inner: Arc<Inner>,
    global: Router,
    accounts: Arc<RwLock<accounts::Accounts>>,
}

/// Which INFO a client is sent.
#[derive(Clone, Copy)]
enum Greeting<'a> {
    First {
        nonce: &'a str,
    },
    /// After its first PING.
    Connected,
    Update,
}

struct Inner {
    memory: Arc<Memory>,
    runtime: tokio::runtime::Handle,
    evicting: AtomicBool,
    limits: ClientLimits,
    credentials: Option<Watched<Credentials>>,
    tls: Option<Watched<ClientTls>>,
    handshake: Handshake,
    /// The INFO template. Each connection's own fields are filled in when it is sent.
    info: Mutex<Info>,
    jetstream: OnceLock<Arc<dyn JetStream>>,
    system: OnceLock<Box<dyn SystemRequests>>,
    transport: OnceLock<Transport>,
    /// The accounts with `max_connections` whose count has changed, and the signal for the task that waits for them.
    limited_connections: (Mutex<BTreeSet<Account>>, tokio::sync::Notify),
    conns: Mutex<BTreeMap<u64, Arc<Conn>>>,
    last_conn: AtomicU64,
    random: AtomicU64,
    last_event: AtomicU64,
    closed: stats::Closed,
    emitted: emit::Emitted,
}

impl Inner {
    fn all_conns(&self) -> Vec<Arc<Conn>> {
        self.conns.lock().values().cloned().collect()
    }
}

impl Broker {
    /// Must be called on the runtime that will run its background work.
    pub fn new(server: ServerInfo) -> Broker {
        let (mut host, mut port) = (server.host, server.port);
        if let Some((advertised_host, advertised_port)) =
            server.client_advertise.as_deref().and_then(|advertised| advertised.rsplit_once(':'))
        {
            advertised_host.trim_matches(['[', ']']).clone_into(&mut host);
            port = advertised_port.parse().unwrap_or(port);
        }
        let info = Info {
            server_id: server.server_id,
            server_name: server.server_name,
            version: server.version,
            git_commit: server.git_commit,
            host,
            port,
            max_payload: server.limits.payload_bytes_max,
            jetstream: server.jetstream,
            cluster: server.cluster,
            domain: server.domain,
            tls_required: server.tls.is_some(),
            tls_verify: server.tls.as_ref().is_some_and(|tls| tls.now().asks_for_certificates),
            ..Info::default()
        };
        let mut limits = server.limits;
        limits.connections_max = limits.connections_max.min(server.budget.limits().max(Limit::Connections));
        if server.tls.is_some() {
            // The login deadline starts before the TLS handshake, so it must cover that too.
            limits.login_deadline += limits.tls_deadline;
            if let Handshake::FirstWithin(delay) = server.handshake {
                limits.login_deadline += delay;
            }
        }
        let memory = Memory::new(server.budget);
        let inner = Inner {
            limits,
            credentials: server.credentials,
            tls: server.tls,
            handshake: server.handshake,
            info: Mutex::new(info),
            jetstream: OnceLock::new(),
            system: OnceLock::new(),
            transport: OnceLock::new(),
            limited_connections: Default::default(),
            conns: Mutex::default(),
            last_conn: AtomicU64::new(0),
            random: AtomicU64::new(rand::random()),
            last_event: AtomicU64::new(0),
            closed: stats::Closed::default(),
            emitted: emit::Emitted::new(&memory),
            memory,
            runtime: tokio::runtime::Handle::current(),
            evicting: AtomicBool::new(false),
        };
        let inner = Arc::new(inner);
        Broker { global: Router::new(Account::GLOBAL, Arc::clone(&inner)), inner, accounts: Arc::default() }
    }

    /// Sets the JetStream implementation. Only the first call has an effect.
    pub fn set_jetstream(&self, jetstream: Arc<dyn JetStream>) {
        if self.inner.jetstream.set(jetstream).is_err() {
            tracing::error!("jetstream was set twice, the first stays");
        }
    }

    /// Sets the transport to the peers. Only the first call has an effect.
    pub fn set_transport(&self, transport: Transport) {
        if self.inner.transport.set(transport).is_err() {
            tracing::error!("transport was set twice, the first stays");
        }
    }

    pub fn limits(&self) -> &ClientLimits {
        &self.inner.limits
    }

    /// The accepted credentials, if the node has an auth file.
    pub fn credentials(&self) -> Option<&Watched<Credentials>> {
        self.inner.credentials.as_ref()
    }

    /// The TLS configuration, if clients must use TLS.
    pub fn tls(&self) -> Option<&Watched<ClientTls>> {
        self.inner.tls.as_ref()
    }

    pub(crate) fn jetstream(&self) -> Option<&Arc<dyn JetStream>> {
        self.inner.jetstream.get()
    }

    /// Registers a client connection; `None` when there are too many.
    pub(crate) fn connect(
        &self,
        remote: Option<SocketAddr>,
        stop: tokio_util::sync::CancellationToken,
    ) -> Option<ConnHandle> {
        let mut conns = self.inner.conns.lock();
        let admission = self.inner.memory.admit_connection(conns.len(), self.inner.limits.connections_max)?;
        let id = self.inner.last_conn.fetch_add(1, Ordering::Relaxed) + 1;
        let conn = Arc::new(Conn::new(id, remote, admission, stop, self.global.clone()));
        conns.insert(id, Arc::clone(&conn));
        Some(ConnHandle(conn))
    }

    /// Forgets a connection and all it subscribed to.
    pub(crate) fn disconnect(&self, conn: &ConnHandle) {
        conn.close();
        conn.finish();
        conn.0.router().inner.unsubscribe_all(&conn.0);
        if self.inner.conns.lock().remove(&conn.0.id).is_some() {
            conn.0.router().inner.retired.add(&conn.0);
            self.log_out(conn);
            if conn.0.admission == Admission::Reserve {
                self.inner.memory.release_reserved_connection();
            }
        }
    }

    /// Sends INFO as `conn` should see it. The lock is held meanwhile, so an older one cannot follow a newer one.
    pub(crate) fn send_info(&self, conn: &ConnHandle, greeting: Greeting<'_>) {
        let current = self.inner.info.lock();
        let mut info = Info { auth_required: self.requires_credentials(), ..current.clone() };
        info.client_id = conn.id();
        info.client_ip = conn.0.remote.map(|remote| remote.ip().to_string()).unwrap_or_default();
        match greeting {
            Greeting::First { nonce } => nonce.clone_into(&mut info.nonce),
            Greeting::Connected => {
                info.connect_info = true;
                conn.account().as_str().clone_into(&mut info.remote_account);
                info.acc_is_sys = info.remote_account == SYSTEM_ACCOUNT;
            }
            Greeting::Update => {}
        }
        conn.send_control(|bytes| encode::info(bytes, &info));
    }

    fn requires_credentials(&self) -> bool {
        self.credentials().is_some_and(|credentials| credentials.now().are_required())
    }

    /// Sets the addresses of the other nodes. If they changed, clients that accept asynchronous INFO are sent the new
    /// list.
    pub fn set_connect_urls(&self, urls: Vec<String>) {
        {
            let mut info = self.inner.info.lock();
            if info.connect_urls == urls {
                return;
            }
            info.connect_urls = urls;
        }
        self.push_info();
    }

    fn push_info(&self) {
        self.push_info_to(self.inner.all_conns());
    }

    /// Sends INFO to some of `conns` now, and to the rest after other tasks have run.
    fn push_info_to(&self, mut conns: Vec<Arc<Conn>>) {
        const SLICE: usize = 256;
        for conn in conns.drain(conns.len().saturating_sub(SLICE)..).filter(|conn| conn.accepts_info()).map(ConnHandle)
        {
            self.send_info(&conn, Greeting::Update);
        }
        if !conns.is_empty() {
            let broker = self.clone();
            self.inner.runtime.spawn(async move {
                tokio::task::yield_now().await;
                broker.push_info_to(conns);
            });
        }
    }

    /// Tells clients that this node will leave.
    pub fn lame_duck(&self) {
        self.inner.info.lock().ldm = true;
        self.push_info();
    }

    /// Closes every client after its pending output is written.
    pub fn close_clients(&self) {
        let conns = self.inner.all_conns();
        for conn in conns {
            ConnHandle(conn).finish();
        }
    }
}
