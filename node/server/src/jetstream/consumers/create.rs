//! Creating and updating a consumer.

use headwater_broker::Router;
use headwater_core::consumer::{
    ConsumerOp, ConsumerSet, ConsumerState, CreateConsumer, CreateOutcome, DeliverPolicy, StartAt, UpdateConsumer,
};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{Account, StreamSeq};
use headwater_core::memory::Limit;
use headwater_core::stream::{Applied, Search, StreamEvent};
use headwater_protocol::api::consumer::{ConsumerAction, ConsumerInfo, CreateConsumerRequest};
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::consumer_rules::{
    ConsumerChange, check_pedantic, decide_consumer_change, named_config, replicas_on, validate_consumer_config,
    validate_consumer_update,
};
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::stream_config::{Retention, StreamConfig};
use headwater_protocol::api::{consumer_settings, dead_letters, error, level, limits, parse_body};
use headwater_replica::{Replica, View};

use super::ConsumerApi;
use crate::jetstream::api::{Answer, ok};
use crate::jetstream::convert;
use crate::jetstream::dead_letters::check_target;
use crate::jetstream::streams::{command_error, leader_of};

/// Metadata key of the object that owns a consumer. Its prefix keeps it out of comparisons with a client's request.
pub(crate) const META_OWNER: &str = "_nats.headwater.owner";

/// Where a request comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Author {
    /// The JetStream API, where an update changes neither the owner nor a pause.
    Client,
    /// As `Client`, but the caller sets the position and then starts delivery. The dead-letter stream is not checked,
    /// because it may still be a copy, which lists no sources. It rejects the letters of a source that it does not list.
    Migration,
    Admin,
}

impl ConsumerApi {
    pub(super) async fn create(&self, account: &Account, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
        let request = match CreateConsumerRequest::parse(payload) {
            Err(_) if super::position::is_requested(payload) => {
                return Box::pin(self.create_at(account, route, stream, parse_body(payload)?)).await;
            }
            parsed => parsed?,
        };
        let info = self.apply(account, route, stream, request, Author::Client).await?;
        ok(route, &info)
    }

    /// Creates or updates a consumer of a stream that this node leads.
    pub(crate) async fn apply(
        &self,
        account: &Account,
        route: &ApiRoute<'_>,
        stream: &str,
        request: CreateConsumerRequest,
        author: Author,
    ) -> Result<ConsumerInfo, ApiError> {
        let (action, is_pedantic) = (request.action, request.pedantic);
        let generated = format!("{:08x}", rand::random::<u32>());
        let named = named_config(route, request, &generated)?;
        let replica = leader_of(&self.meta, &self.streams, account, stream)?;
        let stored = replica.read(|view| stored_config(view, &named.name));
        limits::check_consumer(&named, stored.as_ref())?;
        let mut stream: StreamConfig = replica
            .read(|view| serde_json::from_str(view.state.config_json()))
            .map_err(|_| error::CLUSTER_NOT_AVAILABLE)?;
        // The account's limit applies to each of its streams.
        if let Some(max) = self.accounts.limits(account.as_str()).and_then(|limits| limits.max_consumers)
            && !(1..max.cast_signed()).contains(&stream.max_consumers)
        {
            stream.max_consumers = max.cast_signed();
        }
        if is_pedantic {
            check_pedantic(&named, &stream)?;
        }
        let config = match &stored {
            Some(current) => validate_consumer_update(named, current, &stream, self.nodes.is_clustered())?,
            None => validate_consumer_config(named, &stream, self.nodes.is_clustered())?,
        };
        if let Some(field) = config.level_3_field() {
            self.formats.require(FormatLevel::STREAM_FEATURES, field).await.map_err(error::consumer_create)?;
        }
        if let Some(key) = consumer_settings::first_in_use(&config) {
            self.formats.require(FormatLevel::WORKER_FEATURES, key).await.map_err(error::consumer_create)?;
        }
        if let Some(target) = consumer_settings::dead_letter_stream(&config)
            && author != Author::Migration
            && stored.as_ref().and_then(consumer_settings::dead_letter_stream) != Some(target)
            && check_target(&self.meta, account, &stream.name, target).is_err()
        {
            // The target may have been updated through another node a moment ago.
            self.catch_up.after_change().await;
            check_target(&self.meta, account, &stream.name, target)?;
        }
        let is_near_limit =
            replica.read(|view| view.budget().node().is_near(Limit::Consumers, view.state.consumers().len()));
        let depends_on_others = is_near_limit || stream.retention == Retention::WorkQueue || stream.max_consumers > 0;
        let router = self.broker.router(account);
        let next_op =
            |view: &View<'_>| decide(&router, view, &stream, config.clone(), action, author, config.name == generated);
        let change = async {
            let (mut is_new, mut is_changed) = (false, false);
            loop {
                replica.between_entries().await;
                let Some(mut op) = replica.read(next_op)? else { break };
                if let ConsumerOp::Create { create, .. } = &mut op {
                    create.start = match author {
                        Author::Migration => StartAt::Next(StreamSeq::FIRST),
                        _ => find_start(&replica, &create.config).await.ok_or_else(|| replica.read_failure())?,
                    };
                }
                crate::jetstream::literal_subjects::check_consumer(account, &stream.name, &config);
                let applied = replica.consumer_op(op).await.map_err(|e| command_error(&e))?;
                let outcome = create_outcome(&applied);
                is_new = matches!(outcome, Some(CreateOutcome::Created(_)));
                // After a conflict, the request is decided again against the consumer that came first.
                if !matches!(outcome, Some(CreateOutcome::Conflict(_))) {
                    is_changed = true;
                    break;
                }
            }
            let Some(info) = super::describe(&self.nodes, &replica, &config.name).await else {
                return Err(if is_changed { error::outcome_unknown() } else { super::missing(&replica) });
            };
            if is_new && author != Author::Migration {
                replica.resume_consumer(&config.name);
            }
            Ok(info)
        };
        if depends_on_others { replica.change_consumers(change).await } else { change.await }
    }
}

