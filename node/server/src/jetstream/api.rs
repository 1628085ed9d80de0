//! Routes each JetStream API request to the node that must execute it, whichever node the client is connected to.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_broker::ConnHandle;
use headwater_core::backoff::Backoff;
use headwater_core::ids::{Account, NodeId};
use headwater_core::memory::MemoryBudget;
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::{envelope, error, level};
use headwater_protocol::subject::ROUTED_BYTES_MAX;
use headwater_transport::{NodeTransport, Rejection, RequestError};

use super::api_slots::{ApiSlots, OVERLOADED};
use super::endpoints::Endpoints;
use super::reply_size;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::peer;
use crate::peer::CallError;
use crate::peer::requests::ApiCall;
use crate::runtime::shared;
use crate::shard::held::Lane;
use crate::shard::routes::LeaderLocation;
use crate::shard::threads::CONTROL;
use crate::shard::{Handles, LocalStreams};

/// How many times a request may be forwarded. Leadership may move while it is in flight.
const HOPS_MAX: u8 = 3;
/// How long a request waits for a leader before it fails.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a node waits for another node's answer.
///
/// A purge can take minutes. The other node limits its own waits, and a silent one loses its link in seconds.
const CALL_TIMEOUT: Duration = Duration::from_secs(3600);
const RETRY: Duration = Duration::from_millis(50);

/// The result of one request: the JSON after `type`, or an error. Two errors share the code 10008:
///
/// - [`error::CLUSTER_NOT_AVAILABLE`] says that nothing was changed. The relay executes the request again.
/// - [`error::outcome_unknown`] says that a change may have taken effect. The relay passes it to the client, unless the
///   change is safe to repeat.
pub(crate) type Answer = Result<String, ApiError>;

/// The body of a response: `Err` if the request failed.
pub(crate) type Response = Result<Bytes, Bytes>;

const SUBJECT_TOO_LONG: ApiError = ApiError::new(400, 10_003, "the request's subject is longer than 65534 bytes");

/// Finds the node that must answer a request, and retries while leadership moves.
pub(crate) struct ApiRelay {
    transport: NodeTransport,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    streams: Arc<LocalStreams>,
    endpoints: Arc<Endpoints>,
    /// For the requests of other nodes.
    slots: Arc<ApiSlots>,
    budget: Arc<MemoryBudget>,
}

/// Encodes a successful response.
pub(crate) fn ok<T: serde::Serialize>(route: &ApiRoute<'_>, payload: &T) -> Answer {
    Ok(envelope::success(route.response_type(), payload))
}

impl ApiRelay {
    pub(crate) fn new(handles: &Handles, endpoints: &Arc<Endpoints>) -> Arc<Self> {
        let Handles { transport, meta, nodes, streams, budget, .. } = handles;
        shared!(Self { transport, meta, nodes, streams, endpoints, slots: ApiSlots::new(budget), budget })
    }

    /// Executes a request that `peer` has forwarded, and returns the body of its response.
    pub(crate) async fn serve_peer(&self, peer: NodeId, account: &Account, call: ApiCall) -> Bytes {
        let Some(_slot) = self.slots.take(account, [&call.subject, &call.headers, &call.payload]) else {
            return ApiRoute::parse(&call.subject)
                .map_or_else(Bytes::new, |route| envelope::failure(route.response_type(), &OVERLOADED).into());
        };
        // They would keep the link's whole read buffer in memory.
        let hops = call.hops;
        let [subject, headers, payload] = [call.subject, call.headers, call.payload].map(|part| part.to_vec());
        if let Err(body) = self.after_publishes(account, &subject, Lane::Forwarded(peer)).await {
            return body;
        }
        let (Ok(body) | Err(body)) = self.call(account, None, hops, &subject, &headers, &payload).await;
        body
    }

