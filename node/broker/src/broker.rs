//! [`Broker`]: builds the shared state, registers connections and keeps their INFO up to date.

mod accounts;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use headwater_core::ids::Account;
use headwater_core::memory::Limit;
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;
use headwater_host::watched_files::Watched;
use headwater_protocol::encode;
use headwater_protocol::info::Info;
use headwater_transport::Transport;
use parking_lot::{Mutex, RwLock};
use tokio_util::sync::CancellationToken;

use crate::credentials::{Credentials, PortKind};
use crate::emitted::Emitted;
use crate::memory::{Admission, Memory};
use crate::settings::{ClientLimits, ServerInfo, WebSocketSettings};
use crate::state::closed::Closed;
use crate::state::conn::{CloseReason, Conn, ConnHandle};
use crate::state::handlers::JetStream;
use crate::state::node::Node;
use crate::state::port::Port;
use crate::state::router::Router;
use crate::tls::{ClientTls, Handshake};

/// Handle to the broker; clones share it.
#[derive(Clone)]
pub struct Broker {
    pub(crate) inner: Arc<Node>,
    pub(crate) global: Router,
    pub(crate) accounts: Arc<RwLock<accounts::Accounts>>,
}

/// Which INFO a client is sent.
#[derive(Clone, Copy)]
pub(crate) enum Greeting<'a> {
    First {
        nonce: &'a str,
    },
    /// After its first PING.
    Connected,
    Update,
}

impl Broker {
    /// Must be called on the runtime that will run its background work.
    pub fn new(server: ServerInfo) -> Broker {
        Self::with_websocket(server, None)
    }