/// A consumer's configuration as it was last set.
pub(crate) fn stored_config(view: &View<'_>, name: &str) -> Option<ConsumerConfig> {
    serde_json::from_str(view.state.consumers().by_name(name)?.1.config_json()).ok()
}

/// Whether the stream has reached `max_consumers`. The implicit consumers of mirrors and sources do not count.
fn is_at_limit(consumers: &ConsumerSet, max_consumers: i64) -> bool {
    let reaches = |count: usize| (1..=count as i64).contains(&max_consumers);
    let is_implicit = |consumer: &ConsumerState| {
        consumer.config().name.starts_with("JS_")
            && serde_json::from_str(consumer.config_json()).is_ok_and(|config: ConsumerConfig| config.sourcing)
    };
    reaches(consumers.len()) && reaches(consumers.iter().filter(|(_, consumer)| !is_implicit(consumer)).count())
}

/// The operation for a validated request. `None` if the consumer already matches the request.
fn decide(
    router: &Router,
    view: &View<'_>,
    stream: &StreamConfig,
    mut config: ConsumerConfig,
    action: ConsumerAction,
    author: Author,
    has_generated_name: bool,
) -> Result<Option<ConsumerOp>, ApiError> {
    let consumers = view.state.consumers();
    let existing = consumers.by_name(&config.name);
    let mut current = stored_config(view, &config.name);
    // A client that sends back the replica count from consumer info is not asking for a change.
    if let Some(current) = current.as_mut().filter(|_| author != Author::Admin)
        && replicas_on(current, stream) == config.num_replicas
    {
        current.num_replicas = config.num_replicas;
    }
    let owner = current.as_ref().and_then(|current| current.metadata.get(META_OWNER));
    if author != Author::Admin {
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
        && router.has_interest(old.as_bytes())
    {
        return Err(error::CONSUMER_NAME_IN_USE);
    }
    if existing.is_none() && is_at_limit(consumers, stream.max_consumers) {
        return Err(error::MAXIMUM_CONSUMERS_LIMIT);
    }
    let level = config.required_level();
    level::stamp_stored(&mut config.metadata, level);
    let core = convert::consumer(&config);
    if stream.retention == Retention::WorkQueue {
        consumers.check_work_queue(&core)?;
    }
    if has_generated_name {
        // The stored configuration is the requested one, which had no name.
        config.name.clear();
    }
    let config_json = serde_json::to_string(&config).expect("a configuration is plain data");
    if let Some((id, state)) = existing {
        view.budget().admit_consumer_update(state.config_json().len(), config_json.len())?;
        return Ok(Some(ConsumerOp::Update { id, update: Box::new(UpdateConsumer { config: core, config_json }) }));
    }
    // Held letters may wait for their target to get a consumer, so that one is admitted like a reader.
    let is_target = dead_letters::sources(stream).next().is_some();
    view.budget().admit_consumer(consumers.len(), config.is_durable() && !is_target, config_json.len())?;
    // A placeholder. The caller finds the real start, because that can take several slices.
    let start = StartAt::AfterLast;
    let create = Box::new(CreateConsumer { config: core, config_json, start });
    Ok(Some(ConsumerOp::Create { ts: headwater_host::clock::now(), create }))
}

async fn find_start(replica: &Replica, config: &headwater_core::consumer::ConsumerConfig) -> Option<StartAt> {
    let (mut search, filters) = (Search::default(), config.filters.as_slice());
    let start = replica.read_in_slices(|view, budget| match config.deliver_policy {
        DeliverPolicy::Last if !search.is_cheap(view.state, filters, StreamSeq::FIRST, budget) => {
            Some(search.last(view.state, filters, budget)?.map_or(StartAt::AfterLast, StartAt::Next))
        }
        DeliverPolicy::ByStartTime(at) if !view.state.is_search_ready(at, view.store) => None,
        _ => Some(StartAt::resolve(config, &view.stream_view())),
    });
    start.await
}

fn create_outcome(applied: &Applied) -> Option<CreateOutcome> {
    applied.events.iter().find_map(|event| match event {
        StreamEvent::Consumers(effects) => effects.created.first().copied(),
        _ => None,
    })
}
