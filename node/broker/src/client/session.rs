//! One client connection, from INFO to the last byte.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use headwater_core::account::permissions::Permissions;
use headwater_protocol::connect::ConnectOptions;
use headwater_protocol::decode::{self, ClientOp, Limits, Step};
use headwater_protocol::wire_error::WireError;
use headwater_protocol::{encode, subject};
use tokio::io::AsyncRead;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use tokio_util::sync::CancellationToken;

use super::buffer::{BufferPool, ReadBuffer};
use super::domain;
use super::login::{Challenge, Presented};
use super::turns::{PIPELINED_MESSAGES, TurnQueue};
use super::writer::{self, Output};
use crate::broker::Greeting;
use crate::fanout::Lagging;
use crate::route::Publisher;
use crate::state::conn::CloseReason;
use crate::{Bottleneck, Broker, ConnHandle, Inbound};

/// A publisher pauses at most this long per read for a subscriber that lags.
const CROWD_PAUSE_MAX: Duration = Duration::from_millis(10);
/// For a crowded link it pauses longer, by the time that its last turn's input takes at this rate. Otherwise large
/// messages would fill the link, and everything else on it would wait behind them.
const CROWDED_LINK_BYTES_PER_SECOND: u32 = 16 << 20;
/// A full queue that all streams share pauses a session for at most `SHARED_PAUSE_MIN` plus the time that its last turn's
/// input takes at this rate. So a client that sends little does not wait behind all those that keep the queue full.
const SHARED_BYTES_PER_SECOND: u32 = 12 << 10;
const SHARED_PAUSE_MIN: Duration = Duration::from_millis(20);
/// Units of work before a session yields, however much its socket holds. An operation is one unit.
const TURN_UNITS: usize = 8192;
/// Bytes of input that count as one more unit.
const UNIT_BYTES: usize = 256;
/// Extra units for a JetStream API request, which may read a message or start a task.
const API_UNITS: usize = 15;
/// Further input from a rejected client is read and discarded for this long.
pub(super) const LINGER: Duration = Duration::from_millis(500);

/// What the sessions of one thread share.
#[derive(Clone, Debug)]
pub(super) struct Shared {
    pool: BufferPool,
    turns: Arc<TurnQueue>,
}

impl Shared {
    pub(super) fn new(pool: BufferPool) -> Self {
        Self { pool, turns: Arc::default() }
    }
}

struct Session {
    conn: ConnHandle,
    broker: Broker,
    wire: Limits,
    verbose: bool,
    pedantic: bool,
    /// The client declared support for headers.
    headers: bool,
    /// The client's permissions at the start of the turn. `None` allows everything.
    permissions: Option<Arc<Permissions>>,
    /// Operations that the permissions have rejected.
    violations: u64,
    publisher: Publisher,
    /// Units of work since the session last yielded.
    work: usize,
    turns: Arc<TurnQueue>,
    /// The last turn had many messages.
    is_pipelining: bool,
    /// Bytes of input in the last turn.
    turn_bytes: usize,
    /// The client has changed so many subscriptions that the session must wait for the peers to apply them.
    must_pace: bool,
    pings_unanswered: u32,
    in_messages: u64,
    in_bytes: u64,
    /// The current read had a SUB or UNSUB.
    subscriptions_changed: bool,
    /// The client was sent an error that ends the connection.
    refused: bool,
}

async fn drain(from: &mut (impl AsyncRead + Unpin), pool: &BufferPool) {
    let mut buffer = ReadBuffer::new(pool.clone());
    while let Ok(1..) = buffer.fill(from).await {
        buffer.consume(buffer.unparsed().len());
    }
}

