//! A client connection as the rest of the node sees it.

mod access;
mod activity;

use std::any::Any;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use headwater_core::ids::Account;
use headwater_protocol::connect::ConnectOptions;
use headwater_protocol::encode::{self, Address};
use headwater_protocol::wire_error::WireError;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::outbox::{LINE_BYTES, OutState, Outbox, Pushed, Taken};
use super::subscription::Subscription;
use super::{Inbound, Router};
use crate::memory::Admission;

const HEADERS: u8 = 1;
const NO_RESPONDERS: u8 = 2;
const ECHO: u8 = 4;
const ASYNC_INFO: u8 = 8;
/// The first PING was answered, so the client has finished connecting and accepts INFO at any time.
const GREETED: u8 = 16;

pub(crate) const SLOW_PENDING: &str = "Slow Consumer (Pending Bytes)";
pub(crate) const AUTHENTICATION_FAILURE: &str = "Authentication Failure";
const SLOW_WRITE: &str = "Slow Consumer (Write Deadline)";

/// Shared state of one client connection.
pub(super) struct Conn {
    pub(super) id: u64,
    pub(super) remote: Option<SocketAddr>,
    pub(super) started: Instant,
    /// `started` on the wall clock.
    pub(super) started_ns: u64,
    /// No other lock is taken while this one is held.
    pub(super) activity: Mutex<activity::Activity>,
    pub(super) total_subscriptions: AtomicU64,
    pub(super) out: Outbox,
    flags: AtomicU8,
    pub(super) client: Mutex<ClientNames>,
    access: access::Access,
    pub(super) subscriptions: AtomicUsize,
    pub(super) admission: Admission,
    pub(super) in_messages: AtomicU64,
    pub(super) in_bytes: AtomicU64,
    /// Cancelled when the connection must end now.
    pub(super) stop: CancellationToken,
    /// See [`Conn::router`].
    global: Router,
}

/// Subscriptions point back here, so only the id is printed.
impl fmt::Debug for Conn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Conn").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The name, language and version from the client's CONNECT.
#[derive(Debug, Default, Clone)]
pub(super) struct ClientNames {
    pub(super) name: String,
    pub(super) lang: String,
    pub(super) version: String,
}

impl Conn {
    pub(super) fn new(
        id: u64,
        remote: Option<SocketAddr>,
        admission: Admission,
        stop: CancellationToken,
        global: Router,
    ) -> Conn {
        Conn {
            id,
            remote,
            started: Instant::now(),
            started_ns: headwater_host::clock::now().get(),
            activity: Mutex::default(),
            total_subscriptions: AtomicU64::new(0),
            out: Outbox::new(global.inner.node.limits.pending_bytes_max, &global.inner.node.memory),
            flags: AtomicU8::new(ECHO),
            client: Mutex::default(),
            access: access::Access::default(),
            subscriptions: AtomicUsize::new(0),
            admission,
            in_messages: AtomicU64::new(0),
            in_bytes: AtomicU64::new(0),
            stop,
            global,
        }
    }

    fn has(&self, flag: u8) -> bool {
        self.flags.load(Ordering::Relaxed) & flag != 0
    }

    pub(super) fn echoes(&self) -> bool {
        self.has(ECHO)
    }

    pub(super) fn accepts_info(&self) -> bool {
        self.has(ASYNC_INFO) && self.has(GREETED)
    }

    /// Queues one message for `to`, a subscription of this connection. Returns the bytes pending, or `None` if the
    /// connection is closing.
    pub(super) fn deliver(&self, to: &Subscription, msg: &Inbound<'_>) -> Option<usize> {
        let mut state = self.out.lock();
        self.deliver_locked(&mut state, to, msg)
    }

    pub(super) fn deliver_locked(&self, state: &mut OutState, to: &Subscription, msg: &Inbound<'_>) -> Option<usize> {
        let address = Address { subject: msg.subject, sid: &to.key.sid, reply: msg.reply };
        if let Some(reply) = msg.reply {
            self.grant_response(reply);
        }
        let headers = self.has(HEADERS);
        let size = LINE_BYTES + to.key.sid.len() + msg.size();
        let pushed = self
            .out
            .push_locked(state, size, |bytes| encode::deliver(bytes, address, msg.headers, msg.payload, headers));
        let waiting = self.after_push(pushed)?;
        state.messages += 1;
        let headers_bytes = if headers { msg.headers.len() } else { 0 };
        state.message_bytes += (headers_bytes + msg.payload.len()) as u64;
        Some(waiting)
    }

    fn after_push(&self, pushed: Pushed) -> Option<usize> {
        match pushed {
            Pushed::Waiting(waiting) => Some(waiting),
            Pushed::NodeFull(waiting) => {
                self.global.inner.node.schedule_eviction();
                Some(waiting)
            }
            Pushed::Closed => None,
            Pushed::Overflow => {
                self.slow(SLOW_PENDING);
                None
            }
        }
    }

    /// Ends a connection that does not read its messages fast enough.
    pub(super) fn slow(&self, why: &'static str) {
        self.router().inner.retired.slow_consumers.fetch_add(1, Ordering::Relaxed);
        self.closing(why);
        tracing::info!(client = self.id, why, "slow consumer closed");
        self.stop.cancel();
    }
}

/// Handle to a client connection; clones share it.
#[derive(Debug, Clone)]
pub struct ConnHandle(pub(super) Arc<Conn>);

impl ConnHandle {
    /// Unique on this node until it restarts.
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// The account that the client belongs to.
    pub fn account(&self) -> &Account {
        &self.0.router().inner.account
    }

    /// Where the client connected from.
    pub fn remote(&self) -> Option<SocketAddr> {
        self.0.remote
    }