    /// Executes a request here or on another node. `hops` counts how often it has been forwarded. The response body is
    /// empty for a forwarded request that this node cannot answer.
    pub(crate) async fn call(
        &self,
        account: &Account,
        from: Option<&ConnHandle>,
        hops: u8,
        subject: &[u8],
        headers: &[u8],
        payload: &[u8],
    ) -> Response {
        let Some(route) = ApiRoute::parse(subject) else { return Err(Bytes::new()) };
        let fail = |e: &ApiError| Err(Bytes::from(envelope::failure(route.response_type(), e)));
        if subject.len() > ROUTED_BYTES_MAX {
            return fail(&SUBJECT_TOO_LONG);
        }
        if payload.len() > self.request_bytes_max() {
            let most = self.request_bytes_max();
            let description =
                format!("the request is larger than the {most} bytes that the node's memory limit allows");
            return fail(&ApiError { code: 400, err_code: 10_003, description: description.into() });
        }
        if let Err(e) = level::check(headers) {
            return fail(&e);
        }
        if let Some(body) = super::unserved::response(&route, subject) {
            return Err(Bytes::from(body));
        }
        if let Err(e) = self.endpoints.authorize(account, &route) {
            return fail(&e);
        }
        // Fail at once if this node has not joined a cluster. That can take any time, and the request must not be
        // executed long after its sender has timed out.
        if self.nodes.is_clustered() && self.nodes.cluster_id().is_none() {
            return fail(&error::CLUSTER_NOT_AVAILABLE);
        }
        let bytes_max = if is_repeatable(&route) { reply_size::limit_in(headers) } else { usize::MAX };
        // For a get it begins after the first attempt, which may have waited long for its turn at the last leader.
        let is_get = matches!(route, ApiRoute::StreamMsgGet { .. });
        let mut deadline = (!is_get).then(|| tokio::time::Instant::now() + LEADER_TIMEOUT);
        let mut is_overdue = || {
            let now = tokio::time::Instant::now();
            now >= *deadline.get_or_insert(now + LEADER_TIMEOUT)
        };
        let (mut backoff, mut may_have_changed) = (Backoff::new(Duration::from_millis(2), RETRY), false);
        let unavailable = |may_have_changed: bool| match may_have_changed {
            true => fail(&error::outcome_unknown()),
            false => fail(&self.why_unavailable(account, &route)),
        };
        loop {
            match self.place(account, &route) {
                Place::Here => match self.execute(account, from, &route, (subject, payload), bytes_max).await {
                    // Leadership moved while the request was handled, and nothing was done. Retry.
                    Err(e) if e == error::CLUSTER_NOT_AVAILABLE && !is_overdue() => {}
                    Err(e) if e == error::CLUSTER_NOT_AVAILABLE => return unavailable(may_have_changed),
                    Err(e)
                        if hops == 0 && e == error::outcome_unknown() && creates_named_ephemeral(&route, payload) =>
                    {
                        may_have_changed = true;
                    }
                    Ok(body) if hops > 0 && body.len() > bytes_max => {
                        return Ok(reply_size::too_large(body.len()).into());
                    }
                    Ok(body) => return Ok(Bytes::from(body)),
                    Err(e) => return fail(&e),
                },
                Place::Node(node) if hops < HOPS_MAX => {
                    let [subject, headers, payload] = [subject, headers, payload].map(Bytes::copy_from_slice);
                    let request = ApiCall { hops: hops + 1, subject, headers, payload };
                    let is_safe_change = creates_named_ephemeral(&route, &request.payload);
                    let repeats = is_repeatable(&route) || is_safe_change;
                    let answer = tokio::select! {
                        biased;
                        answer = peer::call_in(&self.transport, account, node, &request, CALL_TIMEOUT) => answer,
                        () = self.until_replaced(account, &route, node) => Err(RequestError::LinkLost.into()),
                    };
                    match answer {
                        Ok(body) if hops == 0 && is_safe_change && unavailable(true).is_err_and(|it| it == body) => {
                            may_have_changed = true;
                        }
                        Ok(body) if envelope::is_failure(route.response_type(), &body) => return Err(body),
                        Ok(body) if !body.is_empty() => return Ok(body),
                        Ok(_) => {}
                        Err(e) if is_answer_lost(&e) && !repeats => return fail(&error::outcome_unknown()),
                        Err(e) if is_answer_lost(&e) => may_have_changed = is_safe_change,
                        Err(error) => tracing::debug!(%error, %node, "api call to a peer failed"),
                    }
                }
                Place::Node(_) | Place::Unavailable => {}
            }
            // Only the client's node retries. An empty body tells it to look for the leader again.
            if hops > 0 {
                return Err(Bytes::new());
            }
            if is_overdue() {
                return unavailable(may_have_changed);
            }
            tokio::time::sleep(backoff.advance()).await;
        }
    }

