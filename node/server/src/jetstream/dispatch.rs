//! The hot way in: publishes to streams, acks, pulls and direct gets, straight to the stream's leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use headwater_core::ids::{Account, StreamId};
use headwater_protocol::api::route::ApiRoute;
use parking_lot::Mutex;

use super::held::{Attempt, Key, Lane, OwnedMessage, Request, hold};
use super::requests::{self, Batch, Call, Origin, Publish};
use super::{api, consumer_input};
use crate::node::{Context, Owner};
use crate::stream::forward::read_batch;
use crate::stream::{StreamReplica, reads};
use headwater_broker::{ConnHandle, Inbound, JetStream, Turn};
use headwater_transport::NodeId;

/// A connection waits at most this long for room before it is read on. Then its publishes are refused while there is
/// none, and everything else it asks for is served.
const ROOM_PATIENCE: Duration = Duration::from_secs(5);

/// How often it is looked whether a link has taken what is queued for it.
const LINK_LOOK: Duration = Duration::from_millis(5);

/// JetStream as the broker sees it.
pub(crate) struct Service {
    context: Arc<Context>,
    /// What the messages of the turn that is going on ran into: only the connection that sent them waits.
    pressed: Mutex<Pressed>,
    /// The turn published to a stream that is led here, so its log must have room.
    wrote: AtomicBool,
}

#[derive(Default)]
struct Pressed {
    replicas: Vec<Arc<StreamReplica>>,
    /// A leader's node to which too much is on its way.
    forwards: Option<NodeId>,
    /// A full queue of held requests.
    held: Option<Key>,
}

impl Service {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, pressed: Mutex::default(), wrote: AtomicBool::new(false) }
    }

    /// Records the backpressure that a publish to `leader` ran into.
    fn note_pressure(&self, leader: Owner) {
        match leader {
            Owner::Here(replica) => {
                self.wrote.store(true, Ordering::Relaxed);
                if replica.is_full() {
                    self.note_full(replica);
                }
            }
            Owner::Node(node) if self.context.forwards.is_full(&self.context.transport, node) => {
                self.pressed.lock().forwards = Some(node);
            }
            Owner::Node(_) | Owner::Nobody => {}
        }
    }

    fn note_held(&self, key: Key) {
        if self.context.held.is_full(key) {
            self.pressed.lock().held = Some(key);
        }
    }

    fn note_full(&self, replica: Arc<StreamReplica>) {
        let full = &mut self.pressed.lock().replicas;
        if !full.iter().any(|r| Arc::ptr_eq(r, &replica)) {
            full.push(replica);
        }
    }
}

impl JetStream for Service {
    fn service(&self, _turn: &mut Turn, _account: &Account, from: Option<&ConnHandle>, msg: &Inbound<'_>) -> bool {
        let context = &self.context;
        if consumer_input::is_response(msg.subject) {
            return to_stream(context, msg, Origin::Client(from.cloned()), |key| self.note_held(key));
        }
        let Some(route) = ApiRoute::parse(msg.subject) else { return false };
        match route {
            ApiRoute::ConsumerMsgNext { .. } | ApiRoute::DirectGet { .. } => {
                to_stream(context, msg, Origin::Client(from.cloned()), |key| self.note_held(key))
            }
            _ => {
                api::serve_client(context, from, msg);
                true
            }
        }
    }

    fn publish(
        &self,
        _turn: &mut Turn,
        _account: &Account,
        from: Option<&ConnHandle>,
        stream: StreamId,
        msg: &Inbound<'_>,
    ) -> bool {
        let context = &self.context;
        let attempt = context.held.in_order(stream, Lane::Publish, || {
            let leader = requests::leader(context, stream);
            let attempt = requests::publish(context, &leader, from, stream, msg);
            self.note_pressure(leader);
            attempt
        });
        if attempt == Attempt::Later {
            hold(context, stream, Lane::Publish, Publish { from: from.cloned(), msg: OwnedMessage::new(msg) });
            self.note_held((stream, Lane::Publish));
        }
        attempt != Attempt::Rejected
    }

    fn turn_end(&self) {
        self.context.forwards.turn_end(&self.context);
    }

    fn backpressure(&self, _turn: Turn) -> Option<BoxFuture<'static, ()>> {
        let Pressed { replicas, forwards, held } = std::mem::take(&mut *self.pressed.lock());
        let log = self.wrote.swap(false, Ordering::Relaxed) && !self.context.wal.has_room();
        if replicas.is_empty() && forwards.is_none() && held.is_none() && !log {
            return None;
        }
        let context = Arc::clone(&self.context);
        let room = async move {
            if let Some(key) = held {
                context.held.until_drained(key).await;
            }
            for replica in replicas {
                loop {
                    let room = replica.room.notified();
                    if !replica.is_full() {
                        break;
                    }
                    room.await;
                }
            }
            if let Some(node) = forwards {
                loop {
                    let room = context.forwards.room.notified();
                    if !context.forwards.is_full(&context.transport, node) {
                        break;
                    }
                    // Nobody tells when a link has taken what is queued for it.
                    let _looks_again = tokio::time::timeout(LINK_LOOK, room).await;
                }
            }
            if log {
                let (tx, rx) = tokio::sync::oneshot::channel();
                context.wal.when_room(Box::new(move || {
                    // The connection may be gone.
                    let _gone = tx.send(());
                }));
                // A log that shut down never has room; the node is stopping then.
                let _stopping = rx.await;
            }
        };
        Some(Box::pin(async move {
            let _read_on_anyway = tokio::time::timeout(ROOM_PATIENCE, room).await;
        }))
    }
}