    /// As [`Self::new`], for a node that may have a WebSocket port.
    pub fn with_websocket(server: ServerInfo, websocket_settings: Option<WebSocketSettings>) -> Broker {
        let (host, port) = advertised(server.client_advertise.as_deref(), server.host, server.port);
        let domain = Some(server.domain.clone()).filter(|domain| !domain.is_empty());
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
        let mut standard =
            Port { kind: PortKind::Standard, limits, credentials: server.credentials, has_own_credentials: false };
        let websocket = websocket_settings.as_ref().map_or_else(|| standard.clone(), |it| standard.for_websocket(it));
        if server.tls.is_some() {
            // The login deadline starts before the TLS handshake, so it must cover that too.
            standard.limits.login_deadline += limits.tls_deadline;
            if let Handshake::FirstWithin(delay) = server.handshake {
                standard.limits.login_deadline += delay;
            }
        }
        let memory = Memory::new(server.budget);
        let inner = Node {
            standard,
            websocket,
            websocket_settings: websocket_settings.map(Arc::new),
            websocket_urls: Mutex::default(),
            ports_closed: CancellationToken::new(),
            is_lame_duck: AtomicBool::new(false),
            own_urls: OnceLock::new(),
            dismissed: tokio::sync::Notify::new(),
            domain,
            tls: server.tls,
            handshake: server.handshake,
            info: Mutex::new(info),
            labels: OnceLock::new(),
            jetstream: OnceLock::new(),
            system: OnceLock::new(),
            transport: OnceLock::new(),
            limited_connections: Default::default(),
            conns: Mutex::default(),
            last_conn: AtomicU64::new(0),
            random: AtomicU64::new(rand::random()),
            last_event: AtomicU64::new(0),
            closed: Closed::default(),
            emitted: Emitted::new(&memory),
            memory,
            runtime: tokio::runtime::Handle::current(),
            evicting: AtomicBool::new(false),
            is_output_wanted: AtomicBool::new(false),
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
        &self.inner.standard.limits
    }

    /// The accepted credentials, if the node has an auth file.
    pub fn credentials(&self) -> Option<&Watched<Credentials>> {
        self.inner.standard.credentials.as_ref()
    }

    /// The JetStream domain, if the node has one.
    pub fn domain(&self) -> Option<&str> {
        self.inner.domain.as_deref()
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
        is_websocket: bool,
        remote: Option<SocketAddr>,
        stop: CancellationToken,
    ) -> Option<ConnHandle> {
        let mut conns = self.inner.conns.lock();
        let admission = self.inner.memory.admit_connection(conns.len(), self.limits().connections_max)?;
        let id = self.inner.last_conn.fetch_add(1, Ordering::Relaxed) + 1;
        let conn = Arc::new(Conn::new(id, is_websocket, remote, admission, stop, self.global.clone()));
        conns.insert(id, Arc::clone(&conn));
        Some(ConnHandle(conn))
    }

    /// Forgets a connection and all it subscribed to.
    pub(crate) fn disconnect(&self, conn: &ConnHandle) {
        conn.close();
        conn.finish();
        conn.0.router().inner.unsubscribe_all(&conn.0);
        if self.inner.conns.lock().remove(&conn.0.id).is_some() {
            conn.0.retire();
            conn.0.router().inner.lagging.lock().remove(&conn.0.id);
            self.log_out(conn);
            if conn.0.admission == Admission::Reserve {
                self.inner.memory.release_reserved_connection();
            }
        }
    }

    /// Sends INFO as `conn` should see it. The lock is held meanwhile, so an older one cannot follow a newer one.
    pub(crate) fn send_info(&self, conn: &ConnHandle, greeting: Greeting<'_>) {
        let current = self.inner.info.lock();
        let mut info = self.adapt(&current, conn.0.is_websocket);
        info.client_id = conn.id();
        info.client_ip = conn.0.remote.map(|remote| remote.ip().to_string()).unwrap_or_default();
        match greeting {
            Greeting::First { nonce } => nonce.clone_into(&mut info.nonce),
            Greeting::Connected => {
                info.connect_info = true;
                self.inner.account_name(conn.account().as_str()).clone_into(&mut info.remote_account);
                info.acc_is_sys = conn.account().as_str() == SYSTEM_ACCOUNT;
            }
            Greeting::Update => {}
        }
        conn.send_control(|bytes| encode::info(bytes, &info));
    }

    /// INFO without the fields that describe one connection.
    pub(crate) fn info_for(&self, is_websocket: bool) -> Info {
        self.adapt(&self.inner.info.lock(), is_websocket)
    }

    fn adapt(&self, template: &Info, is_websocket: bool) -> Info {
        let mut info = self.adapt_to_port(template, is_websocket);
        if let Some(own) = self.inner.own_urls.get().filter(|_| info.ldm) {
            info.connect_urls.retain(|url| !own.contains(url));
        }
        info
    }

    fn adapt_to_port(&self, template: &Info, is_websocket: bool) -> Info {
        let Some(settings) = self.inner.websocket_settings.as_ref().filter(|_| is_websocket) else {
            return Info { auth_required: self.inner.standard.requires_credentials(), ..template.clone() };
        };
        let (host, port) =
            advertised(settings.advertise.as_deref(), settings.listen.ip().to_string(), settings.listen.port());
        Info {
            host,
            port,
            auth_required: self.inner.websocket.requires_credentials(),
            tls_required: settings.tls.is_some(),
            tls_verify: settings.tls.as_ref().is_some_and(|tls| tls.now().asks_for_certificates),
            connect_urls: self.inner.websocket_urls.lock().clone(),
            ..template.clone()
        }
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
        self.push_info(false);
    }

    /// As [`Self::set_connect_urls`], for the WebSocket ports.
    pub fn set_websocket_urls(&self, urls: Vec<String>) {
        let before = std::mem::replace(&mut *self.inner.websocket_urls.lock(), urls.clone());
        if before != urls {
            self.push_info(true);
        }
    }

    /// Sends INFO to the clients of one port.
    fn push_info(&self, is_websocket: bool) {
        let mut conns = self.inner.all_conns();
        conns.retain(|conn| conn.is_websocket == is_websocket);
        self.push_info_to(conns);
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

    /// Sets the addresses under which the lists of nodes name this one. Only the first call counts.
    #[doc(hidden)]
    pub fn set_own_urls(&self, urls: Vec<String>) {
        self.inner.own_urls.get_or_init(|| urls);
    }

    /// Resolves once a client has been [dismissed](ConnHandle::is_dismissed) since the last call. For one caller.
    #[doc(hidden)]
    pub async fn client_dismissed(&self) {
        self.inner.dismissed.notified().await;
    }

    /// Whether any client has yet to be sent its last output.
    #[doc(hidden)]
    pub fn has_open_clients(&self) -> bool {
        self.inner.all_conns().into_iter().any(|conn| !ConnHandle(conn).is_closed())
    }

    /// Tells clients that this node will leave.
    pub fn lame_duck(&self) {
        self.inner.is_lame_duck.store(true, Ordering::Relaxed);
        self.inner.info.lock().ldm = true;
        self.push_info_to(self.inner.all_conns());
    }

    /// Stops listening. The clients that are connected stay.
    pub fn close_ports(&self) {
        self.inner.ports_closed.cancel();
    }

    /// The number of clients that are connected.
    pub fn client_count(&self) -> usize {
        self.inner.conns.lock().len()
    }

    /// Closes the oldest `count` clients, each once its requests since [`Self::lame_duck`] have been answered. Streams
    /// take no further publishes that ask for an answer.
    pub fn close_oldest_clients(&self, count: usize) {
        let (mut conns, mut left) = (self.inner.all_conns().into_iter().map(ConnHandle), count);
        while left > 0
            && let Some(conn) = conns.next()
        {
            left -= usize::from(conn.dismiss());
        }
    }

    /// Closes every client after its pending output is written.
    pub fn close_clients(&self) {
        self.close_all(CloseReason::ServerShutdown);
    }

    /// As [`Self::close_clients`], for a node that keeps running but is cut off from its cluster.
    #[doc(hidden)]
    pub fn shed_clients(&self) {
        self.close_all(CloseReason::CutOff);
    }

    fn close_all(&self, reason: CloseReason) {
        for conn in self.inner.all_conns().into_iter().map(ConnHandle) {
            conn.closing(reason);
            conn.finish();
        }
    }
}

/// The host and the port of an advertised address, or else those that are bound.
fn advertised(address: Option<&str>, host: String, port: u16) -> (String, u16) {
    match address.and_then(|address| address.rsplit_once(':')) {
        Some((host, given)) => (host.trim_matches(['[', ']']).to_owned(), given.parse().unwrap_or(port)),
        None => (host, port),
    }
}
