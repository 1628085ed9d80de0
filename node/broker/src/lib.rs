//! Message routing: who wants a subject, on this node or another, and whether a stream stores it.
//!
//! One index holds clients, peers and streams, so a publish costs one look-up. Messages
//! for clients are appended to the connection's output buffer at once; a writer task per connection sends what
//! gathered. Locks are taken in the order interest, then output, and never across an await.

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
#[cfg(test)]
#[path = "../../transport/src/test_support.rs"]
mod test_support;
#[cfg(test)]
mod tests;
mod upkeep;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use headwater_core::ids::Account;
use headwater_core::memory::{Limit, MemoryBudget};
use headwater_protocol::decode::Limits;
use headwater_protocol::encode;
use headwater_protocol::info::Info;
use headwater_protocol::wire_error::WireError;
use parking_lot::Mutex;

use conn::Conn;
pub use conn::ConnHandle;
pub use decode_any::decode_any;
pub use jetstream::{Bottleneck, JetStream, Turn};
use memory::{Admission, Memory};
use outbox::Taken;
pub use router::Router;
use stats::Retired;

use crate::client::credentials::{Credentials, Login};
use crate::client::tls::{self, ClientTls};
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

/// What clients are told about this server.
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
    /// What clients must give; without it everybody is let in.
    pub credentials: Option<Watched<Credentials>>,
    /// What clients are shown; without it they use no TLS.
    pub tls: Option<Watched<ClientTls>>,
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
            limits: ClientLimits::default(),
            budget: MemoryBudget::unlimited(),
        }
    }
}

/// What one client may cost.
#[derive(Debug, Clone, Copy)]
pub struct ClientLimits {
    /// Headers and payload of one message.
    pub payload_bytes_max: usize,
    pub control_line_bytes_max: usize,
    /// Output that may wait for one connection before it counts as a slow consumer.
    pub pending_bytes_max: usize,
    /// As many as there are file descriptors for. The broker lowers it to the limit in its budget.
    pub connections_max: usize,
    pub ping_interval: Duration,
    /// Pings that may stay unanswered.
    pub pings_unanswered_max: u32,
    /// A write that moves nothing for this long ends the connection.
    pub write_deadline: Duration,
    /// A client that must log in has this long for it.
    pub login_deadline: Duration,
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
        }
    }
}

/// Handle to the broker; clones share it.
#[derive(Clone)]
pub struct Broker {
    inner: Arc<Inner>,
    /// The peer protocol names no account, so only this one is routed between nodes.
    global: Router,
    accounts: Arc<Mutex<HashMap<Account, Router>>>,
}

struct Inner {
    memory: Arc<Memory>,
    runtime: tokio::runtime::Handle,
    evicting: AtomicBool,
    limits: ClientLimits,
    credentials: Option<Watched<Credentials>>,
    tls: Option<Watched<ClientTls>>,
    /// What every client is told; the connection's own fields are filled in for each.
    info: Mutex<Info>,
    jetstream: OnceLock<Arc<dyn JetStream>>,
    transport: OnceLock<Transport>,
    conns: Mutex<BTreeMap<u64, Arc<Conn>>>,
    last_conn: AtomicU64,
    random: AtomicU64,
    slow_consumers: AtomicU64,
    retired: Retired,
    emitted: emit::Emitted,
}

impl Inner {
    fn all_conns(&self) -> Vec<Arc<Conn>> {
        self.conns.lock().values().cloned().collect()
    }
}

