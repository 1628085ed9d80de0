//! Runs an API request on the node that must answer it.

use std::sync::Arc;

use headwater_core::ids::Account;
use headwater_protocol::api::error;
use headwater_protocol::api::route::ApiRoute;

use super::account::AccountApi;
use super::api::Answer;
use super::consumers::ConsumerApi;
use super::messages;
use super::stream_info::StreamInfos;
use super::streams::StreamApi;
use crate::meta::Meta;
use crate::shard::Shard;

/// Maps each route to its handler.
pub(crate) struct Endpoints {
    meta: Arc<Meta>,
    shard: Arc<Shard>,
    account_api: Arc<AccountApi>,
    consumer_api: Arc<ConsumerApi>,
    stream_infos: Arc<StreamInfos>,
    stream_api: Arc<StreamApi>,
}

impl Endpoints {
    pub(crate) fn new(
        meta: &Arc<Meta>,
        shard: &Arc<Shard>,
        account_api: &Arc<AccountApi>,
        consumer_api: &Arc<ConsumerApi>,
        stream_infos: &Arc<StreamInfos>,
        stream_api: &Arc<StreamApi>,
    ) -> Arc<Self> {
        Arc::new(Self {
            meta: Arc::clone(meta),
            shard: Arc::clone(shard),
            account_api: Arc::clone(account_api),
            consumer_api: Arc::clone(consumer_api),
            stream_infos: Arc::clone(stream_infos),
            stream_api: Arc::clone(stream_api),
        })
    }

    /// Carries a request out; what the answer tells of can no longer be lost.
    pub(super) async fn execute(&self, account: &Account, route: &ApiRoute<'_>, payload: &[u8]) -> Answer {
        use ApiRoute as R;
        let answer = self.carry_out(account, route, payload).await;
        // What changes something has waited for that itself, and must not be done again.
        let (R::StreamInfo { stream }
        | R::StreamMsgGet { stream }
        | R::ConsumerInfo { stream, .. }
        | R::ConsumerNames { stream }
        | R::ConsumerList { stream }) = route
        else {
            return answer;
        };
        match self.shard.replica_named(account, stream) {
            Some(replica) if !replica.settled().await => Err(error::CLUSTER_NOT_AVAILABLE),
            _ => answer,
        }
    }

    async fn carry_out(&self, account: &Account, route: &ApiRoute<'_>, payload: &[u8]) -> Answer {
        use ApiRoute as R;
        match route {
            R::Info => self.account_api.info(account, route).await,
            R::StreamCreate { stream } => self.stream_api.create(account, route, stream, payload).await,
            R::StreamUpdate { stream } => self.stream_api.update(account, route, stream, payload).await,
            R::StreamDelete { stream } => self.stream_api.delete(account, route, stream, payload).await,
            R::StreamNames => self.stream_infos.names(account, route, payload).await,
            R::StreamList => self.stream_infos.list(account, route, payload).await,
            R::StreamInfo { stream } => self.stream_infos.info(account, route, stream, payload).await,
            R::StreamPurge { stream } => self.stream_api.purge(account, route, stream, payload).await,
            R::StreamLeaderStepdown { stream } => self.stream_api.stepdown(account, route, stream, payload).await,
            R::StreamMsgGet { stream } => messages::get(&self.meta, &self.shard, account, route, stream, payload).await,
            R::StreamMsgDelete { stream } => {
                messages::delete(&self.meta, &self.shard, account, route, stream, payload).await
            }
            R::ConsumerLeaderStepdown { stream, .. } => self.stream_api.stepdown(account, route, stream, payload).await,
            R::MetaLeaderStepdown => self.account_api.meta_stepdown(route).await,
            R::Unknown => Err(error::BAD_REQUEST),
            _ => self.consumer_api.serve(account, route, payload).await,
        }
    }
}
