//! The JetStream API endpoints that change a stream. Create, update and delete run on the catalog's leader, and purge
//! and step-down on the stream's leader.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::ids::{Account, StreamSeq};
use headwater_core::memory::MemoryBudget;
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
use super::stream_catalog::{ChangeError, StreamCatalog};
use super::stream_info::StreamInfos;
use crate::cluster::balance::Balancer;
use crate::meta::nodes::Nodes;
use crate::meta::{Meta, MetaError};
use crate::shard::LocalStreams;
use crate::shard::catch_up::CatchUp;
use crate::shard::routes::LeaderLocation;

/// How long a creation waits for a permit. By then its client has timed out.
const CREATION_WAIT_MAX: Duration = Duration::from_secs(30);

/// The endpoints that change a stream.
pub(crate) struct StreamApi {
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    streams: Arc<LocalStreams>,
    catch_up: Arc<CatchUp>,
    balancer: Arc<Balancer>,
    stream_catalog: Arc<StreamCatalog>,
    stream_infos: Arc<StreamInfos>,
    /// A stream takes memory only when it opens, so a burst of creations must not pass admission all at once.
    creations: tokio::sync::Semaphore,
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

/// Converts the failure of a catalog change into an API error. The relay must not retry one that may have taken effect.
fn change_error(e: ChangeError) -> ApiError {
    match e {
        ChangeError::Meta(MetaError::Unknown(_)) => error::outcome_unknown(),
        e => e.into(),
    }
}

impl StreamApi {
    #[expect(clippy::too_many_arguments, reason = "one for each component")]
    pub(crate) fn new(
        meta: &Arc<Meta>,
        nodes: &Arc<Nodes>,
        streams: &Arc<LocalStreams>,
        catch_up: &Arc<CatchUp>,
        balancer: &Arc<Balancer>,
        stream_catalog: &Arc<StreamCatalog>,
        stream_infos: &Arc<StreamInfos>,
        budget: &MemoryBudget,
    ) -> Arc<Self> {
        Arc::new(Self {
            meta: Arc::clone(meta),
            nodes: Arc::clone(nodes),
            streams: Arc::clone(streams),
            catch_up: Arc::clone(catch_up),
            balancer: Arc::clone(balancer),
            stream_catalog: Arc::clone(stream_catalog),
            stream_infos: Arc::clone(stream_infos),
            creations: tokio::sync::Semaphore::new(budget.concurrent_stream_creations()),
        })
    }

    pub(crate) async fn create(&self, account: &Account, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
        let request = StreamConfigRequest::parse(payload)?;
        stream_rules::check_subject_name(stream, &request.config)?;
        let permit =
            timeout(CREATION_WAIT_MAX, self.creations.acquire()).await.map_err(|_| error::CLUSTER_NOT_AVAILABLE)?;
        let created = self.stream_catalog.create_in_catalog(account, request.config, request.pedantic, None, None);
        let created = created.await.map_err(change_error)?;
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
        let entry = updated.await.map_err(change_error)?;
        let (info, ()) = tokio::join!(self.stream_infos.ready_info(account, &entry), self.catch_up.on_every_node());
        ok(route, &info?.map(|info| StreamCreateResponse { info, did_create: false }))
    }

    pub(crate) async fn delete(&self, account: &Account, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
        expect_no_body(payload)?;
        self.stream_catalog.delete_in_catalog(account, stream, None, None).await.map_err(change_error)?;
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
        match self.balancer.transfer_and_pin(&replica, preferred.as_ref()).await {
            Ok(()) => ok(route, &Success::YES),
            Err(_) => Err(error::CLUSTER_NO_PEERS),
        }
    }
}
