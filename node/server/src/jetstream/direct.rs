//! Direct gets: raw messages from any replica that is up to date.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use headwater_broker::{Inbound, Router};
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::stream::{Damaged, Records, StreamState};
use headwater_protocol::api::level;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::direct;
use headwater_protocol::direct::{BatchPosition, DirectGet, Pick};
use headwater_protocol::status::Status;
use headwater_replica::{Replica, View};
use headwater_storage::blocks::StreamStore;

/// Bytes of a batch that are sent before others have their turn.
const TURN_BYTES: u64 = 1 << 20;
/// Messages of a batch that are looked up and sent in one turn at most.
const TURN_MESSAGES: usize = 1024;
/// The pause after a turn for a requester that lags, since a batch can exceed the memory for all output.
const CROWDED_PAUSE: Duration = Duration::from_millis(50);
/// Bytes of one batch answer at most, also when the request names no limit.
const BATCH_BYTES_MAX: u64 = 64 << 20;

/// A message that is there and cannot be read.
const UNREADABLE: Status = Status::new(500, "Message Cannot Be Read");

/// Headers and payload of one message of an answer.
type Held = (Vec<u8>, Vec<u8>);

/// An answer on its way. What an only replica has applied can still be lost, so an answer from it is held back until it
/// cannot.
struct Outbox<'a> {
    router: &'a Router,
    reply: &'a [u8],
    held: RefCell<Option<Vec<Held>>>,
    crowded: Cell<bool>,
}

impl<'a> Outbox<'a> {
    fn new(router: &'a Router, reply: &'a [u8]) -> Self {
        Self { router, reply, held: RefCell::new(None), crowded: Cell::new(false) }
    }

    /// Holds everything back from here on if what `view` has can be lost.
    fn hold_if_unsettled(&self, view: &View<'_>) {
        if view.unsettled.is_some() {
            self.held.borrow_mut().get_or_insert_default();
        }
    }

    /// Whether anybody took it, as far as is known.
    fn push(&self, headers: &[u8], payload: &[u8]) -> bool {
        if let Some(held) = &mut *self.held.borrow_mut() {
            held.push((headers.to_vec(), payload.to_vec()));
            return true;
        }
        let reach = self.router.deliver(self.reply, &Inbound { subject: self.reply, reply: None, headers, payload });
        self.crowded.set(reach.crowded);
        reach.any
    }

    fn take(self) -> Vec<Held> {
        self.held.into_inner().unwrap_or_default()
    }
}

/// Sends what was held back, in its time.
async fn release(router: &Router, replica: &Replica, reply: &[u8], held: Vec<Held>) {
    if held.is_empty() {
        return;
    }
    if !replica.settled().await {
        // It is lost, or nobody knows: the requester asks again.
        return;
    }
    for (headers, payload) in held {
        router.publish(&Inbound { subject: reply, reply: None, headers: &headers, payload: &payload });
    }
}

/// Sends one message to a requester; its length and whether anybody took it. `None`: it is not there any more.
fn send(
    out: &Outbox<'_>,
    replica: &Replica,
    store: &StreamStore,
    seq: StreamSeq,
    no_hdr: bool,
    position: Option<BatchPosition>,
) -> Result<Option<(u64, bool)>, Damaged> {
    let Some(record) = store.record(seq)? else { return Ok(None) };
    let (subject, headers, payload) = (record.subject(), record.headers(), record.payload());
    let block = if no_hdr {
        Vec::new()
    } else {
        direct::message_headers(headers, &replica.spec().name, subject, seq.get(), record.ts().get(), position)
    };
    let taken = out.push(&block, payload);
    Ok(Some(((subject.len() + headers.len() + payload.len()) as u64, taken)))
}

/// Ends an answer that meets a message that cannot be read: no end of a batch, for there is more.
fn send_unreadable(out: &Outbox<'_>, replica: &Replica) {
    let _known = replica.take_read_error();
    out.push(&UNREADABLE.block(), &[]);
}

/// A batch on its way: sent in turns, so that a long one holds up nobody else.
struct BatchRun {
    filter: Vec<String>,
    batch: u64,
    budget: u64,
    no_hdr: bool,
    pending: u64,
    next: StreamSeq,
    sent: u64,
    bytes: u64,
    last: u64,
}

impl BatchRun {
    /// Sends the next messages; true when the batch is done, and said to be.
    fn turn(&mut self, out: &Outbox<'_>, replica: &Replica) -> bool {
        replica.read(|view| self.send_next(out, replica, view)).unwrap_or_else(|_| {
            send_unreadable(out, replica);
            true
        })
    }

