//! Who a client is, and what it may publish and receive.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use headwater_core::account::permissions::Permissions;
use headwater_core::account::responses::Responses;
use headwater_core::ids::Account;
use parking_lot::Mutex;

use super::{Conn, ConnHandle};
use crate::credentials::{Identity, Login};
use crate::state::router::Router;
use crate::state::subscription::Subscription;

/// Empty until the client has logged in, and on a node without an auth file.
#[derive(Default)]
pub(crate) struct Access {
    /// The account's router, and the login, which is checked again when the auth file changes.
    joined: OnceLock<Box<(Router, Login)>>,
    /// No other lock is taken while this one is held.
    authorization: Mutex<Authorization>,
    /// The user has `allow_responses`.
    is_responder: AtomicBool,
    /// The client's credentials are no longer valid, so its input is ignored while its last output is written.
    is_revoked: AtomicBool,
}

#[derive(Default)]
struct Authorization {
    identity: Option<Arc<Identity>>,
    responses: Option<Box<Responses>>,
}

impl Conn {
    /// The router of the client's account.
    pub(crate) fn router(&self) -> &Router {
        self.access.joined.get().map_or(&self.global, |joined| &joined.0)
    }

    /// `None` while a client that must log in has not.
    pub(crate) fn account(&self) -> Option<&Account> {
        (self.is_logged_in() || self.port().credentials.is_none()).then(|| &self.router().inner.account)
    }

    pub(crate) fn is_logged_in(&self) -> bool {
        self.access.joined.get().is_some()
    }

    pub(crate) fn revoke(&self) {
        self.access.is_revoked.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.access.is_revoked.load(Ordering::Relaxed)
    }

    pub(crate) fn login(&self) -> Option<Login> {
        self.access.joined.get().map(|joined| joined.1.clone())
    }

    pub(crate) fn join(&self, router: Router, login: Login, identity: Arc<Identity>) {
        self.set_identity(identity);
        self.out.count_for(&router.inner.output);
        assert!(self.access.joined.set(Box::new((router, login))).is_ok(), "a client logs in once");
    }

    pub(crate) fn set_identity(&self, identity: Arc<Identity>) {
        let is_responder = identity.permissions.as_ref().is_some_and(|permissions| permissions.responses.is_some());
        let mut authorization = self.access.authorization.lock();
        authorization.responses = authorization.responses.take().filter(|_| is_responder);
        authorization.identity = Some(identity);
        self.access.is_responder.store(is_responder, Ordering::Relaxed);
    }

    /// `None` if the client may do everything.
    pub(crate) fn permissions(&self) -> Option<Arc<Permissions>> {
        self.access.joined.get()?;
        self.access.authorization.lock().identity.as_ref()?.permissions.clone()
    }

    /// Lets a responder answer a request that is being delivered to it.
    pub(super) fn grant_response(&self, reply: &[u8]) {
        if !self.access.is_responder.load(Ordering::Relaxed) {
            return;
        }
        let Authorization { identity, responses } = &mut *self.access.authorization.lock();
        if let Some(permissions) = identity.as_ref().and_then(|identity| identity.permissions.as_ref())
            && let Some(limit) = permissions.grant_for(reply)
        {
            responses.get_or_insert_default().grant(reply, limit, self.age_ms());
        }
    }

    /// Whether a publish answers a request that was delivered to this client. That uses up one response.
    pub(crate) fn take_response(&self, subject: &[u8]) -> bool {
        self.access.authorization.lock().responses.as_mut().is_some_and(|granted| granted.take(subject, self.age_ms()))
    }

    pub(crate) fn user(&self) -> String {
        self.access.authorization.lock().identity.as_ref().map(|identity| identity.user.clone()).unwrap_or_default()
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl ConnHandle {
    /// `None` on a node without an auth file.
    pub fn identity(&self) -> Option<Arc<Identity>> {
        self.0.access.authorization.lock().identity.clone()
    }

    /// The user's name or public nkey. Empty for a token, and on a node without an auth file.
    pub fn user(&self) -> String {
        self.0.user()
    }
}

impl Subscription<Conn> {
    /// Whether its user may receive a message that is sent `to` a subject which it matches. A consumer's delivery has
    /// another `subject` of its own.
    pub(crate) fn admits(&self, to: &[u8], subject: &[u8]) -> bool {
        let queue = self.queue.as_deref();
        !self.is_filtered.load(Ordering::Relaxed)
            || self.conn.permissions().is_none_or(|permissions| {
                permissions.subscribe.allows(to, queue)
                    && (to == subject || !permissions.subscribe.denies(subject, queue))
            })
    }
}
