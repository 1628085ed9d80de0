//! Creates, updates and deletes streams in the catalog, for the JetStream API and the admin API.

pub(crate) mod floor;
pub(crate) mod restore;

use std::cell::Cell;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use headwater_admin::floor::Floor;
use headwater_core::catalog::{
    CatalogCommand, CatalogRefusal, CatalogResponse, FenceNumber, Owner, StreamEntry, StreamKey, UnreadableConfig,
};
use headwater_core::durability::{SYNC_INTERVAL_KEY, SYNC_MODE_KEY};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{Account, Generation};
use headwater_core::memory::{Headroom, Limit, MemoryBudget};
use headwater_protocol::api::backup::{META_RESTORE, META_RESTORED_FROM};
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::stream_config::{PersistMode, Storage, StreamConfig};
use headwater_protocol::api::stream_rules::Context as Rules;
use headwater_protocol::api::{
    dead_letters, error, in_memory, level, limits, linearizable_reads, replay_limit, stream_rules,
};
use headwater_raft::Receiver;

use super::account_limits;
use super::copy::remotes::Remotes;
use super::dead_letters::{is_linked, letter_cycle, lists_existing_source};
use super::placement::{check_update, required_tags};
use super::stream_info::StreamInfos;
use crate::meta::accounts::Accounts;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::meta::placer::Placer;
use crate::meta::{Meta, MetaError};
use crate::shard::Handles;
use crate::shard::advisories::Advisories;
use crate::store::limits::Need;

/// How long to wait for the nodes of a new cluster to register in the catalog.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(3);
const REGISTRATION_POLL: Duration = Duration::from_millis(20);

/// Runs at the catalog's leader.
pub(crate) struct StreamCatalog {
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    accounts: Arc<Accounts>,
    formats: Arc<Formats>,
    placer: Arc<Placer>,
    advisories: Arc<Advisories>,
    budget: Arc<MemoryBudget>,
    groups: Receiver,
    sync_interval: Option<Duration>,
    keeps_memory_streams_in_memory: bool,
    floor: Floor,
    remotes: Arc<Remotes>,
    infos: Arc<StreamInfos>,
    /// Serializes the changes whose checks depend on other streams: a creation near the limit on streams, and a change
    /// in an account with limits or to a stream that [is linked](is_linked).
    creating: tokio::sync::Mutex<()>,
}

/// Why a stream could not be created, changed or deleted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error("{}", .0.description)]
    Api(ApiError),
    #[error(transparent)]
    Refused(#[from] CatalogRefusal),
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The create succeeded, but there is no stream left to describe.
    #[error("the stream was created, but another request has already deleted it")]
    DeletedDuringCreate,
}

impl From<ApiError> for ChangeError {
    fn from(e: ApiError) -> Self {
        Self::Api(e)
    }
}

impl From<UnreadableConfig> for ChangeError {
    fn from(e: UnreadableConfig) -> Self {
        Self::Api(e.into())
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
            // Another update came first. The relay retries this error.
            ChangeError::Refused(CatalogRefusal::WrongGeneration { .. }) => error::CLUSTER_NOT_AVAILABLE,
            ChangeError::Refused(why) => error::stream_invalid_config(why),
            ChangeError::Meta(MetaError::NoLeader) => error::CLUSTER_NOT_AVAILABLE,
            ChangeError::Meta(MetaError::Unknown(_)) => error::outcome_unknown(),
            // The create took effect, so the client must not see a rejection, and the relay must not repeat it.
            ChangeError::DeletedDuringCreate => error::outcome_unknown(),
        }
    }
}

/// The result of a create. `is_new` is false if an identical stream already existed.
pub(crate) struct Created {
    pub(crate) entry: StreamEntry,
    pub(crate) is_new: bool,
}

fn config_bytes(config: &StreamConfig) -> usize {
    serde_json::to_vec(config).map_or(0, |json| json.len())
}

impl StreamCatalog {
    pub(crate) fn new(
        handles: &Handles,
        remotes: &Arc<Remotes>,
        groups: &Receiver,
        infos: &Arc<StreamInfos>,
    ) -> Arc<Self> {
        let Handles { meta, nodes, accounts, formats, placer, advisories, budget, .. } = handles.clone();
        Arc::new(Self {
            meta,
            nodes,
            accounts,
            formats,
            placer,
            advisories,
            budget,
            groups: groups.clone(),
            sync_interval: handles.config.nats.sync_interval,
            keeps_memory_streams_in_memory: handles.config.keeps_memory_streams_in_memory,
            floor: handles.config.floor,
            remotes: Arc::clone(remotes),
            infos: Arc::clone(infos),
            creating: tokio::sync::Mutex::default(),
        })
    }