/// Serves one client.
pub(super) async fn run<O: Output>(
    mut read: impl AsyncRead + Unpin,
    write: O,
    conn: ConnHandle,
    presented: Presented,
    broker: Broker,
    Shared { pool, turns }: Shared,
    shutdown: CancellationToken,
) {
    let limits = conn.0.port().limits;
    let writer = tokio::spawn(writer::run(conn.clone(), write, limits));
    let challenge = conn.0.port().credentials.as_ref().map(|credentials| Challenge::new(credentials, presented));
    broker.send_info(&conn, Greeting::First { nonce: challenge.as_ref().map_or("", |challenge| &challenge.nonce) });
    let defaults = ConnectOptions::default();
    let mut session = Session {
        wire: Limits {
            control_line_bytes_max: limits.control_line_bytes_max,
            payload_bytes_max: limits.payload_bytes_max,
        },
        verbose: defaults.verbose,
        pedantic: defaults.pedantic,
        headers: defaults.headers,
        permissions: None,
        violations: 0,
        publisher: Publisher::default(),
        work: 0,
        turns,
        is_pipelining: false,
        turn_bytes: 0,
        must_pace: false,
        pings_unanswered: 0,
        in_messages: 0,
        in_bytes: 0,
        subscriptions_changed: false,
        refused: false,
        conn: conn.clone(),
        broker: broker.clone(),
    };
    let stopped = async {
        conn.stopped().cancelled().await;
        if conn.is_read_after_close() {
            tokio::time::sleep(LINGER).await;
        }
    };
    tokio::select! {
        // Any other reason for ending has been recorded by now.
        () = session.serve(challenge, &mut read, &pool) => conn.closing(CloseReason::ClientClosed),
        () = stopped => {}
        () = shutdown.cancelled() => conn.closing(CloseReason::ServerShutdown),
    }
    // The writer still sends the queued output, as long as the client keeps reading.
    conn.finish();
    // The writer only fails by a panic, which the runtime has reported.
    let _ = writer.await;
    if session.refused || O::AWAITS_CLOSE || (conn.is_dismissed() && shutdown.is_cancelled()) {
        // Closing a socket with unread input resets the connection, and the client might never see the last output.
        let _ = timeout(LINGER, drain(&mut read, &pool)).await;
    }
    broker.announce_disconnect(&conn);
    broker.record_closed(&conn);
    broker.disconnect(&conn);
}

