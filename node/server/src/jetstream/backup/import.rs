//! A restore's steps: plan, stage, write and commit.

use std::sync::Arc;

use bytes::Bytes;
use headwater_core::catalog::{CatalogCommand, CatalogResponse, NodeName, Replica, RestoreCommand, StreamKey};
use headwater_core::ids::{Account, GroupId, StreamId};
use headwater_core::memory::{Growth, Limit, NO_MEMORY_FOR_STREAM, Reading};
use headwater_core::message_size::PAYLOAD_BYTES_MAX;
use headwater_core::stream::BATCH_BYTES_MAX;
use headwater_protocol::api::backup::{RestoreOptions, Transfer, rejected, unavailable};
use headwater_protocol::api::error::{ApiError, CLUSTER_NOT_AVAILABLE, outcome_unknown};
use headwater_protocol::api::origins::WithOrigins;
use headwater_protocol::api::stream::StreamInfo;
use headwater_protocol::rfc3339::ApiTime;

use super::memory_shares::{ADMIN_MEMORY_DIVISOR, CLIENT_MEMORY_DIVISOR, FRAME_MEMORY_DIVISOR, StateMemory};
use super::staging::{Limits, Staging};
use super::transfers::Work;
use super::{Backups, Caller, META_RESTORE, Operation};
use crate::jetstream::dead_letters::lists_existing_source;

const FRAME_BYTES_MIN: u64 = 2 * BATCH_BYTES_MAX as u64;
const FRAME_BYTES_MAX: u64 = (PAYLOAD_BYTES_MAX + BATCH_BYTES_MAX) as u64;

impl Backups {
    pub(super) async fn plan(
        self: &Arc<Self>,
        caller: Caller,
        mut options: Box<RestoreOptions>,
    ) -> Result<Bytes, ApiError> {
        let mut config = std::mem::take(&mut options.config);
        if options.up_to_seq.or(options.up_to_time).is_some() && (config.mirror.is_some() || !config.sources.is_empty())
        {
            return Err(rejected("a stream with a mirror or sources can only be restored whole"));
        }
        config.metadata.remove(META_RESTORE);
        config.metadata.extend(options.restore_id.take().map(|id| (META_RESTORE.to_owned(), id)));
        let (config, node) = self.stream_catalog.plan_restore(&caller.account(), config).await?;
        options.config = config;
        self.call(Operation::Stage { node, caller, options }, Bytes::new()).await
    }

    pub(super) async fn stage(&self, caller: Caller, options: RestoreOptions) -> Result<Transfer, ApiError> {
        let id = self.transfers.open(self.nodes.own_id(), &caller, 0, &self.budget)?;
        let reserved = self.reserve(&id).await;
        let in_account = self.accounts.limits(&caller.account).and_then(|limits| limits.max_consumers);
        let memory = self.budget.limit();
        let item_bytes = memory / if caller.is_admin { ADMIN_MEMORY_DIVISOR } else { CLIENT_MEMORY_DIVISOR };
        let limits = Limits {
            item_bytes,
            frame_bytes: (memory / FRAME_MEMORY_DIVISOR).clamp(FRAME_BYTES_MIN, FRAME_BYTES_MAX).max(item_bytes),
            consumers: in_account.unwrap_or(u64::MAX).min(self.budget.limits().max(Limit::Consumers) as u64),
            format_level: self.formats.get(),
        };
        let store = Arc::clone(&self.store);
        let memory = StateMemory {
            budget: Arc::clone(&self.budget),
            turn: Arc::clone(&self.transfers.decoding),
            may_use_reserve: !self.budget.pressure().admits(Growth::Message)
                && lists_existing_source(&self.meta, &caller.account(), &options.config),
        };
        let start = move |work: &mut Work| {
            *work = Work::Restore(Box::new(Staging::create(&store, reserved?, caller, options, limits, memory)?));
            Ok(())
        };
        self.transfers.with(&id, start).await?;
        Ok(Transfer { id, url: None })
    }

    async fn reserve(&self, transfer: &str) -> Result<(StreamId, GroupId), ApiError> {
        let _until_recorded = self.transfers.reserving.read().await;
        let replica = Replica { node: NodeName::new(self.nodes.own_name()), raft_id: self.nodes.own_id().member_id() };
        let written = self.meta.write(None, CatalogCommand::Restore(RestoreCommand::Reserve { replica })).await;
        let Ok(CatalogResponse::Created { id, group }) = written else { return Err(CLUSTER_NOT_AVAILABLE) };
        self.transfers.record_reservation(transfer, id);
        Ok((id, group))
    }