    /// Whether the client asked for a 503 status when a request has no responders.
    pub fn wants_no_responders(&self) -> bool {
        self.0.has(NO_RESPONDERS)
    }

    /// Writes a message to this connection's own subscription that matches `reply`. False when that subscription is not
    /// the only subscriber to `reply`; the caller must then use [`super::Router::publish`].
    pub fn reply_direct(&self, reply: &[u8], headers: &[u8], payload: &[u8]) -> bool {
        self.deliver_direct(reply, &Inbound { subject: reply, reply: None, headers, payload })
    }

    /// The connection as an opaque token, for crates that do not depend on the broker. Does not allocate.
    pub fn erase(&self) -> Arc<dyn Any + Send + Sync> {
        Arc::<Conn>::clone(&self.0)
    }

    /// As [`ConnHandle::reply_direct`], for a token from [`ConnHandle::erase`].
    pub fn reply_erased(conn: &(dyn Any + Send + Sync), reply: &[u8], headers: &[u8], payload: &[u8]) -> bool {
        let msg = Inbound { subject: reply, reply: None, headers, payload };
        conn.downcast_ref().is_some_and(|conn| Batch { conn, state: None }.deliver(reply, &msg))
    }

    /// As [`ConnHandle::reply_direct`], for a message whose subject differs from the inbox `to` that it is sent to.
    pub(crate) fn deliver_direct(&self, to: &[u8], msg: &Inbound<'_>) -> bool {
        self.batch().deliver(to, msg)
    }

    /// Locks the output for several messages in a row. No other broker method may be called while the batch is held.
    pub(crate) fn batch(&self) -> Batch<'_> {
        Batch { conn: &self.0, state: Some(self.0.out.lock()) }
    }

    pub(crate) fn set_options(&self, options: &ConnectOptions) {
        let mut flags = self.0.flags.load(Ordering::Relaxed) & GREETED;
        for (flag, set) in [
            (HEADERS, options.headers),
            (NO_RESPONDERS, options.no_responders),
            (ECHO, options.echo),
            (ASYNC_INFO, options.takes_async_info()),
        ] {
            flags |= if set { flag } else { 0 };
        }
        self.0.flags.store(flags, Ordering::Relaxed);
        *self.0.client.lock() =
            ClientNames { name: options.name.clone(), lang: options.lang.clone(), version: options.version.clone() };
    }

    /// Records that a PING was answered. Returns true if it was the first and the client accepts asynchronous INFO.
    pub(crate) fn greet(&self) -> bool {
        let before = self.0.flags.fetch_or(GREETED, Ordering::Relaxed);
        before & GREETED == 0 && before & ASYNC_INFO != 0
    }

    pub(crate) fn send_control(&self, write: impl FnOnce(&mut Vec<u8>)) {
        self.0.after_push(self.0.out.push_control(write));
    }

    /// Sends an `-ERR`. The caller must close the connection if [`WireError::closes`] is true.
    pub(crate) fn send_error(&self, error: &WireError) {
        if error.closes() {
            self.closing(activity::close_reason(error));
        }
        self.send_control(|bytes| encode::err(bytes, error));
    }

    /// Closes the connection after its pending output is written.
    pub(crate) fn finish(&self) {
        self.0.out.finish();
    }

    /// Closes now.
    pub(crate) fn close(&self) {
        self.0.stop.cancel();
    }

    pub(crate) fn close_slow(&self) {
        self.0.slow(SLOW_WRITE);
    }

    pub(crate) fn stopped(&self) -> &CancellationToken {
        &self.0.stop
    }

    pub(crate) fn count_in(&self, messages: u64, bytes: u64) {
        self.0.in_messages.fetch_add(messages, Ordering::Relaxed);
        self.0.in_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn take_output(&self, batch: &mut Vec<u8>) -> Taken {
        self.0.out.take(batch)
    }

    pub(crate) fn output_written(&self, bytes: usize) {
        self.0.note_write(self.0.out.written(bytes));
    }

    pub(crate) async fn output_woken(&self) {
        self.0.out.woken().await;
    }

    /// Returns once the client has read enough of its pending output for publishers to continue.
    pub(crate) async fn until_drained(&self) {
        self.0.out.until_drained().await;
    }
}

/// The output of one connection, locked for several messages in a row.
pub(crate) struct Batch<'a> {
    conn: &'a Conn,
    state: Option<parking_lot::MutexGuard<'a, OutState>>,
}

impl Batch<'_> {
    /// As [`ConnHandle::deliver_direct`].
    pub(crate) fn deliver(&mut self, to: &[u8], msg: &Inbound<'_>) -> bool {
        let broker = &self.conn.router().inner;
        let state = self.state.get_or_insert_with(|| self.conn.out.lock());
        // Under the output lock, so that nothing is written after the PONG that follows an UNSUB.
        let generation = broker.generation.load(Ordering::Acquire);
        if let Some(subscription) = state.replies.get(to, generation).cloned() {
            return subscription.claim().is_some() && self.conn.deliver_locked(state, &subscription, msg).is_some();
        }
        // The interest lock comes before the output lock everywhere.
        self.state = None;
        let Some(found) = broker.sole_subscriber(self.conn, to) else { return false };
        let state = self.state.get_or_insert_with(|| self.conn.out.lock());
        if broker.generation.load(Ordering::Acquire) != found.generation {
            return false;
        }
        if let Some(parent) = found.parent.filter(|_| !state.is_finished()) {
            state.replies.put(parent, found.generation, Arc::clone(&found.subscription));
        }
        let Some(last) = found.subscription.claim() else { return false };
        let delivered = self.conn.deliver_locked(state, &found.subscription, msg).is_some();
        if last {
            self.state = None;
            broker.unsubscribe(&found.subscription);
        }
        delivered
    }
}
