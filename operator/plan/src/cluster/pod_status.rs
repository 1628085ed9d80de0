//! Computes the status of a managed StreamCluster from its pods and their nodes' reports.

mod conditions;
mod details;
mod diagnosis;
#[cfg(test)]
mod diagnosis_tests;
mod quorum;

use k8s_openapi::api::core::v1::Pod;

use headwater_crds::cluster::{GroupCount, RolloutStatus};
use headwater_crds::{ClusterOperation, PodStatus, ReplicaPhase, ReplicaRole, StreamCluster, StreamClusterStatus};

use self::conditions::{conditions, unready};
use self::quorum::Quorum;
use crate::cluster::node_status::{cluster_ids, format_level};
use crate::cluster::pause::Pause;
use crate::cluster::{Problem, TokenProblem, names};
use crate::roll::{ClusterView, Decision, PodState, PodView, container};
use crate::wire::RecoveryReport;
use crate::{NodeAnswer, Now};

pub use details::Details;

/// Everything that a status is made from.
#[derive(Clone, Copy)]
pub struct Findings<'a> {
    pub cluster: &'a StreamCluster,
    /// One for each pod that exists or should exist.
    pub answers: &'a [NodeAnswer],
    pub pods: &'a [Pod],
    pub view: &'a ClusterView,
    pub decision: &'a Decision,
    /// Whether the nodes accept the admin token.
    pub token: Result<(), &'a TokenProblem>,
    /// Why Kubernetes refuses to create a missing pod.
    pub refused: Option<&'a str>,
    /// What keeps the cluster from matching its spec.
    pub problem: Option<&'a Problem>,
    /// The roll or scaling operation to publish.
    pub operation: Option<&'a ClusterOperation>,
}

/// The status of a managed cluster.
pub fn report_with(found: Findings<'_>, details: &Details, now: Now) -> StreamClusterStatus {
    let Findings { cluster, answers, pods, view, .. } = found;
    let namespace = cluster.metadata.namespace.as_deref().unwrap_or_default();
    let name = cluster.metadata.name.as_deref().unwrap_or_default();
    let published = cluster.status.as_ref();
    let count = |n: usize| i32::try_from(n).ok();
    // During a scale-in, nodes count until they have left.
    let wanted = usize::try_from(cluster.spec.replicas()).unwrap_or_default().max(view.replicas);
    let ready = view.pods.iter().filter(|pod| pod.state == PodState::Ready).count();
    let recovered = answers.iter().filter(|answer| answer.report.as_ref().is_ok_and(has_recovered)).count();
    let quorum = Quorum::of(found, wanted);
    let paused_by = Pause::of(cluster).map(|pause| pause.by());
    StreamClusterStatus {
        observed_generation: cluster.metadata.generation,
        operator: published.and_then(|published| published.operator.clone()),
        cluster_id: cluster_ids(answers)
            .first()
            .map(|id| (*id).to_owned())
            .or_else(|| published.and_then(|published| published.cluster_id.clone())),
        client_url: Some(names::client_url(namespace, name, &cluster.spec)),
        websocket_url: names::websocket_url(namespace, name, &cluster.spec),
        version: versions(pods),
        format_level: format_level(answers).or_else(|| published.and_then(|published| published.format_level)),
        nodes_ready: Some(format!("{ready}/{wanted}")),
        replicas: count(pods.len()),
        ready_replicas: count(ready),
        recovered_replicas: count(recovered),
        updated_replicas: count(details.updated(found)),
        selector: Some(names::selector(name)),
        quorum: quorum.status(),
        operation: found.operation.cloned(),
        pods: answers.iter().filter_map(|answer| pod_status(answer, found)).map(|pod| details.describe(pod)).collect(),
        rollout: Some(RolloutStatus { paused_by, ..details.revisions.status() })
            .filter(|status| !status.revision.is_empty()),
        security: details.security.clone(),
        nodes: Vec::new(),
        conditions: conditions(found, Numbers { wanted, ready, recovered, quorum }, details, now),
    }
}

