//! The leader's part of a consumer: waiting requests, redelivery timers, and proposals in flight.
//!
//! The caller passes requests to [`ConsumerPump::pull`] and [`ConsumerPump::on_ack`] as they arrive, and calls
//! [`ConsumerPump::poll`] once per loop turn. Each `Propose` action carries a [`Token`]. The caller puts the operations
//! into a `Consumers` entry and, **directly after** applying that entry to the replicated state, calls
//! [`ConsumerPump::applied`], or [`ConsumerPump::refused`] if the entry is void (a no-op). Each token is reported once.
//!
//! The pump's [`Tracking`] says whether deliveries wait for the log.

mod acks;
mod assign;
mod carried;
mod cursor;
mod dead_letters;
mod flight;
mod inactivity;
mod key_queues;
mod lag;
mod local;
mod look_ahead;
mod no_wait;
mod notice;
mod order;
mod pacing;
mod permits;
mod pressure;
mod priority;
mod push;
mod requests;
mod set;
mod tickets;
mod timers;
mod trim;
mod turn;
mod types;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use hashbrown::HashSet;

pub use self::carried::CarriedPull;
use self::cursor::Cursor;
pub use self::lag::OldestMessages;
pub use self::notice::{Listeners, Notice};
use self::order::Order;
pub use self::priority::{GroupRequest, Pin};
use self::requests::Requests;
pub use self::set::{PumpSet, Turn};
use self::tickets::Arrival;
pub use self::tickets::{Dispatch, Ticket, Withdrawal};
use self::timers::Timers;
pub use self::types::{
    Ack, AckVerb, ConsumerEvent, ConsumerInfo, Delivery, EndReason, PullRequest, PumpAction, StreamTraits, Token,
    Tracking,
};
use super::config::{AckPolicy, ConsumerConfig, DeliverPolicy};
use super::op::{ConsumerId, StartAt};
use super::options::Options;
use super::state::{ConsumerState, SequencePair};
use super::view::MessageView;
use crate::budget::Budget;
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};
use crate::memory::{FirstUse, GroupBudget, PendingPermit, Permit, Waiter};

/// A delivery that is assigned to a request and not yet sent.
#[derive(Clone, Copy, Debug)]
struct Assigned {
    request: u64,
    seq: StreamSeq,
    cseq: ConsumerSeq,
    deliveries: u32,
    pending: u64,
    /// Bytes taken from the request's limit or the flow control window.
    bytes: u64,
    /// The log already counts this delivery, which reached nobody.
    is_returned: bool,
}

impl Assigned {
    fn is_new(&self) -> bool {
        self.deliveries == 1 && !self.is_returned
    }
}

/// The messages that are to be delivered again, now or when their ack wait ends.
#[derive(Debug)]
struct Redelivery {
    timers: Timers,
    /// No timer fires before this time.
    not_before: Timestamp,
    /// Messages whose timer has fired, in that order.
    ready: VecDeque<StreamSeq>,
    /// Deliveries that reached nobody. They go to the next request unchanged, and do not time out meanwhile.
    returned: BTreeMap<StreamSeq, Assigned>,
    /// The deliver subject changed, so messages that were sent to the old one are due now.
    all_due: bool,
    dead_letters: dead_letters::DeadLetters,
}

impl Redelivery {
    fn of(state: &ConsumerState) -> Self {
        Self {
            timers: Timers::of(state),
            not_before: Timestamp::ZERO,
            ready: VecDeque::new(),
            returned: BTreeMap::new(),
            all_due: false,
            dead_letters: dead_letters::DeadLetters::default(),
        }
    }
}

/// A proposal that is neither applied nor refused yet.
#[derive(Debug)]
struct Proposal {
    token: Token,
    /// Deliveries to send when the entry is applied. Empty if they were sent at once.
    deliveries: Vec<Assigned>,
    unsent_bytes: u64,
    new_count: usize,
    /// Kept so that a refused proposal can be made again.
    acks: Vec<Ack>,
    replies: Vec<Bytes>,
    settling: Vec<StreamSeq>,
    redelivering: Vec<StreamSeq>,
    /// Messages whose due time this proposal sets.
    timed: Vec<StreamSeq>,
    naks: BTreeMap<StreamSeq, Timestamp>,
    events: Vec<ConsumerEvent>,
    deletes: bool,
}

