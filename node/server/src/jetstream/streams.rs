//! Streams through the API: created and changed in the catalogue, purged by their leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::catalog::moves::{self, Move};
use headwater_core::catalog::placement::{self, NoSuitableNodes, PlacementRequest, place};
use headwater_core::catalog::{
    CatalogCommand, CatalogRefusal, CatalogResponse, FenceNumber, NodeEntry, NodeName, Owner, Replica, StreamEntry,
    StreamKey,
};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{Generation, StreamId, StreamSeq};
use headwater_core::stream::{Command, Purge, Rejection};
use headwater_protocol::api::envelope::Success;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::stream::{PurgeRequest, PurgeResponse, StepdownRequest, StreamCreateResponse};
use headwater_protocol::api::stream_config::{StreamConfig, StreamConfigRequest};
use headwater_protocol::api::stream_rules::{self, Context as Rules};
use headwater_protocol::api::{expect_no_body, level};

use super::api::{Answer, ok};
pub(crate) use super::peer_info::{cluster_info, peers};
use super::placement::{check_update, required_tags, successor};
use super::stream_info::ready_info;
use super::{convert, events};
use crate::meta::MetaError;
use crate::node::{ACCOUNT, Context, Owner as Place};
use crate::stream::StreamReplica;
use crate::stream::commands::CommandError;

/// How long a new cluster's nodes take at most to be written down.
const FOUNDERS_PATIENCE: Duration = Duration::from_secs(3);

