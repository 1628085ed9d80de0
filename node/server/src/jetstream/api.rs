//! API requests with an answer: executed where they must be, whichever node the client is on.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use headwater_core::ids::Account;
use headwater_protocol::api::envelope;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::level;
use headwater_protocol::api::route::ApiRoute;

use super::held::OwnedMessage;
use super::{account, consumers, events, messages, requests, stream_info, streams};
use crate::node::{Context, Owner};
use headwater_broker::{ConnHandle, Inbound};
use headwater_transport::{Kind, NodeId, RequestError};

/// A request is passed on at most so often: leadership may move while it travels.
const HOPS_MAX: u8 = 3;
/// How long a request looks for a leader before it is told that there is none.
const LEADER_PATIENCE: Duration = Duration::from_secs(4);
/// How long a node waits for another node's answer.
const CALL_PATIENCE: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_millis(50);

/// The result of one request: the JSON after `type`, or an error.
pub(crate) type Answer = Result<String, ApiError>;

/// Success as an answer.
pub(crate) fn ok<T: serde::Serialize>(route: &ApiRoute<'_>, payload: &T) -> Answer {
    Ok(envelope::success(route.response_type(), payload))
}

/// A request from a client, or from inside (a stream that captures API subjects never answers).
pub(crate) fn serve_client(context: &Arc<Context>, from: Option<&ConnHandle>, msg: &Inbound<'_>) {
    let (context, from, msg) = (Arc::clone(context), from.cloned(), OwnedMessage::new(msg));
    tokio::spawn(async move {
        let msg = msg.get();
        let Some(route) = ApiRoute::parse(msg.subject) else { return };
        context.api_requests(1);
        let body = call(&context, 0, msg.subject, msg.headers, msg.payload).await;
        let failed = body.len() < 1024 && body.windows(9).any(|w| w == b"\"error\":{");
        if failed {
            context.api_errors(1);
        } else {
            make_visible(&context, &route).await;
        }
        if let Some(reply) = msg.reply {
            context.broker.router(&Account::GLOBAL).publish(&Inbound {
                subject: reply,
                reply: None,
                headers: &[],
                payload: &body,
            });
        }
        // Stored messages stay out of the audit trail.
        if failed || !matches!(route, ApiRoute::StreamMsgGet { .. }) {
            events::api_audit(&context, from.as_ref(), &msg, &body);
        }
    });
}

/// Makes sure that the client's next request to this node sees what this one changed.
async fn make_visible(context: &Context, route: &ApiRoute<'_>) {
    use ApiRoute as R;
    let stream = match route {
        R::StreamCreate { stream } | R::StreamUpdate { stream } | R::StreamDelete { stream } => {
            crate::meta::catch_up::after_change(context).await;
            stream
        }
        R::StreamPurge { stream } | R::StreamMsgDelete { stream } | R::ConsumerDelete { stream, .. } => stream,
        _ => return,
    };
    if let Some(id) = context.streams.id_of(stream) {
        crate::stream::reads::note_change(context, id);
    }
}

async fn call(context: &Arc<Context>, hops: u8, subject: &[u8], headers: &[u8], payload: &[u8]) -> Bytes {
    let Some(route) = ApiRoute::parse(subject) else { return Bytes::new() };
    let fail = |e: &ApiError| Bytes::from(envelope::failure(route.response_type(), e));
    if let Err(e) = level::check(headers) {
        return fail(&e);
    }
    // Nobody can tell when such a node joins, and a request that is carried out long after its sender gave up helps nobody.
    if context.is_clustered() && context.identity.cluster_id().is_none() {
        return fail(&error::CLUSTER_NOT_AVAILABLE);
    }
    let deadline = tokio::time::Instant::now() + LEADER_PATIENCE;
    let mut pause = Duration::from_millis(2);
    loop {
        match place(context, &route) {
            Place::Here => match execute(context, &route, payload).await {
                // Leadership moved while it was handled, and nothing was done: look again.
                Err(e) if e == error::CLUSTER_NOT_AVAILABLE && tokio::time::Instant::now() < deadline => {}
                Ok(body) => return Bytes::from(body),
                Err(e) => return fail(&e),
            },
            Place::Node(node) if hops < HOPS_MAX => {
                let request = encode(hops + 1, subject, headers, payload);
                match context.transport.request(node, Kind::ApiCall, &[request], CALL_PATIENCE).await {
                    Ok(body) if !body.is_empty() => return body,
                    Ok(_) => {}
                    Err(RequestError::LinkLost | RequestError::Timeout) if !is_repeatable(&route) => {
                        return fail(&error::outcome_unknown());
                    }
                    Err(error) => tracing::debug!(%error, %node, "api call to a peer failed"),
                }
            }
            Place::Node(_) | Place::Nobody => {}
        }
        // A relayed request goes back to where it came from, which looks again.
        if hops > 0 {
            return Bytes::new();
        }
        if tokio::time::Instant::now() >= deadline {
            return fail(&error::CLUSTER_NOT_AVAILABLE);
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY);
    }
}

