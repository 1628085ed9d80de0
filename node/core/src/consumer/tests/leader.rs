//! A leader without I/O: a real stream state, its sequencer and all its pumps.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::world::{SECOND, request};
use crate::consumer::*;
use crate::durability::Durability;
use crate::frame::{Frame, OwnedRecord, StoredRecord};
use crate::ids::*;
use crate::memory::Capacity;
use crate::stream::*;

#[derive(Default)]
pub(super) struct Store(BTreeMap<StreamSeq, StoredRecord>);

impl Records for Store {
    fn record(&self, _: StreamSeq) -> Result<Option<OwnedRecord>, Damaged> {
        panic!("neither the state nor a pump needs a payload")
    }

    fn stored_record(&self, seq: StreamSeq) -> Result<Option<StoredRecord>, Damaged> {
        Ok(self.0.get(&seq).cloned())
    }
}

/// Every subject has a subscriber, except those in `gone`.
#[derive(Default)]
pub(super) struct Subscribers {
    pub(super) gone: BTreeSet<&'static [u8]>,
    /// These have no capacity for a message.
    pub(super) full: BTreeSet<&'static [u8]>,
    pub(super) captures: bool,
    generation: Cell<u64>,
}

impl Listeners for Subscribers {
    fn generation(&self) -> u64 {
        self.generation.replace(self.generation.get() + 1) + 1
    }

    fn has_subscriber(&self, inbox: &[u8]) -> bool {
        !self.gone.contains(inbox)
    }

    fn is_bound(&self, subject: &[u8], _: Option<&[u8]>) -> bool {
        self.has_subscriber(subject)
    }

    fn is_captured(&self, _: &str, _: &ConsumerEvent) -> bool {
        self.captures
    }

    fn reserve(&self, to: &[u8], _: usize, _: usize) -> Capacity {
        if self.full.contains(to) { Capacity::Full } else { Capacity::Unneeded }
    }
}

pub(super) struct Leader {
    pub(super) state: StreamState,
    pub(super) store: Store,
    pub(super) pumps: PumpSet,
    pub(super) subscribers: Subscribers,
    pub(super) now: Timestamp,
    /// Messages from here on are not durable yet.
    pub(super) unsettled: Option<StreamSeq>,
    pub(super) received: Vec<(ConsumerId, Delivery)>,
    /// Further deliveries reach nobody.
    pub(super) received_max: usize,
    pub(super) notices: Vec<Notice>,
    pub(super) statuses: Vec<Status>,
    admission: Admission,
    tokens: BTreeMap<Ordinal, (ConsumerId, Token)>,
}

impl Leader {
    pub(super) fn new(settings: Settings) -> Self {
        let now = Timestamp::new(1_000_000 * SECOND);
        let state = StreamState::new(
            StreamId::new(1),
            settings,
            "{}".to_owned(),
            Generation::new(1),
            Durability::default(),
            now,
            None,
        );
        Self {
            admission: Admission::new(&state, Term::new(1)),
            state,
            store: Store::default(),
            pumps: PumpSet::default(),
            subscribers: Subscribers::default(),
            now,
            unsettled: None,
            received: Vec::new(),
            received_max: usize::MAX,
            notices: Vec::new(),
            statuses: Vec::new(),
            tokens: BTreeMap::new(),
        }
    }

    pub(super) fn publish(&mut self, subject: &str, len: usize) {
        let publish = Publish { subject: subject.as_bytes(), headers: &[], payload: &vec![7; len], now: self.now };
        self.admission.admit(&self.state, &self.store, publish).unwrap();
    }

    pub(super) fn propose(&mut self, command: Command) -> Ordinal {
        self.admission.propose(&self.state, command, self.now).unwrap().ordinal
    }

    pub(super) fn propose_ops(&mut self, ops: &[ConsumerOp]) -> Ordinal {
        let mut body = Vec::new();
        encode_ops(ops, &mut body);
        self.propose(Command::Consumers(body.into()))
    }

    /// Creates a consumer from API fields; by default with explicit acks and an ack wait of 30 s.
    pub(super) fn create(&mut self, mut json: Value) -> ConsumerId {
        self.commit();
        let name = format!("C{}", self.state.applied().index);
        let fields = json.as_object_mut().unwrap();
        fields.insert("name".to_owned(), name.clone().into());
        fields.entry("ack_policy").or_insert("explicit".into());
        fields.entry("ack_wait").or_insert((30 * SECOND).into());
        let config = ConsumerConfig::from_api(&serde_json::from_value(json.clone()).unwrap()).unwrap();
        let view = StreamView { state: &self.state, records: &self.store, has_peers: true, unsettled: self.unsettled };
        let create = CreateConsumer { start: StartAt::resolve(&config, &view), config, config_json: json.to_string() };
        self.propose_ops(&[ConsumerOp::Create { ts: self.now, create: Box::new(create) }]);
        self.commit();
        let id = self.state.consumers().id_of(&name).unwrap();
        self.start_pump(id);
        id
    }

