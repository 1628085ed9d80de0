//! What clients send to a consumer, at its stream's leader: pulls, acks and flow control responses.

use std::time::Duration;

use bytes::Bytes;
use headwater_broker::{Inbound, Router};
use headwater_core::consumer::{self, Ack, AckVerb, GroupRequest, PullRequest, Ticket, Unserved};
use headwater_core::ids::{ConsumerSeq, StreamSeq};
use headwater_protocol::ack::{self, AckKind, AckSubject, FlowSubject, parse_kind};
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::pull;
use headwater_protocol::status::Status;
use headwater_protocol::subject::NAME_BYTES_MAX;
use headwater_replica::Replica;

use crate::shard::outstanding::acks::RepeatedAck;

/// Whether the subject is the reply subject of a delivery or a flow control request.
pub(super) fn is_response(subject: &[u8]) -> bool {
    subject.starts_with(b"$JS.ACK.") || subject.starts_with(FlowSubject::PREFIX.as_bytes())
}

/// The stream that such a subject names.
pub(super) fn stream_of_response(subject: &[u8]) -> Option<&str> {
    AckSubject::stream_of(subject).or_else(|| Some(FlowSubject::parse(subject)?.stream))
}

/// Passes a message to its consumer. Returns false if there is no such consumer.
pub(super) fn take(router: &Router, replica: &Replica, msg: &Inbound<'_>, ticket: Option<Ticket>) -> bool {
    if let Some(ack) = AckSubject::parse(msg.subject) {
        return take_ack(router, replica, &ack, msg, ticket);
    }
    if let Some(flow) = FlowSubject::parse(msg.subject) {
        return replica.flow_response(flow.consumer, flow.id);
    }
    match ApiRoute::parse(msg.subject) {
        Some(ApiRoute::ConsumerMsgNext { consumer, .. }) => take_pull(router, replica, consumer, msg, ticket),
        _ => false,
    }
}

/// Applies an ack. Returns false if its consumer does not exist or accepts no acks. Only the leader can know that, so
/// on any other replica the ack gets no answer rather than a wrong one.
fn take_ack(
    router: &Router,
    replica: &Replica,
    ack: &AckSubject<'_>,
    msg: &Inbound<'_>,
    ticket: Option<Ticket>,
) -> bool {
    let kind = parse_kind(msg.payload);
    // The reply subject of `+NXT` receives the next messages, so the ack itself gets no reply.
    let (verb, reply) = (verb_of(kind), msg.reply.filter(|_| !matches!(kind, AckKind::Next(_))));
    let (seq, cseq) = (StreamSeq::new(ack.stream_seq), ConsumerSeq::new(ack.consumer_seq));
    let takes_acks =
        replica.ack(ack.consumer, verb.map(|verb| Ack { seq, cseq, verb, reply: reply.map(Bytes::copy_from_slice) }));
    match (takes_acks, kind, msg.reply) {
        (None, ..) => !replica.leads(),
        (Some(false), ..) => false,
        (_, AckKind::Next(payload), _) => {
            take_pull(router, replica, ack.consumer, &Inbound { payload, ..*msg }, ticket)
        }
        // An unknown kind of ack changes nothing, but still gets a reply, as in nats-server.
        (_, AckKind::Unknown, Some(reply)) => {
            router.publish(&Inbound { subject: reply, reply: None, headers: &[], payload: &[] });
            true
        }
        _ => true,
    }
}

fn verb_of(kind: AckKind<'_>) -> Option<AckVerb> {
    match kind {
        AckKind::Ack | AckKind::Next(_) => Some(AckVerb::Ack),
        AckKind::Nak { delay_ns } => Some(AckVerb::Nak { delay_ns }),
        AckKind::InProgress => Some(AckVerb::Progress),
        AckKind::Terminate { reason } => Some(AckVerb::Term { reason: reason.map(str::to_owned) }),
        AckKind::Unknown => None,
    }
}

/// Whether it is an ack of any kind that does not also pull.
pub(super) fn is_plain_ack(msg: &Inbound<'_>) -> bool {
    msg.subject.starts_with(ack::PREFIX.as_bytes()) && !(msg.reply.is_some() && msg.payload.starts_with(b"+NXT"))
}

/// Applies an ack that a former leader may have missed.
pub(super) fn repeat_ack(replica: &Replica, repeated: &RepeatedAck<'_>) {
    if let Some((ack, verb)) = AckSubject::parse(repeated.subject).zip(verb_of(parse_kind(repeated.payload))) {
        let (seq, cseq) = (StreamSeq::new(ack.stream_seq), ConsumerSeq::new(ack.consumer_seq));
        let deliveries = u32::try_from(ack.delivered).unwrap_or(u32::MAX);
        replica.repeat_ack(ack.consumer, Ack { seq, cseq, verb, reply: None }, deliveries, repeated.age);
    }
}

fn take_pull(router: &Router, replica: &Replica, consumer: &str, msg: &Inbound<'_>, ticket: Option<Ticket>) -> bool {
    // A pull without an inbox has nowhere to deliver to.
    let Some(reply) = msg.reply else { return true };
    let (pull, invalid) = match parse_pull(reply, msg) {
        Ok(pull) => (Some(pull), None),
        Err(status) => (None, Some(status)),
    };
    let Some(is_pull_consumer) = replica.pull_with_ticket(consumer, pull, ticket) else { return false };
    let status = if is_pull_consumer { invalid } else { Some(Status::new(409, "Consumer is push based").block()) };
    if let Some(status) = &status {
        router.publish(&Inbound { subject: reply, reply: None, headers: status, payload: &[] });
    }
    true
}

