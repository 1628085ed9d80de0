//! Logs who changed a stream, a durable consumer or the cluster.

use headwater_broker::{ConnHandle, Inbound};
use headwater_core::ids::Account;
use headwater_protocol::api::consumer::CreateConsumerRequest;
use headwater_protocol::api::route::ApiRoute;

const BODY_BYTES_MAX: usize = 256;

/// Call it for each request that succeeded.
pub(super) fn log(account: &Account, from: Option<&ConnHandle>, route: &ApiRoute<'_>, request: &Inbound<'_>) {
    use ApiRoute as R;
    let is_change = match route {
        // Ephemeral consumers are not logged, because every watch and ordered read creates one.
        R::ConsumerCreate { .. } => CreateConsumerRequest::parse(request.payload).is_ok_and(|r| r.config.is_durable()),
        R::StreamCreate { .. }
        | R::StreamUpdate { .. }
        | R::StreamDelete { .. }
        | R::StreamSnapshot { .. }
        | R::StreamRestore { .. }
        | R::StreamPurge { .. }
        | R::StreamMsgDelete { .. }
        | R::StreamLeaderStepdown { .. }
        | R::StreamPeerRemove { .. }
        | R::StreamPeerEvacuate { .. }
        | R::StreamCancelMove { .. }
        | R::ConsumerDurableCreate { .. }
        | R::ConsumerDelete { .. }
        | R::ConsumerPause { .. }
        | R::ConsumerReset { .. }
        | R::ConsumerUnpin { .. }
        | R::ConsumerLeaderStepdown { .. }
        | R::MetaLeaderStepdown
        | R::ServerRemove
        | R::ServerEvacuate => true,
        _ => false,
    };
    if let Some(from) = from.filter(|_| is_change) {
        let (user, subject) = (from.user(), String::from_utf8_lossy(request.subject));
        let remote = from.remote().map(tracing::field::display);
        // The subject of these requests does not say what was removed, so their body is logged too.
        let is_removal = matches!(
            route,
            R::StreamPurge { .. }
                | R::StreamMsgDelete { .. }
                | R::StreamPeerRemove { .. }
                | R::StreamPeerEvacuate { .. }
                | R::ServerRemove
                | R::ServerEvacuate
        );
        let body = String::from_utf8_lossy(&request.payload[..request.payload.len().min(BODY_BYTES_MAX)]);
        let body = is_removal.then(|| tracing::field::debug(body));
        tracing::info!(target: "audit", %account, ?user, remote, ?subject, body, audit = true, "changed through the JetStream API");
    }
}
