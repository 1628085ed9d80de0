//! Requests that steer an existing consumer: pause, reset and unpin.

use std::sync::Arc;

use headwater_core::consumer::{ConsumerOp, UpdateConsumer};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_protocol::api::consumer::{PauseRequest, PauseResponse, ResetRequest, ResetResponse, UnpinRequest};
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::{error, level, parse_optional_body};
use headwater_protocol::rfc3339::ApiTime;

use super::{describe, missing};
use crate::jetstream::api::{Answer, ok};
use crate::jetstream::convert;
use crate::jetstream::streams::{command_error, leader_of};
use crate::node::Context;

/// Delivery waits at most this long for the response, which shows the consumer as the reset left it.
const RESET_SUSPENDS_NS: u64 = 15_000_000_000;

pub(super) async fn pause(
    context: &Arc<Context>,
    route: &ApiRoute<'_>,
    stream: &str,
    consumer: &str,
    payload: &[u8],
) -> Answer {
    let request: PauseRequest = parse_optional_body(payload)?;
    let replica = leader_of(context, stream)?;
    let now = headwater_host::clock::now();
    let until = request.pause_until.filter(|t| t.ns().is_some_and(|ns| ns > now.get()));
    let op = {
        let inner = replica.lock();
        let (id, state) = inner.state.consumers().by_name(consumer).ok_or(error::CONSUMER_NOT_FOUND)?;
        let mut config: ConsumerConfig =
            serde_json::from_str(state.config_json()).map_err(|_| error::CLUSTER_NOT_AVAILABLE)?;
        config.pause_until = until;
        let level = config.required_level();
        level::stamp_stored(&mut config.metadata, level);
        let mut core = convert::consumer(&config);
        // A generated name is not in the configuration.
        core.name.clone_from(&state.config().name);
        let config_json = serde_json::to_string(&config).expect("a configuration is plain data");
        ConsumerOp::Update { id, update: Box::new(UpdateConsumer { config: core, config_json }) }
    };
    replica.consumer_op(op).await.map_err(|e| command_error(&e))?;
    replica.advise_pause(consumer, until.and_then(ApiTime::ns).map(Timestamp::new));
    let remaining =
        until.and_then(ApiTime::ns).map_or(0, |ns| i64::try_from(ns.saturating_sub(now.get())).unwrap_or(i64::MAX));
    ok(
        route,
        &PauseResponse { paused: until.is_some(), pause_until: until.unwrap_or_default(), pause_remaining: remaining },
    )
}

pub(super) async fn reset(
    context: &Arc<Context>,
    route: &ApiRoute<'_>,
    stream: &str,
    consumer: &str,
    payload: &[u8],
) -> Answer {
    let request: ResetRequest = parse_optional_body(payload)?;
    let replica = leader_of(context, stream)?;
    crate::format_level::require(context, FormatLevel::STREAM_FEATURES, "consumer reset")
        .await
        .map_err(error::consumer_create)?;
    let _one_at_a_time = replica.changing_consumers.lock().await;
    replica.consumer_caught_up(consumer).await;
    let target = replica.with_pump(consumer, |pump, state, view| {
        let next = pump.state(state).reset_target(StreamSeq::new(request.seq), view)?;
        pump.suspend(Some(headwater_host::clock::now().plus_ns(RESET_SUSPENDS_NS)));
        Ok((pump.id(), next))
    });
    let (id, next) = target.unwrap_or_else(|| Err(missing(&replica)))?;
    let applied = replica.consumer_op(ConsumerOp::Reset { id, next }).await;
    let info = describe(context, &replica, consumer);
    replica.with_pump(consumer, |pump, _, _| pump.suspend(None));
    applied.map_err(|e| command_error(&e))?;
    ok(route, &ResetResponse { info: info.ok_or_else(|| missing(&replica))?, reset_seq: next.get() })
}

pub(super) fn unpin(
    context: &Arc<Context>,
    route: &ApiRoute<'_>,
    stream: &str,
    consumer: &str,
    payload: &[u8],
) -> Answer {
    let request = UnpinRequest::parse(payload)?;
    let replica = leader_of(context, stream)?;
    let has_group =
        replica.with_pump(consumer, |pump, _, _| pump.unpin(&request.group)).ok_or_else(|| missing(&replica))?;
    if has_group { ok(route, &serde_json::Map::new()) } else { Err(error::CONSUMER_INVALID_PRIORITY_GROUP) }
}
