//! Performs the actions of consumer pumps: sends messages, statuses and notices, and proposes their progress.

use std::sync::Arc;

use headwater_core::consumer::{ConsumerId, Delivery, Notice, PumpAction};
use headwater_core::stream::{Damaged, Records};
use headwater_protocol::ack::{AckSubject, FlowSubject};
use headwater_protocol::headers::{HeaderBuilder, name as header_name};

use super::Driver;
use super::dead_letters::DeadLetter;
use crate::machine::{Effects, Machine, OpsBatch};
use crate::ports::{Message, Reach};

impl Driver {
    pub(super) fn perform_actions(
        &self,
        machine: &mut Machine,
        actions: Vec<(ConsumerId, PumpAction)>,
        fx: &mut Effects,
    ) {
        let (mut batch, mut ack_subject) = (OpsBatch::default(), Vec::new());
        for (id, action) in actions {
            if machine.leader().is_none() {
                return;
            }
            match action {
                PumpAction::Propose { token, ops } => {
                    machine.batch_ops(id, token, ops, &mut batch);
                    if batch.is_full() {
                        machine.propose_ops(std::mem::take(&mut batch), self.now(), fx);
                    }
                }
                PumpAction::Deliver(delivery) => match self.deliver(machine, id, &delivery, &mut ack_subject) {
                    Ok(Some(reach)) if !reach.keeps_up() => machine.delivery_stalled(id, &delivery, reach, self.now()),
                    Ok(_) => {}
                    Err(_) => machine.delivery_unreadable(id, &delivery, self.now(), fx),
                },
                PumpAction::Status { to, status } => self.send_status(&to, None, status.header_block().as_bytes()),
                PumpAction::AckReply { to } => {
                    if let Some(to) = machine.gate_ack_reply(to) {
                        self.send_status(&to, None, &[]);
                    }
                }
                PumpAction::Event(event) => {
                    if let Some(consumer) = machine.state().consumers().get(id) {
                        self.advise_event(&consumer.config().name, &event);
                    }
                }
            }
        }
        if !batch.is_empty() {
            machine.propose_ops(batch, self.now(), fx);
        }
    }

    /// Sends one message. `None` if the message or the consumer was removed after the pump chose it.
    fn deliver(
        &self,
        machine: &Machine,
        id: ConsumerId,
        delivery: &Delivery,
        ack_subject: &mut Vec<u8>,
    ) -> Result<Option<Reach>, Damaged> {
        let Some((pump, consumer)) = machine.consumer(id) else { return Ok(None) };
        let Some(record) = machine.store().record(delivery.seq)? else { return Ok(None) };
        let config = consumer.config();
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
        let message = Message {
            subject: record.subject(),
            reply: Some(ack_subject),
            headers: extended.as_deref().unwrap_or(record.headers()),
            payload: if config.headers_only { &[] } else { record.payload() },
        };
        Ok(Some(if pump.is_bound() {
            self.clients.emit(Some(self.spec.stream), &delivery.to, &message)
        } else {
            self.clients.deliver(&delivery.to, &message)
        }))
    }

    pub(super) fn send_status(&self, to: &[u8], reply: Option<&[u8]>, headers: &[u8]) {
        self.clients.publish(&Message { subject: to, reply, headers, payload: &[] });
    }

    pub(super) fn send_notice(self: &Arc<Self>, machine: &Machine, consumer: ConsumerId, notice: Notice) {
        let (Some(state), Some(leader)) = (machine.state().consumers().get(consumer), machine.leader()) else { return };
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
                    DeadLetter { term: leader.term, consumer, name: name.to_owned(), seq, delivered_at, event };
                self.spawn(Arc::clone(self).store_dead_letter(letter));
            }
        }
    }
}
