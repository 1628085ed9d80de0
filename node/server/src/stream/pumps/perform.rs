//! Carries out what pumps decide: proposals, deliveries and status messages.

use std::sync::Arc;

use headwater_core::consumer::{
    Ack, AckPolicy, AckVerb, ConsumerConfig, ConsumerId, ConsumerPump, Delivery, EndReason, Notice, PumpAction, Token,
    encode_ops,
};
use headwater_core::frame::FrameKind;
use headwater_core::ids::Account;
use headwater_core::stream::{Command, Damaged, Records};
use headwater_protocol::ack::{AckSubject, FlowSubject};
use headwater_protocol::headers::{HeaderBuilder, name as header_name};

use super::advisories::DeadLetter;
use crate::stream::gate::Answers;
use crate::stream::{Inner, StreamReplica};
use headwater_broker::Inbound;
use headwater_broker::route::Reach;

/// A consumer pauses while this many bytes wait for its client.
const CROWDED_BYTES: usize = 8 << 20;
/// The pause, by how many times [`CROWDED_BYTES`] wait.
const CROWDED_PAUSE_NS: u64 = 5_000_000;
/// Until a message is read again after a temporary failure, such as too many open files.
const READ_AGAIN_NS: u64 = 1_000_000_000;
/// The operations of all consumers in a turn share one entry, up to about this size.
const ENTRY_BYTES: usize = 64 << 10;

#[derive(Default)]
struct Proposal {
    body: Vec<u8>,
    tokens: Vec<(ConsumerId, Token)>,
}

fn pump_of(inner: &mut Inner, consumer: ConsumerId) -> Option<&mut ConsumerPump> {
    inner.leading.as_mut()?.pumps.set.wake(consumer)
}

/// Delivery resumes when this is dropped, if the replica still leads.
pub(crate) struct Parked<'a>(&'a StreamReplica);

impl Drop for Parked<'_> {
    fn drop(&mut self) {
        if let Some(leading) = &mut self.0.lock().leading {
            leading.pumps.set.unpark();
            self.0.pump_wake.notify_one();
        }
    }
}

