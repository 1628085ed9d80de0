//! Direct gets: raw messages from any replica that is up to date.

mod get;

use std::time::Duration;

use bytes::Bytes;
use headwater_broker::{Inbound, Router};
use headwater_core::budget::Budget;
use headwater_core::ids::StreamSeq;
use headwater_core::stream::{Damaged, Records};
use headwater_protocol::api::level;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::direct::{self, BatchPosition, DirectGet};
use headwater_protocol::status::Status;
use headwater_replica::{Replica, View};

use self::get::{Get, Stop};
use crate::runtime::spawn;

const UNREADABLE: Status = Status::new(500, "Message Cannot Be Read");
const TOO_MANY_REQUESTS: Status = Status::new(429, "Too Many Requests");
/// The pause after a slice for a requester that lags, since a batch can exceed the memory for all output.
const CROWDED_PAUSE: Duration = Duration::from_millis(50);
/// The memory of a request that waits, without its payload.
const WAITING_BYTES: usize = 1024;

/// Answers one request. Returns false if the stream does not allow direct gets, and the client then gets "no
/// responders".
pub(crate) fn serve(router: &Router, replica: &Replica, msg: &Inbound<'_>) -> bool {
    let Some(ApiRoute::DirectGet { subject, stream }) = ApiRoute::parse(msg.subject) else { return false };
    // A mirror is asked under its origin's name only if it has `mirror_direct`.
    if !replica.allows_direct() && stream == replica.spec().name {
        return false;
    }
    let Some(reply) = msg.reply else { return true };
    let mut out = Outbox { router, replica, reply, held: None, is_crowded: false };
    let allowed = level::check(msg.headers).map_err(|_| Status::new(412, "Required Api Level"));
    let mut get = match allowed.and_then(|_| DirectGet::parse(subject, msg.payload)) {
        Ok(request) => Get::new(request),
        Err(status) => return out.conclude(Err(Stop::Status(status))),
    };
    let first = replica.read(|view| {
        if view.state.is_applying() { Err(Stop::Later) } else { out.slice(&mut get, view, &mut Budget::slice()) }
    });
    let is_complete = out.conclude(first);
    if is_complete && out.held.is_none() {
        return true;
    }
    let held = out.held.take();
    let held_bytes: usize = held.iter().flatten().map(|(headers, payload)| headers.len() + payload.len()).sum();
    let Some(charge) = replica.charge_request(WAITING_BYTES + msg.subject.len() + msg.payload.len() + held_bytes)
    else {
        return out.conclude(Err(Stop::Status(TOO_MANY_REQUESTS)));
    };
    let (router, replica, reply) = (router.clone(), replica.clone(), Bytes::copy_from_slice(reply));
    spawn(async move {
        let _until_answered = charge;
        let (mut out, mut is_complete) =
            (Outbox { router: &router, replica: &replica, reply: &reply, held, is_crowded: false }, is_complete);
        while out.release().await && !is_complete {
            if std::mem::take(&mut out.is_crowded) {
                tokio::time::sleep(CROWDED_PAUSE).await;
            }
            tokio::task::yield_now().await;
            let slices = replica.read_in_slices(|view, budget| match out.slice(&mut get, view, budget) {
                Err(Stop::Later) if !out.is_crowded && out.held.as_ref().is_none_or(Vec::is_empty) => None,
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
    is_crowded: bool,
}

impl Outbox<'_> {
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
        let reach = self.router.deliver(self.reply, &Inbound { subject: self.reply, reply: None, headers, payload });
        self.is_crowded = reach.crowded;
        reach.any
    }

    /// Sends the held messages once they are durable. Returns false if the replica stopped first, and the requester
    /// must then retry.
    async fn release(&mut self) -> bool {
        let Some(held) = self.held.take() else { return true };
        self.replica.settled().await && held.iter().all(|(headers, payload)| self.push(headers, payload))
    }
}