    pub(super) async fn write(self: &Arc<Self>, id: &str, offset: u64, data: Bytes) -> Result<(), ApiError> {
        let stored = if self.space.max_store_size().is_some() { self.streams.stored_bytes().await } else { 0 };
        let this = Arc::clone(self);
        let write = move |work: &mut Work| {
            let Work::Restore(staging) = work else { return Err(not_a_restore()) };
            if !this.fits_reserve(staging, data.len() as u64) && !this.budget.admit(Growth::Stream) {
                return Err(this.no_memory_for_restore());
            }
            staging.write(offset, &data)?;
            if !staging.is_in_memory() {
                this.check_space(stored + staging.bytes())?;
            }
            this.stream_catalog.check_account_limit(&staging.size())
        };
        self.transfers.with(id, write).await
    }

    /// The failed restore frees its memory, so the node may look empty by the time that somebody checks.
    fn no_memory_for_restore(&self) -> ApiError {
        let (node, used, limit) = (self.nodes.own_name(), self.budget.used() >> 20, self.budget.limit() >> 20);
        let description = format!(
            "insufficient memory resources available: with this restore, node {node} is near its memory limit \
             ({used} of {limit} MiB); raise the limit or free memory"
        );
        ApiError { description: description.into(), ..NO_MEMORY_FOR_STREAM }
    }

    /// Whether the stream may be the missing target of held letters, and the node can take `bytes` more of it.
    fn fits_reserve(&self, staging: &Staging, bytes: u64) -> bool {
        let has_reserve = Reading::of(&self.budget).has_reserve(bytes);
        // An in-memory target needs the reserve for new letters, so its messages must not bring the node to `critical`.
        let is_useful = !staging.is_in_memory() || self.budget.has_headroom(Growth::Reader, bytes);
        has_reserve && is_useful && lists_existing_source(&self.meta, &staging.account(), staging.config())
    }

    /// Measures the volume itself, because a restore can fill it between two of the node's measurements. Blocking.
    fn check_space(&self, stored: u64) -> Result<(), ApiError> {
        let floor = self.space.report().map_or(0, |space| space.min_free_bytes);
        let flag = if self.space.max_store_size().is_some_and(|max| stored > max) {
            "--max-store-size"
        } else if self.store.disk().available_bytes(self.store.dir()).is_ok_and(|free| free < floor) {
            "--min-free-space"
        } else {
            return Ok(());
        };
        Err(unavailable(format_args!("node {} has no space for the stream within {flag}", self.nodes.own_name())))
    }

    pub(super) async fn commit(self: &Arc<Self>, id: &str) -> Result<(), ApiError> {
        let seal = |work: &mut Work| match std::mem::take(work) {
            Work::Restore(staging) => staging.seal(headwater_host::clock::now()),
            _ => Err(not_a_restore()),
        };
        let (staged, footprint) = self.transfers.with(id, seal).await?;
        let created = match self.stream_catalog.check_followers(&staged, footprint) {
            Ok(()) => self.call(Operation::Create(Box::new(staged)), Bytes::new()).await,
            Err(error) => Err(error),
        };
        self.transfers.close(id).await;
        if created == Err(CLUSTER_NOT_AVAILABLE) || created == Err(outcome_unknown()) {
            return Err(unavailable("the catalog did not answer; the stream is either restored whole or absent"));
        }
        created?;
        self.catch_up.after_change().await;
        self.catch_up.on_every_node().await;
        Ok(())
    }

    /// Describes a stream once a quorum of its replicas, and all that are up, have its data.
    pub(crate) async fn replicated_info(&self, account: &Account, stream: &str) -> Option<WithOrigins<StreamInfo>> {
        let entry = self.meta.read(|c| c.stream_by_name(&StreamKey::new(account.as_str(), stream)).cloned())?;
        let learners = || entry.rejoined.values().filter(|member| !member.votes);
        let is_replicated = entry.replicas.len() >= entry.wanted_replicas()
            && 2 * learners().count() < entry.replicas.len()
            && !learners().any(|member| self.nodes.is_up(member.node()));
        if is_replicated { self.stream_infos.ready_info(account, &entry).await.ok() } else { None }
    }

    /// Whether the stream that `info` describes lives in memory, and has started empty since it was created. Its counts
    /// cannot tell, because limits remove messages and publishers add some.
    pub(crate) fn is_emptied(&self, account: &Account, info: &StreamInfo) -> bool {
        self.meta.read(|c| {
            c.stream_by_name(&StreamKey::new(account.as_str(), &info.config.name)).is_some_and(|entry| {
                // The catalog records that of a group, but not the restart of a single replica.
                entry.is_in_memory()
                    && (c.has_started_empty(entry) || info.created != ApiTime::from_ns(entry.created.get()))
            })
        })
    }
}

fn not_a_restore() -> ApiError {
    rejected("the transfer is not a restore in progress")
}
