//! Runs an API request on the node that must answer it.

use std::sync::Arc;

use headwater_broker::ConnHandle;
use headwater_core::ids::Account;
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::message::parse_msg_get;
use headwater_protocol::api::route::ApiRoute;

use super::account::AccountApi;
use super::api::Answer;
use super::backup::nats::SnapshotApi;
use super::consumers::ConsumerApi;
use super::large_replies::{LargeReplies, ReplyMemory};
use super::messages;
use super::removals::Removals;
use super::stream_info::StreamInfos;
use super::streams::{StreamApi, leader_of};
use super::turns::{Burst, Queues};
use crate::meta::Meta;
use crate::meta::accounts::Accounts;
use crate::shard::{Handles, LocalStreams};

const NEEDS_SYSTEM_ACCOUNT: ApiError = ApiError::new(403, 10_003, "this request needs a user of the system account");

/// Maps each route to its handler.
pub(crate) struct Endpoints {
    meta: Arc<Meta>,
    accounts: Arc<Accounts>,
    streams: Arc<LocalStreams>,
    account_api: Arc<AccountApi>,
    snapshot_api: Arc<SnapshotApi>,
    consumer_api: Arc<ConsumerApi>,
    stream_infos: Arc<StreamInfos>,
    stream_api: Arc<StreamApi>,
    removals: Arc<Removals>,
    large_replies: LargeReplies,
    /// By data thread.
    bursts: Queues<usize, Burst>,
}

impl Endpoints {
    pub(crate) fn new(
        handles: &Handles,
        account_api: &Arc<AccountApi>,
        snapshot_api: &Arc<SnapshotApi>,
        consumer_api: &Arc<ConsumerApi>,
        stream_infos: &Arc<StreamInfos>,
        stream_api: &Arc<StreamApi>,
        removals: &Arc<Removals>,
    ) -> Arc<Self> {
        let Handles { meta, accounts, streams, .. } = handles.clone();
        Arc::new(Self {
            meta,
            streams,
            account_api: Arc::clone(account_api),
            snapshot_api: Arc::clone(snapshot_api),
            consumer_api: Arc::clone(consumer_api),
            stream_infos: Arc::clone(stream_infos),
            stream_api: Arc::clone(stream_api),
            removals: Arc::clone(removals),
            accounts,
            large_replies: LargeReplies::new(&handles.budget),
            bursts: Queues::new(),
        })
    }

    /// Whether an account may make a request at all.
    pub(super) fn authorize(&self, account: &Account, route: &ApiRoute<'_>) -> Result<(), ApiError> {
        let is_system = account.as_str() == SYSTEM_ACCOUNT;
        match route {
            ApiRoute::MetaLeaderStepdown | ApiRoute::ServerRemove | ApiRoute::ServerEvacuate if is_system => Ok(()),
            // Release 0.1.0 (level 2) has no system account, and lets its clients do this.
            ApiRoute::MetaLeaderStepdown if *account == Account::GLOBAL => Ok(()),
            ApiRoute::MetaLeaderStepdown | ApiRoute::ServerRemove | ApiRoute::ServerEvacuate => {
                Err(NEEDS_SYSTEM_ACCOUNT)
            }
            _ if self.accounts.limits(account.as_str()).is_some_and(|limits| limits.lacks_jetstream) => {
                Err(error::NOT_ENABLED_FOR_ACCOUNT)
            }
            _ => Ok(()),
        }
    }