impl StreamReplica {
    /// Stops delivery and logs every consumer's position, so that the next leader continues exactly there.
    pub(crate) fn park_pumps(&self) -> Parked<'_> {
        let mut inner = self.lock();
        let mut proposal = Proposal::default();
        if let Some(leading) = &mut inner.leading {
            encode_ops(&leading.pumps.set.park(headwater_host::clock::now()), &mut proposal.body);
        }
        if !proposal.body.is_empty() {
            self.propose_ops(&mut inner, proposal);
        }
        Parked(self)
    }

    pub(crate) fn perform(&self, inner: &mut Inner, actions: Vec<(ConsumerId, PumpAction)>) {
        let (mut proposal, mut ack_subject) = (Proposal::default(), Vec::new());
        for (consumer, action) in actions {
            match action {
                PumpAction::Propose { token, mut ops } => {
                    if let (Some(leading), Some(state)) = (&mut inner.leading, inner.state.consumers().get(consumer))
                        && let Some(pump) = leading.pumps.set.get_mut(consumer)
                    {
                        pump.retract_undelivered(state, &mut ops);
                    }
                    encode_ops(&ops, &mut proposal.body);
                    proposal.tokens.push((consumer, token));
                    if proposal.body.len() >= ENTRY_BYTES {
                        self.propose_ops(inner, std::mem::take(&mut proposal));
                    }
                }
                PumpAction::Deliver(delivery) => self.deliver(inner, consumer, &delivery, &mut ack_subject),
                PumpAction::Status { to, status } => self.send_status(&to, None, status.header_block().as_bytes()),
                // It may repeat an ack that is applied and not yet as durable as the stream promises.
                PumpAction::AckReply { to } if inner.gate.is_shut() => {
                    let need = self.answer_need(inner, FrameKind::Consumers);
                    let answers = Answers { confirmed_acks: vec![to], ..Answers::default() };
                    inner.gate.push(inner.state.applied().index, need, answers);
                }
                PumpAction::AckReply { to } => self.send_status(&to, None, &[]),
                PumpAction::Event(event) => {
                    if let Some(state) = inner.state.consumers().get(consumer) {
                        self.advise_event(&state.config().name, &event);
                    }
                }
            }
            if inner.leading.is_none() {
                return;
            }
        }
        if !proposal.tokens.is_empty() {
            self.propose_ops(inner, proposal);
        }
    }

    fn propose_ops(&self, inner: &mut Inner, Proposal { body, tokens }: Proposal) {
        let Inner { state, leading: Some(leading), .. } = &mut *inner else { return };
        if let Ok(proposed) =
            leading.admission.propose(state, Command::Consumers(body.into()), headwater_host::clock::now())
        {
            leading.waiters(proposed.ordinal).tokens.extend(tokens);
            return self.wake.notify_one();
        }
        for (consumer, token) in tokens {
            if let Some(pump) = pump_of(inner, consumer) {
                pump.refused(token);
            }
        }
    }

    pub(super) fn end_pump(&self, mut pump: ConsumerPump, why: EndReason) {
        let mut actions = Vec::new();
        pump.end(why, &mut actions);
        for action in actions {
            if let PumpAction::Status { to, status } = action {
                self.send_status(&to, None, status.header_block().as_bytes());
            }
        }
    }

    fn send_status(&self, to: &[u8], reply: Option<&[u8]>, headers: &[u8]) {
        self.context.broker.router(&Account::GLOBAL).publish(&Inbound { subject: to, reply, headers, payload: &[] });
    }

    pub(super) fn send_notice(self: &Arc<Self>, inner: &Inner, consumer: ConsumerId, notice: Notice) {
        let (Some(state), Some(leading)) = (inner.state.consumers().get(consumer), &inner.leading) else { return };
        let name = state.config().name.as_str();
        let flow_subject = |id| FlowSubject { stream: &self.spec.name, consumer: name, id }.to_string();
        match notice {
            Notice::Heartbeat { to, last_consumer, last_stream, stalled } => {
                let mut headers = HeaderBuilder::status(100, "Idle Heartbeat");
                headers.add_number("Nats-Last-Consumer", last_consumer.get());
                headers.add_number("Nats-Last-Stream", last_stream.get());
                if let Some(id) = stalled {
                    headers.add("Nats-Consumer-Stalled", flow_subject(id));
                }
                self.send_status(&to, None, &headers.finish());
            }
            Notice::FlowControl { to, id } => {
                let headers = HeaderBuilder::status(100, "FlowControl Request").finish();
                self.send_status(&to, Some(flow_subject(id).as_bytes()), &headers);
            }
            Notice::WrongPin { to, unserved: None } => {
                self.send_status(&to, None, &HeaderBuilder::status(423, "Nats-Pin-Id mismatch").finish());
            }
            Notice::WrongPin { to, unserved: Some((messages, bytes)) } => {
                let mut headers = HeaderBuilder::status(423, "Nats-Wrong-Pin-Id");
                headers.add_number("Nats-Pending-Messages", messages.into()).add_number("Nats-Pending-Bytes", bytes);
                self.send_status(&to, None, &headers.finish());
            }
            Notice::PauseEnded => self.advise_pause(name, state.config().pause_until),
            Notice::Pinned { group, id } => self.advise_pinned(name, &group, &id),
            Notice::Unpinned { group, reason } => self.advise_unpinned(name, &group, reason),
            Notice::AckSample { seq, cseq, deliveries, delay_ns } => {
                self.advise_sample(name, seq, cseq, deliveries, delay_ns)
            }
            Notice::DeadLetter { seq, delivered_at, event } => {
                let letter =
                    DeadLetter { term: leading.term, consumer, name: name.to_owned(), seq, delivered_at, event };
                tokio::spawn(Arc::clone(self).store_dead_letter(letter, leading.pumps.dead_letters.clone()));
            }
        }
    }

    fn deliver(&self, inner: &mut Inner, consumer: ConsumerId, delivery: &Delivery, ack_subject: &mut Vec<u8>) {
        let pump = inner.leading.as_ref().and_then(|leading| leading.pumps.set.get(consumer));
        let (Some(pump), Some(state)) = (pump, inner.state.consumers().get(consumer)) else { return };
        let reach = match self.send_message(&inner.store, pump, state.config(), delivery, ack_subject) {
            Ok(Some(reach)) if !reach.any || reach.pending_bytes >= CROWDED_BYTES => reach,
            Ok(_) => return,
            Err(_) => return self.deliver_nothing(inner, consumer, delivery),
        };
        let Some(pump) = pump_of(inner, consumer) else { return };
        let now = headwater_host::clock::now();
        if reach.any {
            pump.pause(now.plus_ns((reach.pending_bytes / CROWDED_BYTES) as u64 * CROWDED_PAUSE_NS));
        } else {
            pump.undelivered(delivery, now);
        }
    }

    /// Sends one message, under its own subject. `None`: it was removed since the pump decided, and the consumer's
    /// state says so too, by the same entry.
    fn send_message(
        &self,
        records: &impl Records,
        pump: &ConsumerPump,
        config: &ConsumerConfig,
        delivery: &Delivery,
        ack_subject: &mut Vec<u8>,
    ) -> Result<Option<Reach>, Damaged> {
        let Some(record) = records.record(delivery.seq)? else { return Ok(None) };
        ack_subject.clear();
        AckSubject {
            domain: None,
            stream: &self.spec.name,
            consumer: &config.name,
            delivered: u64::from(delivery.deliveries),
            stream_seq: delivery.seq.get(),
            consumer_seq: delivery.cseq.get(),
            timestamp_ns: record.ts().get(),
            pending: delivery.pending,
        }
        .write(ack_subject);
        let extended = (config.headers_only || pump.pin().is_some()).then(|| {
            let mut headers = HeaderBuilder::from_block(record.headers());
            if config.headers_only {
                headers.add_number(header_name::MSG_SIZE, record.payload().len() as u64);
            }
            if let Some(pin) = pump.pin() {
                headers.set("Nats-Pin-Id", &pin.id);
            }
            headers.finish()
        });
        let msg = Inbound {
            subject: record.subject(),
            reply: Some(ack_subject),
            headers: extended.as_deref().unwrap_or(record.headers()),
            payload: if config.headers_only { &[] } else { record.payload() },
        };
        let broker = &self.context.broker;
        Ok(Some(if pump.is_bound() {
            broker.router(&Account::GLOBAL).emit_except(Some(self.spec.stream), &delivery.to, &msg)
        } else {
            broker.router(&Account::GLOBAL).deliver(&delivery.to, &msg)
        }))
    }

    /// A message that was to be delivered cannot be read. With peers this replica stops, and whoever leads next delivers
    /// it; of the only copy a consumer goes on around it, and hears of it by the advisory of a terminated message.
    fn deliver_nothing(&self, inner: &mut Inner, consumer: ConsumerId, delivery: &Delivery) {
        let verb = match self.met_damage(inner) {
            Some(met) if !met.passes && self.is_replicated() => return self.fail(inner, met.why),
            // A later acknowledgement settles it, and must not come from here: it would settle what came before, too.
            Some(met) if !met.passes && self.acks_all(inner, consumer) => return,
            Some(met) if !met.passes => AckVerb::Term { reason: Some("it cannot be read".into()) },
            _ => AckVerb::Nak { delay_ns: Some(READ_AGAIN_NS) },
        };
        if let Some(pump) = pump_of(inner, consumer) {
            pump.on_ack(
                Ack { seq: delivery.seq, cseq: delivery.cseq, verb, reply: None },
                headwater_host::clock::now(),
            );
        }
    }

    fn acks_all(&self, inner: &Inner, consumer: ConsumerId) -> bool {
        inner.state.consumers().get(consumer).is_some_and(|state| state.config().ack_policy == AckPolicy::All)
    }
}
