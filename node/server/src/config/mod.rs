//! Configuration of one node: flags, environment and file become one validated [`NodeConfig`].

mod admin_tokens;
mod args;
mod file;
mod floor;
mod http;
mod memory;
pub mod nats;
mod peer_tls;
mod remotes;
pub(crate) mod revocations;
mod routes;
pub(crate) mod secrets_backup;
mod spread;
mod store_limit;
#[cfg(test)]
mod tests;
mod validate;
pub(crate) mod warnings;
mod websocket;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use headwater_admin::floor::Floor;
use headwater_broker::client::credentials::Credentials;
use headwater_broker::client::tls::{ClientTls, Handshake};
use headwater_core::format_level::FormatLevel;
use headwater_core::memory::MemoryBudget;
use headwater_host::watched_files::Watched;
use headwater_transport::ClusterSecret;

pub(crate) use headwater_broker::WebSocketSettings;

pub(crate) use self::admin_tokens::AdminTokens;
pub use self::args::NodeArgs;
pub use self::file::{expand_home, load};
pub(crate) use self::http::HttpSettings;
pub(crate) use self::peer_tls::PeerTlsSettings;
pub(crate) use self::routes::Routes;
use self::spread::SpreadSettings;
pub(crate) use self::store_limit::StoreLimit;
pub use self::validate::are_transient;

/// One seed: a name and where to dial it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) name: String,
    pub(crate) addr: String,
}

/// The validated settings of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub(crate) name: String,
    pub(crate) listen: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) cluster_listen: SocketAddr,
    /// Empty for a cluster of one.
    pub(crate) peers: Vec<Peer>,
    pub(crate) store_dir: PathBuf,
    /// `None` if the WAL is in the store.
    pub(crate) wal_dir: Option<PathBuf>,
    pub(crate) existing_wal: headwater_storage::wal_volume::ExistingWal,
    pub(crate) client_advertise: String,
    pub(crate) cluster_advertise: String,
    /// The tokens for mutating admin requests.
    pub(crate) admin_tokens: Option<Watched<AdminTokens>>,
    /// The secrets that authenticate other nodes.
    pub(crate) cluster_secret: Option<Watched<ClusterSecret>>,
    /// The logins of clients.
    pub(crate) credentials: Option<Watched<Credentials>>,
    /// The certificate for client connections. Without it they use no TLS.
    pub(crate) tls: Option<Watched<ClientTls>>,
    pub(crate) handshake: Handshake,
    pub(crate) websocket: Option<WebSocketSettings>,
    /// The certificate of the WebSocket port, unless that shares `tls` or has none.
    pub(crate) websocket_tls: Option<Watched<ClientTls>>,
    pub(crate) admin_port: HttpSettings,
    pub(crate) peer_tls: Option<PeerTlsSettings>,
    pub(crate) remotes: Option<Watched<headwater_remote::RemotesFile>>,
    pub(crate) secrets_backup: Option<PathBuf>,
    pub(crate) max_payload: usize,
    /// Bytes; `None` is the default of [`headwater_core::space`].
    pub(crate) min_free_space: Option<u64>,
    /// Bytes of messages in file-backed replicas.
    pub(crate) max_store_size: StoreLimit,
    /// Bytes per second; 0 disables scrubbing.
    pub(crate) scrub_rate: u64,
    pub(crate) scrub_every: Duration,
    /// Bytes per second; 0 means no limit.
    pub(crate) snapshot_rate: u64,
    /// The default for new streams with storage type `memory`.
    pub(crate) keeps_memory_streams_in_memory: bool,
    pub(crate) floor: Floor,
    pub(crate) max_round_trip_ms: u64,
    pub(crate) threads: usize,
    pub(crate) format_level: FormatLevel,
    pub(crate) spread: SpreadSettings,
    /// Bytes; `None` follows the cgroup.
    pub(crate) memory_limit: Option<u64>,
    pub(crate) budget: Arc<MemoryBudget>,
    pub(crate) nats: nats::NatsSettings,
}

impl NodeConfig {
    pub(crate) fn is_clustered(&self) -> bool {
        !self.peers.is_empty() || self.nats.routes.is_some()
    }

    /// The cluster's name, as clients see it.
    pub(crate) fn cluster_name(&self) -> &str {
        self.nats.cluster_name.as_deref().unwrap_or("headwater")
    }

    /// The nodes of `--peers`, or those of the routes.
    pub(crate) fn seeds(&self) -> Vec<Peer> {
        let routes = self.nats.routes.iter().flat_map(|routes| routes.targets());
        routes.map(|(name, addr)| Peer { name, addr }).chain(self.peers.iter().cloned()).collect()
    }
}
