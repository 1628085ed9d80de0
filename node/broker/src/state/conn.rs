//! A client connection as the rest of the node sees it.

mod access;
mod activity;
mod close_reason;
mod dismissal;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use headwater_core::ids::Account;
use headwater_core::memory::Destination;
use headwater_protocol::connect::ConnectOptions;
use headwater_protocol::encode::{self, Address};
use headwater_protocol::wire_error::WireError;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub(crate) use self::close_reason::CloseReason;
use super::closed::ClientNames;
use super::port::Port;
use super::router::Router;
use super::subscription::Subscription;
use crate::memory::Admission;
use crate::message::Inbound;
use crate::observed::OnBlocked;
use crate::outbox::{Chunk, LINE_BYTES, OutState, Outbox, Pushed, Taken};
use crate::payloads::SHARED_BYTES_MIN;

const HEADERS: u8 = 1;
const NO_RESPONDERS: u8 = 2;
const ECHO: u8 = 4;
const ASYNC_INFO: u8 = 8;
/// The first PING was answered, so the client has finished connecting and accepts INFO at any time.
const GREETED: u8 = 16;

/// Shared state of one client connection.
#[derive(derive_more::Debug)]
// Subscriptions point back here, so only the id is printed.
#[debug("Conn {{ id: {id:?}, .. }}")]
pub(crate) struct Conn {
    pub(crate) id: u64,
    pub(crate) is_websocket: bool,
    pub(crate) remote: Option<SocketAddr>,
    pub(crate) started: Instant,
    /// `started` on the wall clock.
    pub(crate) started_ns: u64,
    /// No other lock is taken while this one is held.
    pub(crate) activity: Mutex<activity::Activity>,
    pub(crate) total_subscriptions: AtomicU64,
    pub(crate) out: Outbox<Arc<Subscription<Conn>>>,
    /// Counts what is reserved for messages that are not in `out` yet.
    pub(crate) destination: Arc<Destination>,
    /// It is among its account's [`lagging`](super::router::Routes::lagging) connections.
    pub(crate) is_listed_as_lagging: AtomicBool,
    flags: AtomicU8,
    pub(crate) client: Mutex<ClientNames>,
    access: access::Access,
    pub(crate) subscriptions: AtomicUsize,
    pub(crate) admission: Admission,
    pub(crate) in_messages: AtomicU64,
    pub(crate) in_bytes: AtomicU64,
    /// Cancelled when the connection must end now.
    pub(crate) stop: CancellationToken,
    /// See [`Conn::router`].
    global: Router,
}