#[derive(Clone, Copy)]
struct Numbers {
    wanted: usize,
    ready: usize,
    recovered: usize,
    quorum: Quorum,
}

fn has_recovered(report: &RecoveryReport) -> bool {
    !report.cluster_id.is_empty() && report.live_groups().all(|group| group.phase.serves())
}

fn pod_status(answer: &NodeAnswer, found: Findings<'_>) -> Option<PodStatus> {
    let name = answer.pod.clone()?;
    let pod = found.pods.iter().find(|pod| pod.metadata.name.as_ref() == Some(&name));
    let view: Option<&PodView> = found.view.pod(&name);
    let report = answer.report.as_ref().ok();
    let count = |n: usize| i32::try_from(n).ok();
    let groups = report.map(|report| report.groups.as_slice()).unwrap_or_default();
    let recovered = groups.iter().filter(|group| group.phase == ReplicaPhase::Recovered).count();
    Some(PodStatus {
        ready: view.is_some_and(|view| view.state == PodState::Ready),
        uid: view.map(|view| view.uid.clone()),
        revision: view.and_then(|view| view.revision.clone()),
        machine: pod.and_then(|pod| pod.spec.as_ref()?.node_name.clone()),
        node_id: report.map(|report| report.node_id.to_string()),
        boot_id: report.map(|report| report.boot_id.clone()),
        leader_of: report.and(count(groups.iter().filter(|group| group.role == ReplicaRole::Leader).count())),
        groups: report
            .and(count(groups.len()).zip(count(recovered)))
            .map(|(total, recovered)| GroupCount { total, recovered }),
        message: unready(answer, found)
            .map(|why| why[name.len() + 2..].to_owned())
            .or_else(|| answer.report.as_ref().err().cloned()),
        name,
        ..PodStatus::default()
    })
}

/// The number of groups that a node leads and that have another voter.
pub fn led(report: &RecoveryReport) -> usize {
    report.groups.iter().filter(|group| group.role == ReplicaRole::Leader && group.voters.len() > 1).count()
}

/// The tags of the images that run, each once.
fn versions(pods: &[Pod]) -> Option<String> {
    let images = pods.iter().filter_map(|pod| container::spec(pod)?.image.as_deref());
    let mut versions: Vec<&str> = images.map(version).collect();
    versions.sort_unstable();
    versions.dedup();
    (!versions.is_empty()).then(|| versions.join(", "))
}

/// The tag of an image, or else its digest, or else `latest`.
fn version(image: &str) -> &str {
    let (name, digest) = image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)));
    // A colon before the last slash belongs to the registry's port.
    let last = name.rsplit('/').next().unwrap_or(name);
    last.split_once(':').map(|(_, tag)| tag).or(digest).unwrap_or("latest")
}

#[cfg(test)]
fn report(found: Findings<'_>, now: Now) -> StreamClusterStatus {
    report_with(found, &Details::default(), now)
}

#[cfg(test)]
mod tests {
    use crate::roll::{NodeAnswers, Settings, decide};
    use headwater_crds::cluster::QuorumStatus;
    use headwater_crds::{ClusterReason, Condition};
    use serde_json::{Value, json};

    use super::*;

    const NOW: Now = Now::from_unix_ms(1_800_000_000_000);

    /// A pod of the newest template, in that state, whose node answers if it runs.
    fn pod(ordinal: u64, state: PodState) -> PodView {
        let name = format!("hw-{ordinal}");
        let recovery = match state {
            PodState::Ready | PodState::Unready { .. } => Ok(RecoveryReport {
                cluster_id: "c".to_owned(),
                node: name.clone(),
                node_id: ordinal + 1,
                boot_id: "b".to_owned(),
                groups: Vec::new(),
                space: None,
                format_level: 1,
            }),
            PodState::Broken { .. } | PodState::Terminating => Err("connection refused".to_owned()),
        };
        let restart = Err("not asked".to_owned());
        let node = NodeAnswers { at: NOW, recovery, restart };
        let (uid, revision) = (format!("u{ordinal}"), Some("r1".to_owned()));
        PodView { name, uid, resource_version: "1".to_owned(), revision, state, node }
    }

