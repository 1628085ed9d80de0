//! What a broker is started with.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::memory::MemoryBudget;
use headwater_host::watched_files::Watched;
use headwater_protocol::decode::Limits;
use headwater_protocol::info::Info;

use crate::credentials::Credentials;
use crate::tls::{ClientTls, Handshake};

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

/// The port for WebSocket clients. They share the limits of the other clients.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct WebSocketSettings {
    pub listen: SocketAddr,
    /// `host:port` that the cluster's WebSocket clients are told of.
    pub advertise: Option<String>,
    pub tls: Option<Watched<ClientTls>>,
    /// Whether a client certificate can be a login on this port.
    pub maps_certificates: bool,
    /// The logins of this port, in place of the node's.
    pub credentials: Option<Watched<Credentials>>,
    /// The user that clients without credentials become, in place of the auth file's `no_auth_user`.
    pub no_auth_user: Option<String>,
    /// The names of the cookies that supply what CONNECT lacks.
    pub user_cookie: Option<String>,
    pub password_cookie: Option<String>,
    pub token_cookie: Option<String>,
    /// A web page must come from the host and port that it connects to.
    pub same_origin: bool,
    /// A web page must come from one of these, unless there is none.
    pub allowed_origins: Vec<String>,
    pub compression: bool,
    /// Added to the response that accepts a client.
    pub headers: Vec<(String, String)>,
    /// For the TLS handshake and the HTTP request together.
    pub handshake_timeout: Duration,
    /// In place of those of [`ClientLimits`].
    pub login_deadline: Option<Duration>,
    pub ping_interval: Option<Duration>,
}

impl WebSocketSettings {
    /// A port without TLS, compression or a check of origins.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            advertise: None,
            tls: None,
            maps_certificates: true,
            credentials: None,
            no_auth_user: None,
            user_cookie: None,
            password_cookie: None,
            token_cookie: None,
            same_origin: false,
            allowed_origins: Vec::new(),
            compression: false,
            headers: Vec::new(),
            handshake_timeout: Duration::from_secs(5),
            login_deadline: None,
            ping_interval: None,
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
