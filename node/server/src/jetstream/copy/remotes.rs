//! The node's connections to other clusters: one for each remote in use, on a thread of their own.

use std::collections::BTreeMap;
use std::sync::Arc;

use headwater_core::ids::Account;
use headwater_host::watched_files::Watched;
use headwater_protocol::api::error::{self, ApiError};
use headwater_remote::{Connection, Endpoint, RemotesFile};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};

use crate::config::NodeConfig;

pub(crate) struct Remotes {
    file: Option<Watched<RemotesFile>>,
    client_name: String,
    connections: Mutex<BTreeMap<(Account, String), Arc<Connection>>>,
    runtime: Mutex<Option<Handle>>,
}

impl Remotes {
    pub(crate) fn new(config: &NodeConfig) -> Arc<Self> {
        Arc::new(Self {
            file: config.remotes.clone(),
            client_name: format!("headwater node {}", config.name),
            connections: Mutex::default(),
            runtime: Mutex::default(),
        })
    }

    /// Another account's remote gets the same error as one that does not exist.
    pub(crate) fn endpoint(&self, account: &Account, name: &str) -> Result<Endpoint, ApiError> {
        self.file.as_ref().and_then(|file| file.now().get(account.as_str(), name).cloned()).ok_or_else(|| {
            error::stream_invalid_config(format_args!(
                "external.api \"$JS.{name}.API\" names no remote of this account in --remotes-file"
            ))
        })
    }

    /// The connection for the remote's current settings. Use it only on [`Self::runtime`].
    pub(super) fn connection(&self, account: &Account, name: &str) -> Result<Arc<Connection>, ApiError> {
        let mut connections = self.connections.lock();
        let endpoint = self.endpoint(account, name)?;
        let open = || Connection::new(endpoint.clone(), self.client_name.clone());
        let connection = connections.entry((account.clone(), name.to_owned())).or_insert_with(open);
        if *connection.endpoint() != endpoint {
            *connection = open();
        }
        Ok(Arc::clone(connection))
    }

    /// Starts the thread on first use. It ends with the process.
    pub(super) fn runtime(self: &Arc<Self>) -> std::io::Result<Handle> {
        let mut started = self.runtime.lock();
        if let Some(handle) = &*started {
            return Ok(handle.clone());
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        // Dropping a runtime in a task panics, which would happen if the thread could not start.
        let (runtime, this) = (std::mem::ManuallyDrop::new(runtime), Arc::clone(self));
        let handle = Handle::from(runtime.handle().clone());
        std::thread::Builder::new()
            .name("remotes".to_owned())
            .spawn(move || runtime.block_on(this.close_outdated()))?;
        Ok(started.insert(handle).clone())
    }

    async fn close_outdated(&self) {
        let Some(mut changes) = self.file.as_ref().map(Watched::subscribe) else { return };
        while changes.changed().await.is_ok() {
            let is_current = |(account, name): &(Account, String), connection: &mut Arc<Connection>| {
                self.endpoint(account, name).as_ref() == Ok(connection.endpoint())
            };
            self.connections.lock().retain(is_current);
        }
    }
}