    fn status(states: [PodState; 3], problem: Option<&Problem>, last_log: &str) -> StreamClusterStatus {
        status_of((0..).zip(states).map(|(ordinal, state)| pod(ordinal, state)).collect(), problem, last_log)
    }

    fn status_of(pods: Vec<PodView>, problem: Option<&Problem>, last_log: &str) -> StreamClusterStatus {
        let objects = pods.iter().map(|pod| {
            let ended = json!({"terminated": {"exitCode": 2, "message": last_log}});
            let container = json!({"name": "node", "image": "", "imageID": "", "ready": false, "restartCount": 1, "lastState": ended});
            let object = json!({
                "metadata": {"name": pod.name},
                "spec": {"containers": [{"name": "node", "image": "registry:5000/headwater:0.2.0"}]},
                "status": {"containerStatuses": [container]},
            });
            serde_json::from_value(object).unwrap()
        });
        let objects: Vec<Pod> = objects.collect();
        let answer = |pod: &PodView| NodeAnswer {
            name: pod.name.clone(),
            url: String::new(),
            pod: Some(pod.name.clone()),
            at: NOW,
            report: pod.node.recovery.clone(),
        };
        let answers: Vec<NodeAnswer> = pods.iter().map(answer).collect();
        let settings =
            Settings { paused: false, manual: false, recovery_timeout_ms: 1000, leader_transfer_timeout_ms: 1000 };
        let view = ClusterView { replicas: pods.len(), revision: Some("r1".to_owned()), pods, busy: None, settings };
        let decision = decide(&view, None, NOW);
        let cluster: Value = json!({
            "apiVersion": "headwater.dev/v1alpha1", "kind": "StreamCluster",
            "metadata": {"name": "hw", "namespace": "shop", "generation": 4}, "spec": {},
        });
        let cluster = serde_json::from_value(cluster).unwrap();
        let findings = Findings {
            cluster: &cluster,
            answers: &answers,
            pods: &objects,
            view: &view,
            decision: &decision,
            token: Ok(()),
            refused: None,
            problem,
            operation: None,
        };
        report(findings, NOW)
    }

