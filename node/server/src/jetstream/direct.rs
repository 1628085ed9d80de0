//! Direct gets: raw messages from any replica that is up to date.

mod get;
mod turns;

use std::sync::Arc;

use bytes::Bytes;
use headwater_broker::{Inbound, Router};
use headwater_core::budget::Budget;
use headwater_core::ids::StreamSeq;
use headwater_core::memory::{Capacity, Growth, Permit, Purpose, Waiter};
use headwater_core::stream::{Damaged, Records, StorageKind};
use headwater_protocol::api::level;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::direct::{self, BatchPosition, DirectGet};
use headwater_protocol::status::Status;
use headwater_replica::{Replica, View};
use tokio::time::Instant;

use self::get::{Get, SLICE_BYTES, Stop, is_light};
pub(super) use self::turns::Turns;
use super::large_replies::TURN_TIMEOUT;
use crate::runtime::spawn;

const UNREADABLE: Status = Status::new(500, "Message Cannot Be Read");
const TOO_MANY_REQUESTS: Status = Status::new(429, "Too Many Requests");
/// The bytes that a message takes besides its content: roughly its control line and the added headers.
const FRAMING_BYTES: usize = 256;
/// The memory of a request that waits, without its payload.
const WAITING_BYTES: usize = 1024;

/// Answers one request. Returns false if the stream does not allow direct gets, and the client then gets "no
/// responders".
pub(crate) fn serve(router: &Router, replica: &Replica, turns: &Arc<Turns>, msg: &Inbound<'_>) -> bool {
    let Some(ApiRoute::DirectGet { subject, stream }) = ApiRoute::parse(msg.subject) else { return false };
    // A mirror is asked under its origin's name only if it has `mirror_direct`.
    if !replica.allows_direct() && stream == replica.spec().name {
        return false;
    }
    let Some(reply) = msg.reply else { return true };
    let mut out = Outbox::new(router, replica, reply);
    let allowed = level::check(msg.headers).map_err(|_| Status::new(412, "Required Api Level"));
    let (is_light, mut get) = match allowed.and_then(|_| DirectGet::parse(subject, msg.payload)) {
        Ok(request) => (is_light(&request), Get::new(request)),
        Err(status) => return out.conclude(Err(Stop::Status(status))),
    };
    let first = replica.read(|view| match is_light {
        _ if view.state.is_applying() => Err(Stop::Later),
        true => out.slice(&mut get, view, &mut Budget::slice()),
        false if turns.has_time() => turns.run(|| out.slice(&mut get, view, &mut Budget::slice())),
        false => Err(Stop::Later),
    });
    let is_complete = out.conclude(first);
    if is_complete && out.held.is_none() {
        return true;
    }
    let (held, permits, is_full) = (out.held.take(), std::mem::take(&mut out.permits), out.is_full);
    let (turns, mut is_long) = (Arc::clone(turns), out.has_sent);
    let held_bytes: usize = held.iter().flatten().map(|(headers, payload)| headers.len() + payload.len()).sum();
    let unreserved_bytes = held_bytes.saturating_sub(permits.iter().map(Permit::bytes).sum());
    let budget = replica.read(|view| view.budget().clone());
    let mut permit = budget.permit(Purpose::Gets);
    if !permit.try_grow_to(WAITING_BYTES + msg.subject.len() + msg.payload.len() + unreserved_bytes) {
        budget.node().count_rejection(Growth::Request);
        return out.conclude(Err(Stop::Status(TOO_MANY_REQUESTS)));
    }
    let (router, replica, reply) = (router.clone(), replica.clone(), Bytes::copy_from_slice(reply));
    spawn(async move {
        let (mut out, mut is_complete) =
            (Outbox { held, permits, is_full, ..Outbox::new(&router, &replica, &reply) }, is_complete);
        let (mut last_capacity, _permit) = (Instant::now(), permit);
        while out.release().await && !is_complete {
            is_long |= out.is_full || out.has_sent;
            if !std::mem::take(&mut out.is_full) || std::mem::take(&mut out.has_sent) {
                last_capacity = Instant::now();
            } else if last_capacity.elapsed() < TURN_TIMEOUT {
                let waiter = Waiter::new(budget.node());
                tokio::time::sleep(waiter.pause()).await;
            } else {
                out.conclude(Err(Stop::Status(TOO_MANY_REQUESTS)));
                return;
            }
            if is_light && !is_long {
                tokio::task::yield_now().await;
            } else {
                turns.wait(is_long).await;
            }
            let slices = replica.read_in_slices(|view, budget| match turns.run(|| out.slice(&mut get, view, budget)) {
                Err(Stop::Later) if !out.is_full && out.held.as_ref().is_none_or(Vec::is_empty) => {
                    out.return_permits();
                    None
                }
                result => Some(result),
            });
            let result = slices.await.or_else(|| (!replica.is_stopped()).then_some(Err(Stop::Unreadable)));
            let Some(result) = result else { return };
            is_complete = out.conclude(result);
        }
    });
    true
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
        self.router.deliver(self.reply, &Inbound { subject: self.reply, reply: None, headers, payload }).any
    }

    /// Sends the held messages once they are durable. Returns false if the replica stopped first, and the requester
    /// must then retry.
    async fn release(&mut self) -> bool {
        let is_sent = match self.held.take() {
            Some(held) => self.replica.settled().await && held.iter().all(|(head, payload)| self.push(head, payload)),
            None => true,
        };
        self.return_permits();
        is_sent
    }
}
