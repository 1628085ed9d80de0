//! Encodes publish acks and routes them to their publishers.
//!
//! Reply subjects stay on the node that received the publish. Acks of forwarded publishes return to it in batches.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::fast_batch::Told;
use headwater_core::stream::Republished;
use headwater_protocol::fast_ingest;

use crate::fast_batches::BatchMessage;
use crate::forward::{AckBuilder, PublishOutcome};
use crate::ports::{Clients, Connection, Message, NodeId, PeerMessage, Peers};

/// Where a publisher's ack goes.
#[derive(Clone)]
pub enum AckTo {
    /// To a reply subject, preferably straight into the connection that published.
    Reply { conn: Option<Connection>, reply: Bytes },
    /// Back to the node that forwarded the publish.
    Peer { node: NodeId, batch: u64, message: u32 },
}

/// The recipient of a publish's outcome.
pub(crate) enum Recipient {
    Publisher(AckTo),
    /// The publisher of a fast-ingest batch, who gets one ack for many messages.
    Batch(BatchMessage),
    /// The subscribers of the `republish` destination, who get this copy if the message is stored.
    Republish(Box<Republished>),
}

/// An ack that has not been sent yet.
pub(crate) struct PendingAck {
    pub(crate) to: Recipient,
    pub(crate) outcome: PublishOutcome,
}

/// Writes the acks of one stream.
#[derive(Clone)]
pub struct AckWriter {
    clients: Arc<dyn Clients>,
    peers: Arc<dyn Peers>,
    /// `{"stream":"NAME","seq":`, with the domain if there is one.
    prefix: Bytes,
    /// `,"stream":"NAME","seq":0}`
    refusal_tail: Bytes,
}

impl AckWriter {
    pub fn new(clients: Arc<dyn Clients>, peers: Arc<dyn Peers>, stream: &str) -> Self {
        let name = serde_json::to_string(stream).expect("a string serializes");
        let domain = clients.domain().map(|domain| format!("\"domain\":{},", serde_json::Value::from(domain)));
        let domain = domain.unwrap_or_default();
        Self {
            clients,
            peers,
            prefix: Bytes::from(format!("{{\"stream\":{name},{domain}\"seq\":")),
            refusal_tail: Bytes::from(format!(",\"stream\":{name},\"seq\":0}}")),
        }
    }

    /// Writes the body of an ack to `out`. False if no ack must be sent.
    fn json(&self, outcome: &PublishOutcome, out: &mut Vec<u8>) -> bool {
        out.clear();
        match outcome {
            PublishOutcome::Kept => true,
            PublishOutcome::Batch { seq, count, batch } => {
                out.extend_from_slice(&self.prefix);
                out.extend_from_slice(itoa::Buffer::new().format(*seq).as_bytes());
                out.extend_from_slice(fast_ingest::batch_tail(batch, *count).as_bytes());
                true
            }
            PublishOutcome::Stored { seq } | PublishOutcome::Duplicate { seq } => {
                out.extend_from_slice(&self.prefix);
                out.extend_from_slice(itoa::Buffer::new().format(*seq).as_bytes());
                out.extend_from_slice(if matches!(outcome, PublishOutcome::Duplicate { .. }) {
                    b",\"duplicate\":true}"
                } else {
                    b"}"
                });
                true
            }
            PublishOutcome::Counted { seq, value } => {
                out.extend_from_slice(&self.prefix);
                out.extend_from_slice(itoa::Buffer::new().format(*seq).as_bytes());
                out.extend_from_slice(b",\"val\":\"");
                out.extend_from_slice(value);
                out.extend_from_slice(b"\"}");
                true
            }
            PublishOutcome::Refused(error) => {
                out.extend_from_slice(b"{\"error\":");
                out.extend_from_slice(error);
                out.extend_from_slice(&self.refusal_tail);
                true
            }
            PublishOutcome::Unknown => false,
        }
    }

    /// Sends these acks, with one peer message for each forwarded batch.
    pub(crate) fn send(&self, acks: impl IntoIterator<Item = PendingAck>) {
        let mut json = Vec::with_capacity(96);
        let mut batches: BTreeMap<(NodeId, u64), AckBuilder> = BTreeMap::new();
        for PendingAck { to, outcome } in acks {
            match to {
                Recipient::Publisher(AckTo::Reply { conn, reply }) => {
                    let is_unknown = matches!(outcome, PublishOutcome::Unknown);
                    if self.json(&if is_unknown { PublishOutcome::unknown_error() } else { outcome }, &mut json) {
                        self.clients.reply(conn.as_ref(), &reply, &json);
                    }
                }
                Recipient::Publisher(AckTo::Peer { node, batch, message }) => {
                    batches.entry((node, batch)).or_insert_with(|| AckBuilder::new(batch)).push(message, &outcome);
                }
                Recipient::Republish(copy) => {
                    if matches!(outcome, PublishOutcome::Stored { .. }) {
                        let Republished { subject, headers, payload, .. } = &*copy;
                        self.clients.emit(None, subject, &Message { subject, reply: None, headers, payload });
                    }
                }
                Recipient::Batch(message) => message.settle(&*self.clients, &outcome, &self.prefix, &self.refusal_tail),
            }
        }
        for ((node, _), acks) in batches {
            // If the link is down, the other node asks for the outcome once it is back.
            #[expect(clippy::disallowed_methods, reason = "the node comes untyped from `AckTo`")]
            self.peers.send(node, PeerMessage::PublishAcks, acks.finish());
        }
    }

    pub(crate) fn send_batch_progress(&self, message: &BatchMessage, progress: &[Told]) {
        message.send_progress(&*self.clients, progress, &self.prefix);
    }

    /// Sends an ack that came back from the leader's node.
    pub fn relay(&self, conn: Option<&Connection>, reply: &[u8], outcome: &PublishOutcome) {
        let mut json = Vec::with_capacity(96);
        if self.json(outcome, &mut json) {
            self.clients.reply(conn, reply, &json);
        }
    }
}