    fn reasons(status: &StreamClusterStatus) -> Vec<String> {
        let summary = |c: &Condition| format!("{}={} {}", c.r#type, c.status.as_str(), c.reason);
        status.conditions.iter().map(summary).collect()
    }

    #[test]
    fn a_healthy_cluster_says_so_in_every_condition() {
        let found = status([PodState::Ready, PodState::Ready, PodState::Ready], None, "");
        assert_eq!(
            reasons(&found),
            [
                "Ready=True Available",
                "Reconciling=False Converged",
                "Stalled=False NotStalled",
                "Recovered=True AllRecovered",
                "RolloutComplete=True Updated",
            ]
        );
        assert_eq!((found.nodes_ready.as_deref(), found.version.as_deref()), (Some("3/3"), Some("0.2.0")));
        assert_eq!(found.quorum, Some(QuorumStatus { voters: 3, healthy: 3, margin: 1 }));
    }

    #[test]
    fn the_quorum_of_a_large_cluster_is_that_of_the_catalog() {
        let always = json!({"sync_mode": "always", "allow_async_flush": false});
        let voter = |n: u64| json!({"node": format!("hw-{n}"), "node_id": (n + 1).to_string(), "effective": always, "generation": 0});
        let catalog: crate::wire::GroupReport = serde_json::from_value(json!({
            "group": 0, "stream": "", "account": "", "role": ReplicaRole::Follower, "term": 1,
            "phase": ReplicaPhase::Recovered,
            "watermarks": crate::wire::Watermarks::default(), "effective": always, "desired": always,
            "promise": always, "generation": 0, "voters": ([0, 1, 2, 7, 8].map(voter)),
        }))
        .unwrap();
        let without = |down: &[u64]| {
            let member = |n| {
                let mut pod = pod(n, if down.contains(&n) { PodState::Terminating } else { PodState::Ready });
                pod.node.recovery.iter_mut().for_each(|report| report.groups.push(catalog.clone()));
                pod
            };
            let found = status_of((0..9).map(member).collect(), None, "");
            (
                found.conditions[0].status.as_str(),
                found.quorum.map(|quorum| (quorum.voters, quorum.healthy, quorum.margin)),
            )
        };
        assert_eq!(without(&[]), ("True", Some((5, 5, 2))));
        assert_eq!(without(&[2, 3, 4, 5, 6]), ("True", Some((5, 4, 1))));
        assert_eq!(without(&[0, 7, 8]), ("False", Some((5, 2, -1))));
    }

    #[test]
    fn the_cause_of_a_broken_pod_is_the_stalled_reason() {
        for (why, reason, helps) in [
            ("ImagePullBackOff: Back-off pulling image", "ImagePullFailed", "set spec.image or spec.imagePullSecrets"),
            ("ErrImageNeverPull", "ImagePullFailed", "set spec.image or spec.imagePullSecrets"),
            ("Unschedulable: 0/3 nodes are available: 3 Insufficient cpu.", "Unschedulable", "affinity, nodeSelector"),
            (
                "Unschedulable: pod has unbound immediate PersistentVolumeClaims",
                "VolumeProblem",
                "see kubectl describe pvc data-hw-2",
            ),
            (
                "CrashLoopBackOff: back-off 10s restarting failed container",
                "PodFailed",
                "last log line: --max-payload: too much",
            ),
        ] {
            let broken = || PodState::Broken { why: why.to_owned() };
            let one = status([PodState::Ready, PodState::Ready, broken()], None, "log\n--max-payload: too much\n");
            let summary = reasons(&one);
            assert_eq!(summary[0], "Ready=True NodesMissing", "{why}");
            assert_eq!(summary[2], format!("Stalled=True {reason}"), "{why}");
            let (message, helps) = (&one.conditions[2].message, helps);
            assert!(message.ends_with(helps), "{message}");
            let all = status([broken(), broken(), broken()], None, "");
            assert_eq!(reasons(&all)[0], format!("Ready=False {reason}"), "{why}");
        }
    }

    #[test]
    fn a_full_volume_counts_once_where_its_node_is_not_ready() {
        let full = |ordinal, state| {
            let mut pod = pod(ordinal, state);
            let space = crate::wire::StoreSpace { free_bytes: 1, min_free_bytes: 9, is_low: true };
            pod.node.recovery.as_mut().unwrap().space = Some(space);
            pod
        };
        let unready = PodState::Unready { why: "probe failed".to_owned() };
        let mut pods = vec![pod(0, PodState::Ready), pod(1, PodState::Ready), full(2, unready)];
        assert_eq!(reasons(&status_of(pods.clone(), None, ""))[0], "Ready=True NodesMissing");
        pods[1] = full(1, PodState::Ready);
        assert_eq!(reasons(&status_of(pods, None, ""))[0], "Ready=False VolumeProblem");
    }

    #[test]
    fn a_problem_of_the_spec_leaves_a_cluster_that_runs_ready() {
        let missing = Problem::new(ClusterReason::SecretNotFound, "auth.secretName: Secret shop/users does not exist");
        let found = status([PodState::Ready, PodState::Ready, PodState::Ready], Some(&missing), "");
        let summary = reasons(&found);
        assert_eq!((summary[0].as_str(), summary[2].as_str()), ("Ready=True Available", "Stalled=True SecretNotFound"));
        assert_eq!(summary[4], "RolloutComplete=False RollBlocked");
    }

    #[test]
    fn the_version_is_the_tag_of_the_image() {
        for (image, expected) in [
            ("headwater", "latest"),
            ("headwater:0.1.0", "0.1.0"),
            ("registry:5000/a/headwater", "latest"),
            ("registry:5000/a/headwater:2@sha256:12", "2"),
            ("headwater@sha256:12", "sha256:12"),
        ] {
            assert_eq!(version(image), expected, "{image}");
        }
    }
}