/// What the pump has proposed and the state does not show yet, and what is left of refused proposals.
#[derive(Debug, Default)]
struct InFlight {
    /// Oldest first.
    proposals: VecDeque<Proposal>,
    last_token: u64,
    /// The first deliveries in all proposals.
    new_count: usize,
    /// Pending messages whose ack, term or exhaustion is in flight.
    settling: HashSet<StreamSeq>,
    redelivering: HashSet<StreamSeq>,
    /// The highest cumulative ack since the last resynchronization.
    ack_all_through: StreamSeq,
    deleting: bool,
    /// Something was refused since the last poll.
    refused: bool,
    /// The acks of refused proposals, which are processed again.
    refused_acks: Vec<Ack>,
}

/// Delivers one consumer's messages on the stream's leader, and turns acks into proposals.
#[derive(Debug)]
pub struct ConsumerPump {
    id: ConsumerId,
    tracking: Tracking,
    /// The whole state of a [`Tracking::Local`] consumer.
    local: Option<ConsumerState>,
    switch: local::Switch,
    cursor: Cursor,
    order: Option<Box<Order>>,
    next_cseq: ConsumerSeq,
    requests: Requests,
    arrivals: VecDeque<Arrival>,
    acks: VecDeque<Ack>,
    redelivery: Redelivery,
    in_flight: InFlight,
    push: push::PushState,
    /// The cursor and the timers are rebuilt from the state once nothing is in flight. Nothing is assigned until then.
    resync: bool,
    hold_until: Option<Timestamp>,
    /// The most messages to assign in one turn.
    turn_max: usize,
    backlog: bool,
    /// The cursor needs more slices before it can find or count messages.
    is_counting: bool,
    /// [`Budget`] units that the last poll spent on searches and timers.
    work: u64,
    /// The next message is being loaded from disk.
    awaits_read: bool,
    /// This turn has stopped at a message that cannot be read for now, or that there is no memory to deliver.
    is_at_undeliverable: bool,
    options: Options,
    pacing: pacing::Pacing,
    paced_until: Option<Timestamp>,
    /// Of the last turn, until the [`PumpSet`] takes them.
    permits: permits::TurnPermits,
    /// The memory of the acks that have come since the log last caught up, and the permit for it if that is much.
    ack_memory: (usize, Option<Permit>),
    pending_permit: PendingPermit,
    /// A client has acknowledged a message. Of earlier leaders, only the ack floor tells.
    has_acked: bool,
    /// The last turn had a request and a new message, and no memory for it to be pending.
    lacks_pending_permit: bool,
    /// For the dead letters that its pending messages can become.
    letters_permit: Option<Permit>,
    /// That permit could not grow when there last was a new message to deliver.
    lacks_letters_permit: bool,
    /// There is a message to deliver, and a request has no capacity for it.
    waiter: Option<Waiter>,
    pin: Option<Pin>,
    suspended_until: Option<Timestamp>,
    /// Leadership is about to move, so nothing is delivered.
    parked: bool,
    /// The end of the pause that the last turn saw.
    resumes_at: Option<Timestamp>,
    /// Each ack adds `sample_freq` percent, and each 100 make a sample.
    sample_credit: u32,
    notices: Vec<Notice>,
    last_activity: Timestamp,
    last_ack_at: Option<Timestamp>,
    /// Of the oldest undelivered and the oldest unacknowledged message.
    known_times: [lag::KnownTime; 2],
    budget: Option<GroupBudget>,
    first_use: Option<FirstUse>,
}

impl ConsumerPump {
    /// Starts a pump for a consumer. `state` must reflect all earlier entries.
    pub fn start(id: ConsumerId, tracking: Tracking, state: &ConsumerState, now: Timestamp) -> Self {
        Self {
            id,
            tracking,
            local: (tracking == Tracking::Local).then(|| state.clone()),
            switch: local::Switch::NotWanted,
            cursor: Cursor::at(state),
            order: Order::of(state.config()),
            next_cseq: state.delivered().consumer.next(),
            requests: Requests::default(),
            arrivals: VecDeque::new(),
            acks: VecDeque::new(),
            redelivery: Redelivery::of(state),
            in_flight: InFlight::default(),
            push: push::PushState::default(),
            resync: false,
            hold_until: None,
            turn_max: assign::TURN_MAX,
            backlog: false,
            is_counting: false,
            work: 0,
            awaits_read: false,
            is_at_undeliverable: false,
            options: Options::of(state),
            pacing: pacing::Pacing::default(),
            paced_until: None,
            permits: permits::TurnPermits::default(),
            ack_memory: (0, None),
            pending_permit: PendingPermit::default(),
            has_acked: state.ack_floor().consumer.get() > 0,
            lacks_pending_permit: false,
            letters_permit: None,
            lacks_letters_permit: false,
            waiter: None,
            pin: None,
            suspended_until: None,
            parked: false,
            resumes_at: None,
            sample_credit: 0,
            notices: Vec::new(),
            last_activity: now,
            last_ack_at: None,
            known_times: Default::default(),
            budget: None,
            first_use: None,
        }
    }