    /// Creates a stream in the catalog. Must run on the catalog's leader.
    pub(crate) async fn create_in_catalog(
        &self,
        account: &Account,
        config: StreamConfig,
        pedantic: bool,
        owner: Option<Owner>,
        fence: Option<FenceNumber>,
    ) -> Result<Created, ChangeError> {
        self.await_nodes(config.num_replicas).await;
        // Repeating the create of an existing stream succeeds even if that stream exceeds a limit.
        limits::check_stream(
            &config,
            self.meta.config_named(account, &config.name)?.as_ref().map(|existing| &existing.api),
        )?;
        let mut config = stream_rules::validate_stream_config(config, &self.rules(pedantic))?;
        if owner.is_none() && config.metadata.contains_key(SYNC_INTERVAL_KEY) {
            // An interval is valid only with its mode. Other requests stay as sent, to match an existing stream.
            self.apply_sync_interval(&mut config);
        }
        headwater_replica::config::durability(&config).map_err(error::stream_invalid_config)?;
        self.require_format_level(&config).await?;
        let key = StreamKey::new(account.as_str(), config.name.clone());
        let count = || self.meta.read(|c| c.stream_count());
        if *account != Account::GLOBAL {
            self.formats
                .require(FormatLevel::STREAM_FEATURES, "account")
                .await
                .map_err(error::stream_invalid_config)?;
        }
        let limits = self.accounts.limits(account.as_str()).filter(|limits| !limits.lacks_jetstream);
        let limits = limits.ok_or(error::NOT_ENABLED_FOR_ACCOUNT)?;
        let is_reserved = self.is_reserved_target(account, &config).await;
        let depends_on_others =
            self.budget.is_near(Limit::Streams, count()) || account_limits::are_shared(&limits) || is_linked(&config);
        let _one_at_a_time = if depends_on_others { Some(self.creating.lock().await) } else { None };
        self.check_lease().await?;
        let as_asked = config.clone();
        if owner.is_none() {
            self.inherit_mirror_direct(account, &mut config, pedantic)?;
        }
        if let Some(entry) = self.meta.read(|c| c.stream_by_name(&key).cloned()) {
            let current = &self.meta.config_in(&entry)?.api;
            return if config.is_same_request(current) || as_asked.is_same_request(current) {
                Ok(Created { entry, is_new: false })
            } else {
                Err(CatalogRefusal::StreamExists.into())
            };
        }
        self.check_origins(account, &config)?;
        if is_linked(&config) {
            self.check_letter_cycle(account, &config)?;
        }
        if is_reserved {
            self.budget.admit_stream_count(count())?;
        } else {
            self.budget.admit_stream(count())?;
            self.admit_replication(&config)?;
        }
        let _in_flight = self.admit_new_config(&config, is_reserved)?;
        self.meta.read(|c| account_limits::check(c, &key, &limits, None, &config))?;
        if owner.is_none() {
            self.apply_sync_interval(&mut config);
        }
        if self.keeps_memory_streams_in_memory {
            in_memory::turn_on_by_default(&mut config);
            self.require_format_level(&config).await?;
        }
        floor::check(self.floor, None, &config)?;
        let mut stored = config.clone();
        // A copy of a restored stream's configuration must not make the new stream look restored.
        stored.metadata.retain(|key, _| key != META_RESTORE && key != META_RESTORED_FROM);
        level::stamp_stored(&mut stored.metadata, config.required_level());
        super::literal_subjects::check_stream(account, &config);
        let wanted = usize::try_from(config.num_replicas).unwrap_or(1);
        let tags = required_tags(&self.meta, &self.nodes, &config)?;
        let replicas = self.placer.new_stream(&key, wanted, &tags, Need::of(&config), is_reserved)?;
        let config = serde_json::to_value(&stored).expect("a configuration is plain data");
        let command = CatalogCommand::CreateStream {
            key: key.clone(),
            subjects: stored.subjects,
            config: config.clone(),
            replicas,
            owner,
        };
        let (id, is_new) = match self.meta.write_as_leader(fence, command).await? {
            CatalogResponse::Created { id, .. } => (id, true),
            CatalogResponse::Existing { id } => (id, false),
            // A chosen node has left meanwhile. The relay retries this error.
            CatalogResponse::Refused(CatalogRefusal::BadReplica { .. }) => {
                return Err(error::CLUSTER_NOT_AVAILABLE.into());
            }
            CatalogResponse::Refused(why) => return Err(why.into()),
            other => return Err(MetaError::Unknown(format!("{other:?}")).into()),
        };
        if is_new {
            self.advisories.stream_created(account, &key.name);
        }
        let entry = self.meta.read(|c| c.stream(id).cloned()).ok_or(ChangeError::DeletedDuringCreate)?;
        // The stream may have been updated already, so return the configuration of this request.
        Ok(Created { entry: StreamEntry { config, ..entry }, is_new })
    }