impl Session {
    async fn serve(&mut self, challenge: Option<Challenge>, from: &mut (impl AsyncRead + Unpin), pool: &BufferPool) {
        let limits = self.conn.0.port().limits;
        let mut buffer = ReadBuffer::new(pool.clone());
        if let Some(challenge) = challenge
            // Boxed, so that the login's state does not stay in the session's future for the life of the connection.
            && Box::pin(self.log_in(challenge, from, &mut buffer)).await.is_break()
        {
            return;
        }
        let mut pings = interval_at(Instant::now() + limits.ping_interval, limits.ping_interval);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heard = true;
        loop {
            self.between_turns(&buffer).await;
            if buffer.is_worth_parsing() {
                if self.turn(&mut buffer).is_break() {
                    return;
                }
                continue;
            }
            let read = tokio::select! {
                biased;
                read = buffer.fill(from) => read,
                _ = pings.tick() => {
                    if self.ping(&mut heard).is_break() {
                        return;
                    }
                    continue;
                }
            };
            match read {
                Ok(0) => return,
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(client = self.conn.id(), %error, "cannot read from a client");
                    self.conn.closing(CloseReason::ReadError);
                    return;
                }
            }
            heard = true;
            if self.turn(&mut buffer).is_break() {
                return;
            }
        }
    }

    /// Logs the client in, and handles what came with its CONNECT.
    async fn log_in(
        &mut self,
        challenge: Challenge,
        from: &mut (impl AsyncRead + Unpin),
        buffer: &mut ReadBuffer,
    ) -> ControlFlow<()> {
        match challenge.log_in((&self.broker, &self.conn), from, buffer, &self.wire).await {
            Ok(true) => {
                // CONNECT is handled first, because the connect event includes the client's name and version.
                let flow = self.turn(buffer);
                self.broker.announce_connect(&self.conn);
                flow
            }
            Ok(false) => ControlFlow::Break(()),
            Err(error) => self.refuse(&error),
        }
    }

    fn refuse(&mut self, error: &WireError) -> ControlFlow<()> {
        tracing::debug!(client = self.conn.id(), %error, "client closed");
        self.conn.send_error(error);
        self.refused = true;
        ControlFlow::Break(())
    }

    /// Applies backpressure before the next read, and yields to other tasks.
    async fn between_turns(&mut self, buffer: &ReadBuffer) {
        let (turn, bytes) = (std::mem::take(&mut self.publisher.turn), std::mem::take(&mut self.turn_bytes));
        let is_shared = turn.blocked_on.iter().all(|queue| matches!(queue, Bottleneck::Link(_) | Bottleneck::Shard(_)));
        match self.broker.jetstream().and_then(|js| js.backpressure(turn)) {
            Some(backpressure) if is_shared => {
                let pause = SHARED_PAUSE_MIN + Duration::from_secs(bytes as u64) / SHARED_BYTES_PER_SECOND;
                let _has_waited_its_share = Box::pin(timeout(pause, backpressure)).await;
            }
            Some(backpressure) => backpressure.await,
            None => {}
        }
        if let Some(deferred) = self.publisher.deferred.take() {
            let _delivered = deferred.await;
        }
        if std::mem::take(&mut self.must_pace) {
            Box::pin(self.conn.0.router().inner.pace()).await;
        }
        if let Some(receiver) = self.publisher.behind.take() {
            receiver.wait().await;
        }
        if let Some(lagging) = self.publisher.lagging.take() {
            let bytes = if matches!(lagging, Lagging::Peer(_)) { bytes as u64 } else { 0 };
            let pause = CROWD_PAUSE_MAX + Duration::from_secs(bytes) / CROWDED_LINK_BYTES_PER_SECOND;
            lagging.wait(&self.broker.inner, pause).await;
        }
        if std::mem::take(&mut self.is_pipelining) {
            self.turns.wait().await;
        }
        if buffer.is_filled() || self.work >= TURN_UNITS {
            self.work = 0;
            tokio::task::yield_now().await;
        }
    }

    fn ping(&mut self, heard: &mut bool) -> ControlFlow<()> {
        if std::mem::take(heard) {
            self.pings_unanswered = 0;
            return ControlFlow::Continue(());
        }
        if self.pings_unanswered >= self.broker.limits().pings_unanswered_max {
            self.conn.send_error(&WireError::StaleConnection);
            return ControlFlow::Break(());
        }
        self.pings_unanswered += 1;
        self.conn.ping();
        ControlFlow::Continue(())
    }

    /// Handles the whole operations that were received, as many as fit in one turn.
    fn turn(&mut self, buffer: &mut ReadBuffer) -> ControlFlow<()> {
        if self.conn.0.is_revoked() {
            return ControlFlow::Break(());
        }
        self.permissions = self.conn.0.permissions();
        let flow = self.parse(buffer);
        if std::mem::take(&mut self.subscriptions_changed) || self.in_messages > 0 {
            self.conn.note_activity();
        }
        self.is_pipelining = self.in_messages >= PIPELINED_MESSAGES;
        self.conn.count_in(std::mem::take(&mut self.in_messages), std::mem::take(&mut self.in_bytes));
        if let Some(js) = self.broker.jetstream() {
            js.turn_end();
        }
        flow
    }

    fn parse(&mut self, buffer: &mut ReadBuffer) -> ControlFlow<()> {
        let unpaced_bytes = self.conn.0.router().inner.unpaced_bytes.load(Ordering::Relaxed);
        while buffer.is_worth_parsing()
            && self.work < TURN_UNITS
            && !self.must_pace
            && !self.publisher.turn.is_over
            && self.publisher.deferred.is_none()
        {
            let step = match decode::next(buffer.unparsed(), &self.wire) {
                Ok(Step::Op { op, consumed }) => self.handle(op).map(|()| consumed),
                Ok(Step::Need { total }) => {
                    buffer.want(total);
                    return ControlFlow::Continue(());
                }
                Err(error) => Err(error),
            };
            match step {
                Ok(consumed) => {
                    buffer.consume(consumed);
                    buffer.want(0);
                    self.turn_bytes += consumed;
                    self.work += 1 + consumed / UNIT_BYTES;
                    self.must_pace = self.subscriptions_changed && self.conn.0.router().inner.must_pace(unpaced_bytes);
                }
                Err(error) => return self.refuse(&error),
            }
        }
        ControlFlow::Continue(())
    }

    /// Handles one operation; an error ends the connection.
    fn handle(&mut self, op: ClientOp<'_>) -> Result<(), WireError> {
        match op {
            ClientOp::Pub(publish) if !publish.headers.is_empty() && !self.headers => {
                return Err(WireError::HeadersNotSupported);
            }
            ClientOp::Pub(publish) => {
                // Permissions apply to the resolved subject, so a domain is no way around them.
                let resolved = self.broker.inner.domain.as_ref().and_then(|own| domain::resolve(publish.subject, own));
                let msg = Inbound {
                    subject: resolved.as_deref().unwrap_or(publish.subject),
                    reply: publish.reply,
                    headers: publish.headers,
                    payload: publish.payload,
                };
                self.publish(&msg);
                return Ok(());
            }
            ClientOp::Sub { subject, queue, sid } => {
                self.subscriptions_changed = true;
                if let Err(error) = self.conn.0.router().subscribe(&self.conn, subject, queue, sid) {
                    return self.reject_subscription(error);
                }
            }
            ClientOp::Unsub { sid, max } => {
                self.subscriptions_changed = true;
                self.conn.0.router().unsubscribe(&self.conn, sid, max);
            }
            ClientOp::Ping => {
                self.conn.send_control(encode::pong);
                if self.conn.greet() {
                    self.broker.send_info(&self.conn, Greeting::Connected);
                }
                return Ok(());
            }
            ClientOp::Pong => {
                self.conn.note_pong();
                self.pings_unanswered = 0;
                return Ok(());
            }
            ClientOp::Connect(json) => {
                let options = ConnectOptions::parse(json)?;
                self.conn.note_connect();
                self.verbose = options.verbose;
                self.pedantic = options.pedantic;
                self.headers = options.headers;
                self.conn.set_options(&options);
            }
            ClientOp::Ignored => return Ok(()),
        }
        self.send_ok();
        Ok(())
    }

    fn publish(&mut self, msg: &Inbound<'_>) {
        self.in_messages += 1;
        self.in_bytes += (msg.headers.len() + msg.payload.len()) as u64;
        if self.pedantic && !subject::is_valid_literal(msg.subject) {
            self.conn.send_error(&WireError::InvalidPublishSubject);
            return;
        }
        let is_response = || self.conn.0.take_response(msg.subject);
        if let Some(violation) =
            self.permissions.as_ref().and_then(|own| own.check_publish(msg.subject, msg.reply, is_response))
        {
            return self.report(&violation);
        }
        self.send_ok();
        if msg.subject.starts_with(b"$JS.API.") {
            self.work += API_UNITS;
        }
        self.conn.0.router().publish_from(&mut self.publisher, &self.conn, msg);
    }

    fn send_ok(&self) {
        if self.verbose {
            self.conn.send_control(encode::ok);
        }
    }

    /// Sends the client a permission violation. Only the 1st, 2nd, 4th and so on are logged, so that a client cannot
    /// flood the log.
    fn report(&mut self, violation: &WireError) {
        self.violations += 1;
        if self.violations.is_power_of_two() {
            let (client, account, user) = (self.conn.id(), self.conn.account(), self.conn.user());
            tracing::info!(client, %account, user, count = self.violations, "{violation}");
        }
        self.conn.send_error(violation);
    }

    fn reject_subscription(&mut self, error: WireError) -> Result<(), WireError> {
        match error {
            _ if error.closes() => return Err(error),
            WireError::SubscriptionPermission { .. } => self.report(&error),
            _ => self.conn.send_error(&error),
        }
        Ok(())
    }
}
