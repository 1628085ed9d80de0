//! Open pull requests. They are served round-robin, one message at a time.

use std::collections::VecDeque;

use bytes::Bytes;
use hashbrown::HashMap;

use super::super::config::ConsumerConfig;
use super::super::status::{Status, Unserved};
use super::no_wait::ProposalWait;
use super::{EndReason, GroupRequest, Listeners, PullRequest, PumpAction, Ticket};
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};
use crate::memory::{Permit, trim};

/// The most requests without capacity that a turn passes over.
const ASIDE_MAX: usize = 1024;

/// One open request. Its limits cover what is assigned, sent or not.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    pub(super) reply: Bytes,
    /// Messages not assigned yet.
    pub(super) remaining: u32,
    /// Bytes not assigned yet.
    pub(super) bytes_left: Option<u64>,
    pub(super) no_wait: bool,
    pub(super) proposal_wait: ProposalWait,
    /// It is a `no_wait` request, and a message could not be delivered while it waited.
    pub(super) has_met_undeliverable: bool,
    pub(super) expires: Option<Timestamp>,
    pub(super) heartbeat_ns: Option<u64>,
    pub(super) last_sent: Timestamp,
    /// Assigned and not sent yet.
    pub(super) unsent: u32,
    pub(super) sent_any: bool,
    /// The status that ends the request once its assigned messages are sent. While it is set, nothing more is assigned.
    ending: Option<Ending>,
    pub(super) group: GroupRequest,
    /// The id of its [`Ticket`], or zero.
    pub(super) ticket: u64,
    /// The position of its latest grant among the permits of a turn.
    pub(super) grant: usize,
    /// Its client had no capacity for the last message that was meant for it.
    lacks_capacity: bool,
    /// For its own memory, unless it is one of the few that may always wait.
    _permit: Option<Permit>,
    /// The subscriptions' generation at which the inbox last had a subscriber.
    subscribed_at: Option<u64>,
    /// It stands for a push consumer's deliver subject.
    is_endless: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    Timeout,
    NoMessages,
    TooLarge,
}

impl Waiting {
    /// A limit of zero counts as none.
    pub(super) fn new(request: PullRequest, group: GroupRequest, now: Timestamp) -> Self {
        Self {
            reply: request.reply,
            remaining: request.batch.max(1),
            bytes_left: request.max_bytes.filter(|bytes| *bytes > 0),
            no_wait: request.no_wait,
            expires: request.expires_ns.filter(|ns| *ns > 0).map(|ns| now.plus_ns(ns)),
            heartbeat_ns: request.heartbeat_ns.filter(|ns| *ns > 0),
            last_sent: now,
            group,
            ..Self::default()
        }
    }

    /// Whether the inbox has a subscriber. Asks only if subscriptions have changed.
    pub(super) fn has_subscriber(&mut self, listeners: &dyn Listeners) -> bool {
        let generation = listeners.generation();
        self.is_endless
            || self.subscribed_at.replace(generation) == Some(generation)
            || listeners.has_subscriber(&self.reply)
    }

    /// The most messages that it still takes.
    pub(super) fn demand(&self) -> usize {
        if self.is_endless { usize::MAX } else { self.remaining as usize }
    }

    pub(super) fn unserved(&self) -> Unserved {
        Unserved { messages: self.remaining, bytes: self.bytes_left.unwrap_or(0) }
    }

