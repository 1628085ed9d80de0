//! What all accounts and connections of a broker share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use headwater_core::ids::Account;
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;
use headwater_host::watched_files::Watched;
use headwater_protocol::info::Info;
use headwater_transport::Transport;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::closed::Closed;
use super::conn::Conn;
use super::handlers::{JetStream, SystemRequests};
use super::labels::Labels;
use super::port::Port;
use crate::emitted::Emitted;
use crate::memory::Memory;
use crate::settings::WebSocketSettings;
use crate::tls::{ClientTls, Handshake};

pub(crate) struct Node {
    pub(crate) memory: Arc<Memory>,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) evicting: AtomicBool,
    /// Since the last eviction, a receiver that keeps up has had to wait for the output of others.
    pub(crate) is_output_wanted: AtomicBool,
    pub(crate) standard: Port,
    /// A copy of the standard port if there is no WebSocket port.
    pub(crate) websocket: Port,
    pub(crate) websocket_settings: Option<Arc<WebSocketSettings>>,
    /// The cluster's WebSocket addresses. Locked after `info`.
    pub(crate) websocket_urls: Mutex<Vec<String>>,
    /// No new clients are accepted.
    pub(crate) ports_closed: CancellationToken,
    /// The clients have been told that this node will leave.
    pub(crate) is_lame_duck: AtomicBool,
    /// This node's addresses, which INFO omits in lame duck mode.
    pub(crate) own_urls: OnceLock<Vec<String>>,
    /// Signals that a client has been dismissed.
    pub(crate) dismissed: tokio::sync::Notify,
    /// The JetStream domain that clients may name.
    pub(crate) domain: Option<String>,
    pub(crate) tls: Option<Watched<ClientTls>>,
    pub(crate) handshake: Handshake,
    /// The INFO template. Each connection's own fields are filled in when it is sent.
    pub(crate) info: Mutex<Info>,
    pub(crate) labels: OnceLock<Labels>,
    pub(crate) jetstream: OnceLock<Arc<dyn JetStream>>,
    pub(crate) system: OnceLock<Box<dyn SystemRequests>>,
    pub(crate) transport: OnceLock<Transport>,
    /// The accounts with `max_connections` whose count has changed, and the signal for the task that waits for them.
    pub(crate) limited_connections: (Mutex<BTreeSet<Account>>, tokio::sync::Notify),
    pub(crate) conns: Mutex<BTreeMap<u64, Arc<Conn>>>,
    pub(crate) last_conn: AtomicU64,
    pub(crate) random: AtomicU64,
    pub(crate) last_event: AtomicU64,
    pub(crate) closed: Closed,
    pub(crate) emitted: Emitted,
}

impl Node {
    pub(crate) fn all_conns(&self) -> Vec<Arc<Conn>> {
        self.conns.lock().values().cloned().collect()
    }

    /// A reload may have given the name to a tenant, which must not be taken for the system account.
    fn system_alias(&self) -> Option<&str> {
        let alias = self.labels.get()?.system_account.as_deref()?;
        let is_taken = self.standard.credentials.as_ref().is_some_and(|file| file.now().accounts().contains_key(alias));
        (!is_taken).then_some(alias)
    }

    pub(crate) fn account_name<'a>(&'a self, account: &'a str) -> &'a str {
        if account == SYSTEM_ACCOUNT { self.system_alias().unwrap_or(account) } else { account }
    }

    pub(crate) fn account_named(&self, name: &str) -> Account {
        Account::new(if self.system_alias() == Some(name) { SYSTEM_ACCOUNT } else { name })
    }

    /// A number below `bound`, well enough spread to share work among queue members.
    pub(crate) fn random(&self, bound: usize) -> usize {
        // splitmix64: a counter, scrambled.
        let mut z = self.random.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % (bound.max(1) as u64)) as usize
    }
}
