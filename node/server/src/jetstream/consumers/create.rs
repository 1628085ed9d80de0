//! Creating and updating a consumer.

use std::sync::Arc;

use headwater_core::consumer::{ConsumerOp, CreateConsumer, CreateOutcome, StartAt, UpdateConsumer};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::Account;
use headwater_core::stream::{Applied, StreamEvent, StreamView};
use headwater_protocol::api::consumer::{ConsumerAction, ConsumerInfo, CreateConsumerRequest};
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::consumer_rules::{
    ConsumerChange, decide_consumer_change, named_config, validate_consumer_config,
};
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::level;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::stream_config::{Retention, StreamConfig};

use crate::jetstream::api::{Answer, ok};
use crate::jetstream::convert;
use crate::jetstream::streams::{command_error, leader_of};
use crate::node::Context;
use crate::stream::StreamReplica;

/// Metadata key of the object that owns a consumer. Its prefix keeps it out of comparisons with a client's request.
pub(crate) const META_OWNER: &str = "_nats.headwater.owner";

/// Where a request comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Author {
    /// The JetStream API, where an update changes neither the owner nor a pause.
    Client,
    Admin,
}

pub(super) async fn create(context: &Arc<Context>, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
    let request = CreateConsumerRequest::parse(payload)?;
    let info = apply(context, route, stream, request, Author::Client).await?;
    ok(route, &info)
}

/// Creates or updates a consumer of a stream that this node leads.
pub(crate) async fn apply(
    context: &Arc<Context>,
    route: &ApiRoute<'_>,
    stream: &str,
    request: CreateConsumerRequest,
    author: Author,
) -> Result<ConsumerInfo, ApiError> {
    let action = request.action;
    let generated = context.random_name();
    let named = named_config(route, request, &generated)?;
    let replica = leader_of(context, stream)?;
    let stream: StreamConfig =
        serde_json::from_str(replica.lock().state.config_json()).map_err(|_| error::CLUSTER_NOT_AVAILABLE)?;
    let config = validate_consumer_config(named, &stream, context.is_clustered())?;
    if let Some(field) = config.level_3_field() {
        crate::format_level::require(context, FormatLevel::STREAM_FEATURES, field)
            .await
            .map_err(error::consumer_create)?;
    }
    let depends_on_others = stream.retention == Retention::WorkQueue || stream.max_consumers > 0;
    let _one_at_a_time = if depends_on_others { Some(replica.changing_consumers.lock().await) } else { None };
    let mut is_new = false;
    while let Some(op) = decide(&replica, &stream, config.clone(), action, author, config.name == generated)? {
        let applied = replica.consumer_op(op).await.map_err(|e| command_error(&e))?;
        let outcome = create_outcome(&applied);
        is_new = matches!(outcome, Some(CreateOutcome::Created(_)));
        // After a conflict, the request is decided again against the consumer that came first.
        if !matches!(outcome, Some(CreateOutcome::Conflict(_))) {
            break;
        }
    }
    let info = super::describe(context, &replica, &config.name).ok_or_else(|| super::missing(&replica))?;
    if is_new {
        replica.with_pump(&config.name, |pump, _, _| pump.suspend(None));
    }
    Ok(info)
}

/// The operation that a validated request comes to; `None` if the consumer is as requested.
fn decide(
    replica: &StreamReplica,
    stream: &StreamConfig,
    mut config: ConsumerConfig,
    action: ConsumerAction,
    author: Author,
    has_generated_name: bool,
) -> Result<Option<ConsumerOp>, ApiError> {
    let inner = replica.lock();
    let consumers = inner.state.consumers();
    let existing = consumers.by_name(&config.name);
    let current: Option<ConsumerConfig> =
        existing.and_then(|(_, state)| serde_json::from_str(state.config_json()).ok());
    let owner = current.as_ref().and_then(|current| current.metadata.get(META_OWNER));
    if author == Author::Client {
        config.pause_until = current.as_ref().map_or(config.pause_until, |current| current.pause_until);
        config.metadata.remove(META_OWNER);
        config.metadata.extend(owner.map(|owner| (META_OWNER.to_owned(), owner.clone())));
    }
    if decide_consumer_change(current.as_ref(), &config, action)? == ConsumerChange::Unchanged {
        if config.metadata.get(META_OWNER) == owner {
            return Ok(None);
        }
        if action == ConsumerAction::Create {
            return Err(error::CONSUMER_ALREADY_EXISTS);
        }
    }
    if let Some(ConsumerConfig { deliver_subject: old, .. }) = &current
        && *old != config.deliver_subject
        && replica.context.broker.router(&Account::GLOBAL).has_interest(old.as_bytes())
    {
        return Err(error::CONSUMER_NAME_IN_USE);
    }
    if existing.is_none() && (1..=consumers.len() as i64).contains(&stream.max_consumers) {
        return Err(error::MAXIMUM_CONSUMERS_LIMIT);
    }
    let level = config.required_level();
    level::stamp_stored(&mut config.metadata, level);
    let core = convert::consumer(&config);
    if stream.retention == Retention::WorkQueue {
        consumers.check_work_queue(&core)?;
    }
    if has_generated_name {
        // Nobody asked for this name, so the configuration as it was asked for does not have it.
        config.name.clear();
    }
    let config_json = serde_json::to_string(&config).expect("a configuration is plain data");
    if let Some((id, _)) = existing {
        return Ok(Some(ConsumerOp::Update { id, update: Box::new(UpdateConsumer { config: core, config_json }) }));
    }
    let (state, records, unsettled) = (&inner.state, &inner.store, inner.unsettled());
    let start = StartAt::resolve(&core, &StreamView { state, records, has_peers: replica.is_replicated(), unsettled });
    let create = Box::new(CreateConsumer { config: core, config_json, start });
    Ok(Some(ConsumerOp::Create { ts: headwater_host::clock::now(), create }))
}

fn create_outcome(applied: &Applied) -> Option<CreateOutcome> {
    applied.events.iter().find_map(|event| match event {
        StreamEvent::Consumers(effects) => effects.created.first().copied(),
        _ => None,
    })
}
