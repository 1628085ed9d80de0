//! Direct gets: raw messages from any replica that is up to date.

mod get;
mod turns;

use std::sync::Arc;

use bytes::Bytes;
use headwater_broker::{Inbound, Router};
use headwater_core::budget::Budget;
use headwater_core::ids::StreamSeq;
use headwater_core::memory::{Capacity, Growth, MemoryBudget, Permit, Purpose, Waiter};
use headwater_core::stream::{Damaged, Records, StorageKind};
use headwater_protocol::api::level;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::direct::{self, BatchPosition, DirectGet};
use headwater_protocol::status::Status;
use headwater_replica::{Replica, View};
use tokio::time::Instant;

use self::get::{Get, SLICE_BYTES, Stop, is_simple};
pub(super) use self::turns::Turns;
use super::large_replies::TURN_TIMEOUT;

const UNREADABLE: Status = Status::new(500, "Message Cannot Be Read");
const TOO_MANY_REQUESTS: Status = Status::new(429, "Too Many Requests");
/// Ends a batch of which a part was sent.
const STOPPED: Status = Status::new(503, "Replica Stopped");
/// A get is *light* while it needs no search and has sent at most this much. It then needs no [turn](Turns).
const LIGHT_BYTES: usize = 32 << 10;
/// The bytes that a message takes besides its content: roughly its control line and the added headers.
const FRAMING_BYTES: usize = 256;
/// The memory of a request that waits, without its payload.
const WAITING_BYTES: usize = 1024;

/// How far [`serve`] got with a request.
pub(crate) enum Served<Rest> {
    /// The stream does not allow direct gets, so the client gets "no responders".
    NotAllowed,
    Answered,
    /// The future sends the rest. It returns false if the replica stops before any of the answer is sent.
    Waiting(Rest),
}

/// Answers one request, as far as that needs no waiting.
pub(crate) fn serve(
    router: &Router,
    replica: &Replica,
    turns: &Arc<Turns>,
    msg: &Inbound<'_>,
) -> Served<impl Future<Output = bool> + use<>> {
    let Some(ApiRoute::DirectGet { subject, stream }) = ApiRoute::parse(msg.subject) else { return Served::NotAllowed };
    // A mirror is asked under its origin's name only if it has `mirror_direct`.
    if !replica.allows_direct() && stream == replica.spec().name {
        return Served::NotAllowed;
    }
    let Some(reply) = msg.reply else { return Served::Answered };
    let mut out = Outbox::new(router, replica, reply);
    let allowed = level::check(msg.headers).map_err(|_| Status::new(412, "Required Api Level"));
    let request = match allowed.and_then(|_| DirectGet::parse(subject, msg.payload)) {
        Ok(request) => request,
        Err(status) => return out.refuse(status),
    };
    out.light_bytes = is_simple(&request).then_some(LIGHT_BYTES);
    let mut get = Get::new(request);
    let first = replica.read(|view| out.first_slice(&mut get, view, turns));
    let is_complete = out.conclude(first);
    if is_complete && out.held.is_none() {
        return Served::Answered;
    }
    let (held, permits) = (out.held.take(), std::mem::take(&mut out.permits));
    let held_bytes: usize = held.iter().flatten().map(|(headers, payload)| headers.len() + payload.len()).sum();
    let unreserved_bytes = held_bytes.saturating_sub(permits.iter().map(Permit::bytes).sum());
    // The request is kept parsed, and as it arrived.
    let request_bytes = 2 * (msg.subject.len() + reply.len() + msg.payload.len()) + msg.headers.len();
    let budget = replica.read(|view| view.budget().clone());
    let mut permit = budget.permit(Purpose::Gets);
    if !permit.try_grow_to(WAITING_BYTES + request_bytes + unreserved_bytes) {
        budget.node().count_rejection(Growth::Request);
        return out.refuse(TOO_MANY_REQUESTS);
    }
    let Outbox { is_full, has_sent, has_begun, light_bytes, .. } = out;
    let (router, replica, reply) = (router.clone(), replica.clone(), Bytes::copy_from_slice(reply));
    let turns = Arc::clone(turns);
    Served::Waiting(async move {
        let (new, _permit) = (Outbox::new(&router, &replica, &reply), permit);
        let mut out = Outbox { held, permits, is_full, has_sent, has_begun, light_bytes, ..new };
        if out.finish((!is_complete).then_some(get), &turns, budget.node()).await {
            return true;
        }
        if out.has_begun {
            out.deliver(&STOPPED.block(), &[]);
        }
        out.has_begun
    })
}

