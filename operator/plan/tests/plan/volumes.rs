//! What `storage.size` does to PVCs in each state, and what the status says about it.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::{Value, json};

use headwater_crds::StreamCluster;
use headwater_plan::Now;
use headwater_plan::cluster::volumes::{VolumePlan, VolumeView, decide};
use headwater_plan::scale::ScaleStep;

const NOW: Now = Now::from_unix_ms(120_001);

pub(crate) fn cluster(spec: &Value) -> StreamCluster {
    let cluster = json!({"apiVersion": "headwater.dev/v1alpha1", "kind": "StreamCluster", "metadata": {"name": "hw"}, "spec": spec});
    serde_json::from_value(cluster).unwrap()
}

/// An empty `capacity` is that of an unbound PVC. `condition` has held since 1970.
fn pvc(ordinal: usize, requested: &str, capacity: &str, condition: &str) -> PersistentVolumeClaim {
    let capacity = (!capacity.is_empty()).then(|| json!({"storage": capacity}));
    let condition =
        json!({"type": condition, "status": "True", "message": "why", "lastTransitionTime": "1970-01-01T00:00:00Z"});
    let pvc = json!({
        "metadata": {"name": format!("data-hw-{ordinal}")},
        "spec": {"resources": {"requests": {"storage": requested}}},
        "status": {"capacity": capacity, "conditions": [condition]},
    });
    serde_json::from_value(pvc).unwrap()
}

fn plan(size: &str, pvcs: &[PersistentVolumeClaim], now: Now) -> VolumePlan {
    let cluster = cluster(&json!({"storage": {"size": size}}));
    decide(&VolumeView { cluster: &cluster, pvcs, have: 3, pods: &[], catalog: None, sizing: &ScaleStep::Done, now })
}

/// The steps, then the problem, then the warnings.
fn summary(plan: &VolumePlan) -> String {
    let steps = plan.steps.iter().map(ToString::to_string);
    let problem = plan.problem.iter().map(|problem| format!("stalled: {}", problem.why));
    let warnings =
        plan.conditions(&cluster(&json!({})), NOW).into_iter().map(|c| format!("{}: {}", c.reason, c.message));
    steps.chain(problem).chain(warnings).collect::<Vec<_>>().join("\n")
}

#[test]
fn each_size_is_requested_or_explained() {
    let stalled = "stalled: storage.size: the volume data-hw-0";
    for (size, requested, capacity, condition, start, end) in [
        ("10Gi", "10Gi", "10Gi", "", "", ""),
        ("10Gi", "10240Mi", "16Gi", "", "", ""),
        ("1.1Gi", "1181116006400m", "2Gi", "", "", ""),
        ("20Gi", "10Gi", "10Gi", "", "request 20Gi for PVC data-hw-0", "0"),
        ("20Gi", "10Gi", "", "", "", ""),
        ("20Gi", "20Gi", "10Gi", "Resizing", "", ""),
        ("20Gi", "20Gi", "10Gi", "ControllerResizeError", stalled, "set storage.size back to 10Gi"),
        ("20Gi", "20Gi", "10Gi", "FileSystemResizePending", stalled, "after its pod is restarted: why"),
        ("15Gi", "20Gi", "10Gi", "ControllerResizeError", "request 15Gi for PVC data-hw-0", "0"),
        ("10Gi", "20Gi", "10Gi", "ControllerResizeError", "ExpansionPending", "between 10Gi and 20Gi"),
        ("10Gi", "20Gi", "10Gi", "FileSystemResizePending", "ExpansionPending", "between 10Gi and 20Gi"),
        ("5Gi", "20Gi", "10Gi", "", "VolumesCannotShrink", "set storage.size to 10Gi"),
        ("10Gi", "20Gi", "20Gi", "", "VolumesCannotShrink", "set storage.size to 20Gi"),
        ("703Mi", "703Mi", "703Mi", "", "WalExceedsVolume", "at least 1Gi"),
        ("704Mi", "704Mi", "704Mi", "", "", ""),
        ("256Mi", "256Mi", "1Gi", "", "", ""),
    ] {
        let found = summary(&plan(size, &[pvc(0, requested, capacity, condition)], NOW));
        let is_expected = found.starts_with(start) && found.ends_with(end) && found.is_empty() == start.is_empty();
        assert!(is_expected && !found.contains('\n'), "{size} {requested} {capacity} {condition}: {found}");
    }
}

#[test]
fn a_file_system_has_two_minutes_to_grow_online() {
    let pvcs = [pvc(0, "20Gi", "10Gi", "FileSystemResizePending")];
    assert_eq!(summary(&plan("20Gi", &pvcs, Now::from_unix_ms(120_000))), "");
}

#[test]
fn a_volume_that_cannot_shrink_does_not_keep_another_from_growing() {
    let pvcs = [pvc(0, "20Gi", "20Gi", ""), pvc(1, "10Gi", "10Gi", ""), pvc(2, "30Gi", "30Gi", "")];
    let found = summary(&plan("15Gi", &pvcs, NOW));
    assert!(found.starts_with("request 15Gi for PVC data-hw-1\n") && found.ends_with("size to 30Gi"), "{found}");
}

#[test]
fn the_volume_of_a_removed_node_is_not_resized() {
    assert_eq!(summary(&plan("20Gi", &[pvc(3, "10Gi", "10Gi", "")], NOW)), "");
}

#[test]
fn a_refusal_stalls_the_cluster_only_if_the_volume_is_too_small() {
    let refused = |size, requested, capacity| {
        let pvcs = [pvc(0, requested, capacity, "")];
        let mut plan = plan(size, &pvcs, NOW);
        let step = plan.steps.remove(0);
        plan.refused(&step, &pvcs, "forbidden");
        summary(&plan)
    };
    assert!(refused("20Gi", "10Gi", "10Gi").ends_with("forbidden. Correct that, or set storage.size back to 10Gi"));
    assert_eq!(refused("20Gi", "10Gi", "20Gi"), "");
    assert!(refused("15Gi", "20Gi", "10Gi").starts_with("ExpansionPending: PVC data-hw-0 still requests 20Gi"));
}

#[test]
fn the_wal_volume_has_its_own_size_and_takes_over_the_warning() {
    let check = |storage: Value| {
        let mut wal = pvc(0, "512Mi", "512Mi", "");
        wal.metadata.name = Some("wal-hw-0".into());
        let (cluster, pvcs) = (cluster(&json!({"storage": storage})), &[pvc(0, "256Mi", "256Mi", ""), wal]);
        let (sizing, now) = (&ScaleStep::Done, NOW);
        summary(&decide(&VolumeView { cluster: &cluster, pvcs, have: 3, pods: &[], catalog: None, sizing, now }))
    };
    assert_eq!(check(json!({"size": "256Mi", "wal": {"size": "2Gi"}})), "request 2Gi for PVC wal-hw-0");
    let small = check(json!({"size": "256Mi", "wal": {"size": "512Mi"}}));
    assert!(small.starts_with("WalExceedsVolume") && small.ends_with("storage.wal.size to at least 1Gi"), "{small}");
    assert_eq!(check(json!({"size": "1Gi"})), "request 1Gi for PVC data-hw-0");
}
