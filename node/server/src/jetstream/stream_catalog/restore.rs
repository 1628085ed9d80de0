//! Admits a restore before its upload, and again when it creates the stream.

use headwater_core::account::storage::StreamSize;
use headwater_core::catalog::{CatalogCommand, CatalogRefusal, CatalogResponse, RestoreCommand, StreamKey};
use headwater_core::ids::{Account, NodeId, StreamId, Timestamp};
use headwater_core::memory::{Growth, NO_MEMORY_FOR_STREAM};
use headwater_core::stream::Footprint;
use headwater_protocol::api::backup::{STREAM_EXISTS, rejected, unavailable};
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::stream_config::{Storage, StreamConfig};
use headwater_protocol::api::stream_rules;
use serde::{Deserialize, Serialize};

use super::{ChangeError, StreamCatalog, account_limits, floor, required_tags};
use crate::jetstream::dead_letters::lists_existing_source;
use crate::store::limits::Need;

/// A stream whose files are complete and durable on one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StagedStream {
    pub(crate) size: StreamSize,
    pub(crate) config: StreamConfig,
    pub(crate) created: Timestamp,
}

impl StreamCatalog {
    /// The normalized configuration, and the node that is to stage the files.
    pub(crate) async fn plan_restore(
        &self,
        account: &Account,
        config: StreamConfig,
    ) -> Result<(StreamConfig, NodeId), ApiError> {
        self.await_nodes(config.num_replicas).await;
        let config = stream_rules::validate_restored_config(config, &self.rules(false))?;
        headwater_replica::config::durability(&config).map_err(error::stream_invalid_config)?;
        self.require_format_level(&config).await?;
        let key = StreamKey::new(account.as_str(), &config.name);
        let is_reserved = self.is_reserved_target(account, &config).await;
        self.admit_restore(&key, &config, is_reserved).await?;
        let tags = required_tags(&self.meta, &self.nodes, &config)?;
        // A backup's messages must fit the node, but its `max_bytes` need not.
        let need = Need::of(&config).at_most(1);
        let replicas = self.placer.new_stream(
            &key,
            usize::try_from(config.num_replicas).unwrap_or(1),
            &tags,
            need,
            is_reserved,
        )?;
        let node =
            replicas.iter().map(|replica| self.nodes.node_of(replica.raft_id)).find(|node| self.nodes.is_up(*node));
        Ok((config, node.ok_or(error::CLUSTER_NO_PEERS)?))
    }

    /// Checks that the other replicas of a stream that is staged here would not stop their nodes' publishes.
    pub(crate) fn check_followers(&self, staged: &StagedStream, footprint: Footprint) -> Result<(), ApiError> {
        let StagedStream { size, config, .. } = staged;
        // A target of dead letters may use the nodes' reserve.
        if lists_existing_source(&self.meta, &Account::new(&size.account), config) {
            return Ok(());
        }
        let tags = required_tags(&self.meta, &self.nodes, config)?;
        let followers = usize::try_from(config.num_replicas).unwrap_or(1).saturating_sub(1);
        let Some((node, reading)) = self.placer.short_follower(followers, &tags, footprint) else { return Ok(()) };
        self.budget.count_rejection(Growth::Stream);
        let description = format!(
            "insufficient memory resources available: each replica needs {} MiB, which would stop all publishes on \
             node {node} ({} of {} MiB in use or kept as headroom); raise its memory limit or free memory",
            (footprint.used + footprint.headroom).div_ceil(1 << 20),
            reading.used >> 20,
            reading.limit >> 20
        );
        Err(ApiError { description: description.into(), ..NO_MEMORY_FOR_STREAM })
    }

    /// Creates the stream. Idempotent.
    pub(crate) async fn commit_restore(&self, staged: StagedStream) -> Result<(), ApiError> {
        let StagedStream { size, config, created } = staged;
        let (id, key) = (size.stream, StreamKey::new(&size.account, &config.name));
        let is_reserved = self.is_reserved_target(&Account::new(&size.account), &config).await;
        let _one_at_a_time = self.creating.lock().await;
        if self.meta.read(|c| c.stream(id).is_some()) {
            return Ok(());
        }
        self.admit_restore(&key, &config, is_reserved).await?;
        self.check_account_limit(&size)?;
        let json = serde_json::to_value(&config).expect("a configuration is plain data");
        let commit = RestoreCommand::Commit { id, key, subjects: config.subjects, config: json, created };
        let written = self.meta.write_as_leader(None, CatalogCommand::Restore(commit)).await;
        if let CatalogResponse::Refused(why) = written.map_err(ChangeError::from)? {
            return Err(refusal(why));
        }
        // Record the size at once, so that the next restore counts it even before the stream's leader reports it.
        if self.accounts.available_bytes(&size.account, size.in_memory, id).is_some() {
            self.accounts.ledger.write().record(&size);
        }
        self.advisories.stream_created(&Account::new(&size.account), &config.name);
        Ok(())
    }

    /// Checks a stream's size against its account's limit. This works on any node.
    pub(crate) fn check_account_limit(&self, size: &StreamSize) -> Result<(), ApiError> {
        let available = self.accounts.available_bytes(&size.account, size.in_memory, size.stream);
        match available.is_some_and(|max| size.bytes > max) {
            true if size.in_memory => Err(error::MEMORY_RESOURCES_EXCEEDED),
            true => Err(error::STORAGE_RESOURCES_EXCEEDED),
            false => Ok(()),
        }
    }

    /// `is_reserved` says whether the stream [may use the reserve of memory](Self::is_reserved_target).
    async fn admit_restore(&self, key: &StreamKey, config: &StreamConfig, is_reserved: bool) -> Result<(), ApiError> {
        self.check_lease().await.map_err(ChangeError::from)?;
        floor::check(self.floor, None, config)?;
        let limits = self.accounts.limits(&key.account).filter(|limits| !limits.lacks_jetstream);
        let limits = limits
            .ok_or_else(|| rejected(format_args!("account {} does not exist or lacks JetStream", key.account)))?;
        let account = Account::new(&key.account);
        if !is_reserved {
            self.admit_replication(config)?;
        }
        // Restores are committed one at a time, so the headroom is not kept.
        self.admit_new_config(config, is_reserved)?;
        self.check_origin_access(&account, config)?;
        self.check_letter_cycle(&account, config)?;
        self.check_with_others(&account, |find| stream_rules::check_restored_origins(config, find))?;
        self.meta.read(|catalog| {
            catalog.check_vacant(key, &config.subjects).map_err(refusal)?;
            if is_reserved {
                self.budget.admit_stream_count(catalog.stream_count())?;
            } else {
                self.budget.admit_stream(catalog.stream_count())?;
            }
            account_limits::check(catalog, key, &limits, None, config)
        })
    }
}

/// What `bytes` of messages count against an account once they are on all replicas.
pub(crate) fn replicated_size(account: &Account, stream: StreamId, config: &StreamConfig, bytes: u64) -> StreamSize {
    let bytes = bytes.saturating_mul(config.num_replicas.unsigned_abs());
    StreamSize { stream, account: account.to_string(), in_memory: config.storage == Storage::Memory, bytes }
}

fn refusal(why: CatalogRefusal) -> ApiError {
    match why {
        CatalogRefusal::StreamExists => STREAM_EXISTS,
        CatalogRefusal::StreamNotFound => unavailable("the restore was abandoned"),
        why => ChangeError::from(why).into(),
    }
}
