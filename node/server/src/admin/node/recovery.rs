//! `GET /v1/recovery`: the phase, watermarks and durability of every replica on this node.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use headwater_admin::wire::replay::NodeReplays;
use headwater_admin::wire::{
    DetailedReport, Durability, FullReport, GroupReport, Loss, NodeDetails, NodeResources, OriginReport,
    RecoveryReport, ReplicaDetails, Snapshot, Voter, Watermarks,
};
use headwater_admin::{ReplicaPhase, ReplicaRole, SyncMode};
use headwater_core::ids::{LogIndex, RaftNodeId, StreamId};
use headwater_core::memory::Reading;
use headwater_protocol::api::origins::SourceInfo;
use headwater_protocol::rfc3339;
use headwater_replica::{Replica, report};

use crate::admin::http::relay::FromPeer;
use crate::admin::streams::pause;
use crate::meta;
use crate::meta::Meta;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::runtime::{TimeSlice, blocking};
use crate::shard::LocalStreams;
use crate::store::Store;
use crate::store::memory::Memory;
use crate::store::space::Space;

/// The catalog fsyncs every Raft entry, and writes its checkpoint asynchronously.
const META_DURABILITY: Durability =
    Durability { sync_mode: SyncMode::Always, sync_interval_ms: None, allow_async_flush: true };

/// Reports on every replica of this node.
pub(crate) struct Reporter {
    pub(crate) store: Arc<Store>,
    pub(crate) space: Arc<Space>,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) streams: Arc<LocalStreams>,
}

pub(crate) async fn get(
    State(reporter): State<Arc<Reporter>>,
    State(memory): State<Arc<Memory>>,
    peer: Option<Extension<FromPeer>>,
) -> Response {
    let report = reporter.report().await;
    if peer.is_some() {
        // Peers use the report only for planning, and need no details.
        return blocking(move || Json(report).into_response()).await;
    }
    let memory = super::memory::describe(Reading::of(memory.budget()));
    let resources = Some(NodeResources { memory, store_capacity_bytes: reporter.space.capacity() });
    let (details, replays) = reporter.details().await;
    let paused_streams = Some(pause::list(&reporter.meta));
    let full = FullReport { detailed: DetailedReport { report, resources, details }, replays, paused_streams };
    blocking(move || Json(full).into_response()).await
}

fn origin_report(info: SourceInfo) -> OriginReport {
    OriginReport {
        name: info.name,
        remote: info.external.and_then(|external| external.remote().map(str::to_owned)),
        lag: (info.active >= 0).then_some(info.lag),
        error: info.error.map(|error| error.description.into_owned()),
    }
}

impl Reporter {
    /// The last recovery, the counts and the replay estimate of every open replica.
    pub(crate) async fn details(&self) -> (NodeDetails, NodeReplays) {
        let mut replays = NodeReplays::new();
        let mut details = NodeDetails::from([(meta::GROUP.get(), self.meta_details())]);
        self.streams
            .for_each_replica(|replica| {
                details.insert(replica.spec().group.get(), self.replica_details(replica));
                replays.insert(replica.spec().group.get(), replica.replay_details());
            })
            .await;
        (details, replays)
    }

    pub(crate) fn meta_details(&self) -> ReplicaDetails {
        ReplicaDetails { last_recovery: self.meta.replica().last_recovery(), ..Default::default() }
    }

    /// How long ago this node last heard from the catalog's leader.
    pub(crate) fn meta_leader_heard(&self) -> Option<std::time::Duration> {
        self.meta.raft()?.leader_heard()
    }

    pub(crate) fn replica_details(&self, replica: &Replica) -> ReplicaDetails {
        let origins = self.streams.copies().describe(replica);
        let sources = origins.sources.into_iter().map(origin_report).collect();
        ReplicaDetails { mirror: origins.mirror.map(origin_report), sources, ..replica.details() }
    }

    /// The report of this node.
    pub(crate) async fn report(&self) -> RecoveryReport {
        // The unopened list is read first, so a replica that opens in between is in both lists and not in neither.
        let (mut unopened, open) = (self.streams.replicas().unopened(), self.streams.replicas().all());
        unopened.retain(|(id, _)| open.binary_search_by_key(id, |replica| replica.spec().stream).is_err());
        let (mut groups, mut slice) = (Vec::new(), TimeSlice::start());
        for replica in open {
            groups.push(replica.report());
            slice.yield_if_spent().await;
        }
        for (id, why) in unopened {
            groups.extend(self.unopened_report(id, why));
            slice.yield_if_spent().await;
        }
        groups.push(self.meta_report());
        groups.sort_by_cached_key(|group| group.group);
        RecoveryReport {
            cluster_id: self.nodes.cluster_id().unwrap_or_default(),
            node: self.nodes.own_name().to_owned(),
            node_id: self.nodes.own_id().get(),
            boot_id: self.nodes.boot_id(),
            groups,
            space: self.space.status(),
            format_level: self.formats.get().get(),
        }
    }

