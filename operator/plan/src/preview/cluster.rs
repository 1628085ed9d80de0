//! The forecast for a StreamCluster.

use std::collections::{BTreeMap, BTreeSet};

use headwater_crds::cluster::VolumeRetention;
use headwater_crds::{RolloutStrategy, StreamCluster, StreamClusterSpec};

use super::Forecast;
use super::restart::{Running, causes};
use crate::cluster::pause::Pause;
use crate::roll::deferral::{self, Deferral};
use crate::roll::{self, ClusterView, RollStep};
use crate::scale::{self, ScaleStep, ScaleView};
use crate::wire::replay::lives_in_memory;
use crate::wire::streams::ListedStream;
use crate::wire::{CatalogueRole, DetailedReport, FullReport, GroupReport, NodeReport, NodeState, NodesReport};
use crate::{Now, qualified_name};

/// A revision that no pod has.
const NEXT_REVISION: &str = "next";

/// The steps from the stored cluster to the new one. `view` is the state of its pods, if the user can reach the nodes.
pub fn forecast(
    stored: Option<&StreamCluster>,
    new: &StreamCluster,
    running: &Running,
    view: Option<ClusterView>,
    now: Now,
) -> Forecast {
    let (edits, mut forecast) = (edits(stored, new, running, view, now), Forecast::default());
    match (stored.map(|stored| stored.spec.is_stopped()), new.spec.is_stopped()) {
        (Some(false), true) => {
            forecast.push("Stop", "stop all pods at once; the PVCs, Services and Secrets stay".into())
        }
        (Some(true), false) => {
            forecast.push("Start", "start all pods, then apply any edits made since the stop".into())
        }
        _ => {}
    }
    if new.spec.is_stopped() && !edits.steps.is_empty() {
        forecast.waits.push("the cluster's pods and volumes change only once spec.stopped is false".to_owned());
    }
    forecast.steps.extend(edits.steps);
    forecast.waits.extend(edits.waits);
    Forecast { stalled: edits.stalled, ..forecast }
}

/// As [`forecast`], for a cluster that runs.
fn edits(
    stored: Option<&StreamCluster>,
    new: &StreamCluster,
    running: &Running,
    view: Option<ClusterView>,
    now: Now,
) -> Forecast {
    let mut forecast = Forecast::default();
    if new.spec.external.is_some() {
        return forecast;
    }
    forecast.stalled = deferral::problem(new).map(|problem| problem.why);
    let Some(old) = stored.map(|stored| &stored.spec) else {
        forecast.push("Create", format!("create a StatefulSet with replicas: {}", new.spec.replicas()));
        return forecast;
    };
    let size = |spec: &StreamClusterSpec| spec.storage.clone().unwrap_or_default().size().to_owned();
    if size(old) != size(&new.spec) {
        let description = format!("request {} for each PVC that is smaller; no volume shrinks", size(&new.spec));
        forecast.push("ExpandVolumes", description);
    }
    let wal_size = |spec: &StreamClusterSpec| Some(spec.storage.as_ref()?.wal.as_ref()?.size().to_owned());
    let added_wal = wal_size(&new.spec).filter(|_| wal_size(old).is_none());
    if let Some(size) = wal_size(&new.spec).filter(|size| wal_size(old).is_some_and(|old| old != *size)) {
        forecast.push("ExpandVolumes", format!("request {size} for each WAL PVC that is smaller; no volume shrinks"));
    }
    let count = |spec: &StreamClusterSpec| usize::try_from(spec.replicas()).unwrap_or_default();
    let (have, want) = (count(old), count(&new.spec));
    let scaling = scaling(new.metadata.name.as_deref().unwrap_or_default(), have, want);
    let (first, last): (Vec<_>, Vec<_>) = scaling.iter().partition(|step| step.goes_beside_a_roll(have));
    let (peers, others): (Vec<_>, Vec<_>) =
        causes(old, &new.spec, running).into_iter().partition(|field| field == "spec.replicas");
    first.iter().for_each(|step| forecast.push(step.kind(), step.to_string()));
    if let Some(size) = &added_wal {
        forecast.push("AddVolumes", format!("request {size} for a WAL PVC of each pod"));
    }
    if !others.is_empty() {
        restarts(&mut forecast, new, view, added_wal.is_some(), now);
    }
    if added_wal.is_some() {
        forecast
            .push("Roll", "restart each pod again, to move its WAL; storage.wal can then not be removed".to_owned());
    } else if running.has_peer_tls(old) != running.has_peer_tls(&new.spec) && have.max(want) > 1 {
        forecast.push("Roll", "restart each pod again, because TLS between nodes is optional in between".to_owned());
    }
    last.iter().for_each(|step| forecast.push(step.kind(), step.to_string()));
    let deletes = new.spec.storage.as_ref().and_then(|storage| storage.when_scaled) == Some(VolumeRetention::Delete);
    if deletes && want < have {
        forecast.push("DeleteVolumes", "delete the PVC of each node that has left (spec.storage.whenScaled)".into());
    }
    if !peers.is_empty() {
        forecast.push("Roll", "restart the first pod with a longer peer list".to_owned());
    }
    forecast
}

/// Stalls a scale-in to `nodes` nodes if a stream needs more. `streams` are names, each with its replica count.
pub fn block_scale_in(forecast: &mut Forecast, nodes: usize, streams: &[(String, usize)]) {
    let larger = streams.iter().filter(|(_, replicas)| *replicas > nodes);
    let larger: Vec<(&str, usize)> = larger.map(|(name, replicas)| (name.as_str(), *replicas)).collect();
    let Some(why) = scale::too_few(nodes, &larger) else { return };
    forecast.steps.retain(|step| !["Leave", "Shrink", "Forget", "DeleteVolumes"].contains(&step.kind));
    forecast.stalled = Some(format!("spec.replicas: {why}; lower their replicas first"));
}

