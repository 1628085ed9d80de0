//! What clients send to a consumer, at its stream's leader: pulls, acks and flow control responses.

use std::sync::Arc;

use bytes::Bytes;
use headwater_core::consumer::{Ack, AckVerb, PullRequest};
use headwater_core::ids::{ConsumerSeq, StreamSeq};
use headwater_protocol::ack::{AckKind, AckSubject, parse_kind};
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::pull;

use crate::broker::Inbound;
use crate::node::Context;
use crate::stream::StreamReplica;

/// Whether the subject is the reply subject of a delivery.
pub(super) fn is_response(subject: &[u8]) -> bool {
    subject.starts_with(b"$JS.ACK.")
}

/// The stream that such a subject names.
pub(super) fn stream_of_response(subject: &[u8]) -> Option<&str> {
    AckSubject::parse(subject).map(|ack| ack.stream)
}

/// Hands a message to its consumer; false if there is none.
pub(super) fn take(context: &Arc<Context>, replica: &Arc<StreamReplica>, msg: &Inbound<'_>) -> bool {
    if let Some(ack) = AckSubject::parse(msg.subject) {
        return take_ack(context, replica, &ack, msg);
    }
    match ApiRoute::parse(msg.subject) {
        Some(ApiRoute::ConsumerMsgNext { consumer, .. }) => take_pull(context, replica, consumer, msg),
        _ => false,
    }
}

/// Whether somebody takes acks of this consumer. Only the leader's word counts: while there is none, or it has not begun,
/// an ack gets no answer rather than a wrong one.
fn takes_acks(replica: &StreamReplica, consumer: &str) -> bool {
    let inner = replica.lock();
    inner.leading.is_none()
        || inner.state.consumers().by_name(consumer).is_some_and(|(_, consumer)| consumer.config().tracks_acks())
}

/// Takes an ack; false if its consumer is gone, or has none: then nobody listens.
fn take_ack(context: &Context, replica: &Arc<StreamReplica>, ack: &AckSubject<'_>, msg: &Inbound<'_>) -> bool {
    if !takes_acks(replica, ack.consumer) {
        return false;
    }
    let answer = |to: &[u8], headers: &[u8]| {
        context.broker.publish(&Inbound { subject: to, reply: None, headers, payload: &[] });
    };
    let mut reply = msg.reply.map(Bytes::copy_from_slice);
    let verb = match parse_kind(msg.payload) {
        AckKind::Ack => AckVerb::Ack,
        AckKind::Nak { delay_ns } => AckVerb::Nak { delay_ns },
        AckKind::InProgress => AckVerb::Progress,
        AckKind::Terminate { reason } => AckVerb::Term { reason: reason.map(str::to_owned) },
        // Its reply subject is where the next messages go: it gets no confirmation beside them.
        AckKind::Next(body) => match (pull::PullRequest::parse(body), reply.take()) {
            (Ok(request), Some(to)) => match request.over_before_it_began() {
                Some(end) => {
                    answer(&to, &end);
                    AckVerb::Ack
                }
                None => AckVerb::Next(pull_request(to, &request)),
            },
            _ => AckVerb::Ack,
        },
        AckKind::Unknown => {
            // It changes nothing, and whoever asks hears that it came, as from nats-server.
            if let Some(to) = &reply {
                answer(to, &[]);
            }
            return true;
        }
    };
    let seqs = (StreamSeq::new(ack.stream_seq), ConsumerSeq::new(ack.consumer_seq));
    replica.ack(ack.consumer, Ack { seq: seqs.0, cseq: seqs.1, verb, reply });
    true
}

fn pull_request(reply: Bytes, request: &pull::PullRequest) -> PullRequest {
    let positive = |n: i64| u64::try_from(n).ok().filter(|n| *n > 0);
    PullRequest {
        reply,
        batch: u32::try_from(request.batch).unwrap_or(1),
        no_wait: request.no_wait,
        expires_ns: positive(request.expires),
        max_bytes: positive(request.max_bytes),
        heartbeat_ns: positive(request.idle_heartbeat),
    }
}

fn take_pull(context: &Arc<Context>, replica: &Arc<StreamReplica>, consumer: &str, msg: &Inbound<'_>) -> bool {
    // A pull without an inbox has nowhere to deliver to.
    let Some(reply) = msg.reply else { return true };
    let end = match pull::PullRequest::parse_message(msg.headers, msg.payload) {
        Ok(request) => match request.over_before_it_began() {
            Some(end) => end,
            None => return replica.pull(consumer, pull_request(Bytes::copy_from_slice(reply), &request)),
        },
        Err(status) => status.block(),
    };
    if replica.lock().state.consumers().id_of(consumer).is_none() {
        return false;
    }
    context.broker.publish(&Inbound { subject: reply, reply: None, headers: &end, payload: &[] });
    true
}