    fn deadline(&self) -> Option<Timestamp> {
        let heartbeat = self.heartbeat_ns.map(|ns| self.last_sent.plus_ns(ns));
        match (self.expires.filter(|_| self.ending.is_none()), heartbeat) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Requests {
    open: HashMap<u64, Waiting>,
    /// The requests that still want messages, in the order in which they are served.
    order: VecDeque<u64>,
    /// Those of them that have no capacity in this turn. They are not in `order` meanwhile.
    aside: Vec<u64>,
    next_id: u64,
    /// Not later than the earliest deadline.
    deadline: Option<Timestamp>,
}

impl Requests {
    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.deadline.filter(|_| !self.open.is_empty())
    }

    /// Whether any request still wants messages.
    pub(super) fn wants(&self) -> bool {
        !self.order.is_empty()
    }

    /// Whether a `no_wait` request still wants messages.
    pub(super) fn has_no_wait(&self) -> bool {
        self.order.iter().filter_map(|id| self.open.get(id)).any(|waiting| waiting.no_wait)
    }

    /// The total number of messages that the requests still want, and have capacity for.
    pub(super) fn demand(&self) -> u64 {
        let wanting = self.order.iter().filter_map(|id| self.open.get(id)).filter(|waiting| !waiting.lacks_capacity);
        wanting.map(|waiting| u64::from(waiting.remaining)).sum()
    }

    /// The status that refuses a request outright; the inner `None` refuses silently.
    pub(super) fn refusal(&self, request: &PullRequest, config: &ConsumerConfig) -> Option<Option<Status>> {
        let batch = request.batch.max(1);
        if let Some(most) = config.max_batch.filter(|most| batch > *most) {
            return Some(Some(Status::ExceededMaxBatch(most)));
        }
        if let Some(most) = config.max_expires_ns.filter(|most| request.expires_ns.unwrap_or(0) > *most) {
            return Some(Some(Status::ExceededMaxExpires(most)));
        }
        if let Some(most) = config.max_bytes.filter(|most| request.max_bytes.unwrap_or(0) > *most) {
            return Some(Some(Status::ExceededMaxBytes(most)));
        }
        let heartbeat = request.heartbeat_ns.unwrap_or(0);
        if heartbeat > 0 && heartbeat.saturating_mul(2) > request.expires_ns.unwrap_or(0) {
            return Some(Some(Status::BadRequest("heartbeat value too large")));
        }
        if config.max_waiting.is_some_and(|most| self.open.len() as u64 >= u64::from(most)) {
            // A client that asked for heartbeats would take the status as the end; silence makes it ask again.
            return Some((heartbeat == 0).then_some(Status::ExceededMaxWaiting));
        }
        None
    }

    /// Opens a request that no number of messages completes.
    pub(super) fn add_endless(&mut self, reply: Bytes, now: Timestamp) -> u64 {
        let request =
            PullRequest { reply, batch: 1, no_wait: false, expires_ns: None, max_bytes: None, heartbeat_ns: None };
        let id = self.insert(Waiting { is_endless: true, ..Waiting::new(request, GroupRequest::default(), now) });
        self.order.push_back(id);
        id
    }

    pub(super) fn add(
        &mut self,
        request: PullRequest,
        group: GroupRequest,
        ticket: Option<Ticket>,
        permit: Option<Permit>,
        now: Timestamp,
    ) {
        let mut waiting = Waiting { _permit: permit, ..Waiting::new(request, group, now) };
        if let Some(Ticket { id, is_renewal }) = ticket {
            waiting.ticket = id;
            if is_renewal {
                // Its first heartbeat is due at once.
                waiting.last_sent = Timestamp::ZERO;
            }
        }
        let id = self.insert(waiting);
        self.order.push_back(id);
    }

    pub(super) fn ticket_of(&self, id: u64) -> u64 {
        self.open.get(&id).map_or(0, |waiting| waiting.ticket)
    }

    /// Takes out the next request in turn that has no ticket. It must have no unsent messages.
    pub(super) fn pop_without_ticket(&mut self) -> Option<Waiting> {
        let at = self.order.iter().position(|id| self.ticket_of(*id) == 0)?;
        let waiting = self.open.remove(&self.order.remove(at)?)?;
        debug_assert_eq!(waiting.unsent, 0, "a request that leaves its pump awaits no entry");
        Some(waiting)
    }

    /// Opens a request that is served next.
    pub(super) fn push_front(&mut self, waiting: Waiting) {
        let id = self.insert(waiting);
        self.order.push_front(id);
    }

    fn insert(&mut self, waiting: Waiting) -> u64 {
        self.note_deadline(waiting.deadline());
        let id = self.next_id;
        self.next_id += 1;
        self.open.insert(id, waiting);
        id
    }

    /// Moves the first request with the lowest rank to the front. False if no request has a rank.
    pub(super) fn prefer(&mut self, rank: impl Fn(&GroupRequest) -> Option<u8>) -> bool {
        let ranked = self.order.iter().enumerate().filter_map(|(at, id)| Some((rank(&self.open.get(id)?.group)?, at)));
        let Some(id) = ranked.min().and_then(|(_, at)| self.order.remove(at)) else { return false };
        self.order.push_front(id);
        true
    }

    /// Closes the waiting requests that `unwanted` picks, and returns their inboxes.
    pub(super) fn take_if(&mut self, unwanted: impl Fn(&GroupRequest) -> bool) -> Vec<(Bytes, Unserved)> {
        let mut taken = Vec::new();
        self.order.retain(|id| {
            let Some(waiting) = self.open.get(id).filter(|waiting| unwanted(&waiting.group)) else { return true };
            taken.push((waiting.reply.clone(), waiting.unserved()));
            self.open.remove(id);
            false
        });
        taken
    }

    /// The request whose turn it is.
    pub(super) fn front(&mut self) -> Option<(u64, &mut Waiting)> {
        let id = *self.order.front()?;
        Some((id, self.open.get_mut(&id)?))
    }

    /// Leaves the front request out of this turn, because its client has no capacity.
    pub(super) fn set_front_aside(&mut self) {
        if let Some((id, waiting)) = self.front() {
            waiting.lacks_capacity = true;
            self.order.pop_front();
            self.aside.push(id);
        }
    }

    /// Whether the turn must end before all requests were tried. The next one continues from there.
    pub(super) fn has_set_aside_enough(&self) -> bool {
        self.aside.len() >= ASIDE_MAX
    }

    /// Ends a turn: the requests that were set aside are served again, after the others. Returns their number.
    pub(super) fn take_back(&mut self) -> usize {
        let count = self.aside.len();
        self.order.extend(self.aside.drain(..));
        count
    }

    /// Assigns one message of `bytes` (0 without a byte limit) to the front request, and moves on to the next request.
    pub(super) fn assign_front(&mut self, bytes: u64) {
        let Some(id) = self.order.pop_front() else {
            return;
        };
        let Some(waiting) = self.open.get_mut(&id) else {
            return;
        };
        debug_assert!(waiting.remaining > 0 && waiting.ending.is_none(), "a request that is served wants messages");
        debug_assert!(waiting.bytes_left.is_none_or(|left| bytes <= left), "an assigned message fits its request");
        waiting.remaining -= u32::from(!waiting.is_endless);
        waiting.unsent += 1;
        waiting.lacks_capacity = false;
        if let Some(left) = &mut waiting.bytes_left {
            *left -= bytes;
            if *left == 0 {
                waiting.remaining = 0;
            }
        }
        if waiting.remaining > 0 {
            self.order.push_back(id);
        }
    }

    /// Assigns a message that its client will not get to the front request, whose limits stay as they are.
    pub(super) fn assign_front_for_free(&mut self) {
        if let Some((_, waiting)) = self.front() {
            waiting.unsent += 1;
        }
    }

    /// Takes back an assigned message that will not be sent.
    pub(super) fn give_back(&mut self, id: u64, bytes: u64) {
        let Some(waiting) = self.open.get_mut(&id) else {
            return;
        };
        debug_assert!(waiting.unsent > 0, "a message that is given back was assigned to its request");
        waiting.unsent -= 1;
        waiting.remaining += u32::from(!waiting.is_endless);
        if let Some(left) = &mut waiting.bytes_left {
            *left += bytes;
        }
        if waiting.ending.is_none() && !self.order.contains(&id) {
            self.order.push_front(id);
        }
    }

    /// Records that an assigned message is sent now. Returns the inbox, or `None` if the request is gone.
    pub(super) fn sent(&mut self, id: u64, now: Timestamp) -> Option<Bytes> {
        let waiting = self.open.get_mut(&id)?;
        debug_assert!(waiting.unsent > 0, "a message that is sent was assigned to its request");
        waiting.unsent -= 1;
        waiting.sent_any = true;
        waiting.last_sent = now;
        Some(waiting.reply.clone())
    }

    /// Ends the request if it is complete. Call this after one of its messages was sent or given back.
    pub(super) fn settle(&mut self, id: u64, out: &mut Vec<PumpAction>) {
        let Some(waiting) = self.open.get(&id).filter(|waiting| waiting.unsent == 0) else {
            return;
        };
        // A request that expires while its last messages wait for the log is complete.
        let status = match waiting.ending.filter(|_| waiting.remaining > 0) {
            Some(Ending::Timeout) => Some(Status::RequestTimeout(waiting.unserved())),
            Some(Ending::NoMessages) => Some(Status::NoMessages),
            Some(Ending::TooLarge) => Some(Status::MessageSizeExceedsMaxBytes(waiting.unserved())),
            None if waiting.remaining > 0 => return,
            None => waiting.bytes_left.filter(|left| *left > 0).map(|_| Status::BatchCompleted(waiting.unserved())),
        };
        if let Some(closed) = self.open.remove(&id)
            && let Some(status) = status
        {
            out.push(PumpAction::Status { to: closed.reply, status });
        }
    }

    /// Stops assigning to the request, and ends it once its assigned messages are sent.
    pub(super) fn end_with(&mut self, id: u64, ending: Ending, out: &mut Vec<PumpAction>) {
        self.leave_order(id);
        self.end_among_many(id, ending, out);
    }

    /// As [`end_with`](Self::end_with). The caller then takes all ended requests out of the order in one pass.
    fn end_among_many(&mut self, id: u64, ending: Ending, out: &mut Vec<PumpAction>) {
        if let Some(waiting) = self.open.get_mut(&id) {
            waiting.ending.get_or_insert(ending);
        }
        self.settle(id, out);
    }

    fn drop_ended_from_order(&mut self) {
        self.order.retain(|id| self.open.get(id).is_some_and(|waiting| waiting.ending.is_none()));
    }

    /// Takes constant time for the front request.
    fn leave_order(&mut self, id: u64) {
        if let Some(at) = self.order.iter().position(|have| *have == id) {
            self.order.remove(at);
        }
    }

    /// Ends the `no_wait` requests unless `waits` says so. Those that got a message end with `partly`. Those that got
    /// none end with `empty`, or keep waiting if they have an expiry.
    pub(super) fn end_no_wait(
        &mut self,
        partly: Ending,
        empty: Ending,
        waits: impl Fn(&mut Waiting) -> bool,
        out: &mut Vec<PumpAction>,
    ) {
        let ids: Vec<u64> =
            self.order.iter().copied().filter(|id| self.open.get(id).is_some_and(|waiting| waiting.no_wait)).collect();
        for id in ids {
            let Some(waiting) = self.open.get_mut(&id) else {
                continue;
            };
            if waits(waiting) {
                continue;
            }
            if waiting.sent_any || waiting.unsent > 0 {
                self.end_among_many(id, partly, out);
            } else if waiting.expires.is_none() {
                self.end_among_many(id, empty, out);
            }
        }
        self.drop_ended_from_order();
    }

    /// Ends expired requests, and sends the heartbeats that are due.
    pub(super) fn tick(&mut self, now: Timestamp, last: (ConsumerSeq, StreamSeq), out: &mut Vec<PumpAction>) {
        if self.deadline.is_none_or(|deadline| deadline > now) {
            return;
        }
        let mut ids: Vec<u64> = self.open.keys().copied().collect();
        ids.sort_unstable();
        for id in ids {
            let Some(waiting) = self.open.get_mut(&id) else {
                continue;
            };
            if waiting.ending.is_none() && waiting.expires.is_some_and(|expires| expires <= now) {
                self.end_among_many(id, Ending::Timeout, out);
                continue;
            }
            if waiting.heartbeat_ns.is_some_and(|ns| waiting.last_sent.plus_ns(ns) <= now) {
                waiting.last_sent = now;
                out.push(PumpAction::Status {
                    to: waiting.reply.clone(),
                    status: Status::IdleHeartbeat { last_consumer: last.0, last_stream: last.1 },
                });
            }
        }
        self.drop_ended_from_order();
        self.deadline = self.open.values().filter_map(Waiting::deadline).min();
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&mut Waiting) -> bool) {
        self.open.retain(|_, waiting| waiting.is_endless || keep(waiting));
        let open = &self.open;
        self.order.retain(|id| open.contains_key(id));
    }