/// Whether a request may be sent again when it is unknown whether it was carried out. A second delete would report
/// "not found", or remove what was created in between.
fn is_repeatable(route: &ApiRoute<'_>) -> bool {
    use ApiRoute as R;
    !matches!(
        route,
        R::StreamDelete { .. }
            | R::StreamPurge { .. }
            | R::StreamMsgDelete { .. }
            | R::ConsumerDelete { .. }
            | R::ConsumerReset { .. }
            | R::ConsumerUnpin { .. }
    )
}

enum Place {
    Here,
    Node(NodeId),
    Nobody,
}

fn meta_leader(context: &Context) -> Place {
    match context.meta.leader() {
        Some(node) if node != context.node_id => Place::Node(node),
        Some(_) if context.meta.has_leader_lease() => Place::Here,
        _ => Place::Nobody,
    }
}

/// The stream whose leader carries a request out.
fn stream_of<'r>(route: &'r ApiRoute<'_>) -> Option<&'r str> {
    use ApiRoute as R;
    match route {
        R::StreamInfo { stream }
        | R::StreamPurge { stream }
        | R::StreamMsgGet { stream }
        | R::StreamMsgDelete { stream }
        | R::StreamLeaderStepdown { stream }
        | R::ConsumerCreate { stream, .. }
        | R::ConsumerDurableCreate { stream, .. }
        | R::ConsumerNames { stream }
        | R::ConsumerList { stream }
        | R::ConsumerInfo { stream, .. }
        | R::ConsumerDelete { stream, .. }
        | R::ConsumerPause { stream, .. }
        | R::ConsumerReset { stream, .. }
        | R::ConsumerUnpin { stream, .. }
        | R::ConsumerLeaderStepdown { stream, .. } => Some(stream),
        _ => None,
    }
}

fn place(context: &Arc<Context>, route: &ApiRoute<'_>) -> Place {
    use ApiRoute as R;
    if let R::StreamCreate { .. }
    | R::StreamUpdate { .. }
    | R::StreamDelete { .. }
    | R::StreamNames
    | R::StreamList
    | R::Info
    | R::MetaLeaderStepdown = route
    {
        return meta_leader(context);
    }
    let Some(stream) = stream_of(route) else { return Place::Here };
    match streams::id_in_catalog(context, stream) {
        Some(id) => match requests::leader(context, id) {
            Owner::Here(replica) if replica.leads_alone() => Place::Here,
            // It may have been stopped while another one was elected: it is looked again.
            Owner::Here(_) => Place::Nobody,
            Owner::Node(node) => Place::Node(node),
            Owner::Nobody => Place::Nobody,
        },
        // This node's catalogue may be behind: the leader's is not.
        None => meta_leader(context),
    }
}

/// Carries a request out; what the answer tells of can no longer be lost.
async fn execute(context: &Arc<Context>, route: &ApiRoute<'_>, payload: &[u8]) -> Answer {
    use ApiRoute as R;
    let answer = carry_out(context, route, payload).await;
    // What changes something has waited for that itself, and must not be done again.
    let (R::StreamInfo { stream }
    | R::StreamMsgGet { stream }
    | R::ConsumerInfo { stream, .. }
    | R::ConsumerNames { stream }
    | R::ConsumerList { stream }) = route
    else {
        return answer;
    };
    match context.streams.id_of(stream).and_then(|id| context.streams.local(id)) {
        Some(replica) if !replica.settled().await => Err(error::CLUSTER_NOT_AVAILABLE),
        _ => answer,
    }
}

