//! Applies a changed auth file to the clients that are connected.

use std::collections::HashMap;
use std::sync::Arc;

use headwater_host::watched_files::Watched;
use headwater_protocol::wire_error::WireError;

use super::credentials::{Credentials, Identity, Login};
use crate::{Broker, ConnHandle};

impl Broker {
    /// Follows every change of the file. Never returns.
    pub async fn follow_credentials(&self, credentials: &Watched<Credentials>) {
        let (mut changes, mut before) = (credentials.subscribe(), credentials.now());
        while changes.changed().await.is_ok() {
            let now = Arc::clone(&changes.borrow_and_update());
            now.inherit_checks(&before);
            before = Arc::clone(&now);
            // A wrong password is checked once, however many clients have it: against a hash that takes a while.
            let mut judged = HashMap::<Login, Option<Arc<Identity>>>::new();
            for conn in self.inner.all_conns() {
                tokio::task::consume_budget().await;
                let Some(login) = conn.login() else { continue };
                let identity = match judged.get(&login) {
                    Some(identity) => identity.clone(),
                    None => now.admit(&login).await,
                };
                // The client may have logged in under a newer file.
                if changes.has_changed().unwrap_or(true) {
                    break;
                }
                judged.insert(login, identity.clone());
                reauthorize(&ConnHandle(conn), identity).await;
            }
        }
    }
}

/// `identity` is what the client's login stands for now.
async fn reauthorize(conn: &ConnHandle, identity: Option<Arc<Identity>>) {
    let Some(identity) = identity.filter(|identity| identity.account == *conn.account()) else {
        tracing::info!(client = conn.id(), user = conn.user(), "client closed: its credentials or its account changed");
        conn.send_error(&WireError::AuthorizationViolation);
        conn.0.revoke();
        return conn.finish();
    };
    let has_changed = conn.identity().is_none_or(|old| old.listed != identity.listed);
    conn.0.set_identity(identity);
    if has_changed {
        conn.0.router().review_subscriptions(conn).await;
    }
}