    /// Parsed JSON can take 16 times its size. A configuration of the largest size always fits.
    fn request_bytes_max(&self) -> usize {
        usize::try_from(self.budget.limit() / 64).unwrap_or(usize::MAX).max(3 << 20)
    }

    /// Resolves once `node` is silent and another leads. Its link would take seconds to time out.
    async fn until_replaced(&self, account: &Account, route: &ApiRoute<'_>, node: NodeId) {
        loop {
            tokio::time::sleep(RETRY).await;
            if !self.nodes.answers(node)
                && ![Place::Node(node), Place::Unavailable].contains(&self.place(account, route))
            {
                return;
            }
        }
    }

    /// The error for a request that no leader served in time. A new stream never gets a leader that serves while its
    /// configuration is unreadable.
    fn why_unavailable(&self, account: &Account, route: &ApiRoute<'_>) -> ApiError {
        let unreadable = stream_of(route).and_then(|stream| self.meta.config_named(account, stream).err());
        unreadable.map_or(error::CLUSTER_NOT_AVAILABLE, ApiError::from)
    }

    /// Keeps a purge from overtaking the publishes that backpressure holds in this lane. If it cannot wait for them,
    /// the error is its response body.
    pub(crate) async fn after_publishes(&self, account: &Account, subject: &[u8], lane: Lane) -> Result<(), Bytes> {
        let Some(route @ ApiRoute::StreamPurge { stream }) = ApiRoute::parse(subject) else { return Ok(()) };
        let Some(id) = self.streams.routes().id_of(account, stream) else { return Ok(()) };
        let (threads, streams) = (self.streams.threads(), Arc::clone(&self.streams));
        let at_home = async move {
            let (marker, passed) = tokio::sync::oneshot::channel::<()>();
            streams.after_held((id, lane), move || {
                let _cancelled = marker.send(());
            });
            passed.await
        };
        let passed = threads.run(threads.home(id), at_home).await;
        passed.map_err(|_| envelope::failure(route.response_type(), &error::CLUSTER_NOT_AVAILABLE).into())
    }

    /// The shard that handles a request: the home of its stream, unless it is for the catalog.
    pub(crate) fn shard_for(&self, account: &Account, subject: &[u8]) -> usize {
        let id = || self.streams.routes().id_of(account, stream_of(&ApiRoute::parse(subject)?)?);
        id().map_or(CONTROL, |id| self.streams.threads().home(id))
    }

    async fn execute(
        &self,
        account: &Account,
        from: Option<&ConnHandle>,
        route: &ApiRoute<'_>,
        (subject, payload): (&[u8], &[u8]),
        bytes_max: usize,
    ) -> Answer {
        let (threads, shard) = (self.streams.threads(), self.shard_for(account, subject));
        if shard == threads.current() {
            return self.endpoints.execute(account, from, route, payload, bytes_max).await;
        }
        let (endpoints, account, from) = (Arc::clone(&self.endpoints), account.clone(), from.cloned());
        let [subject, payload] = [subject, payload].map(Bytes::copy_from_slice);
        let there = async move {
            let route = ApiRoute::parse(&subject).expect("parsed by the caller");
            endpoints.execute(&account, from.as_ref(), &route, &payload, bytes_max).await
        };
        threads.run(shard, Box::pin(there)).await
    }

    fn meta_leader(&self) -> Place {
        match self.meta.leader() {
            Some(node) if node != self.nodes.own_id() => Place::Node(node),
            Some(_) if self.meta.has_leader_lease() => Place::Here,
            _ => Place::Unavailable,
        }
    }