    /// Executes a request. The answer is returned only when the state that it reveals is as durable as the sync mode
    /// promises (I-5). `from` is the client, if it is connected to this node. A get whose reply would exceed
    /// `bytes_max` is answered with [its size](super::reply_size).
    pub(super) async fn execute(
        &self,
        account: &Account,
        from: Option<&ConnHandle>,
        route: &ApiRoute<'_>,
        payload: &[u8],
        bytes_max: usize,
    ) -> Answer {
        use ApiRoute as R;
        self.bursts.head(account, self.streams.threads().current()).await.pace(payload.len()).await;
        // A large answer keeps its memory while it waits for the disk.
        let memory = &mut self.large_replies.for_request(account, from);
        let answer = self.dispatch(account, from, route, payload, memory, bytes_max).await;
        // A successful change has already waited for durability, and failing it here would make the relay repeat it.
        // Reads, rejections and a create that found an existing consumer have not waited.
        let is_rejected = answer.as_ref().is_err_and(|why| why.err_code != error::CLUSTER_NOT_AVAILABLE.err_code);
        let (stream, shows_consumers) = match route {
            R::StreamInfo { stream } | R::StreamMsgGet { stream } => (stream, false),
            R::StreamPurge { stream } | R::StreamMsgDelete { stream } if is_rejected => (stream, false),
            R::ConsumerInfo { stream, .. } | R::ConsumerNames { stream } | R::ConsumerList { stream } => (stream, true),
            R::ConsumerCreate { stream, .. } | R::ConsumerDurableCreate { stream, .. }
                if is_rejected || answer.is_ok() =>
            {
                (stream, true)
            }
            R::ConsumerDelete { stream, .. }
            | R::ConsumerPause { stream, .. }
            | R::ConsumerReset { stream, .. }
            | R::ConsumerUnpin { stream, .. }
                if is_rejected =>
            {
                (stream, true)
            }
            _ => return answer,
        };
        let Some(replica) = self.streams.replica_named(account, stream) else { return answer };
        let is_settled = if shows_consumers { replica.consumers_settled().await } else { replica.settled().await };
        match route {
            _ if is_settled => answer,
            R::ConsumerCreate { .. } | R::ConsumerDurableCreate { .. } if answer.is_ok() => {
                Err(error::outcome_unknown())
            }
            _ => Err(error::CLUSTER_NOT_AVAILABLE),
        }
    }

    /// Large futures are boxed, because thousands of reads can wait at once and each takes the size of the largest.
    async fn dispatch(
        &self,
        account: &Account,
        from: Option<&ConnHandle>,
        route: &ApiRoute<'_>,
        payload: &[u8],
        memory: &mut ReplyMemory<'_>,
        bytes_max: usize,
    ) -> Answer {
        use ApiRoute as R;
        match route {
            R::StreamMsgGet { stream } => {
                let request = parse_msg_get(payload)?;
                let replica = leader_of(&self.meta, &self.streams, account, stream)?;
                messages::get(&replica, memory, route, request, bytes_max).await
            }
            R::Info => self.account_api.info(account, route).await,
            R::StreamCreate { stream } => Box::pin(self.stream_api.create(account, route, stream, payload)).await,
            R::StreamUpdate { stream } => Box::pin(self.stream_api.update(account, route, stream, payload)).await,
            R::StreamDelete { stream } => Box::pin(self.stream_api.delete(account, route, stream, payload)).await,
            R::StreamSnapshot { stream } => {
                Box::pin(self.snapshot_api.snapshot(account, from, route, stream, payload)).await
            }
            R::StreamRestore { stream } => {
                Box::pin(self.snapshot_api.restore(account, from, route, stream, payload)).await
            }
            R::StreamNames => self.stream_infos.names(account, route, payload, memory).await,
            R::StreamList => self.stream_infos.list(account, route, payload, memory).await,
            R::StreamInfo { stream } => self.stream_infos.info(account, route, stream, payload, memory).await,
            R::StreamPurge { stream } => self.stream_api.purge(account, route, stream, payload).await,
            R::StreamLeaderStepdown { stream } => {
                Box::pin(self.stream_api.stepdown(account, route, stream, payload)).await
            }
            R::StreamMsgDelete { stream } => {
                messages::delete(&self.meta, &self.streams, account, route, stream, payload).await
            }
            R::ConsumerLeaderStepdown { stream, consumer } => {
                self.consumer_api.check_stepdown(account, stream, consumer).await?;
                Box::pin(self.stream_api.stepdown(account, route, stream, payload)).await
            }
            R::MetaLeaderStepdown => self.account_api.meta_stepdown(route).await,
            R::StreamPeerRemove { stream } | R::StreamPeerEvacuate { stream } => {
                Box::pin(self.removals.peer(account, route, stream, payload)).await
            }
            R::StreamCancelMove { stream } => Box::pin(self.removals.cancel(account, route, stream)).await,
            R::ServerRemove | R::ServerEvacuate => self.removals.server(route, payload).await,
            R::Unknown => Err(error::BAD_REQUEST),
            _ => self.consumer_api.serve(account, route, payload, memory).await,
        }
    }
}