async fn carry_out(context: &Arc<Context>, route: &ApiRoute<'_>, payload: &[u8]) -> Answer {
    use ApiRoute as R;
    match route {
        R::Info => account::info(context, route).await,
        R::StreamCreate { stream } => streams::create(context, route, stream, payload).await,
        R::StreamUpdate { stream } => streams::update(context, route, stream, payload).await,
        R::StreamDelete { stream } => streams::delete(context, route, stream, payload).await,
        R::StreamNames => stream_info::names(context, route, payload),
        R::StreamList => stream_info::list(context, route, payload).await,
        R::StreamInfo { stream } => stream_info::info(context, route, stream, payload),
        R::StreamPurge { stream } => streams::purge(context, route, stream, payload).await,
        R::StreamLeaderStepdown { stream } => streams::stepdown(context, route, stream, payload).await,
        R::StreamMsgGet { stream } => messages::get(context, route, stream, payload),
        R::StreamMsgDelete { stream } => messages::delete(context, route, stream, payload).await,
        R::ConsumerLeaderStepdown { stream, .. } => streams::stepdown(context, route, stream, payload).await,
        R::MetaLeaderStepdown => account::meta_stepdown(context, route).await,
        R::Unknown => Err(error::BAD_REQUEST),
        _ => consumers::serve(context, route, payload).await,
    }
}

/// The error for an endpoint that is known and not served, so that nobody takes it for a typing error.
pub(super) fn not_served(route: &ApiRoute<'_>) -> ApiError {
    let name = format!("{route:?}");
    let name = name.split([' ', '{']).next().unwrap_or_default().to_owned();
    ApiError {
        code: 501,
        err_code: error::BAD_REQUEST.err_code,
        description: format!("{name} is not supported by this server").into(),
    }
}

fn encode(hops: u8, subject: &[u8], headers: &[u8], payload: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(8 + subject.len() + headers.len() + payload.len());
    out.put_u8(hops);
    out.put_u16_le(u16::try_from(subject.len()).expect("a control line is at most 4 KiB"));
    out.put_u32_le(u32::try_from(headers.len()).expect("bounded by max_payload"));
    for part in [subject, headers, payload] {
        out.extend_from_slice(part);
    }
    out.freeze()
}

/// A request as it travels between nodes.
struct Call<'a> {
    hops: u8,
    subject: &'a [u8],
    headers: &'a [u8],
    payload: &'a [u8],
}

/// Reads what [`encode`] wrote.
fn decode(body: &[u8]) -> Option<Call<'_>> {
    let hops = *body.first()?;
    let s = usize::from(u16::from_le_bytes(body.get(1..3)?.try_into().ok()?));
    let h = u32::from_le_bytes(body.get(3..7)?.try_into().ok()?) as usize;
    let (subject, rest) = body.get(7..)?.split_at_checked(s)?;
    let (headers, payload) = rest.split_at_checked(h)?;
    Some(Call { hops, subject, headers, payload })
}

/// Any bytes as an API_CALL: see `headwater::decoders`.
///
/// # Panics
/// If the decoder contradicts itself.
pub(super) fn decode_any(body: &[u8]) {
    if let Some(Call { hops, subject, headers, payload }) = decode(body) {
        assert_eq!(encode(hops, subject, headers, payload), body);
    }
}

/// An API_CALL from another node; an empty answer means "not here, look again".
pub(crate) async fn serve_api_call(context: &Arc<Context>, body: Bytes) -> Result<Vec<Bytes>, String> {
    let Some(Call { hops, subject, headers, payload }) = decode(&body) else {
        return Err("api call does not parse".to_owned());
    };
    Ok(vec![call(context, hops, subject, headers, payload).await])
}