    fn send_next(&mut self, out: &Outbox<'_>, replica: &Replica, view: &View<'_>) -> Result<bool, Damaged> {
        out.hold_if_unsettled(view);
        let (state, store) = (view.state, view.store);
        let stop_at = self.bytes + TURN_BYTES;
        // One more than a turn sends, to tell whether another turn is needed.
        let wanted = usize::try_from(self.batch - self.sent).unwrap_or(usize::MAX).min(TURN_MESSAGES + 1);
        for (count, seq) in state.matching_from(&self.filter, self.next, wanted).into_iter().enumerate() {
            if self.sent > 0 && self.bytes >= self.budget {
                break;
            }
            if self.bytes >= stop_at || count == TURN_MESSAGES {
                return Ok(false);
            }
            if !self.no_hdr {
                // nats-server counts down in the headers of messages only, so without them the end tells the whole.
                self.pending = self.pending.saturating_sub(1);
            }
            let position = BatchPosition { num_pending: self.pending, last_sequence: self.last };
            let sent = send(out, replica, store, seq, self.no_hdr, Some(position))?;
            let (len, taken) = sent.unwrap_or((0, true));
            if !taken {
                // The requester is gone, or does not keep up.
                return Ok(true);
            }
            (self.sent, self.bytes, self.last, self.next) = (self.sent + 1, self.bytes + len, seq.get(), seq.next());
        }
        let block = if self.sent == 0 {
            direct::MESSAGE_NOT_FOUND.block()
        } else {
            let position = BatchPosition { num_pending: self.pending, last_sequence: self.last };
            direct::end_of_batch(position, None)
        };
        out.push(&block, &[]);
        Ok(true)
    }
}

/// Answers one request; false if the stream does not allow direct gets, so that the caller has no responder.
pub(crate) fn serve(router: &Router, replica: &Replica, msg: &Inbound<'_>) -> bool {
    let Some(ApiRoute::DirectGet { subject, .. }) = ApiRoute::parse(msg.subject) else { return false };
    if !replica.allows_direct() {
        return false;
    }
    let Some(reply) = msg.reply else { return true };
    let out = Outbox::new(router, reply);
    answer(router, replica, msg, subject, &out);
    let held = out.take();
    if !held.is_empty() {
        let (router, replica, reply) = (router.clone(), replica.clone(), Bytes::copy_from_slice(reply));
        tokio::spawn(async move { release(&router, &replica, &reply, held).await });
    }
    true
}

fn answer(router: &Router, replica: &Replica, msg: &Inbound<'_>, subject: Option<&str>, out: &Outbox<'_>) {
    let refuse = |status: Status| out.push(&status.block(), &[]);
    if let Err(error) = level::check(msg.headers) {
        refuse(Status::new(412, "Required Api Level"));
        let _ = error;
        return;
    }
    let request = match DirectGet::parse(subject, msg.payload) {
        Ok(request) => request,
        Err(status) => {
            refuse(status);
            return;
        }
    };
    let mut run = match replica.read(|view| begin(request, out, replica, view)) {
        Ok(Some(run)) => run,
        Ok(None) => return,
        Err(_) => return send_unreadable(out, replica),
    };
    if replica.is_replicated() && run.turn(out, replica) {
        return;
    }
    let (router, replica) = (router.clone(), replica.clone());
    let reply = Bytes::copy_from_slice(out.reply);
    tokio::spawn(async move {
        let mut done = false;
        while !done {
            // Others on this thread, and this replica's own work, go between the turns.
            tokio::task::yield_now().await;
            let (crowded, held) = {
                let out = Outbox::new(&router, &reply);
                done = run.turn(&out, &replica);
                (out.crowded.get(), out.take())
            };
            release(&router, &replica, &reply, held).await;
            if crowded {
                tokio::time::sleep(CROWDED_PAUSE).await;
            }
        }
    });
}