impl Conn {
    pub(crate) fn new(
        id: u64,
        is_websocket: bool,
        remote: Option<SocketAddr>,
        admission: Admission,
        stop: CancellationToken,
        global: Router,
    ) -> Conn {
        let out = Outbox::new(global.inner.node.standard.limits.pending_bytes_max, &global.inner.node.memory);
        out.count_for(&global.inner.output);
        Conn {
            id,
            is_websocket,
            remote,
            started: Instant::now(),
            started_ns: headwater_host::clock::now().get(),
            activity: Mutex::default(),
            total_subscriptions: AtomicU64::new(0),
            out,
            destination: Arc::default(),
            is_listed_as_lagging: AtomicBool::new(false),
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

    pub(crate) fn port(&self) -> &Port {
        let node = &self.global.inner.node;
        if self.is_websocket { &node.websocket } else { &node.standard }
    }

    /// nats-server's name for how the client has connected.
    pub(crate) fn client_type(&self) -> &'static str {
        if self.is_websocket { "websocket" } else { "nats" }
    }

    fn has(&self, flag: u8) -> bool {
        self.flags.load(Ordering::Relaxed) & flag != 0
    }

    pub(crate) fn echoes(&self) -> bool {
        self.has(ECHO)
    }

    pub(crate) fn accepts_info(&self) -> bool {
        self.has(ASYNC_INFO) && self.has(GREETED)
    }

    /// Queues one message for `to`, a subscription of this connection. Returns the bytes pending, or `None` if the
    /// connection is closing.
    pub(crate) fn deliver(&self, to: &Subscription<Conn>, msg: &Inbound<'_>) -> Option<usize> {
        let mut state = self.out.lock();
        self.deliver_locked(&mut state, to, msg)
    }

    pub(crate) fn deliver_locked(
        &self,
        state: &mut OutState<Arc<Subscription<Conn>>>,
        to: &Subscription<Conn>,
        msg: &Inbound<'_>,
    ) -> Option<usize> {
        let address = Address { subject: msg.subject, sid: &to.key.sid, reply: msg.reply };
        if let Some(reply) = msg.reply {
            self.grant_response(reply);
        }
        let headers = self.has(HEADERS);
        let may_share = msg.payload.len() >= SHARED_BYTES_MIN && !state.is_finished();
        let pushed = may_share.then(|| self.push_shared(state, address, msg)).flatten().unwrap_or_else(|| {
            self.out.push_locked(state, LINE_BYTES + to.key.sid.len() + msg.size(), |bytes| {
                encode::deliver(bytes, address, msg.headers, msg.payload, headers);
            })
        });
        let waiting = self.after_push(pushed)?;
        if !state.unanswered.is_empty() {
            state.unanswered.remove(msg.subject);
        }
        state.messages += 1;
        let headers_bytes = if headers { msg.headers.len() } else { 0 };
        state.message_bytes += (headers_bytes + msg.payload.len()) as u64;
        Some(waiting)
    }

    /// Queues a message with a reference to its payload. `None` if copying it is better.
    #[cold]
    #[inline(never)]
    fn push_shared(
        &self,
        state: &mut OutState<Arc<Subscription<Conn>>>,
        to: Address<'_>,
        msg: &Inbound<'_>,
    ) -> Option<Pushed> {
        let routes = &self.router().inner;
        let payload = routes.payloads.share(msg.payload, &routes.node.memory, &routes.output)?;
        let headers = if self.has(HEADERS) { msg.headers } else { &[] };
        Some(self.out.push_shared(state, |bytes| write_head(bytes, to, headers, msg.payload.len()), payload))
    }

    #[inline]
    fn after_push(&self, pushed: Pushed) -> Option<usize> {
        match pushed {
            Pushed::Waiting(waiting) => Some(waiting),
            Pushed::NodeFull(waiting) => {
                self.global.inner.node.schedule_eviction();
                Some(waiting)
            }
            Pushed::Closed => None,
            Pushed::Overflow => {
                self.slow(CloseReason::SlowPending);
                None
            }
        }
    }

    /// Ends a connection that does not read its messages fast enough.
    pub(crate) fn slow(&self, why: CloseReason) {
        self.router().inner.retired.slow_consumers.fetch_add(1, Ordering::Relaxed);
        self.closing(why);
        tracing::info!(client = self.id, why = why.name(), "slow consumer closed");
        self.stop.cancel();
    }
}

/// Writes everything of a message that comes before its payload.
fn write_head(out: &mut Vec<u8>, to: Address<'_>, headers: &[u8], payload_len: usize) {
    if headers.is_empty() {
        encode::msg_line(out, to, payload_len);
    } else {
        encode::hmsg_line(out, to, headers.len(), headers.len() + payload_len);
        out.extend_from_slice(headers);
    }
}

/// Handle to a client connection; clones share it.
#[derive(Debug, Clone)]
pub struct ConnHandle(pub(crate) Arc<Conn>);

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
            self.closing(CloseReason::of(error));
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
        self.0.slow(CloseReason::SlowWrite);
    }

    pub(crate) fn stopped(&self) -> &CancellationToken {
        &self.0.stop
    }

    pub(crate) fn count_in(&self, messages: u64, bytes: u64) {
        self.0.in_messages.fetch_add(messages, Ordering::Relaxed);
        self.0.in_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// For the socket of a connection whose output passes another thread.
    pub(crate) fn on_blocked(&self) -> OnBlocked {
        let conn = Arc::clone(&self.0);
        Box::new(move |is_blocked: bool| conn.out.set_held_up(!is_blocked))
    }

    pub(crate) fn take_output(&self, batch: &mut Chunk) -> Taken {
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
