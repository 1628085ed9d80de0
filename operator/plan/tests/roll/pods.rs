//! Pods and StatefulSets as Kubernetes writes them.

use headwater_plan::Now;
use headwater_plan::roll::{NodeAnswers, PodView, revision};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;

/// 2026-01-01T00:10:00Z, ten minutes after these pods were made.
const NOW_MS: i64 = 1_767_226_200_000;

fn view(created: &str, status: &str) -> PodView {
    let text = format!(
        "metadata: {{name: hw-0, uid: u, resourceVersion: '7', creationTimestamp: '2026-01-01T{created}Z', labels: {{controller-revision-hash: hw-6b9c}}}}\nstatus: {status}"
    );
    let pod: Pod = serde_yaml::from_str(&text).unwrap();
    let now = Now::from_unix_ms(NOW_MS);
    PodView::new(&pod, NodeAnswers::none("not asked", now), now)
}

#[test]
fn a_pod_is_broken_only_if_nothing_runs_in_it() {
    let waiting = |reason: &str| {
        format!(
            "{{containerStatuses: [{{name: n, image: i, imageID: '', ready: false, restartCount: 3, state: {{waiting: {{reason: {reason}, message: details}}}}}}]}}"
        )
    };
    let table = [
        ("00:00:00", "{conditions: [{type: Ready, status: 'True'}]}".to_owned()),
        ("00:00:00", "{conditions: [{type: Ready, status: 'False', reason: ContainersNotReady, message: 'containers with unready status: [n]'}]}".to_owned()),
        ("00:00:00", "{phase: Pending, conditions: [{type: PodScheduled, status: 'False', reason: Unschedulable, message: 0/3 nodes are available}]}".to_owned()),
        ("00:00:00", "{phase: Failed, reason: Evicted}".to_owned()),
        ("00:00:00", waiting("CrashLoopBackOff")),
        ("00:00:00", waiting("ErrImagePull")),
        ("00:00:00", waiting("CreateContainerConfigError")),
        ("00:00:00", waiting("ContainerCreating")),
        ("00:09:30", waiting("ContainerCreating")),
        ("00:09:30", "{phase: Pending}".to_owned()),
    ];
    let states: Vec<String> =
        table.iter().map(|(created, status)| format!("{:?}", view(created, status).state)).collect();
    insta::assert_snapshot!(states.join("\n"), @r#"
    Ready
    Unready { why: "ContainersNotReady: containers with unready status: [n]" }
    Broken { why: "Unschedulable: 0/3 nodes are available" }
    Broken { why: "Failed: Evicted" }
    Broken { why: "CrashLoopBackOff: details" }
    Broken { why: "ErrImagePull: details" }
    Broken { why: "CreateContainerConfigError: details" }
    Broken { why: "ContainerCreating: details" }
    Unready { why: "it is starting" }
    Unready { why: "it is starting" }
    "#);
    let pod = view("00:00:00", "{}");
    assert_eq!((pod.revision.as_deref(), pod.resource_version.as_str()), (Some("hw-6b9c"), "7"));
}

#[test]
fn the_newest_revision_is_known_once_the_controller_has_seen_it() {
    for (status, known) in [
        ("{replicas: 3, observedGeneration: 4, updateRevision: hw-2}", Some("hw-2")),
        ("{replicas: 3, observedGeneration: 3, updateRevision: hw-1}", None),
        ("{replicas: 0}", None),
    ] {
        let set: StatefulSet = serde_yaml::from_str(&format!("metadata: {{generation: 4}}\nstatus: {status}")).unwrap();
        assert_eq!(revision(&set).as_deref(), known, "{status}");
    }
}
