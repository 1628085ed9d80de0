//! `$JS.API.INFO`, and the step-down of the catalog's leader.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::format_level::FormatLevel;
use headwater_core::ids::Account;
use headwater_core::memory::{Limit, Limits};
use headwater_core::stream::StorageKind;
use headwater_protocol::api::account::{AccountInfo, AccountLimits, ApiStats as ApiCounts};
use headwater_protocol::api::envelope::Success;
use headwater_protocol::api::error;
use headwater_protocol::api::page::StreamListRequest;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::stream_config::Storage;
use headwater_replica::View;
use headwater_transport::NodeTransport;

use super::api::{Answer, ok};
use super::client_api::ApiStats;
use super::stream_info::StreamInfos;
use super::streams::stepdown_error;
use crate::meta::Meta;
use crate::meta::accounts::Accounts;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::peer;
use crate::peer::requests::{StreamUsage, UsageQuery};
use crate::runtime::TimeSlice;
use crate::shard::{LocalStreams, confirms_lease};

/// A node that takes longer to report its usage is left out.
const USAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Sums up the usage that each node reports.
pub(crate) struct AccountApi {
    pub(crate) transport: NodeTransport,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) api_stats: Arc<ApiStats>,
    pub(crate) stream_infos: Arc<StreamInfos>,
    pub(crate) limits: Limits,
    pub(crate) domain: String,
}

impl StreamUsage {
    fn add(&mut self, in_memory: bool, bytes: u64, consumers: u64) {
        let total = if in_memory { &mut self.memory } else { &mut self.storage };
        *total += bytes;
        self.consumers += consumers;
    }
}

impl AccountApi {
    /// The usage of the streams that this node leads. Waits briefly for those that a restart is still opening.
    pub(crate) async fn led_here(&self, account: &Account) -> StreamUsage {
        let opening = || self.streams.replicas().unopened().into_iter().find(|(_, failure)| failure.is_none());
        while self.nodes.uptime() < USAGE_TIMEOUT
            && let Some((id, _)) = opening()
        {
            self.streams.routes().progress(Some(id)).await;
        }
        let mut usage = StreamUsage::default();
        let mut slice = TimeSlice::start();
        for replica in self.streams.replicas().all() {
            slice.yield_if_spent().await;
            if replica.spec().account == account.as_str() && confirms_lease(&replica).await {
                replica.read(|view @ View { state, .. }| {
                    usage.add(
                        state.settings().storage == StorageKind::Memory,
                        state.kept_bytes() * view.voters().len() as u64,
                        state.consumers().len() as u64,
                    )
                });
            }
        }
        usage
    }

    pub(crate) async fn info(&self, account: &Account, route: &ApiRoute<'_>) -> Answer {
        let streams = self.meta.read(|c| c.streams_of(account.as_str()).count()) as u64;
        // As in nats-server, a limit that is not set is reported as -1.
        let configured = |limit| match self.limits.max(limit) {
            max if max == Limits::default().max(limit) => -1,
            max => max as i64,
        };
        let own = self.accounts.limits(account.as_str()).unwrap_or_default();
        let or = |limit: Option<u64>, default| limit.map_or(default, u64::cast_signed);
        let limits = AccountLimits {
            max_streams: or(own.max_streams, configured(Limit::Streams)),
            max_consumers: or(own.max_consumers, configured(Limit::Consumers)),
            max_storage: or(own.max_storage, -1),
            max_memory: or(own.max_memory, -1),
            ..AccountLimits::default()
        };
        let mut info = AccountInfo { streams, limits, domain: self.domain.clone(), ..AccountInfo::default() };
        self.meta.read(|catalog| {
            // Clients send this request when they connect, so one unreadable configuration must not fail it.
            for config in catalog.streams_of(account.as_str()).filter_map(|entry| catalog.config(entry.id)?.ok()) {
                let total = if config.api.storage == Storage::Memory {
                    &mut info.reserved_memory
                } else {
                    &mut info.reserved_storage
                };
                *total = total.saturating_add(u64::try_from(config.api.max_bytes).unwrap_or(0));
            }
        });
        let parts = if self.formats.allows(FormatLevel::STREAM_FEATURES) {
            self.by_node(account).await
        } else {
            vec![self.by_stream(account).await]
        };
        for part in parts {
            info.storage += part.storage;
            info.memory += part.memory;
            info.consumers += part.consumers;
        }
        let (total, errors) = self.api_stats.counts_of(account);
        info.api = ApiCounts { total, errors, ..ApiCounts::default() };
        ok(route, &info)
    }

    pub(crate) async fn meta_stepdown(&self, route: &ApiRoute<'_>) -> Answer {
        let Some(raft) = self.meta.raft() else { return Err(error::CLUSTER_NOT_AVAILABLE) };
        self.streams.leadership().transfer_meta(&raft, |_| true).await.map_err(|e| stepdown_error(&e))?;
        ok(route, &Success::YES)
    }

    /// The usage of all streams, with one request per node.
    async fn by_node(&self, account: &Account) -> Vec<StreamUsage> {
        let asked = self.transport.peers().into_iter().map(|peer| async move {
            peer::call_in(&self.transport, account, peer.node(), &UsageQuery, USAGE_TIMEOUT).await.ok()
        });
        let (here, peers) = tokio::join!(self.led_here(account), futures::future::join_all(asked));
        peers.into_iter().flatten().chain([here]).collect()
    }

    /// As [`Self::by_node`], with one request per stream, which older builds can answer too.
    async fn by_stream(&self, account: &Account) -> StreamUsage {
        let (_, names) = self.stream_infos.page_of_names(account, &StreamListRequest::default(), usize::MAX).await;
        let mut usage = StreamUsage::default();
        for stream in self.stream_infos.gather(account, names).await.0.into_iter().map(|described| described.info) {
            usage.add(
                stream.config.storage == Storage::Memory,
                stream.state.bytes * stream.config.num_replicas.max(1).unsigned_abs(),
                stream.state.consumer_count,
            );
        }
        usage
    }
}
