//! Tells the nodes where their pods run, pauses their balancer during maintenance, and reports concentrated replicas.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube_client::{Api, ResourceExt as _};
use thiserror::Error;
use tracing::{debug, info};

use headwater_admin_client::ClientError;
use headwater_crds::cluster::TopologySettings;
use headwater_crds::{ClusterReason, Condition, ConditionStatus, ConditionType, StreamCluster};
use headwater_plan::NodeAnswer;
use headwater_plan::topology::{BalancePause, DomainKind, NodeTopology, TopologyReport, concentrations};

use crate::clock::now;
use crate::kubernetes::writes::code;
use crate::observer::Observation;
use crate::reconciler::context::Context;

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The first format level whose nodes have a topology and a balancer.
const TOPOLOGY_LEVEL: u16 = 3;
/// Renewed at every reconcile; it covers one that is missed.
const PAUSE: BalancePause = BalancePause { ttl_ms: 20_000 };

/// What Kubernetes says of one scheduled pod.
struct Location {
    pod: String,
    topology: NodeTopology,
    is_cordoned: bool,
    is_node_forbidden: bool,
}

/// The result of one reconcile.
pub(crate) struct Spread {
    /// `ReplicasSpread`.
    pub(crate) condition: Condition,
    /// The pods on cordoned Kubernetes nodes.
    pub(crate) cordoned: Vec<String>,
}

/// Brings the nodes' topology up to date. What fails is tried again at the next reconcile.
pub(crate) async fn reconcile(
    context: &Context,
    cluster: &StreamCluster,
    observation: &Observation,
    is_rolling: bool,
) -> Spread {
    let settings = cluster.spec.topology.clone().unwrap_or_default();
    let located = join_all(observation.pods.iter().map(|pod| locate(context, pod, &settings))).await;
    let locations: Vec<Location> = located.into_iter().flatten().collect();
    let cordoned: Vec<String> = locations.iter().filter(|at| at.is_cordoned).map(|at| at.pod.clone()).collect();
    let capable: Vec<&NodeAnswer> = observation.answers.iter().filter(|answer| has_topology(answer)).collect();
    if context.tenure.holds() {
        let held: Vec<&NodeAnswer> = capable
            .iter()
            .copied()
            .filter(|answer| is_rolling || answer.pod.as_ref().is_some_and(|pod| cordoned.contains(pod)))
            .collect();
        let paused = join_all(held.iter().map(|answer| observation.nodes.pause_balancing(&answer.url, &PAUSE))).await;
        for error in paused.into_iter().filter_map(Result::err) {
            debug!(%error, "balancing not paused");
        }
    }
    let mut problem = unusable(&settings, &locations, !capable.is_empty());
    let mut nodes: BTreeMap<String, NodeTopology> =
        locations.iter().map(|at| (at.pod.clone(), at.topology.clone())).collect();
    if let Some(via) = capable.first()
        && let Ok(report) = observation.nodes.topology(&via.url).await
    {
        if context.tenure.holds() {
            problem = problem.or(assign(observation, &via.url, &report, &nodes).await.err().map(|why| why.to_string()));
        }
        // Prefer the nodes' effective topology. It includes their own flags, and the last location of a pod that is
        // being recreated.
        for node in report.nodes {
            if nodes.get(&node.name).is_none_or(|wanted| *wanted == node.assigned) {
                nodes.insert(node.name, node.effective);
            }
        }
    }
    let (status, reason, message) = judge(&nodes, &observation.answers, problem);
    let previous = cluster.status.as_ref().map(|status| status.conditions.as_slice()).unwrap_or_default();
    let (generation, at) = (cluster.metadata.generation.unwrap_or(0), now().to_string());
    let condition =
        Condition::new(ConditionType::ReplicasSpread, status, reason.as_str(), message, generation, previous, &at);
    Spread { condition, cordoned }
}

fn has_topology(answer: &NodeAnswer) -> bool {
    answer.report.as_ref().is_ok_and(|report| report.format_level >= TOPOLOGY_LEVEL)
}