fn stream_of(subject: &[u8]) -> Option<(&str, Lane)> {
    if consumer_input::is_response(subject) {
        return consumer_input::stream_of_response(subject).map(|stream| (stream, Lane::Consumer));
    }
    match ApiRoute::parse(subject)? {
        ApiRoute::ConsumerMsgNext { stream, .. } => Some((stream, Lane::Consumer)),
        ApiRoute::DirectGet { stream, .. } => Some((stream, Lane::Read)),
        _ => None,
    }
}

/// Serves a pull, an ack or a direct get, or sends it to the stream's leader. False if there is no responder.
fn to_stream(context: &Arc<Context>, msg: &Inbound<'_>, origin: Origin, on_held: impl FnOnce(Key)) -> bool {
    let Some((name, lane)) = stream_of(msg.subject) else { return false };
    let Some(stream) = context.streams.id_of(name) else {
        return consumer_input::is_response(msg.subject) && !context.meta.replica.is_current();
    };
    if lane == Lane::Read && matches!(origin, Origin::Peer) {
        // The peer expects a leader's answer, and leadership may have moved.
        reads::note_change(context, stream);
    }
    let attempt = context.held.in_order(stream, lane, || requests::serve(context, stream, lane, &origin, msg));
    if attempt == Attempt::Later {
        hold(context, stream, lane, Call { lane, origin, msg: OwnedMessage::new(msg) });
        on_held((stream, lane));
    }
    attempt != Attempt::Rejected
}

/// `subject u16 | reply u16 | headers u32 | bytes`: one message for a stream's leader on another node.
pub(super) fn encode(msg: &Inbound<'_>) -> Bytes {
    let reply = msg.reply.unwrap_or_default();
    let mut out = BytesMut::with_capacity(8 + msg.subject.len() + reply.len() + msg.headers.len() + msg.payload.len());
    out.put_u16_le(u16::try_from(msg.subject.len()).expect("a control line is at most 4 KiB"));
    out.put_u16_le(u16::try_from(reply.len()).expect("a control line is at most 4 KiB"));
    out.put_u32_le(u32::try_from(msg.headers.len()).expect("bounded by max_payload"));
    for part in [msg.subject, reply, msg.headers, msg.payload] {
        out.extend_from_slice(part);
    }
    out.freeze()
}

/// Reads what [`encode`] wrote.
fn decode(body: &[u8]) -> Option<Inbound<'_>> {
    let n16 = |at: usize| Some(usize::from(u16::from_le_bytes(body.get(at..at + 2)?.try_into().ok()?)));
    let (s, r) = (n16(0)?, n16(2)?);
    let h = u32::from_le_bytes(body.get(4..8)?.try_into().ok()?) as usize;
    let (subject, rest) = body.get(8..)?.split_at_checked(s)?;
    let (reply, rest) = rest.split_at_checked(r)?;
    let (headers, payload) = rest.split_at_checked(h)?;
    Some(Inbound { subject, reply: (!reply.is_empty()).then_some(reply), headers, payload })
}

/// Any bytes as a SERVICE frame: see `headwater::decoders`.
///
/// # Panics
/// If the decoder contradicts itself.
pub(super) fn decode_any(body: &[u8]) {
    if let Some(msg) = decode(body) {
        assert_eq!(encode(&msg), body);
    }
}

/// A SERVICE frame from another node.
pub(crate) fn on_service(context: &Arc<Context>, body: &[u8]) {
    match decode(body) {
        // Not forwarded again: leadership that moved meanwhile is the client's to retry.
        Some(msg) => {
            if !to_stream(context, &msg, Origin::Peer, |_| {}) {
                requests::tell_no_responders(context, None, &msg);
            }
        }
        None => tracing::warn!("service message from a peer does not parse"),
    }
}

/// A batch of publishes from another node.
pub(crate) fn on_publish_batch(context: &Arc<Context>, from: NodeId, body: Bytes) {
    let bytes = body.len();
    let Ok((stream, number, messages)) = read_batch(body) else {
        tracing::warn!(%from, "publish batch from a peer does not parse");
        return;
    };
    let batch = Batch { from, number, messages, bytes };
    match context.held.in_order(stream, Lane::Forwarded(from), || batch.attempt(context, stream, Duration::ZERO)) {
        Attempt::Taken => {}
        Attempt::Rejected => batch.reject(context, stream, Duration::ZERO),
        Attempt::Later => hold(context, stream, Lane::Forwarded(from), batch),
    }
}
