//! Applies a changed auth file to the clients that are connected.

use std::collections::HashMap;
use std::sync::Arc;

use headwater_core::ids::Account;
use headwater_host::watched_files::Watched;
use headwater_protocol::wire_error::WireError;

use crate::credentials::{Credentials, Identity, Login};
use crate::{Broker, ConnHandle};

impl Broker {
    /// Follows every change of the file. Never returns.
    pub async fn follow_credentials(&self, credentials: &Watched<Credentials>) {
        let (mut changes, mut before) = (credentials.subscribe(), credentials.now());
        while changes.changed().await.is_ok() {
            let now = Arc::clone(&changes.borrow_and_update());
            now.inherit_checks(&before);
            before = Arc::clone(&now);
            // Each distinct login is checked once, however many clients use it, because a bcrypt check is slow.
            let mut checked = HashMap::<Login, Option<Arc<Identity>>>::new();
            let mut kept = HashMap::<Account, u64>::new();
            let mut conns = self.inner.all_conns();
            conns.sort_unstable_by_key(|conn| conn.id);
            for conn in conns {
                tokio::task::consume_budget().await;
                let Some(login) = conn.login().filter(|_| !conn.port().has_own_credentials) else { continue };
                let identity = match checked.get(&login) {
                    Some(identity) => identity.clone(),
                    None => now.admit(&login).await,
                };
                // The client may have logged in under a newer file.
                if changes.has_changed().unwrap_or(true) {
                    break;
                }
                checked.insert(login, identity.clone());
                reauthorize(&ConnHandle(conn), identity, &mut kept).await;
            }
        }
    }
}

/// `identity` is what the client's login grants under the new file. `kept` counts the older connections of each
/// account.
async fn reauthorize(conn: &ConnHandle, identity: Option<Arc<Identity>>, kept: &mut HashMap<Account, u64>) {
    let Some(identity) = identity.filter(|identity| identity.account == *conn.account()) else {
        tracing::info!(client = conn.id(), user = conn.user(), "client closed: its credentials or its account changed");
        return close(conn, &WireError::AuthorizationViolation);
    };
    let kept = kept.entry(identity.account.clone()).or_default();
    if identity.limits.max_connections.is_some_and(|max| *kept >= max) {
        tracing::info!(
            client = conn.id(),
            user = conn.user(),
            "client closed: its account's max_connections was lowered"
        );
        return close(conn, &WireError::AccountConnectionsExceeded);
    }
    *kept += 1;
    let has_changed = conn.identity().is_none_or(|old| old.listed != identity.listed);
    conn.0.set_identity(identity);
    if has_changed {
        conn.0.router().review_subscriptions(conn).await;
    }
}

fn close(conn: &ConnHandle, why: &WireError) {
    conn.send_error(why);
    conn.0.revoke();
    conn.finish();
}
