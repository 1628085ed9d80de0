//! The routers of all accounts, and which of them a client joins.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use headwater_core::ids::Account;
use headwater_protocol::wire_error::WireError;
use headwater_transport::NodeId;

use super::Broker;
use crate::credentials::{Identity, Login};
use crate::state::conn::ConnHandle;
use crate::state::router::Router;

/// The routers besides the global one. The lock is taken before any interest lock.
#[derive(Default)]
pub(crate) struct Accounts {
    pub(crate) routers: BTreeMap<Account, Router>,
    /// The peers that a new router must sync with.
    pub(crate) peers_up: BTreeSet<NodeId>,
}

impl Broker {
    /// The router of an account. Looking up the global account takes no lock.
    pub fn router(&self, account: &Account) -> Cow<'_, Router> {
        if *account == Account::GLOBAL {
            return Cow::Borrowed(&self.global);
        }
        Cow::Owned(self.existing_router(account).unwrap_or_else(|| {
            let Accounts { routers, peers_up } = &mut *self.accounts.write();
            let new = || {
                let router = Router::new(account.clone(), Arc::clone(&self.inner));
                peers_up.iter().for_each(|node| router.inner.peer_up(*node));
                router
            };
            routers.entry(account.clone()).or_insert_with(new).clone()
        }))
    }

    /// The router of an account other than the global one, if any node has used that account.
    pub fn existing_router(&self, account: &Account) -> Option<Router> {
        self.accounts.read().routers.get(account).cloned()
    }

    /// The global router, and then the others by name.
    pub(crate) fn routers(&self) -> Vec<Router> {
        std::iter::once(&self.global).chain(self.accounts.read().routers.values()).cloned().collect()
    }

    /// Gives a client its identity. Fails if its account has reached `max_connections`.
    pub(crate) fn log_in(&self, conn: &ConnHandle, login: Login, identity: Arc<Identity>) -> Result<(), WireError> {
        let router = self.router(&identity.account).into_owned();
        let local_max =
            identity.limits.max_connections.map_or(u64::MAX, |max| max.saturating_sub(router.remote_connections()));
        let counted = router.inner.connections.try_update(Relaxed, Relaxed, |now| (now < local_max).then_some(now + 1));
        counted.map_err(|_| WireError::AccountConnectionsExceeded)?;
        self.note_connections(&identity);
        conn.0.join(router, login, identity);
        Ok(())
    }

    pub(crate) fn log_out(&self, conn: &ConnHandle) {
        let Some(identity) = conn.identity() else { return };
        conn.0.router().inner.connections.fetch_sub(1, Relaxed);
        self.note_connections(&identity);
    }

    fn note_connections(&self, identity: &Identity) {
        if identity.limits.max_connections.is_some() {
            let (changed, wake) = &self.inner.limited_connections;
            changed.lock().insert(identity.account.clone());
            wake.notify_one();
        }
    }

    /// Waits until clients of accounts with `max_connections` log in or leave, and returns those accounts. Only one
    /// task may wait.
    pub async fn limited_connections_changed(&self) -> BTreeSet<Account> {
        let (changed, wake) = &self.inner.limited_connections;
        wake.notified().await;
        std::mem::take(&mut changed.lock())
    }
}

impl Router {
    /// The account's clients that are logged in on this node.
    pub fn connections(&self) -> u64 {
        self.inner.connections.load(Relaxed)
    }

    /// Records the account's clients on other nodes, which count against its limit.
    pub fn set_remote_connections(&self, count: u64) {
        self.inner.remote_connections.store(count, Relaxed);
    }

    fn remote_connections(&self) -> u64 {
        self.inner.remote_connections.load(Relaxed)
    }
}