    /// Whether a new stream is a dead-letter target that must not be rejected for lack of memory. Any target may use
    /// the nodes' reserve, so that it can be created before its consumers. Beyond that, a source must need it.
    ///
    /// This can wait for peers, so it must not run while `creating` is held.
    async fn is_reserved_target(&self, account: &Account, config: &StreamConfig) -> bool {
        lists_existing_source(&self.meta, account, config)
            && (self.placer.has_reserve_for_target(self.groups.group_count())
                || self.infos.may_need_target(account, config).await)
    }

    /// Updates a stream in the catalog, and returns the entry with this change. Must run on the catalog's leader.
    ///
    /// The change is validated against the current configuration, so it fails with `WrongGeneration` if another one
    /// comes first.
    pub(crate) async fn update_in_catalog(
        &self,
        account: &Account,
        config: StreamConfig,
        pedantic: bool,
        expected: Option<Generation>,
        owner: Option<Owner>,
        fence: Option<FenceNumber>,
    ) -> Result<StreamEntry, ChangeError> {
        let key = StreamKey::new(account.as_str(), config.name.clone());
        let find = || self.meta.read(|c| c.stream_by_name(&key).cloned()).ok_or(error::STREAM_NOT_FOUND);
        let mut entry = find()?;
        if config.num_replicas > self.meta.config_in(&entry)?.api.num_replicas {
            self.await_nodes(config.num_replicas).await;
            self.check_lease().await?;
            // The stream may have changed during the wait.
            entry = find()?;
        }
        let current = &self.meta.config_in(&entry)?.api;
        limits::check_stream(&config, Some(current))?;
        let next = stream_rules::validate_stream_update(current, config, &self.rules(pedantic))?;
        headwater_replica::config::durability(&next).map_err(error::stream_invalid_config)?;
        floor::check(self.floor, Some(current), &next)?;
        self.require_format_level(&next).await?;
        if next == *current && owner.as_ref().is_none_or(|o| entry.owner.as_ref() == Some(o)) {
            self.advisories.stream_updated(account, &key.name);
            return Ok(entry);
        }
        if pedantic {
            self.inherit_mirror_direct(account, &mut next.clone(), pedantic)?;
        }
        // The update that ends an import is exempt, because its messages are already stored.
        if next.max_bytes > current.max_bytes && !current.origins().any(|origin| origin.is_import()) {
            self.placer.check_growth(&entry, &next)?;
        }
        let _in_flight = self.budget.admit_stream_config(config_bytes(current), config_bytes(&next))?;
        if current.num_replicas <= 1 {
            self.admit_replication(&next)?;
        }
        let limits = self.accounts.limits(account.as_str()).unwrap_or_default();
        // New subjects may capture what another stream republishes.
        let may_close_cycle = is_linked(&next) || next.subjects != current.subjects;
        let depends_on_others = account_limits::are_shared(&limits) || may_close_cycle;
        let _one_at_a_time = if depends_on_others { Some(self.creating.lock().await) } else { None };
        self.check_origins(account, &next)?;
        if may_close_cycle {
            self.check_letter_cycle(account, &next)?;
        }
        self.meta.read(|c| account_limits::check(c, &key, &limits, Some(current), &next))?;
        let mut stored = next.clone();
        level::stamp_stored(&mut stored.metadata, next.required_level());
        check_update(&self.meta, &self.nodes, &entry, current, &next, fence.is_some())?;
        if next.num_replicas != current.num_replicas && next.placement == current.placement {
            // The stream's leader chooses the nodes later. Fail now if there are not enough.
            self.placer.check_resize(&entry, &next)?;
        }
        entry.config = serde_json::to_value(&stored).expect("a configuration is plain data");
        entry.subjects = stored.subjects;
        entry.owner = owner.clone().or(entry.owner);
        let command = CatalogCommand::UpdateStream {
            id: entry.id,
            subjects: entry.subjects.clone(),
            config: entry.config.clone(),
            expected_generation: expected.or(Some(entry.generation)),
            owner,
        };
        match self.meta.write_as_leader(fence, command).await? {
            CatalogResponse::Updated { generation } => {
                super::literal_subjects::check_stream(account, &next);
                self.advisories.stream_updated(account, &key.name);
                Ok(StreamEntry { generation, ..entry })
            }
            CatalogResponse::Refused(why) => Err(why.into()),
            other => Err(MetaError::Unknown(format!("{other:?}")).into()),
        }
    }

