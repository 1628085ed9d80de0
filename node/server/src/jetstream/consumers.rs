//! Consumers through the API, at their stream's leader.

mod control;
pub(crate) mod create;

use std::sync::Arc;

use headwater_core::consumer::{ConsumerOp, SequencePair, Tracking};
use headwater_core::ids::Timestamp;
use headwater_protocol::api::consumer::{ConsumerInfo, PriorityGroupState, SequenceInfo};
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::envelope::Success;
use headwater_protocol::api::error;
use headwater_protocol::api::page::{
    ConsumerListRequest, ConsumerListResponse, ConsumerNamesResponse, LIST_LIMIT, NAMES_LIMIT, Page,
};
use headwater_protocol::api::parse_optional_body;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::rfc3339::ApiTime;

use super::api::{Answer, ok};
use super::streams::{cluster_info, command_error, leader_of};
use crate::node::Context;
use crate::stream::StreamReplica;

/// Carries out a request about consumers.
pub(super) async fn serve(context: &Arc<Context>, route: &ApiRoute<'_>, payload: &[u8]) -> Answer {
    use ApiRoute as R;
    match route {
        R::ConsumerCreate { stream, .. } | R::ConsumerDurableCreate { stream, .. } => {
            create::create(context, route, stream, payload).await
        }
        R::ConsumerNames { stream } => names(context, route, stream, payload),
        R::ConsumerList { stream } => list(context, route, stream, payload),
        R::ConsumerInfo { stream, consumer } => info(context, route, stream, consumer, payload).await,
        R::ConsumerDelete { stream, consumer } => delete(context, route, stream, consumer, payload).await,
        R::ConsumerPause { stream, consumer } => control::pause(context, route, stream, consumer, payload).await,
        R::ConsumerReset { stream, consumer } => control::reset(context, route, stream, consumer, payload).await,
        R::ConsumerUnpin { stream, consumer } => control::unpin(context, route, stream, consumer, payload),
        _ => Err(super::api::not_served(route)),
    }
}

/// Why a consumer has no pump here.
fn missing(replica: &StreamReplica) -> error::ApiError {
    if replica.leads() { error::CONSUMER_NOT_FOUND } else { error::CLUSTER_NOT_AVAILABLE }
}

pub(crate) fn describe(context: &Context, replica: &Arc<StreamReplica>, name: &str) -> Option<ConsumerInfo> {
    let mut cluster = context.is_clustered().then(|| cluster_info(context, replica, replica.raft_state().as_ref()));
    let now = headwater_host::clock::now();
    let time = |at: Timestamp| ApiTime::from_ns(at.get());
    replica.with_pump(name, |pump, consumer, view| {
        let config: ConsumerConfig = serde_json::from_str(consumer.config_json()).ok()?;
        pump.check_subscribers(&**replica, now);
        let found = pump.info(consumer, view, now);
        // What left the stream undelivered is behind the consumer.
        let gone = view.state.first_seq().get().saturating_sub(1);
        let pair = |pair: SequencePair, at: Option<Timestamp>| SequenceInfo {
            consumer_seq: pair.consumer.get(),
            stream_seq: pair.stream.get().max(gone),
            last_active: at.map(time),
        };
        if let Some(cluster) =
            cluster.as_mut().filter(|_| pump.tracking() == Tracking::Local || config.num_replicas == 1)
        {
            cluster.replicas.clear();
        }
        let group = config.priority_groups.first().map(|group| PriorityGroupState {
            group: group.clone(),
            pinned_client_id: pump.pin().map(|pin| pin.id.clone()).unwrap_or_default(),
            pinned_ts: pump.pin().map(|pin| time(pin.since)).unwrap_or_default(),
        });
        let remaining = found.paused_until.map_or(0, |until| i64::try_from(until.since_ns(now)).unwrap_or(i64::MAX));
        Some(ConsumerInfo {
            stream_name: replica.spec.name.clone(),
            name: name.to_owned(),
            created: time(consumer.created()),
            config: config.for_response(),
            delivered: pair(found.delivered, found.last_delivered_at),
            ack_floor: pair(found.ack_floor, found.last_ack_at),
            num_ack_pending: found.num_ack_pending,
            num_redelivered: found.num_redelivered,
            num_waiting: found.num_waiting,
            num_pending: found.num_pending,
            cluster,
            push_bound: pump.is_bound(),
            paused: found.paused_until.is_some(),
            pause_remaining: remaining,
            priority_groups: group.into_iter().collect(),
            ts: time(now),
        })
    })?
}

async fn info(context: &Arc<Context>, route: &ApiRoute<'_>, stream: &str, consumer: &str, payload: &[u8]) -> Answer {
    headwater_protocol::api::expect_no_body(payload)?;
    let replica = leader_of(context, stream)?;
    replica.consumer_caught_up(consumer).await;
    let info = describe(context, &replica, consumer).ok_or_else(|| missing(&replica))?;
    ok(route, &info)
}

fn all_names(replica: &StreamReplica) -> Vec<String> {
    replica.lock().state.consumers().iter_by_name().map(|(name, _)| name.to_owned()).collect()
}

pub(crate) fn names(context: &Arc<Context>, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
    let request: ConsumerListRequest = parse_optional_body(payload)?;
    let replica = leader_of(context, stream)?;
    let all = all_names(&replica);
    let page = Page::new(all.len(), request.offset, NAMES_LIMIT);
    let consumers = page.of(&all).to_vec();
    ok(route, &ConsumerNamesResponse { page, consumers })
}

pub(crate) fn list(context: &Arc<Context>, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
    let request: ConsumerListRequest = parse_optional_body(payload)?;
    let replica = leader_of(context, stream)?;
    let all = all_names(&replica);
    let page = Page::new(all.len(), request.offset, LIST_LIMIT);
    let consumers = page.of(&all).iter().filter_map(|name| describe(context, &replica, name)).collect();
    ok(route, &ConsumerListResponse { page, consumers, missing: Vec::new() })
}

pub(crate) async fn delete(
    context: &Arc<Context>,
    route: &ApiRoute<'_>,
    stream: &str,
    consumer: &str,
    payload: &[u8],
) -> Answer {
    headwater_protocol::api::expect_no_body(payload)?;
    let replica = leader_of(context, stream)?;
    let id = replica.lock().state.consumers().id_of(consumer).ok_or(error::CONSUMER_NOT_FOUND)?;
    replica.consumer_op(ConsumerOp::Delete { id }).await.map_err(|e| command_error(&e))?;
    ok(route, &Success::YES)
}