/// `None` if the pod is not scheduled or its Node cannot be read right now: the last assignment then stays.
async fn locate(context: &Context, pod: &Pod, settings: &TopologySettings) -> Option<Location> {
    let host = pod.spec.as_ref()?.node_name.as_deref()?;
    let node = match Api::<Node>::all(context.quick.clone()).get(host).await {
        Ok(node) => Some(node),
        Err(error) if code(&error) == Some(403) => None,
        Err(_) => return None,
    };
    // Without access to Nodes the pod's labels stand in; newer Kubernetes versions copy the zone there.
    let labels = node.as_ref().map_or_else(|| pod.labels(), |node| node.labels());
    let keys = settings.tags_from_node_labels.iter().flatten();
    let from_labels = keys.filter_map(|key| Some(format!("{key}:{}", labels.get(key)?)));
    let tags: BTreeSet<String> = settings.tags.iter().flatten().cloned().chain(from_labels).collect();
    let zone = labels.get(ZONE_LABEL).filter(|zone| !zone.is_empty()).cloned();
    Some(Location {
        pod: pod.name_any(),
        topology: NodeTopology { host: Some(host.to_owned()), zone, tags: tags.into_iter().collect() },
        is_cordoned: node.as_ref().and_then(|node| node.spec.as_ref()?.unschedulable) == Some(true),
        is_node_forbidden: node.is_none(),
    })
}

/// Why `spec.topology` cannot take effect.
fn unusable(settings: &TopologySettings, locations: &[Location], is_supported: bool) -> Option<String> {
    if *settings != TopologySettings::default() && !is_supported {
        return Some(format!("topology: tags need nodes at format level {TOPOLOGY_LEVEL}"));
    }
    (settings.tags_from_node_labels.is_some() && locations.iter().any(|at| at.is_node_forbidden))
        .then(|| "topology.tagsFromNodeLabels: the operator has no permission to get Nodes".to_owned())
}

#[derive(Debug, Error)]
#[error("the topology of {node} was not assigned: {error}")]
struct Unassigned {
    node: String,
    error: ClientError,
}

/// Writes the assignments that differ.
async fn assign(
    observation: &Observation,
    via: &str,
    report: &TopologyReport,
    wanted: &BTreeMap<String, NodeTopology>,
) -> Result<(), Unassigned> {
    for node in &report.nodes {
        let Some(topology) = wanted.get(&node.name).filter(|wanted| **wanted != node.assigned) else { continue };
        let assigned = observation.nodes.assign_topology(via, &node.name, topology).await;
        assigned.map_err(|error| Unassigned { node: node.name.clone(), error })?;
        info!(node = %node.name, ?topology, "topology assigned");
    }
    Ok(())
}

fn judge(
    nodes: &BTreeMap<String, NodeTopology>,
    answers: &[NodeAnswer],
    problem: Option<String>,
) -> (ConditionStatus, ClusterReason, String) {
    // The replica that has applied most knows the newest membership.
    let mut replicas: Vec<_> =
        answers.iter().filter_map(|answer| answer.report.as_ref().ok()).flat_map(|report| &report.groups).collect();
    replicas.sort_by_key(|group| group.watermarks.applied);
    let names: Vec<String> = replicas.iter().map(|group| group.qualified_name()).collect();
    let mut groups: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, group) in names.iter().zip(replicas).filter(|(_, group)| !group.voters.is_empty()) {
        groups.insert(name, group.voters.iter().map(|voter| voter.node.as_str()).collect());
    }
    let unknown = |message: String| (ConditionStatus::Unknown, ClusterReason::TopologyUnknown, message);
    if groups.is_empty() {
        return unknown("no node reports its replicas".to_owned());
    }
    let found = concentrations(nodes, &groups);
    if let Some(worst) = found.first() {
        let reason = match worst.kind {
            DomainKind::Host => ClusterReason::MajorityOnOneHost,
            DomainKind::Zone => ClusterReason::MajorityInOneZone,
        };
        let lines: Vec<String> = found.iter().map(ToString::to_string).chain(problem).collect();
        return (ConditionStatus::False, reason, lines.join("; "));
    }
    let is_located = |voter: &str| nodes.get(voter).is_some_and(|node| node.host.is_some() || node.zone.is_some());
    let unlocated = groups.values().flatten().find(|voter| !is_located(voter));
    if let Some(message) = problem.or_else(|| unlocated.map(|node| format!("the host and zone of {node} are unknown")))
    {
        return unknown(message);
    }
    let message = match nodes.values().all(|node| node.zone.is_some()) {
        true => "no host or zone holds a majority of a replicated group",
        false => "no host holds a majority of a replicated group; not every node's zone is known",
    };
    (ConditionStatus::True, ClusterReason::Spread, message.to_owned())
}
