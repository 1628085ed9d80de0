//! The consumer endpoints of the JetStream API. They run on the stream's leader.

mod control;
pub(crate) mod create;
mod position;

use std::sync::Arc;

use headwater_broker::Broker;
use headwater_core::consumer::{ConsumerOp, UnmatchedPending};
use headwater_core::ids::Account;
use headwater_protocol::api::consumer::ConsumerInfo;
use headwater_protocol::api::envelope::Success;
use headwater_protocol::api::page::{
    ConsumerListRequest, ConsumerListResponse, ConsumerNamesResponse, LIST_LIMIT, NAMES_LIMIT, Page,
};
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::{envelope, error, parse_optional_body, unmatched_pending};
use headwater_replica::{Replica, View};

use super::api::{Answer, ok};
use super::large_replies::ReplyMemory;
use super::pages;
use super::streams::{command_error, leader_of};
use crate::meta::Meta;
use crate::meta::accounts::Accounts;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::runtime::TimeSlice;
use crate::shard::LocalStreams;
use crate::shard::catch_up::CatchUp;

/// The consumer endpoints.
pub(crate) struct ConsumerApi {
    pub(crate) broker: Broker,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) catch_up: Arc<CatchUp>,
}

/// A request about the consumers of one stream.
struct Call<'a> {
    account: &'a Account,
    route: &'a ApiRoute<'a>,
    stream: &'a str,
    payload: &'a [u8],
}

impl ConsumerApi {
    /// Executes a consumer request.
    pub(super) async fn serve(
        &self,
        account: &Account,
        route: &ApiRoute<'_>,
        payload: &[u8],
        memory: &mut ReplyMemory<'_>,
    ) -> Answer {
        use ApiRoute as R;
        if let Some(replica) =
            super::api::stream_of(route).and_then(|stream| self.streams.replica_named(account, stream))
        {
            replica.between_entries().await;
            if let R::ConsumerInfo { consumer, .. } = route {
                memory.reserve(replica.read(|view| config_bytes(view, consumer))).await?;
            }
        }
        let call = |stream| Call { account, route, stream, payload };
        match route {
            R::ConsumerCreate { stream, .. } | R::ConsumerDurableCreate { stream, .. } => {
                Box::pin(self.create(account, route, stream, payload)).await
            }
            R::ConsumerNames { stream } => self.names(&call(stream), memory).await,
            R::ConsumerList { stream } => self.list(&call(stream), memory).await,
            R::ConsumerInfo { stream, consumer } if unmatched_pending::is_requested(payload) => {
                self.unmatched_pending(account, route, stream, consumer).await
            }
            R::ConsumerInfo { stream, consumer } => self.info(&call(stream), consumer).await,
            R::ConsumerDelete { stream, consumer } => self.delete(&call(stream), consumer).await,
            R::ConsumerPause { stream, consumer } => self.pause(&call(stream), consumer).await,
            R::ConsumerReset { stream, consumer } => self.reset(&call(stream), consumer).await,
            R::ConsumerUnpin { stream, consumer } => self.unpin(&call(stream), consumer),
            _ => Err(error::BAD_REQUEST),
        }
    }

    /// Fails unless the consumer exists. A standalone node rejects every step-down for another reason, as nats-server
    /// does.
    pub(super) async fn check_stepdown(
        &self,
        account: &Account,
        stream: &str,
        consumer: &str,
    ) -> Result<(), error::ApiError> {
        if !self.nodes.is_clustered() {
            return Ok(());
        }
        let replica = leader_of(&self.meta, &self.streams, account, stream)?;
        replica.between_entries().await;
        replica.read(|view| view.state.consumers().id_of(consumer)).map(drop).ok_or_else(|| missing(&replica))
    }

    async fn names(&self, call: &Call<'_>, memory: &mut ReplyMemory<'_>) -> Answer {
        let request: ConsumerListRequest = parse_optional_body(call.payload)?;
        let replica = leader_of(&self.meta, &self.streams, call.account, call.stream)?;
        loop {
            let (page, names) = page_of_names(&replica, &request, NAMES_LIMIT);
            if let Some(consumers) = memory.reserve_or_drop(pages::bytes_of_names(&names), names).await? {
                return ok(call.route, &ConsumerNamesResponse { page, consumers });
            }
        }
    }