/// Why a stream could not be created, changed or deleted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error("{}", .0.description)]
    Api(ApiError),
    #[error(transparent)]
    Refused(#[from] CatalogRefusal),
    #[error(transparent)]
    Meta(#[from] MetaError),
}

impl From<ApiError> for ChangeError {
    fn from(e: ApiError) -> Self {
        Self::Api(e)
    }
}

impl From<ChangeError> for ApiError {
    fn from(e: ChangeError) -> Self {
        match e {
            ChangeError::Api(e) => e,
            ChangeError::Refused(CatalogRefusal::StreamExists) => error::STREAM_NAME_EXISTS,
            ChangeError::Refused(CatalogRefusal::StreamNotFound) => error::STREAM_NOT_FOUND,
            ChangeError::Refused(CatalogRefusal::SubjectsOverlap { .. }) => error::STREAM_SUBJECT_OVERLAP,
            ChangeError::Refused(CatalogRefusal::BadReplica { .. } | CatalogRefusal::NoReplicas) => {
                error::CLUSTER_NO_PEERS
            }
            ChangeError::Refused(why) => error::stream_invalid_config(why),
            ChangeError::Meta(_) => error::CLUSTER_NOT_AVAILABLE,
        }
    }
}

/// The id of a stream, also if it was created too recently to be open.
pub(super) fn id_in_catalog(context: &Context, stream: &str) -> Option<StreamId> {
    context.meta.read(|c| c.stream_by_name(&StreamKey::new(ACCOUNT, stream)).map(|entry| entry.id))
}

/// The leader of a stream, which is here; otherwise why it is not.
pub(crate) fn leader_of(context: &Arc<Context>, stream: &str) -> Result<Arc<StreamReplica>, ApiError> {
    let id = id_in_catalog(context, stream).ok_or(error::STREAM_NOT_FOUND)?;
    match context.streams.owner(id) {
        Place::Here(replica) => Ok(replica),
        Place::Node(_) | Place::Nobody => Err(error::CLUSTER_NOT_AVAILABLE),
    }
}

/// A command's failure in the API's words.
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

fn rules(context: &Context, pedantic: bool) -> Rules {
    let nodes = context.meta.read(|c| c.active_nodes().count());
    Rules { clustered: context.is_clustered(), nodes, pedantic }
}

pub(crate) fn config_of(entry: &StreamEntry) -> StreamConfig {
    serde_json::from_value(entry.config.clone()).unwrap_or_default()
}

/// What a create came to.
pub(crate) struct Created {
    pub(crate) entry: StreamEntry,
    pub(crate) is_new: bool,
}

/// Waits for the nodes of a cluster that has just been founded: they are about to be written down.
async fn await_nodes(context: &Context, wanted: i64) {
    let wanted = usize::try_from(wanted).unwrap_or(0).min(context.config.peers.len());
    let deadline = tokio::time::Instant::now() + FOUNDERS_PATIENCE;
    while context.meta.read(|c| c.active_nodes().count()) < wanted && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Rejects a configuration that some node of the cluster could not apply.
async fn require_format_level(context: &Context, config: &StreamConfig) -> Result<(), ApiError> {
    let Some(field) = config.level_3_field() else { return Ok(()) };
    crate::format_level::require(context, FormatLevel::STREAM_FEATURES, field)
        .await
        .map_err(error::stream_invalid_config)
}

/// Creates a stream in the catalogue; only at the catalogue's leader.
pub(crate) async fn create_in_catalogue(
    context: &Arc<Context>,
    config: StreamConfig,
    pedantic: bool,
    owner: Option<Owner>,
    fence: Option<FenceNumber>,
) -> Result<Created, ChangeError> {
    await_nodes(context, config.num_replicas).await;
    let config = stream_rules::validate_stream_config(config, &rules(context, pedantic))?;
    convert::durability(&config).map_err(error::stream_invalid_config)?;
    require_format_level(context, &config).await?;
    let key = StreamKey::new(ACCOUNT, config.name.clone());
    if let Some(entry) = context.meta.read(|c| c.stream_by_name(&key).cloned()) {
        return if config.is_same_request(&config_of(&entry)) {
            Ok(Created { entry, is_new: false })
        } else {
            Err(CatalogRefusal::StreamExists.into())
        };
    }
    let mut stored = config.clone();
    level::stamp_stored(&mut stored.metadata, config.required_level());
    let wanted = usize::try_from(config.num_replicas).unwrap_or(1);
    let tags = required_tags(context, &config)?;
    let replicas = placed(context, wanted, |avoid| {
        let request = PlacementRequest { replicas: wanted, avoid, tags: tags.clone(), ..PlacementRequest::default() };
        context.meta.read(|c| place(c, &key, &request))
    })?;
    let command = CatalogCommand::CreateStream {
        key: key.clone(),
        subjects: stored.subjects.clone(),
        config: serde_json::to_value(&stored).expect("a configuration is plain data"),
        replicas,
        owner,
    };
    let is_new = match context.meta.write(fence, command).await? {
        CatalogResponse::Created { .. } => true,
        CatalogResponse::Existing { .. } => false,
        CatalogResponse::Refused(why) => return Err(why.into()),
        other => return Err(MetaError::Unknown(format!("{other:?}")).into()),
    };
    if is_new {
        events::stream_created(context, &key.name);
    }
    let entry = context.meta.read(|c| c.stream_by_name(&key).cloned()).ok_or(CatalogRefusal::StreamNotFound)?;
    Ok(Created { entry, is_new })
}

/// Where so many replicas go: to nodes that are up and have room, else to nodes that have room. `with` chooses without those
/// that it is given.
fn placed<T>(
    context: &Context,
    replicas: usize,
    with: impl Fn(BTreeSet<NodeName>) -> Result<T, NoSuitableNodes>,
) -> Result<T, ChangeError> {
    let down = context.unreachable_nodes();
    let low: BTreeSet<NodeName> = context.meta.read(|c| {
        let lacks = |node: &&NodeEntry| context.space.lacks(context, node.incarnation);
        c.nodes().filter(lacks).map(|node| node.name.clone()).collect()
    });
    let found = with(down.union(&low).cloned().collect()).or_else(|_| with(low));
    // Without regard to room there are enough: then it is room that is missing.
    found.map_err(|_| match with(BTreeSet::new()) {
        Ok(_) => error::STORAGE_RESOURCES_EXCEEDED.into(),
        // The cluster has just been founded: the others are about to be written down.
        Err(_)
            if context.config.peers.len().max(1) >= replicas
                && context.meta.read(|c| c.active_nodes().count()) < replicas =>
        {
            error::CLUSTER_NOT_AVAILABLE.into()
        }
        Err(_) => error::CLUSTER_NO_PEERS.into(),
    })
}

/// Where a stream goes that gets another number of replicas; its leader stays.
pub(crate) fn resized(
    context: &Context,
    entry: &StreamEntry,
    wanted: usize,
    leader: Option<&str>,
) -> Result<Vec<Replica>, ChangeError> {
    let leader = leader.map(NodeName::new);
    let nodes = placed(context, wanted, |avoid| {
        context.meta.read(|c| placement::resized(c, entry, wanted, avoid, leader.as_ref()))
    })?;
    Ok(replicas_on(entry, nodes))
}

/// What its leader does next about a stream's replicas: `None` if they are as wanted, or on their way.
pub(crate) fn next_replicas(context: &Context, entry: &StreamEntry) -> Result<Option<Vec<Replica>>, ChangeError> {
    let leader = NodeName::new(&*context.config.name);
    let next = placed(context, entry.wanted_replicas(), |avoid| {
        context.meta.read(|c| moves::next_move(c, entry, avoid, Some(&leader)))
    })?;
    Ok(match next {
        Move::Settled | Move::UnderWay => None,
        Move::To(nodes) => Some(replicas_on(entry, nodes)),
    })
}

/// The replicas of a stream that it has, or gets, on these nodes.
fn replicas_on(entry: &StreamEntry, nodes: Vec<NodeName>) -> Vec<Replica> {
    let replica = |node: NodeName| {
        let known = entry.members().find(|replica| replica.node == node && entry.is_replicated());
        known.cloned().unwrap_or_else(|| Replica { node, raft_id: crate::regroup::random_id() })
    };
    nodes.into_iter().map(replica).collect()
}

/// Changes a stream in the catalogue; only at the catalogue's leader. Returns the entry as it is then.
pub(crate) async fn update_in_catalogue(
    context: &Arc<Context>,
    config: StreamConfig,
    pedantic: bool,
    expected: Option<Generation>,
    owner: Option<Owner>,
    fence: Option<FenceNumber>,
) -> Result<StreamEntry, ChangeError> {
    let key = StreamKey::new(ACCOUNT, config.name.clone());
    let find = || context.meta.read(|c| c.stream_by_name(&key).cloned()).ok_or(error::STREAM_NOT_FOUND);
    let mut entry = find()?;
    if config.num_replicas > config_of(&entry).num_replicas {
        await_nodes(context, config.num_replicas).await;
        // It may have been changed meanwhile.
        entry = find()?;
    }
    let current = config_of(&entry);
    let next = stream_rules::validate_stream_update(&current, config, &rules(context, pedantic))?;
    convert::durability(&next).map_err(error::stream_invalid_config)?;
    require_format_level(context, &next).await?;
    if next == current && owner.as_ref().is_none_or(|o| entry.owner.as_ref() == Some(o)) {
        events::stream_updated(context, &key.name);
        return Ok(entry);
    }
    let mut stored = next.clone();
    level::stamp_stored(&mut stored.metadata, next.required_level());
    check_update(context, &entry, &current, &next, fence.is_some())?;
    if next.num_replicas != current.num_replicas && next.placement == current.placement {
        // Its leader chooses them; whether there is a place for them is said now.
        resized(context, &entry, usize::try_from(next.num_replicas).unwrap_or(1), None)?;
    }
    let command = CatalogCommand::UpdateStream {
        id: entry.id,
        subjects: stored.subjects.clone(),
        config: serde_json::to_value(&stored).expect("a configuration is plain data"),
        expected_generation: expected,
        owner,
    };
    match context.meta.write(fence, command).await? {
        CatalogResponse::Updated { .. } | CatalogResponse::Done => events::stream_updated(context, &key.name),
        CatalogResponse::Refused(why) => return Err(why.into()),
        other => return Err(MetaError::Unknown(format!("{other:?}")).into()),
    }
    context.meta.read(|c| c.stream_by_name(&key).cloned()).ok_or_else(|| CatalogRefusal::StreamNotFound.into())
}

/// Removes a stream from the catalogue; nodes remove the data when they see that record.
pub(crate) async fn delete_in_catalogue(
    context: &Arc<Context>,
    stream: &str,
    expected_owner: Option<Owner>,
    fence: Option<FenceNumber>,
) -> Result<(), ChangeError> {
    let key = StreamKey::new(ACCOUNT, stream);
    let entry = context.meta.read(|c| c.stream_by_name(&key).cloned()).ok_or(error::STREAM_NOT_FOUND)?;
    match context.meta.write(fence, CatalogCommand::RemoveStream { id: entry.id, expected_owner }).await? {
        CatalogResponse::Refused(why) => Err(why.into()),
        _ => {
            events::stream_deleted(context, &entry);
            Ok(())
        }
    }
}

pub(crate) async fn create(context: &Arc<Context>, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
    let request = StreamConfigRequest::parse(payload)?;
    stream_rules::check_subject_name(stream, &request.config)?;
    let created = create_in_catalogue(context, request.config, request.pedantic, None, None).await?;
    let info = ready_info(context, &created.entry).await?;
    ok(route, &StreamCreateResponse { info, did_create: created.is_new })
}

pub(crate) async fn update(context: &Arc<Context>, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
    let request = StreamConfigRequest::parse(payload)?;
    stream_rules::check_subject_name(stream, &request.config)?;
    let entry = update_in_catalogue(context, request.config, request.pedantic, None, None, None).await?;
    let info = ready_info(context, &entry).await?;
    ok(route, &StreamCreateResponse { info, did_create: false })
}

pub(crate) async fn delete(context: &Arc<Context>, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
    expect_no_body(payload)?;
    match delete_in_catalogue(context, stream, None, None).await {
        Ok(()) => ok(route, &Success::YES),
        // Unlike a create or an update, it must not be retried.
        Err(ChangeError::Meta(MetaError::Unknown(_))) => Err(error::outcome_unknown()),
        Err(e) => Err(e.into()),
    }
}

pub(crate) async fn purge(context: &Arc<Context>, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
    let request = PurgeRequest::parse(payload)?;
    let replica = leader_of(context, stream)?;
    let command = Command::Purge(Purge {
        filter: Some(request.filter).filter(|f| !f.is_empty()),
        seq: Some(request.seq).filter(|s| *s > 0).map(StreamSeq::new),
        keep: Some(request.keep).filter(|k| *k > 0),
        up_to_last: StreamSeq::ZERO,
    });
    let applied = replica.command(command).await.map_err(|e| command_error(&e))?;
    ok(route, &PurgeResponse { success: true, purged: applied.removed_count })
}

pub(crate) async fn stepdown(context: &Arc<Context>, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
    let request = StepdownRequest::parse(payload)?;
    let replica = leader_of(context, stream)?;
    if replica.raft().is_none() {
        return Err(error::CLUSTER_REQUIRED);
    }
    let preferred = successor(context, &replica, request.placement.as_ref())?;
    match crate::balance::transfer_and_pin(context, &replica, preferred.as_ref()).await {
        Ok(()) => ok(route, &Success::YES),
        Err(_) => Err(error::CLUSTER_NO_PEERS),
    }
}