/// The forecast for the deletion of a cluster.
pub fn deletion(stored: &StreamCluster) -> Forecast {
    let mut forecast = Forecast::default();
    if stored.spec.external.is_none() {
        forecast.push("Delete", "stop all pods, and delete the Services; the PVCs and their streams stay".to_owned());
    }
    forecast
}

/// How all the nodes of a cluster stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    OneAtATime,
    Together,
}

impl Stop {
    /// A line for a stream that it empties.
    pub fn describe(self, stream: &str, messages: Option<u64>) -> String {
        let count = messages.map(|messages| format!(" (now {messages})")).unwrap_or_default();
        match self {
            Self::OneAtATime => {
                format!(
                    "the restart removes all messages of {stream}{count}, which lives in memory and has one replica"
                )
            }
            Self::Together => format!("the stop removes all messages of {stream}{count}, which lives in memory"),
        }
    }
}

/// Of the streams that [`emptied_by`] lists for several nodes, those that may have messages, each once.
pub fn with_messages(emptied: impl IntoIterator<Item = (String, Option<u64>)>) -> BTreeMap<String, Option<u64>> {
    let mut streams: BTreeMap<String, Option<u64>> = BTreeMap::new();
    for (name, messages) in emptied {
        let most = streams.entry(name).or_default();
        *most = messages.max(*most);
    }
    streams.retain(|_, messages| *messages != Some(0));
    streams
}

/// This node's in-memory streams that the stop empties, each with its messages if the node knows their number.
pub fn emptied_by(stop: Stop, node: &FullReport, streams: Option<&[ListedStream]>) -> Vec<(String, Option<u64>)> {
    let DetailedReport { report, details, .. } = &node.detailed;
    // A larger stream has one voter while it is refilled, and a roll waits for that.
    let larger = streams.into_iter().flatten().filter(|stream| stream.replicas > 1);
    let larger: BTreeSet<(&str, &str)> = larger.map(|stream| (&*stream.account, &*stream.name)).collect();
    let is_emptied = |group: &&GroupReport| {
        let is_only_copy = group.voters.len() <= 1 && !larger.contains(&(&*group.account, &*group.stream));
        lives_in_memory(&node.replays, group) && (is_only_copy || stop == Stop::Together)
    };
    let counted = |group: &GroupReport| {
        let contents = details.get(&group.group).and_then(|details| details.contents.as_ref());
        (qualified_name(&group.account, &group.stream), contents.map(|contents| contents.messages))
    };
    report.groups.iter().filter(is_emptied).map(counted).collect()
}

fn restarts(forecast: &mut Forecast, new: &StreamCluster, view: Option<ClusterView>, by_ordinal: bool, now: Now) {
    forecast.waits.extend(Pause::of(new).map(|pause| pause.message()));
    forecast.waits.extend(Deferral::of(new, NEXT_REVISION, now).map(|deferral| deferral.cause()));
    if new.spec.rollout().strategy() == RolloutStrategy::Manual {
        let wait = "spec.rollout.strategy is Manual: a pod that leads waits for kubectl headwater transfer-leader";
        forecast.waits.push(wait.to_owned());
    }
    let Some(mut view) = view.filter(|view| !view.pods.is_empty()) else {
        return forecast.push("Roll", "restart each pod, one at a time".to_owned());
    };
    view.revision = Some(NEXT_REVISION.to_owned());
    (view.settings.paused, view.settings.manual) = (false, false);
    let mut decision = roll::decide(&view, None, now);
    if by_ordinal {
        decision.order.sort_by_key(|pod| roll::ordinal(pod));
    }
    forecast.push("Roll", format!("restart each pod, one at a time; the order is now {}", decision.order.join(", ")));
    if let RollStep::Wait { why } = &decision.step {
        forecast.waits.push(crate::wording::roll_waits(why));
    }
}

/// The scale planner's steps for a cluster in which every node can leave.
fn scaling(cluster: &str, mut have: usize, want: usize) -> Vec<ScaleStep> {
    let pods = |count: usize| -> Vec<String> { (0..count).map(|ordinal| format!("{cluster}-{ordinal}")).collect() };
    let nodes = pods(have).into_iter().map(member).collect();
    let mut report = NodesReport { nodes, current: true, format_level: 1 };
    let mut steps = Vec::new();
    loop {
        let pods = pods(have);
        let view = ScaleView { have, want, cluster, pods: &pods, nodes: Ok(&report), electorates: &[], busy: None };
        let step = scale::decide(&view);
        match &step {
            ScaleStep::Grow { to } | ScaleStep::Resume { to } | ScaleStep::Shrink { to, .. } => have = *to,
            ScaleStep::Leave { node } => {
                let leaving = report.nodes.iter_mut().filter(|each| each.name == *node);
                leaving.for_each(|each| each.state = NodeState::Leaving);
            }
            ScaleStep::Forget { node } => report.nodes.retain(|each| each.name != *node),
            ScaleStep::Done | ScaleStep::Stay { .. } | ScaleStep::Wait { .. } => return steps,
        }
        steps.push(step);
    }
}

/// A node that has left as soon as it is asked to.
fn member(name: String) -> NodeReport {
    NodeReport {
        name,
        node_id: 0,
        state: NodeState::Active,
        client: String::new(),
        cluster: String::new(),
        admin: String::new(),
        up: true,
        replicas: 0,
        catalogue: CatalogueRole::Learner,
        waits: Vec::new(),
        version: None,
        format_level: None,
        refused: None,
    }
}
