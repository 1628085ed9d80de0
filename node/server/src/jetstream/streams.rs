//! The JetStream API endpoints that change a stream. Create, update and delete run on the catalog's leader, and purge
//! and step-down on the stream's leader.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::ids::{Account, StreamSeq};
use headwater_core::stream::{Command, Purge, Rejection};
use headwater_protocol::api::envelope::Success;
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::stream::{PurgeRequest, PurgeResponse, StepdownRequest, StreamCreateResponse};
use headwater_protocol::api::stream_config::StreamConfigRequest;
use headwater_protocol::api::{error, expect_no_body, stream_rules};
use headwater_replica::{CommandError, Replica};
use tokio::time::timeout;

use super::api::{Answer, ok};
use super::placement::successor;
use super::stream_catalog::StreamCatalog;
use super::stream_info::StreamInfos;
use crate::cluster::balance::Balancer;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::shard::LocalStreams;
use crate::shard::catch_up::CatchUp;
use crate::shard::leadership::TransferError;
use crate::shard::routes::LeaderLocation;

/// How long a creation waits for a permit. By then its client has timed out.
const CREATION_WAIT_MAX: Duration = Duration::from_secs(30);

/// The endpoints that change a stream.
pub(crate) struct StreamApi {
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) catch_up: Arc<CatchUp>,
    pub(crate) balancer: Arc<Balancer>,
    pub(crate) stream_catalog: Arc<StreamCatalog>,
    pub(crate) stream_infos: Arc<StreamInfos>,
    /// A stream takes memory only when it opens, so a burst of creations must not pass admission all at once.
    pub(crate) creations: tokio::sync::Semaphore,
}

/// The local replica of a stream if it leads, or else the error for the client.
pub(crate) fn leader_of(
    meta: &Meta,
    streams: &LocalStreams,
    account: &Account,
    stream: &str,
) -> Result<Replica, ApiError> {
    let id = meta.stream_id(account, stream).ok_or(error::STREAM_NOT_FOUND)?;
    match streams.routes().leader(id) {
        LeaderLocation::Here(replica) => Ok(replica),
        LeaderLocation::Node(_) | LeaderLocation::Unavailable => Err(error::CLUSTER_NOT_AVAILABLE),
    }
}

/// Converts a command's failure into an API error.
pub(crate) fn command_error(e: &CommandError) -> ApiError {
    match e {
        CommandError::NotLeader => error::CLUSTER_NOT_AVAILABLE,
        CommandError::Unknown => error::outcome_unknown(),
        CommandError::Rejected(Rejection::Sealed) => error::STREAM_SEALED,
        CommandError::Rejected(Rejection::PurgeDenied) => error::STREAM_PURGE_NOT_PERMITTED,
        CommandError::Rejected(Rejection::DeleteDenied) => error::MESSAGE_DELETE_NOT_PERMITTED,
        CommandError::Rejected(Rejection::Removed) => error::STREAM_NOT_FOUND,
        CommandError::Rejected(_) => error::CLUSTER_NOT_AVAILABLE,
    }
}

/// Converts the failure of a stream's or the catalog's step-down into an API error.
pub(super) fn stepdown_error(e: &TransferError) -> ApiError {
    if e.is_in_doubt() { error::outcome_unknown() } else { error::CLUSTER_NO_PEERS }
}

impl StreamApi {
    pub(crate) async fn create(&self, account: &Account, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
        let request = StreamConfigRequest::parse(payload)?;
        stream_rules::check_subject_name(stream, &request.config)?;
        let permit =
            timeout(CREATION_WAIT_MAX, self.creations.acquire()).await.map_err(|_| error::CLUSTER_NOT_AVAILABLE)?;
        let created = self.stream_catalog.create_in_catalog(account, request.config, request.pedantic, None, None);
        let created = created.await?;
        // An existing stream takes no new memory, and may be unavailable for a long time.
        let until_open = created.is_new.then_some(permit);
        let info = self.stream_infos.ready_info(account, &created.entry).await?;
        drop(until_open);
        // This comes after the stream is ready, so that the new leader's announcement reaches the peers before the
        // barrier.
        self.catch_up.on_every_node().await;
        ok(route, &info.map(|info| StreamCreateResponse { info, did_create: created.is_new }))
    }

    pub(crate) async fn update(&self, account: &Account, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
        let request = StreamConfigRequest::parse(payload)?;
        stream_rules::check_subject_name(stream, &request.config)?;
        let updated =
            self.stream_catalog.update_in_catalog(account, request.config, request.pedantic, None, None, None);
        let entry = updated.await?;
        let (info, ()) = tokio::join!(self.stream_infos.ready_info(account, &entry), self.catch_up.on_every_node());
        ok(route, &info?.map(|info| StreamCreateResponse { info, did_create: false }))
    }

    pub(crate) async fn delete(&self, account: &Account, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
        expect_no_body(payload)?;
        self.stream_catalog.delete_in_catalog(account, stream, None, None).await?;
        ok(route, &Success::YES)
    }

    pub(crate) async fn purge(&self, account: &Account, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
        let request = PurgeRequest::parse(payload)?;
        let replica = leader_of(&self.meta, &self.streams, account, stream)?;
        let command = Command::Purge(Purge {
            filter: Some(request.filter).filter(|f| !f.is_empty()),
            seq: Some(request.seq).filter(|s| *s > 0).map(StreamSeq::new),
            keep: Some(request.keep).filter(|k| *k > 0),
            up_to_last: StreamSeq::ZERO,
        });
        replica.check_removal(&command)?;
        let applied = replica.command(command).await.map_err(|e| command_error(&e))?;
        ok(route, &PurgeResponse { success: true, purged: applied.removed_count })
    }

    pub(crate) async fn stepdown(
        &self,
        account: &Account,
        route: &ApiRoute<'_>,
        stream: &str,
        payload: &[u8],
    ) -> Answer {
        let request = StepdownRequest::parse(payload)?;
        let replica = leader_of(&self.meta, &self.streams, account, stream)?;
        if replica.raft().is_none() {
            return Err(error::CLUSTER_REQUIRED);
        }
        let preferred = successor(&self.meta, &self.nodes, &replica, request.placement.as_ref())?;
        self.balancer.transfer_and_pin(&replica, preferred.as_ref()).await.map_err(|e| stepdown_error(&e))?;
        ok(route, &Success::YES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jetstream::stream_catalog::ChangeError;
    use crate::meta::MetaError;

    #[test]
    fn a_step_down_is_in_doubt_only_once_the_transfer_has_begun() {
        use TransferError as E;
        for begun in [E::SuccessorLost, E::TimedOut, E::Stopped] {
            assert_eq!(stepdown_error(&begun), error::outcome_unknown(), "{begun}");
        }
        for not_begun in [E::NotReplicated, E::NoSuccessor, E::SuccessorBehind, E::SuccessorGone, E::InProgress] {
            assert_eq!(stepdown_error(&not_begun), error::CLUSTER_NO_PEERS, "{not_begun}");
        }
    }

    #[test]
    fn a_catalog_change_is_retried_only_if_it_was_not_written() {
        let answer = |e: MetaError| ApiError::from(ChangeError::Meta(e));
        assert_eq!(answer(MetaError::NoLeader), error::CLUSTER_NOT_AVAILABLE);
        assert_eq!(answer(MetaError::Unknown(String::new())), error::outcome_unknown());
    }
}