    /// As a new leader would.
    pub(super) fn start_pump(&mut self, id: ConsumerId) {
        let state = self.state.consumers().get(id).unwrap();
        let limits_retention = self.state.settings().retention == Retention::Limits;
        let tracking = Tracking::of(state.config(), StreamTraits { replicated: true, limits_retention });
        self.pumps.insert(ConsumerPump::start(id, tracking, state, self.now), self.state.last_seq());
    }

    pub(super) fn pull(&mut self, id: ConsumerId, inbox: &str, batch: u32) {
        self.pumps.wake(id).unwrap().pull(request(inbox, batch), self.now);
    }

    pub(super) fn ack(&mut self, id: ConsumerId, seq: u64, verb: AckVerb) {
        let ack = Ack { seq: StreamSeq::new(seq), cseq: ConsumerSeq::new(1), verb, reply: None };
        self.pumps.wake(id).unwrap().on_ack(ack, self.now);
    }

    pub(super) fn reset(&mut self, id: ConsumerId, next: StreamSeq) {
        let ordinal = self.propose_ops(&[ConsumerOp::Reset { id, next }]);
        self.tokens.insert(ordinal, (id, self.pumps.wake(id).unwrap().await_reset(self.now)));
    }

    pub(super) fn info(&mut self, id: ConsumerId) -> ConsumerInfo {
        let view = StreamView { state: &self.state, records: &self.store, has_peers: true, unsettled: self.unsettled };
        self.pumps.wake(id).unwrap().info(self.state.consumers().get(id).unwrap(), &view, self.now)
    }

    pub(super) fn poll(&mut self) {
        let view = StreamView { state: &self.state, records: &self.store, has_peers: true, unsettled: self.unsettled };
        let turn = self.pumps.poll(self.state.consumers(), &view, &self.subscribers, usize::MAX, self.now);
        self.notices.extend(turn.notices.into_iter().map(|(_, notice)| notice));
        for (id, action) in turn.actions {
            self.perform(id, action);
        }
    }

    fn perform(&mut self, id: ConsumerId, action: PumpAction) {
        match action {
            PumpAction::Propose { token, mut ops } => {
                self.pumps.get_mut(id).unwrap().retract_undelivered(self.state.consumers().get(id).unwrap(), &mut ops);
                let ordinal = self.propose_ops(&ops);
                self.tokens.insert(ordinal, (id, token));
            }
            PumpAction::Deliver(delivery)
                if self.subscribers.has_subscriber(&delivery.to) && self.received.len() < self.received_max =>
            {
                self.received.push((id, delivery))
            }
            PumpAction::Deliver(delivery) => self.pumps.wake(id).unwrap().undelivered(&delivery, self.now),
            PumpAction::Status { status, .. } => self.statuses.push(status),
            _ => {}
        }
    }

    /// Applies everything that was proposed.
    pub(super) fn commit(&mut self) {
        while let Some((ordinal, bytes)) = self.admission.seal() {
            let frame = Frame::parse_trusted(bytes).unwrap();
            let at = LogPosition { term: Term::new(1), index: self.state.applied().index.next() };
            let applied = self.state.apply(at, &frame, &self.store).unwrap();
            let consumers = self.state.consumers();
            if let Some(stored) = applied.stored {
                self.store
                    .0
                    .extend(frame.records().zip(0..).map(|(record, n)| (record.seq, frame.stored_record(n).unwrap())));
                let messages = frame.records().map(|record| (record.seq, record.subject()));
                self.pumps.messages_stored(consumers, messages, stored.last);
            }
            if !applied.removed.is_empty() {
                self.pumps.messages_removed(
                    consumers,
                    &self.state,
                    applied.removed.iter().map(|range| (range.first, range.last)),
                );
            }
            let Some((id, token)) = self.tokens.remove(&ordinal) else { continue };
            let Some(state) = consumers.get(id) else {
                self.pumps.remove(id);
                continue;
            };
            let mut actions = Vec::new();
            self.pumps.wake(id).unwrap().applied(token, state, self.now, &mut actions);
            for action in actions {
                self.perform(id, action);
            }
        }
    }

    /// Lets time pass, polling only when the pumps ask for it; returns what subscribers received.
    pub(super) fn run(&mut self, ns: u64) -> Vec<Delivery> {
        let end = self.now.plus_ns(ns);
        for _ in 0..10_000 {
            self.commit();
            let Some(due) = self.pumps.next_deadline().filter(|due| *due <= end) else {
                self.now = end;
                return self.received.drain(..).map(|(_, delivery)| delivery).collect();
            };
            self.now = self.now.max(due);
            self.poll();
        }
        panic!("the pumps never become idle");
    }
}