/// Answers the request, or returns the batch that is still to be sent.
fn begin(
    request: DirectGet,
    out: &Outbox<'_>,
    replica: &Replica,
    view: &View<'_>,
) -> Result<Option<BatchRun>, Damaged> {
    let refuse = |status: Status| out.push(&status.block(), &[]);
    out.hold_if_unsettled(view);
    let (state, store) = (view.state, view.store);
    let send = |seq: StreamSeq, no_hdr: bool, position: Option<BatchPosition>| {
        send(out, replica, store, seq, no_hdr, position)
    };
    match request {
        DirectGet::One { pick, no_hdr } => {
            if pick_one(state, store, &pick).map_or(Ok(None), |seq| send(seq, no_hdr, None))?.is_none() {
                refuse(direct::MESSAGE_NOT_FOUND);
            }
        }
        DirectGet::Batch { pick, batch: 0, .. } => {
            let from = start_of(state, store, &pick);
            let pending = from.map_or(0, |from| state.count_matching(filter_of(&pick), from));
            out.push(&direct::end_of_batch(BatchPosition { num_pending: pending, last_sequence: 0 }, None), &[]);
        }
        DirectGet::Batch { pick, batch, max_bytes, no_hdr } => {
            let filter = filter_of(&pick).to_vec();
            let Some(first) = pick_first(state, store, &pick) else {
                refuse(direct::MESSAGE_NOT_FOUND);
                return Ok(None);
            };
            let budget = budget(max_bytes);
            let pending = state.count_matching(&filter, first);
            return Ok(Some(BatchRun {
                filter,
                batch,
                budget,
                no_hdr,
                pending,
                next: first,
                sent: 0,
                bytes: 0,
                last: 0,
            }));
        }
        DirectGet::MultiLast { subjects, up_to_seq, up_to_ns, batch, max_bytes, seq } => {
            let after = up_to_ns.and_then(|ns| state.first_at_or_after(Timestamp::new(ns), store));
            if up_to_seq.is_none()
                && let Some(after) = after
            {
                // If it is unreadable, nobody can tell whether it belongs to the answer.
                store.stored_record(after)?;
            }
            let newest = up_to_seq.map(StreamSeq::new);
            let newest = newest.or_else(|| Some(StreamSeq::new(after?.get().saturating_sub(1))));
            let newest = newest.unwrap_or_else(|| state.last_seq());
            // A point in time that has not come yet has no results.
            let mut found: Vec<StreamSeq> = if newest > state.last_seq() {
                Vec::new()
            } else {
                let lasts = state.subjects().by_filters(&subjects).filter_map(|(_, seqs)| seqs.last_up_to(newest));
                lasts.take(direct::MULTI_LAST_MAX + 1).collect()
            };
            if found.is_empty() {
                refuse(direct::NO_RESULTS);
                return Ok(None);
            }
            if found.len() > direct::MULTI_LAST_MAX {
                refuse(direct::TOO_MANY_RESULTS);
                return Ok(None);
            }
            found.retain(|found| found.get() >= seq);
            found.sort_unstable();
            let total = found.len() as u64;
            let take = if batch == 0 { total } else { batch.min(total) };
            let budget = budget(max_bytes);
            let (mut last, mut sent, mut bytes) = (0, 0, 0);
            for seq in found.into_iter().take(usize::try_from(take).unwrap_or(usize::MAX)) {
                if bytes >= budget {
                    break;
                }
                let position = BatchPosition { num_pending: total - sent - 1, last_sequence: last };
                let found = send(seq, false, Some(position))?;
                let (len, _) = found.unwrap_or((0, true));
                (last, sent, bytes) = (seq.get(), sent + 1, bytes + len);
            }
            let end = BatchPosition { num_pending: total - sent, last_sequence: last };
            out.push(&direct::end_of_batch(end, Some(newest.get())), &[]);
        }
    }
    Ok(None)
}

/// Bytes after which an answer ends; zero is no bound of the request's own.
fn budget(max_bytes: u64) -> u64 {
    if max_bytes == 0 { BATCH_BYTES_MAX } else { max_bytes.min(BATCH_BYTES_MAX) }
}

/// The subjects that a batch is about; none means all.
fn filter_of(pick: &Pick) -> &[String] {
    match pick {
        Pick::NextBySubject { subject, .. } | Pick::NextSince { subject, .. } => std::slice::from_ref(subject),
        Pick::Seq(_) | Pick::LastBySubject(_) | Pick::Since(_) => &[],
    }
}

/// Where a request starts to look, whether there is something or not.
fn start_of(state: &StreamState, records: &dyn Records, pick: &Pick) -> Option<StreamSeq> {
    match pick {
        Pick::Seq(seq) | Pick::NextBySubject { seq, .. } => Some(StreamSeq::new(*seq)),
        Pick::LastBySubject(_) => Some(StreamSeq::FIRST),
        Pick::Since(ns) | Pick::NextSince { ns, .. } => state.first_at_or_after(Timestamp::new(*ns), records),
    }
}

/// The message that a request picks.
pub(crate) fn pick_one(state: &StreamState, records: &dyn Records, pick: &Pick) -> Option<StreamSeq> {
    match pick {
        Pick::Seq(seq) => Some(StreamSeq::new(*seq)).filter(|s| state.is_live(*s)),
        Pick::LastBySubject(subject) => state.last_matching(&[subject], state.last_seq()),
        Pick::NextBySubject { seq, subject } => state.next_matching(&[subject], StreamSeq::new(*seq)),
        Pick::Since(ns) => state.first_at_or_after(Timestamp::new(*ns), records),
        Pick::NextSince { subject, .. } => state.next_matching(&[subject], start_of(state, records, pick)?),
    }
}

/// Where a batch starts: at the sequence given, or after it if that one is gone.
fn pick_first(state: &StreamState, records: &dyn Records, pick: &Pick) -> Option<StreamSeq> {
    match pick {
        Pick::Seq(seq) => state.next_live(StreamSeq::new(*seq)),
        other => pick_one(state, records, other),
    }
}