impl Broker {
    /// Must be called on the runtime that will serve the clients.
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
            auth_required: server.credentials.is_some(),
            tls_required: server.tls.is_some(),
            tls_verify: server.tls.as_ref().is_some_and(|tls| tls.now().asks_for_certificates),
            ..Info::default()
        };
        let mut limits = server.limits;
        limits.connections_max = limits.connections_max.min(server.budget.limits().max(Limit::Connections));
        if server.tls.is_some() {
            // It has to shake hands before.
            limits.login_deadline += tls::HANDSHAKE_DEADLINE;
        }
        let memory = Memory::new(server.budget);
        let inner = Inner {
            limits,
            credentials: server.credentials,
            tls: server.tls,
            info: Mutex::new(info),
            jetstream: OnceLock::new(),
            transport: OnceLock::new(),
            conns: Mutex::default(),
            last_conn: AtomicU64::new(0),
            random: AtomicU64::new(rand::random()),
            slow_consumers: AtomicU64::new(0),
            retired: Retired::default(),
            emitted: emit::Emitted::new(&memory),
            memory,
            runtime: tokio::runtime::Handle::current(),
            evicting: AtomicBool::new(false),
        };
        let inner = Arc::new(inner);
        Broker { global: Router::new(Account::GLOBAL, Arc::clone(&inner)), inner, accounts: Arc::default() }
    }

    /// The router of an account. The global account's costs no lock.
    pub fn router(&self, account: &Account) -> Cow<'_, Router> {
        if *account == Account::GLOBAL {
            return Cow::Borrowed(&self.global);
        }
        let new = || Router::new(account.clone(), Arc::clone(&self.inner));
        Cow::Owned(self.accounts.lock().entry(account.clone()).or_insert_with(new).clone())
    }

    /// Sets who stores messages; the first call counts.
    pub fn set_jetstream(&self, jetstream: Arc<dyn JetStream>) {
        if self.inner.jetstream.set(jetstream).is_err() {
            tracing::error!("jetstream was set twice, the first stays");
        }
    }

    /// Sets how peers are reached; the first call counts.
    pub fn set_transport(&self, transport: Transport) {
        if self.inner.transport.set(transport).is_err() {
            tracing::error!("transport was set twice, the first stays");
        }
    }

    pub fn limits(&self) -> &ClientLimits {
        &self.inner.limits
    }

    /// What clients must give, if anything.
    pub fn credentials(&self) -> Option<&Watched<Credentials>> {
        self.inner.credentials.as_ref()
    }

    /// What clients are shown, if they must use TLS.
    pub fn tls(&self) -> Option<&Watched<ClientTls>> {
        self.inner.tls.as_ref()
    }

    /// Closes clients that what is now in the file of credentials does not admit any more. Ends never.
    pub async fn follow_credentials(&self, credentials: &Watched<Credentials>) {
        let mut changes = credentials.subscribe();
        while changes.changed().await.is_ok() {
            let now = Arc::clone(&changes.borrow_and_update());
            let conns = self.inner.all_conns();
            // A wrong password is looked at once, however many clients have it: against a hash that takes a while.
            let mut judged: HashMap<Login, bool> = HashMap::new();
            for conn in conns {
                tokio::task::consume_budget().await;
                let Some(login) = conn.login.lock().clone() else { continue };
                let admitted = match judged.get(&login) {
                    Some(admitted) => *admitted,
                    None => now.admit(&login).await,
                };
                judged.insert(login.clone(), admitted);
                if !admitted {
                    tracing::info!(client = conn.id, ?login, "client closed: its credentials are gone");
                    let conn = ConnHandle(conn);
                    conn.send_error(&WireError::AuthorizationViolation);
                    conn.finish();
                }
            }
        }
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
        conn.0.router.inner.unsubscribe_all(&conn.0);
        if self.inner.conns.lock().remove(&conn.0.id).is_some() {
            self.inner.retired.add(&conn.0);
            if conn.0.admission == Admission::Reserve {
                self.inner.memory.release_reserved_connection();
            }
        }
    }

    /// INFO as `conn` should see it.
    pub(crate) fn info(&self, conn: &ConnHandle, connect_info: bool) -> Info {
        let mut info = self.inner.info.lock().clone();
        info.client_id = conn.id();
        info.client_ip = conn.0.remote.map(|remote| remote.ip().to_string()).unwrap_or_default();
        if connect_info {
            info.connect_info = true;
            conn.account().as_str().clone_into(&mut info.remote_account);
        }
        info
    }

    /// The other nodes clients may use; clients that understand it are told when the list changes.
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
        for conn in conns.drain(conns.len().saturating_sub(SLICE)..).filter(|conn| conn.takes_info()).map(ConnHandle) {
            let info = self.info(&conn, false);
            conn.send_control(|bytes| encode::info(bytes, &info));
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

    /// Closes every client, once what waits for it is written.
    pub fn close_clients(&self) {
        let conns = self.inner.all_conns();
        for conn in conns {
            ConnHandle(conn).finish();
        }
    }
}