    /// The consumer.
    pub fn id(&self) -> ConsumerId {
        self.id
    }

    /// How deliveries relate to the log.
    pub fn tracking(&self) -> Tracking {
        self.tracking
    }

    /// The authoritative state: the pump's own for a local consumer, and otherwise the replicated one.
    pub fn state<'a>(&'a self, replicated: &'a ConsumerState) -> &'a ConsumerState {
        self.local.as_ref().unwrap_or(replicated)
    }

    /// Takes a pull request; [`Self::poll`] answers it.
    pub fn pull(&mut self, request: PullRequest, now: Timestamp) {
        self.pull_in_group(request, None, now);
    }

    /// As [`Self::pull`], with the priority fields of a request that has a JSON body.
    pub fn pull_in_group(&mut self, request: PullRequest, group: Option<GroupRequest>, now: Timestamp) {
        self.pull_with_ticket(request, group, None, now);
    }

    /// Takes the notices to send after the actions so far.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// Proposes nothing until then; `None` resumes.
    pub fn suspend(&mut self, until: Option<Timestamp>) {
        self.suspended_until = until;
    }

    /// Closes pull requests without a subscriber, and binds or unbinds a push consumer.
    pub fn check_subscribers(&mut self, listeners: &dyn Listeners, now: Timestamp) {
        if self.options.push.is_some() {
            self.update_binding(listeners, now);
        } else if !self.requests.is_empty() {
            self.last_activity = now;
            self.requests.retain(|waiting| waiting.has_subscriber(listeners));
        }
    }

    /// Takes an acknowledgement; [`Self::poll`] acts on it.
    pub fn on_ack(&mut self, ack: Ack, now: Timestamp) {
        self.last_activity = now;
        self.last_ack_at = Some(now);
        self.has_acked |= matches!(ack.verb, AckVerb::Ack | AckVerb::Next(_) | AckVerb::Term { .. });
        if self.reserve_for_ack(&ack) {
            self.acks.push_back(ack);
        }
    }

    /// Applies backpressure: no acks are processed and no messages are assigned until `until`.
    pub fn pause(&mut self, until: Timestamp) {
        self.hold_until = self.hold_until.max(Some(until));
    }

    /// Assigns at most this many messages in one turn (at least one, and never more than the pump's own limit).
    pub fn limit_turn(&mut self, messages: usize) {
        self.turn_max = messages.clamp(1, assign::TURN_MAX);
    }

    /// Closes the requests whose inbox no longer has a subscriber.
    pub fn retain_requests(&mut self, now: Timestamp, mut has_interest: impl FnMut(&[u8]) -> bool) {
        if !self.requests.is_empty() {
            self.last_activity = now;
        }
        self.requests.retain(|waiting| has_interest(&waiting.reply));
    }

    /// Messages `first..=last` were removed from the stream. Call this whenever the replicated state is updated for a
    /// removal.
    pub fn messages_removed(&mut self, first: StreamSeq, last: StreamSeq) {
        if let Some(local) = &mut self.local {
            local.messages_removed(first, last, |_| {});
        }
        if last.get().saturating_sub(first.get()) < self.in_flight.settling.len() as u64 {
            for seq in first.get()..=last.get() {
                self.in_flight.settling.remove(&StreamSeq::new(seq));
            }
        } else {
            self.in_flight.settling.retain(|seq| *seq < first || *seq > last);
        }
        self.cursor.messages_removed(first, last);
        self.keys_removed(first, last, |_| true);
    }

    /// An update entry of this consumer was applied.
    pub fn config_changed(&mut self, state: &ConsumerState) {
        if let Some(local) = &mut self.local {
            local.set_config(state.config().clone(), state.config_json());
        }
        let old = std::mem::replace(&mut self.options, Options::of(state));
        if old.push.as_ref().map(|push| &*push.subject) != self.deliver_subject() {
            self.unbind();
            self.redelivery.all_due = true;
        }
        if (old.priority_policy, &old.priority_groups) != (self.options.priority_policy, &self.options.priority_groups)
        {
            self.pin = None;
        }
        self.cursor.recount();
        self.resync = true;
    }

