//! The consumers that make a work queue or an interest stream keep its messages until they are copied.
//!
//! They deliver nothing. Each fetch says what the copier has stored, and the origin logs that as acknowledged.

use headwater_core::consumer::{ConsumerId, ConsumerOp, ConsumerState, CreateConsumer, StartAt};
use headwater_core::ids::{Account, StreamSeq};
use headwater_core::stream::{Retention, Scanned};
use headwater_protocol::api::consumer_config::{AckPolicy, ConsumerConfig};
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::level;
use headwater_replica::{Replica, View};

use super::fetch::scan;
use crate::jetstream::convert;
use crate::jetstream::streams::command_error;
use crate::peer::copy::{FeedConsumer, Fetch};
use crate::shard::LocalStreams;

/// The metadata key that names the copier of an implicit consumer.
const COPIER_KEY: &str = "_nats.headwater.copier";
/// The position is logged after this many sequences without a match, so that later fetches do not search them again.
const PASSED_MAX: u64 = 4096;

/// Where a fetch may continue.
pub(super) enum Resume {
    /// The copier has no consumer here.
    Anywhere,
    /// After its consumer's ack floor at the earliest, and only while that consumer exists.
    After(ConsumerId, StreamSeq),
    /// Nowhere until the copier has stored all that it has received.
    OnceStored,
}

struct Found {
    id: ConsumerId,
    floor: StreamSeq,
    /// A client has created it, and it has served no fetch yet.
    is_new: bool,
}

/// Acknowledges what the copier has stored. A named consumer's filters become those of the fetch.
pub(super) async fn acknowledge(replica: &Replica, fetch: &mut Fetch, start: StreamSeq) -> Result<Resume, ApiError> {
    replica.between_entries().await;
    if replica.read(|view| lacks_consumer(view, fetch)) {
        // Only a consumer that existed while messages were copied can tell which ones were.
        replica.change_consumers(create(replica, fetch, start.max(fetch.stored.next()))).await?;
        replica.between_entries().await;
    }
    let Some(Found { id, mut floor, is_new }) = replica.read(|view| find(view, fetch))? else {
        return Ok(Resume::Anywhere);
    };
    if is_new {
        // A new consumer may replace one with other filters. So it skips the messages before the copier's position, and
        // acknowledges none of them.
        if fetch.stored < fetch.after.seq {
            return Ok(Resume::OnceStored);
        }
        floor = floor.max(fetch.stored);
        let passed = Scanned { seqs: Vec::new(), through: floor, pending: 0 };
        replica.settle_copied(id, passed).await.map_err(|why| command_error(&why))?;
    }
    while floor < fetch.stored {
        let copied = scan(replica, &fetch.filters, start.max(floor.next()), fetch.stored, usize::MAX).await?;
        let passed = copied.through.get() - std::mem::replace(&mut floor, copied.through).get();
        if !copied.seqs.is_empty() || passed >= PASSED_MAX {
            replica.settle_copied(id, copied).await.map_err(|why| command_error(&why))?;
        }
        tokio::task::yield_now().await;
    }
    Ok(Resume::After(id, floor))
}

fn name_of(fetch: &Fetch) -> &str {
    let (FeedConsumer::Implicit(name) | FeedConsumer::Named { name, .. }) = &fetch.consumer;
    name
}

fn config_of(consumer: &ConsumerState) -> ConsumerConfig {
    serde_json::from_str(consumer.config_json()).unwrap_or_default()
}

fn lacks_consumer(view: &View<'_>, fetch: &Fetch) -> bool {
    matches!(fetch.consumer, FeedConsumer::Implicit(_))
        && view.state.settings().retention != Retention::Limits
        && view.state.consumers().id_of(name_of(fetch)).is_none()
}