/// Headers and payload of one message of an answer.
type Held = (Vec<u8>, Vec<u8>);

/// Sends an answer. While a crash of an R1 stream could still lose what the answer shows, it is held back.
struct Outbox<'a> {
    router: &'a Router,
    replica: &'a Replica,
    reply: &'a [u8],
    held: Option<Vec<Held>>,
    /// For the messages of this slice. Only the last has bytes left.
    permits: Vec<Permit>,
    unused_bytes: usize,
    /// The requester has no capacity for the next message.
    is_full: bool,
    /// It has had capacity for one since this was last reset.
    has_sent: bool,
    /// A part of the answer has left this node.
    has_begun: bool,
    /// What the get may still send as a light one. `None` once it is not light.
    light_bytes: Option<usize>,
}

impl<'a> Outbox<'a> {
    fn new(router: &'a Router, replica: &'a Replica, reply: &'a [u8]) -> Self {
        Self {
            router,
            replica,
            reply,
            held: None,
            permits: Vec::new(),
            unused_bytes: 0,
            is_full: false,
            has_sent: false,
            has_begun: false,
            light_bytes: None,
        }
    }

    fn is_light(&self) -> bool {
        self.light_bytes.is_some()
    }

    fn first_slice(&mut self, get: &mut Get, view: &View<'_>, turns: &Arc<Turns>) -> Result<(), Stop> {
        if view.state.is_applying() {
            return Err(Stop::Later);
        }
        if self.is_light() {
            let result = self.slice(get, view, &mut Budget::slice());
            if self.is_light() {
                return result;
            }
        }
        if turns.has_time() { turns.run(|| self.slice(get, view, &mut Budget::slice())) } else { Err(Stop::Later) }
    }

    /// Sends what is held, and runs the remaining slices of `get`. Returns false if the replica stops first.
    async fn finish(&mut self, mut get: Option<Get>, turns: &Arc<Turns>, node: &Arc<MemoryBudget>) -> bool {
        let (replica, mut last_capacity, mut is_long) = (self.replica, Instant::now(), false);
        loop {
            if self.held.is_some() && !replica.settled().await {
                return false;
            }
            let is_wanted = self.release();
            let Some(unfinished) = get.as_mut().filter(|_| is_wanted) else { return true };
            is_long |= self.is_full || self.has_sent;
            if !std::mem::take(&mut self.is_full) || std::mem::take(&mut self.has_sent) {
                last_capacity = Instant::now();
            } else if last_capacity.elapsed() < TURN_TIMEOUT {
                let waiter = Waiter::new(node);
                tokio::time::sleep(waiter.pause()).await;
            } else {
                return self.conclude(Err(Stop::Status(TOO_MANY_REQUESTS)));
            }
            let was_light = self.is_light();
            if was_light && !is_long {
                tokio::task::yield_now().await;
            } else {
                turns.wait(is_long).await;
            }
            // All gets whose turn came during a large entry continue together when it ends.
            let mut has_lost_turn = !was_light && replica.read(|view| view.state.is_applying());
            let slices = replica.read_in_slices(|view, budget| {
                if replica.is_stopped() || (std::mem::take(&mut has_lost_turn) && !turns.has_time()) {
                    return Some(Err(Stop::Later));
                }
                let result = turns.run(|| self.slice(unfinished, view, budget));
                let must_wait =
                    self.is_full || was_light != self.is_light() || self.held.as_ref().is_some_and(|it| !it.is_empty());
                if must_wait || !matches!(result, Err(Stop::Later)) {
                    return Some(result);
                }
                self.return_permits();
                None
            });
            let result = slices.await.unwrap_or(Err(Stop::Unreadable));
            if result.is_err() && replica.is_stopped() {
                return false;
            }
            if self.conclude(result) {
                get = None;
            }
        }
    }