    fn place(&self, account: &Account, route: &ApiRoute<'_>) -> Place {
        use ApiRoute as R;
        if let R::StreamCreate { .. }
        | R::StreamUpdate { .. }
        | R::StreamDelete { .. }
        | R::StreamNames
        | R::StreamList
        | R::Info
        | R::MetaLeaderStepdown = route
        {
            return self.meta_leader();
        }
        let Some(stream) = stream_of(route) else { return Place::Here };
        match self.meta.stream_id(account, stream) {
            Some(id) => match self.streams.leader(id) {
                // A transfer of leadership would leave the change in doubt.
                LeaderLocation::Here(_) if is_logged(route) && self.streams.pauses().is_paused(id) => {
                    Place::Unavailable
                }
                LeaderLocation::Here(replica) if replica.has_leader_lease() => Place::Here,
                // Without the lease, another leader may have been elected while this one was paused. Retry.
                LeaderLocation::Here(_) => Place::Unavailable,
                LeaderLocation::Node(node) => Place::Node(node),
                LeaderLocation::Unavailable => Place::Unavailable,
            },
            // This node's catalog may be behind, so ask the catalog's leader.
            None => self.meta_leader(),
        }
    }
}

/// Whether the peer may have executed a request although the call failed.
pub(super) fn is_answer_lost(e: &CallError) -> bool {
    matches!(
        e,
        CallError::Link(RequestError::LinkLost | RequestError::Timeout | RequestError::Remote(Rejection::Dropped))
            | CallError::Malformed(_)
    )
}

/// Whether a request may be sent again when it is unknown whether it was executed. Only reads may. A second change
/// could undo what another client did in between, or be rejected although the first took effect. That includes a
/// step-down, which would depose the new leader, or fail because the preferred node already leads.
pub(super) fn is_repeatable(route: &ApiRoute<'_>) -> bool {
    use ApiRoute as R;
    matches!(
        route,
        R::Info
            | R::StreamNames
            | R::StreamList
            | R::StreamInfo { .. }
            | R::StreamMsgGet { .. }
            | R::ConsumerNames { .. }
            | R::ConsumerList { .. }
            | R::ConsumerInfo { .. }
    )
}

/// Whether a request becomes an entry in its stream's log.
fn is_logged(route: &ApiRoute<'_>) -> bool {
    use ApiRoute as R;
    matches!(
        route,
        R::StreamPurge { .. }
            | R::StreamMsgDelete { .. }
            | R::ConsumerCreate { .. }
            | R::ConsumerDurableCreate { .. }
            | R::ConsumerDelete { .. }
            | R::ConsumerPause { .. }
            | R::ConsumerReset { .. }
            | R::ConsumerUnpin { .. }
    )
}

/// Whether a request creates an ephemeral consumer with a name, as ordered consumers and watchers do. Creating it again
/// changes nothing.
fn creates_named_ephemeral(route: &ApiRoute<'_>, payload: &[u8]) -> bool {
    #[derive(serde::Deserialize)]
    struct Request {
        config: Option<Config>,
    }
    #[derive(serde::Deserialize)]
    struct Config {
        durable_name: Option<String>,
    }
    matches!(route, ApiRoute::ConsumerCreate { consumer: Some(_), .. })
        && serde_json::from_slice::<Request>(payload)
            .is_ok_and(|request| request.config.and_then(|it| it.durable_name).is_none_or(|name| name.is_empty()))
}

#[derive(PartialEq, Eq)]
enum Place {
    Here,
    Node(NodeId),
    Unavailable,
}

/// The stream whose leader executes the request.
pub(super) fn stream_of<'r>(route: &'r ApiRoute<'_>) -> Option<&'r str> {
    use ApiRoute as R;
    match route {
        R::StreamInfo { stream }
        | R::StreamPurge { stream }
        | R::StreamMsgGet { stream }
        | R::StreamMsgDelete { stream }
        | R::StreamLeaderStepdown { stream }
        | R::StreamPeerRemove { stream }
        | R::StreamPeerEvacuate { stream }
        | R::StreamCancelMove { stream }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_repeated_after_a_lost_answer_but_a_step_down_is_not() {
        let repeats = |endpoint| is_repeatable(&ApiRoute::parse(format!("$JS.API.{endpoint}").as_bytes()).unwrap());
        for read in ["INFO", "STREAM.LIST", "STREAM.INFO.S", "STREAM.MSG.GET.S", "CONSUMER.INFO.S.C"] {
            assert!(repeats(read), "{read}");
        }
        for step_down in ["STREAM.LEADER.STEPDOWN.S", "CONSUMER.LEADER.STEPDOWN.S.C", "META.LEADER.STEPDOWN"] {
            assert!(!repeats(step_down), "{step_down}");
        }
    }
}