    /// Removes a stream from the catalog. Each node deletes the stream's data when it applies the removal.
    pub(crate) async fn delete_in_catalog(
        &self,
        account: &Account,
        stream: &str,
        expected_owner: Option<Owner>,
        fence: Option<FenceNumber>,
    ) -> Result<(), ChangeError> {
        let key = StreamKey::new(account.as_str(), stream);
        let entry = self.meta.read(|c| c.stream_by_name(&key).cloned()).ok_or(error::STREAM_NOT_FOUND)?;
        match self.meta.write(fence, CatalogCommand::RemoveStream { id: entry.id, expected_owner }).await? {
            CatalogResponse::Refused(why) => Err(why.into()),
            _ => {
                self.advisories.stream_deleted(account, &entry);
                Ok(())
            }
        }
    }

    /// A dead-letter target that may use the reserve of memory needs no headroom for its list of sources.
    fn admit_new_config(&self, config: &StreamConfig, is_reserved: bool) -> Result<Headroom, ApiError> {
        const TARGET_BYTES: usize = 16 << 10;
        self.budget.admit_stream_config(if is_reserved { TARGET_BYTES } else { 0 }, config_bytes(config))
    }

    /// Checks that there is memory for the Raft group of a stream that has none yet.
    fn admit_replication(&self, config: &StreamConfig) -> Result<(), ApiError> {
        if config.num_replicas > 1 { self.budget.admit_raft_group(self.groups.group_count()) } else { Ok(()) }
    }

    /// Runs a check that looks up other streams by name. It fails if one of those has an unreadable configuration.
    fn check_with_others(
        &self,
        account: &Account,
        check: impl FnOnce(&dyn Fn(&str) -> Option<StreamConfig>) -> Result<(), ApiError>,
    ) -> Result<(), ApiError> {
        let unreadable = Cell::new(None);
        let checked = check(&|name| {
            let found = self.meta.config_named(account, name).map_err(|why| unreadable.set(Some(why)));
            Some(found.ok()??.api.clone())
        });
        unreadable.into_inner().map_or(checked, |why| Err(why.into()))
    }

    fn check_origins(&self, account: &Account, config: &StreamConfig) -> Result<(), ApiError> {
        self.check_origin_access(account, config)?;
        self.check_with_others(account, |find| stream_rules::check_origins(config, find))
    }

    fn check_letter_cycle(&self, account: &Account, config: &StreamConfig) -> Result<(), ApiError> {
        letter_cycle(&self.meta, account, config).map_or(Ok(()), |why| Err(error::stream_invalid_config(why)))
    }

    /// Checks that the remotes exist, and that no other stream copies through the named consumers.
    fn check_origin_access(&self, account: &Account, config: &StreamConfig) -> Result<(), ApiError> {
        let current = self.meta.config_named(account, &config.name)?;
        for external in config.origins().filter(|origin| !origin.is_import()).flat_map(|origin| &origin.external) {
            // A stream whose remote was removed can still be updated.
            let is_in_use =
                |current: &StreamConfig| current.origins().any(|own| own.external.as_ref() == Some(external));
            if let Err(unknown) = self.remotes.endpoint(account, external.remote().unwrap_or_default())
                && !current.as_ref().is_some_and(|current| is_in_use(&current.api))
            {
                return Err(unknown);
            }
        }
        if config.origins().any(|origin| origin.consumer.is_some()) {
            let all: Result<Vec<_>, _> =
                self.meta.read(|c| c.streams_of(account.as_str()).map(|entry| c.config_in(entry)).collect());
            let copiers = all?.into_iter().filter(|other| other.api.has_origins());
            stream_rules::check_consumers(config, copiers.map(|other| other.api.clone()))?;
        }
        Ok(())
    }