    /// The report of a replica that is still opening or failed to open. Most of it comes from the catalog.
    pub(crate) fn unopened_report(&self, id: StreamId, why: Option<String>) -> Option<GroupReport> {
        let entry = self.meta.read(|c| c.stream(id).cloned())?;
        let config = self.meta.config_in(&entry);
        // The report has no value for an unknown durability, so `phase_why` explains the placeholder.
        let desired = config.as_ref().map_or(META_DURABILITY, |config| report::durability(config.durability));
        let lost = self.streams.replicas().lost_since(id).zip(why.clone());
        let waiting = self.streams.replicas().waiting(id);
        let (phase, phase_why) = match why {
            None if waiting.is_some() => (ReplicaPhase::Quarantined, waiting),
            Some(_) => (ReplicaPhase::Failed, why),
            // A node whose catalog has failed opens no more replicas, so they report the catalog's phase.
            None if self.meta.replica().failure().is_some() => report::phase(&self.meta.replica().phase()),
            None => (ReplicaPhase::LoadingSnapshot, None),
        };
        Some(GroupReport {
            group: entry.group.get(),
            stream: entry.key.name,
            account: entry.key.account,
            role: ReplicaRole::Unknown,
            leader: None,
            term: 0,
            watermarks: report::wire_marks(&headwater_core::watermark::Watermarks::default()),
            snapshot: None,
            phase,
            phase_why: phase_why.or_else(|| config.err().map(|why| why.to_string())),
            losses: lost.map(|(since, why)| Loss::total(rfc3339::format(since.get()), why)).into_iter().collect(),
            effective: desired,
            desired,
            // The catalog does not record how far a change has come.
            promise: report::WEAKEST_PROMISE,
            generation: 0,
            barrier: None,
            quorum_acked_ms: None,
            voters: Vec::new(),
            learners: Vec::new(),
        })
    }

    pub(crate) fn meta_report(&self) -> GroupReport {
        let name = |id: RaftNodeId| match self.nodes.name_of(id) {
            Some(name) => name,
            None if id == self.nodes.own_id().member_id() => self.nodes.own_name().to_owned(),
            None => id.to_string(),
        };
        // Read the lowest watermark first. They only grow, so the values then keep their order (I-4).
        let persisted = self.meta.replica().persisted().get();
        let applied = self.meta.replica().applied().map_or(0, |at| at.index.get());
        let phase = self.meta.replica().phase();
        let raft = self.meta.state();
        let wal = self.store.wal().watermarks(meta::GROUP);
        let purged = self.store.wal().group(meta::GROUP).and_then(|g| g.purged).map_or(0, |p| p.index.get());
        let at = |index: Option<LogIndex>| index.map_or(0, LogIndex::get).max(purged).max(persisted);
        let accepted = at(wal.accepted).max(applied);
        let watermarks = Watermarks {
            purged,
            persisted,
            stored: persisted,
            applied: applied.max(persisted),
            committed: raft.as_ref().map_or(applied, |r| r.committed.get()).max(applied).min(accepted),
            accepted,
            synced: at(wal.synced).min(accepted),
            written: at(wal.written).min(accepted),
        };
        let voters: Vec<RaftNodeId> = raft.as_ref().map_or_else(Vec::new, |r| r.members.voters().into_iter().collect());
        let learners = raft.as_ref().map_or_else(Vec::new, |r| {
            r.members.nodes.iter().filter(|id| !voters.contains(id)).map(|id| name(*id)).collect()
        });
        let (phase, phase_why) = report::phase(&phase);
        let phase_why = phase_why.or_else(|| self.meta.raft()?.transfer_failure(name));
        GroupReport {
            group: meta::GROUP.get(),
            stream: String::new(),
            account: String::new(),
            role: raft.as_ref().map_or(ReplicaRole::Unknown, |r| report::role(r.role)),
            leader: raft.as_ref().and_then(|r| r.leader).map(name),
            term: raft.as_ref().map_or(0, |r| r.term.get()),
            watermarks,
            snapshot: Some(Snapshot { index: persisted, r#async: false, missing: 0 }),
            phase,
            phase_why,
            losses: Vec::new(),
            effective: META_DURABILITY,
            desired: META_DURABILITY,
            promise: META_DURABILITY,
            generation: 0,
            barrier: None,
            quorum_acked_ms: raft.as_ref().and_then(|r| r.quorum_ack_ms),
            voters: voters
                .iter()
                .map(|id| Voter {
                    node: name(*id),
                    node_id: id.get(),
                    effective: META_DURABILITY,
                    generation: 0,
                    granted: None,
                })
                .collect(),
            learners,
        }
    }
}