fn find(view: &View<'_>, fetch: &mut Fetch) -> Result<Option<Found>, ApiError> {
    let (name, is_implicit) = (name_of(fetch), matches!(fetch.consumer, FeedConsumer::Implicit(_)));
    let Some((id, consumer)) = view.state.consumers().by_name(name) else {
        return if is_implicit { Ok(None) } else { Err(error::CONSUMER_NOT_FOUND) };
    };
    let config = config_of(consumer);
    let problem = match &fetch.consumer {
        FeedConsumer::Implicit(_) if !config.sourcing => "was created by a client",
        _ if config.ack_policy != AckPolicy::FlowControl => "needs ack_policy flow_control",
        FeedConsumer::Named { .. } if config.sourcing => "belongs to another stream",
        FeedConsumer::Named { deliver_subject, .. } if *deliver_subject != config.deliver_subject => {
            "has another deliver_subject"
        }
        _ if consumer.config().pause_until > Some(headwater_host::clock::now()) => "is paused",
        _ => {
            fetch.filters = config.filters().into_iter().map(str::to_owned).collect();
            let is_new = !is_implicit && consumer.last_delivered_at().is_none();
            return Ok(Some(Found { id, floor: consumer.ack_floor().stream, is_new }));
        }
    };
    Err(error::stream_general(format!("the origin's consumer {name:?} {problem}")))
}

async fn create(replica: &Replica, fetch: &Fetch, start: StreamSeq) -> Result<(), ApiError> {
    let name = name_of(fetch);
    let mut api = ConsumerConfig {
        name: name.to_owned(),
        durable_name: name.to_owned(),
        description: format!("Keeps messages until {} has copied them", fetch.copier),
        ack_policy: AckPolicy::FlowControl,
        deliver_subject: format!("$JS.COPY.{name}"),
        filter_subjects: fetch.filters.clone(),
        max_deliver: -1,
        sourcing: true,
        metadata: [(COPIER_KEY.to_owned(), fetch.copier.clone())].into(),
        ..ConsumerConfig::default()
    };
    let required = api.required_level();
    level::stamp_stored(&mut api.metadata, required);
    let (config, config_json) = (convert::consumer(&api), headwater_protocol::json::to_string(&api));
    replica.between_entries().await;
    replica.read(|view| {
        let consumers = view.state.consumers();
        if view.state.settings().retention == Retention::WorkQueue {
            let description = "another consumer of the work queue takes some of the same subjects".into();
            consumers.check_work_queue(&config).map_err(|why| ApiError { description, ..why })?;
        }
        view.budget().admit_consumer(consumers.len(), true, config_json.len())
    })?;
    let create = Box::new(CreateConsumer { config, config_json, start: StartAt::Next(start) });
    let created = replica.consumer_op(ConsumerOp::Create { ts: headwater_host::clock::now(), create }).await;
    created.map(drop).map_err(|why| command_error(&why))
}

/// The implicit consumers of a stream whose copier, as far as this node knows, no longer copies from it.
pub(super) fn abandoned(streams: &LocalStreams, replica: &Replica) -> Vec<ConsumerId> {
    let implicit: Vec<_> = replica.read(|view| {
        let named = view.state.consumers().iter().filter(|(_, consumer)| consumer.config().name.starts_with("JS_"));
        named.map(|(id, consumer)| (id, config_of(consumer))).filter(|(_, config)| config.sourcing).collect()
    });
    let is_used = |config: &ConsumerConfig| {
        let id = streams.routes().id_of(&Account::new(&replica.spec().account), config.metadata.get(COPIER_KEY)?)?;
        if streams.copies().has_unknown_origins(id) {
            // Deleting the consumer would release messages that may not have been copied.
            return Some(true);
        }
        let copier = streams.copies().get(id)?;
        let mut origins = copier.feeds.iter().map(|feed| &feed.origin).filter(|o| o.source.name == replica.spec().name);
        Some(origins.any(|origin| {
            origin.source.external.is_none()
                && origin.source.consumer.is_none()
                && origin.consumer_name(&copier.name) == config.name
        }))
    };
    implicit.into_iter().filter(|(_, config)| is_used(config) != Some(true)).map(|(id, _)| id).collect()
}