/// The body of a pull, or of an ack that also pulls.
fn pull_body<'a>(msg: &Inbound<'a>) -> Option<&'a [u8]> {
    if is_response(msg.subject) {
        return msg.payload.strip_prefix(b"+NXT");
    }
    matches!(ApiRoute::parse(msg.subject), Some(ApiRoute::ConsumerMsgNext { .. })).then_some(msg.payload)
}

fn valid_pull(msg: &Inbound<'_>) -> Option<pull::PullRequest> {
    pull::PullRequest::parse_grouped(msg.headers, pull_body(msg)?).ok()
}

pub(super) fn is_pull(msg: &Inbound<'_>) -> bool {
    pull_body(msg).is_some()
}

/// A pull that will wait at its consumer, and `<stream>.<consumer>`.
pub(super) fn parse_followed(msg: &Inbound<'_>) -> Option<(Bytes, pull::PullRequest)> {
    let request = valid_pull(msg).filter(|request| request.expires >= 0)?;
    let (stream, consumer) = match ApiRoute::parse(msg.subject) {
        Some(ApiRoute::ConsumerMsgNext { stream, consumer }) => (stream, consumer),
        _ => AckSubject::parse(msg.subject).map(|ack| (ack.stream, ack.consumer))?,
    };
    let may_exist = stream.len().max(consumer.len()) <= NAME_BYTES_MAX;
    may_exist.then(|| ([stream, consumer].join(".").into(), request))
}

/// All that a valid pull asks for.
pub(super) fn unserved(msg: &Inbound<'_>) -> Option<Unserved> {
    let pull = valid_pull(msg)?;
    let messages = u32::try_from(pull.batch).unwrap_or(u32::MAX);
    Some(Unserved { messages, bytes: u64::try_from(pull.max_bytes).unwrap_or(0) })
}

/// Ends a pull that has missed its leader, with the status on which its client's node renews it.
pub(super) fn send_interrupted(router: &Router, msg: &Inbound<'_>) {
    if let Some((reply, left)) = msg.reply.zip(unserved(msg)) {
        router.publish_status(reply, consumer::Status::LeadershipChange(left).header_block().as_bytes());
    }
}

/// The `expires` of a valid pull.
pub(super) fn expires(msg: &Inbound<'_>) -> Option<Duration> {
    let pull = valid_pull(msg)?;
    u64::try_from(pull.expires).ok().filter(|ns| *ns > 0).map(Duration::from_nanos)
}

/// The payload of a pull, with the time that it has already waited taken off its `expires`.
pub(super) fn shorten_expiry(msg: &Inbound<'_>, waited: Duration) -> Option<Vec<u8>> {
    let left = i64::try_from(expires(msg)?.saturating_sub(waited).as_nanos()).ok()?;
    let body = pull_body(msg)?;
    let mut fields: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(body).ok()?;
    // Zero would mean that it never expires.
    fields.insert("expires".to_owned(), serde_json::Value::from(if left > 0 { left } else { -1 }));
    // A heartbeat interval above half of `expires` is a bad request.
    if let Some(heartbeat) = fields.get_mut("idle_heartbeat") {
        *heartbeat = heartbeat.as_i64().unwrap_or(0).min(left / 2).into();
    }
    let mut payload = if is_response(msg.subject) { b"+NXT ".to_vec() } else { Vec::new() };
    serde_json::to_writer(&mut payload, &fields).ok()?;
    Some(payload)
}

/// Ends a pull that expired before it reached its consumer, with status 408.
pub(super) fn send_expired(router: &Router, msg: &Inbound<'_>) {
    let Ok(mut pull) = pull::PullRequest::parse_grouped(msg.headers, msg.payload) else { return };
    pull.expires = -1;
    if let (Some(reply), Some(status)) = (msg.reply, pull.over_before_it_began()) {
        router.publish_status(reply, &status);
    }
}

/// The request and its priority fields, or the status that ends it at once.
fn parse_pull(reply: &[u8], msg: &Inbound<'_>) -> Result<(PullRequest, Option<GroupRequest>), Vec<u8>> {
    let parsed = pull::PullRequest::parse_grouped(msg.headers, msg.payload).map_err(|status| status.block())?;
    if let Some(end) = parsed.over_before_it_began() {
        return Err(end);
    }
    let positive = |n: i64| u64::try_from(n).ok().filter(|n| *n > 0);
    let request = PullRequest {
        reply: Bytes::copy_from_slice(reply),
        batch: u32::try_from(parsed.batch).unwrap_or(u32::MAX),
        no_wait: parsed.no_wait,
        expires_ns: positive(parsed.expires),
        max_bytes: positive(parsed.max_bytes),
        heartbeat_ns: positive(parsed.idle_heartbeat),
    };
    let group = msg.payload.trim_ascii_start().starts_with(b"{").then(|| GroupRequest {
        group: parsed.group,
        pin: parsed.id,
        min_pending: positive(parsed.min_pending).unwrap_or(0),
        min_ack_pending: positive(parsed.min_ack_pending).unwrap_or(0),
        priority: u8::try_from(parsed.priority).unwrap_or(u8::MAX),
    });
    Ok((request, group))
}