    async fn list(&self, call: &Call<'_>, memory: &mut ReplyMemory<'_>) -> Answer {
        let request: ConsumerListRequest = parse_optional_body(call.payload)?;
        let replica = leader_of(&self.meta, &self.streams, call.account, call.stream)?;
        let (page, names) = loop {
            let (page, names, bytes) = page_to_describe(&replica, &request);
            if let Some(names) = memory.reserve_or_drop(bytes, names).await? {
                break (page, names);
            }
        };
        let (mut consumers, mut slice) = (Vec::new(), TimeSlice::start());
        for name in names {
            slice.yield_if_spent().await;
            consumers.extend(describe(&self.nodes, &replica, &name).await);
            if !replica.leads() {
                return Err(error::CLUSTER_NOT_AVAILABLE);
            }
        }
        let (kind, response) =
            (call.route.response_type(), ConsumerListResponse { page, consumers, missing: Vec::new() });
        Ok(memory.build(move || envelope::success(kind, &response)).await)
    }

    async fn delete(&self, call: &Call<'_>, consumer: &str) -> Answer {
        headwater_protocol::api::expect_no_body(call.payload)?;
        let replica = leader_of(&self.meta, &self.streams, call.account, call.stream)?;
        let id = replica.read(|view| view.state.consumers().id_of(consumer)).ok_or(error::CONSUMER_NOT_FOUND)?;
        replica.consumer_op(ConsumerOp::Delete { id }).await.map_err(|e| command_error(&e))?;
        ok(call.route, &Success::YES)
    }

    async fn info(&self, call: &Call<'_>, consumer: &str) -> Answer {
        headwater_protocol::api::expect_no_body(call.payload)?;
        let replica = leader_of(&self.meta, &self.streams, call.account, call.stream)?;
        replica.consumer_caught_up(consumer).await;
        let info = describe(&self.nodes, &replica, consumer).await.ok_or_else(|| missing(&replica))?;
        ok(call.route, &info)
    }

    async fn unmatched_pending(&self, account: &Account, route: &ApiRoute<'_>, stream: &str, name: &str) -> Answer {
        let replica = leader_of(&self.meta, &self.streams, account, stream)?;
        replica.consumer_caught_up(name).await;
        let mut search = UnmatchedPending::default();
        let counting = replica.read_in_slices(|view, budget| match view.state.consumers().by_name(name) {
            Some((_, consumer)) => search.advance(consumer, view.state, budget).map(Some),
            None => Some(None),
        });
        let counted = counting.await.ok_or_else(|| replica.read_failure())?;
        let num_ack_pending_unmatched = counted.ok_or_else(|| missing(&replica))?;
        ok(route, &unmatched_pending::Response { num_ack_pending_unmatched })
    }
}

/// The error for a consumer that is not running here. Only the leader can say that it does not exist.
fn missing(replica: &Replica) -> error::ApiError {
    if replica.leads() { error::CONSUMER_NOT_FOUND } else { error::CLUSTER_NOT_AVAILABLE }
}

pub(crate) async fn describe(nodes: &Nodes, replica: &Replica, name: &str) -> Option<ConsumerInfo> {
    replica.count_pending(name).await;
    replica.consumer_info(name, nodes.cluster_of(replica))
}

fn config_bytes(view: &View<'_>, consumer: &str) -> usize {
    view.state.consumers().by_name(consumer).map_or(0, |(_, state)| state.config_json().len())
}

/// Also returns about the size of the descriptions.
fn page_to_describe(replica: &Replica, request: &ConsumerListRequest) -> (Page, Vec<String>, usize) {
    let (mut page, mut names) = page_of_names(replica, request, LIST_LIMIT);
    let bytes = replica
        .read(|view| pages::end_early(&mut page, &mut names, view.budget().node(), |name| config_bytes(view, name)));
    (page, names, bytes)
}

fn page_of_names(replica: &Replica, request: &ConsumerListRequest, limit: usize) -> (Page, Vec<String>) {
    replica.read(|view| {
        let all: Vec<&str> = view.state.consumers().iter_by_name().map(|(name, _)| name).collect();
        let page = Page::new(all.len(), request.offset, limit);
        (page, page.of(&all).iter().map(|name| (*name).to_owned()).collect())
    })
}
