//! `GET /v1/recovery`: what this node knows of every group it keeps a replica of.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use headwater_core::ids::{LogIndex, RaftNodeId, StreamId};
use headwater_crds::{ReplicaPhase, ReplicaRole, SyncMode};
use headwater_plan::wire::{
    DetailedReport, Durability, GroupReport, Loss, NodeDetails, RecoveryReport, ReplicaDetails, Snapshot, Voter,
    Watermarks,
};
use headwater_protocol::rfc3339;

use super::Admin;
use super::peer::FromPeer;
use crate::jetstream::convert;
use crate::jetstream::streams::config_of;
use crate::meta;
use crate::node::Context;
use crate::stream::report;

/// The catalogue is always synced, and written to its file now and then.
const META_DURABILITY: Durability =
    Durability { sync_mode: SyncMode::Always, sync_interval_ms: None, allow_async_flush: true };

pub(super) async fn get(State(admin): State<Arc<Admin>>, peer: Option<Extension<FromPeer>>) -> Response {
    let report = report(&admin.context);
    if peer.is_some() {
        // Peers only plan with it.
        return Json(report).into_response();
    }
    let detailed = DetailedReport { report, details: details(&admin.context) };
    admin.context.aside(move |_| Json(detailed).into_response()).await
}

/// The last recovery and the counts of every open replica.
pub(super) fn details(context: &Context) -> NodeDetails {
    let last_recovery = context.meta.replica.with(|inner| inner.recorder.last());
    let catalog = (meta::GROUP.get(), ReplicaDetails { last_recovery, contents: None });
    let streams = context.streams.all_local().into_iter().map(|replica| (replica.spec.group.get(), replica.details()));
    streams.chain([catalog]).collect()
}

/// The report of this node.
pub(crate) fn report(context: &Arc<Context>) -> RecoveryReport {
    let mut groups: Vec<GroupReport> =
        context.streams.all_local().iter().map(|replica| replica.report(context)).collect();
    groups.extend(context.streams.unopened().into_iter().filter_map(|(id, why)| unopened_report(context, id, why)));
    groups.push(meta_report(context));
    groups.sort_by_key(|group| group.group);
    RecoveryReport {
        cluster_id: context.identity.cluster_id().unwrap_or_default(),
        node: context.config.name.clone(),
        node_id: context.node_id.get(),
        boot_id: context.boot_id.clone(),
        groups,
        space: context.space.report(),
        format_level: context.format_level.get().get(),
    }
}

/// A replica whose files are being read, or could not be: nothing is known of it but that it is to be here.
fn unopened_report(context: &Context, id: StreamId, why: Option<String>) -> Option<GroupReport> {
    let entry = context.meta.read(|c| c.stream(id).cloned())?;
    let desired = convert::durability(&config_of(&entry)).map(report::durability).unwrap_or(META_DURABILITY);
    let lost = context.streams.lost_since(id).zip(why.clone());
    let (phase, phase_why) = match why {
        Some(_) => (ReplicaPhase::Failed, why),
        // A node whose catalogue has stopped opens nothing any more, for the same reason.
        None => context.meta.replica.with(|catalogue| match &catalogue.failed {
            Some(_) => report::phase(catalogue.phase.phase()),
            None => (ReplicaPhase::LoadingSnapshot, None),
        }),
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
        phase_why,
        losses: lost.map(|(since, why)| Loss::total(rfc3339::format(since.get()), why)).into_iter().collect(),
        effective: desired,
        desired,
        promise: desired,
        generation: 0,
        barrier: None,
        quorum_acked_ms: None,
        voters: Vec::new(),
        learners: Vec::new(),
    })
}

fn meta_report(context: &Context) -> GroupReport {
    let names = context.node_names();
    let name = |id: RaftNodeId| match names.get(&id) {
        Some(name) => name.clone(),
        None if id == context.node_id => context.config.name.clone(),
        None => id.to_string(),
    };
    // Lowest watermark first, so that none can be overtaken by the next while they are read.
    let persisted = context.meta.replica.persisted().get();
    let applied = context.meta.replica.applied().map_or(0, |at| at.index.get());
    let phase = context.meta.replica.with(|inner| inner.phase.phase().clone());
    let raft = context.meta.state();
    let wal = context.wal.watermarks(meta::GROUP);
    let purged = context.wal.group(meta::GROUP).and_then(|g| g.purged).map_or(0, |p| p.index.get());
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