    /// As in nats-server, a client's new mirror answers its origin's direct gets exactly if the origin allows them.
    fn inherit_mirror_direct(
        &self,
        account: &Account,
        config: &mut StreamConfig,
        pedantic: bool,
    ) -> Result<(), ApiError> {
        let Some(mirror) = config.mirror.as_ref().filter(|mirror| mirror.external.is_none()) else { return Ok(()) };
        let Some(origin) = self.meta.config_named(account, &mirror.name)? else { return Ok(()) };
        if pedantic && config.mirror_direct != origin.api.allow_direct {
            return Err(error::pedantic("mirror_direct must equal the origin's allow_direct"));
        }
        config.mirror_direct = origin.api.allow_direct;
        Ok(())
    }

    /// Applies the node's `sync_interval` to a new file stream that chooses no sync mode. A stream that sets its own
    /// interval keeps it.
    fn apply_sync_interval(&self, config: &mut StreamConfig) {
        let has_chosen = config.metadata.contains_key(SYNC_MODE_KEY) || config.persist_mode == PersistMode::Async;
        if let Some(interval) = self.sync_interval.filter(|_| !has_chosen && config.storage == Storage::File) {
            config.metadata.insert(SYNC_MODE_KEY.to_owned(), "interval".to_owned());
            config
                .metadata
                .entry(SYNC_INTERVAL_KEY.to_owned())
                .or_insert_with(|| format!("{}ms", interval.as_millis()));
        }
    }

    /// Checks the leader lease again after a wait, during which another node may have been elected and changed the
    /// catalog.
    async fn check_lease(&self) -> Result<(), MetaError> {
        if self.meta.confirms_lease().await { Ok(()) } else { Err(MetaError::NoLeader) }
    }

    fn rules(&self, pedantic: bool) -> Rules {
        let nodes = self.meta.read(|c| c.active_nodes().count());
        Rules { clustered: self.nodes.is_clustered(), nodes, pedantic }
    }

    /// Waits until `wanted` nodes have registered in the catalog, which takes a moment after a cluster is bootstrapped.
    async fn await_nodes(&self, wanted: i64) {
        let wanted = usize::try_from(wanted).unwrap_or(0).min(self.nodes.seed_count());
        let deadline = tokio::time::Instant::now() + REGISTRATION_TIMEOUT;
        while self.meta.read(|c| c.active_nodes().count()) < wanted && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(REGISTRATION_POLL).await;
        }
    }

    /// Rejects a configuration that some node of the cluster could not apply.
    async fn require_format_level(&self, config: &StreamConfig) -> Result<(), ApiError> {
        if config.metadata.contains_key(replay_limit::KEY) {
            // An older node would ignore the limit, and drop it at the next update.
            self.formats
                .require(FormatLevel::REPLAY_LIMITS, replay_limit::KEY)
                .await
                .map_err(error::stream_invalid_config)?;
        }
        if config.metadata.contains_key(in_memory::KEY) {
            // An older node would write the messages to its disk.
            self.formats
                .require(FormatLevel::IN_MEMORY_STREAMS, in_memory::KEY)
                .await
                .map_err(error::stream_invalid_config)?;
        }
        for key in [dead_letters::FROM_KEY, dead_letters::MAX_HELD_KEY, linearizable_reads::KEY] {
            if config.metadata.contains_key(key) {
                self.formats.require(FormatLevel::WORKER_FEATURES, key).await.map_err(error::stream_invalid_config)?;
            }
        }
        if config.allow_msg_counter && !config.sources.is_empty() {
            // An older leader would store each origin's total in place of the sum.
            let feature = "allow_msg_counter with sources";
            self.formats.require(FormatLevel::COUNTER_SOURCES, feature).await.map_err(error::stream_invalid_config)?;
        }
        let Some(field) = config.level_3_field() else { return Ok(()) };
        self.formats.require(FormatLevel::STREAM_FEATURES, field).await.map_err(error::stream_invalid_config)
    }
}