    pub(super) fn end_all(&mut self, arrivals: &[PullRequest], reason: EndReason, out: &mut Vec<PumpAction>) {
        let mut ids: Vec<u64> = self.open.keys().copied().collect();
        ids.sort_unstable();
        let open = ids.iter().filter_map(|id| self.open.get(id)).map(|waiting| (&waiting.reply, waiting.unserved()));
        let unread = arrivals.iter().map(|request| {
            let unserved = Unserved { messages: request.batch.max(1), bytes: request.max_bytes.unwrap_or(0) };
            (&request.reply, unserved)
        });
        out.extend(open.chain(unread).map(|(reply, unserved)| PumpAction::Status {
            to: reply.clone(),
            status: match reason {
                EndReason::ConsumerDeleted => Status::ConsumerDeleted,
                EndReason::LeadershipChange => Status::LeadershipChange(unserved),
                EndReason::ServerShutdown => Status::ServerShutdown(unserved),
            },
        }));
        self.open.clear();
        self.order.clear();
        self.deadline = None;
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.open.remove(&id);
        self.leave_order(id);
    }

    pub(super) fn trim(&mut self) {
        trim!(self.open, self.order, self.aside);
    }

    fn note_deadline(&mut self, deadline: Option<Timestamp>) {
        self.deadline = match (self.deadline, deadline) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
    }
}