    /// Loads message `seq`, and reserves capacity for it if it is above `free_bytes`. `following` messages may come
    /// after it in this slice.
    fn prepare(&mut self, view: &View<'_>, seq: StreamSeq, free_bytes: usize, following: usize) -> Result<(), Stop> {
        let known_len = || view.store.known_lens(seq).map(|(head, payload)| head + payload);
        // A large message is not loaded before there is capacity for it.
        let before = known_len();
        if before.is_none() && !view.store.is_ready(seq) {
            return Err(Stop::Later);
        }
        let len = before.or_else(known_len).unwrap_or_else(|| view.store.stored_len(StorageKind::File, seq) as usize);
        if let Some(left) = self.light_bytes {
            self.light_bytes = left.checked_sub(len);
            self.light_bytes.ok_or(Stop::Later)?;
        }
        let bytes = if len > free_bytes { len + FRAMING_BYTES } else { 0 };
        if bytes > self.unused_bytes {
            let wanted = bytes.saturating_mul(1 + following).min(SLICE_BYTES as usize).max(bytes);
            self.unused_bytes = match self.router.reserve(self.reply, bytes, wanted) {
                Capacity::Reserved(permit) => {
                    let granted = permit.bytes();
                    self.permits.push(permit);
                    granted
                }
                Capacity::Unneeded => usize::MAX,
                Capacity::Full => {
                    self.is_full = true;
                    return Err(Stop::Later);
                }
            };
        }
        if before.is_some() && !view.store.is_ready(seq) {
            return Err(Stop::Later);
        }
        (self.unused_bytes, self.has_sent) = (self.unused_bytes - bytes, true);
        Ok(())
    }

    fn return_permits(&mut self) {
        if let Some(last) = self.permits.last_mut() {
            last.shrink_to(last.bytes().saturating_sub(self.unused_bytes));
        }
        (self.permits, self.unused_bytes) = (Vec::new(), 0);
    }

    fn slice(&mut self, get: &mut Get, view: &View<'_>, budget: &mut Budget) -> Result<(), Stop> {
        if !view.is_settled() {
            self.held.get_or_insert_default();
        }
        get.advance(self, view, budget)
    }

    fn refuse<Rest>(&mut self, status: Status) -> Served<Rest> {
        self.deliver(&status.block(), &[]);
        Served::Answered
    }

    /// Sends the status that a slice ended with, and returns whether the answer is complete.
    fn conclude(&mut self, result: Result<(), Stop>) -> bool {
        let status = match result {
            Ok(()) => return true,
            Err(Stop::Later) => return false,
            Err(Stop::Status(status)) => status,
            Err(Stop::Unreadable) => {
                let _reported = self.replica.take_read_error();
                UNREADABLE
            }
        };
        self.push(&status.block(), &[]);
        true
    }

    /// Sends a stored message, and returns its length and whether a subscriber received it. `None` if it no longer
    /// exists.
    fn send(
        &mut self,
        view: &View<'_>,
        seq: StreamSeq,
        no_hdr: bool,
        position: Option<BatchPosition>,
    ) -> Result<Option<(u64, bool)>, Damaged> {
        let Some(record) = view.store.record(seq)? else { return Ok(None) };
        let (subject, headers, payload) = (record.subject(), record.headers(), record.payload());
        let block = if no_hdr {
            Vec::new()
        } else {
            direct::message_headers(headers, &self.replica.spec().name, subject, seq.get(), record.ts().get(), position)
        };
        Ok(Some(((subject.len() + headers.len() + payload.len()) as u64, self.push(&block, payload))))
    }

    /// Sends or holds one message. Returns false if it is known to have reached no subscriber.
    fn push(&mut self, headers: &[u8], payload: &[u8]) -> bool {
        if let Some(held) = &mut self.held {
            held.push((headers.to_vec(), payload.to_vec()));
            return true;
        }
        self.deliver(headers, payload)
    }

    fn deliver(&mut self, headers: &[u8], payload: &[u8]) -> bool {
        self.has_begun = true;
        self.router.deliver(self.reply, &Inbound { subject: self.reply, reply: None, headers, payload }).any
    }

    /// Sends the held messages, which must be durable. Returns false if one reached no subscriber.
    fn release(&mut self) -> bool {
        let is_taken = self.held.take().iter().flatten().all(|(headers, payload)| self.deliver(headers, payload));
        self.return_permits();
        is_taken
    }
}