    /// A reset entry of this consumer was applied.
    pub fn position_reset(&mut self, state: &ConsumerState) {
        if let Some(local) = &mut self.local {
            *local = state.clone();
        }
        self.redelivery.ready.clear();
        self.redelivery.returned.clear();
        self.redelivery.dead_letters = dead_letters::DeadLetters::default();
        self.pacing = pacing::Pacing::default();
        self.cursor = Cursor::at(state);
        self.order = Order::of(state.config());
        self.push.last_sent = ConsumerSeq::default();
        self.last_ack_at = None;
        self.resync = true;
    }

    /// Ends all requests. The pump is not usable afterwards.
    pub fn end(&mut self, reason: EndReason, out: &mut Vec<PumpAction>) {
        // A push consumer's subscriber gets no status, because the next leader finds it through its subscription.
        self.unbind();
        let arrivals: Vec<PullRequest> = self.arrivals.drain(..).map(|arrival| arrival.request).collect();
        self.requests.end_all(&arrivals, reason, out);
    }

    /// When [`Self::poll`] has something to do without further input; [`Timestamp::ZERO`] is "at once".
    pub fn next_deadline(&self, state: &ConsumerState) -> Option<Timestamp> {
        let state = self.state(state);
        let can_continue = if self.is_counting { !self.awaits_read } else { !self.arrivals.is_empty() };
        if can_continue || self.in_flight.refused {
            return Some(Timestamp::ZERO);
        }
        if self.is_blocked() {
            return [self.requests.deadline(), self.next_heartbeat(), self.hold_until, self.suspended_until]
                .into_iter()
                .flatten()
                .min();
        }
        if self.backlog || self.resync || !self.acks.is_empty() {
            return Some(Timestamp::ZERO);
        }
        let inactive = self.inactive_at(state);
        [
            self.requests.deadline(),
            self.redelivery.timers.next(state).map(|due| due.max(self.redelivery.not_before)),
            inactive,
            self.resumes_at,
            self.next_heartbeat(),
            self.paced_until,
            self.pin_expiry(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Does a slice of the counting that [`Self::info`] would do at once, and returns whether it is complete. It
    /// also ends at a block that cannot be read, and every message that is left then counts as pending.
    pub fn prepare_info(&mut self, state: &ConsumerState, view: &dyn MessageView, budget: &mut Budget) -> bool {
        self.cursor.prepare(self.local.as_ref().unwrap_or(state), view, budget) || self.cursor.cannot_count
    }

    /// The consumer's current counters.
    pub fn info(&mut self, state: &ConsumerState, view: &dyn MessageView, now: Timestamp) -> ConsumerInfo {
        let local = self.local.take();
        let current = local.as_ref().unwrap_or(state);
        // A message is either delivered or pending: clients add the two.
        let num_pending = self.cursor.pending(current, view) + self.waiting_count() + self.in_flight.new_count as u64;
        // With "last per subject", nothing before the first listed message is ever delivered, so report the position as
        // just before that message.
        let mut behind = StreamSeq::ZERO;
        if current.delivered().consumer == ConsumerSeq::default()
            && let Some(first) = self.cursor.first_initial()
        {
            behind = StreamSeq::new(first.get().saturating_sub(1));
        }
        let from_there = |pair: SequencePair| SequencePair { stream: pair.stream.max(behind), ..pair };
        let info = ConsumerInfo {
            delivered: from_there(current.delivered()),
            last_delivered_at: current.last_delivered_at(),
            ack_floor: from_there(current.ack_floor()),
            last_ack_at: self.last_ack_at,
            num_ack_pending: current.pending_count() as u64,
            num_redelivered: current.redelivered_count() as u64,
            num_waiting: (self.requests.len() + self.arrivals.len() - usize::from(self.is_bound())) as u64,
            num_pending,
            paused_until: current.config().pause_until.filter(|until| *until > now),
        };
        self.local = local;
        info
    }
}

impl StartAt {
    /// Where a consumer with this configuration starts, as far as the leader must look it up.
    pub fn resolve(config: &ConsumerConfig, view: &dyn MessageView) -> Self {
        match config.deliver_policy {
            DeliverPolicy::All => Self::Next(StreamSeq::FIRST),
            DeliverPolicy::New => Self::AfterLast,
            DeliverPolicy::Last => match view.last_matching(&config.filters) {
                Some(last) => Self::Next(last),
                None => Self::AfterLast,
            },
            DeliverPolicy::ByStartSequence(seq) => Self::Next(seq.max(StreamSeq::FIRST)),
            DeliverPolicy::ByStartTime(at) => Self::Next(view.first_at_or_after(at)),
            DeliverPolicy::LastPerSubject => Self::LastPerSubject,
        }
    }
}

fn settles_all(config: &ConsumerConfig) -> bool {
    config.ack_policy == AckPolicy::All
}
