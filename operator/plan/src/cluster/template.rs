//! Rules of the pod template that both the operator and [`crate::preview::restart`] follow.

/// On the StatefulSet: the number of nodes in the bootstrap peer list.
pub const BOOTSTRAP_SIZE_ANNOTATION: &str = "headwater.dev/founders";
/// What a pod requests of a resource for which its spec has neither a request nor a limit.
pub const DEFAULT_REQUESTS: [(&str, &str); 2] = [("cpu", "100m"), ("memory", "256Mi")];

/// The number of nodes in the bootstrap peer list. A cluster that was bootstrapped by one node and has grown lists
/// three, because that node would otherwise bootstrap a second cluster if it lost its disk. The count jumps to three at
/// once, even with only two pods, because each change of it restarts the pods.
pub fn grown_bootstrap_size(recorded: i32, replicas: i32) -> i32 {
    if replicas > 1 { recorded.max(3) } else { recorded }
}

/// Whether the pod template makes the nodes keep new `memory` streams in memory. A value from a ConfigMap, or that of
/// an external cluster's nodes, is not seen.
pub(crate) fn has_in_memory_streams(cluster: &headwater_crds::StreamCluster) -> bool {
    let template = serde_json::to_value(&cluster.spec.pod_template).unwrap_or_default();
    let named = |list: &serde_json::Value, name: &str| list.as_array()?.iter().rfind(|it| it["name"] == name).cloned();
    named(&template["spec"]["containers"], "node")
        .and_then(|node| named(&node["env"], "HEADWATER_MEMORY_STREAMS"))
        .is_some_and(|variable| variable["value"] == "memory")
}

/// How many nodes the spec asks for.
pub fn size(spec: &headwater_crds::StreamClusterSpec) -> Option<usize> {
    spec.external.as_ref().map(|external| external.admin_urls.len()).or(usize::try_from(spec.replicas()).ok())
}
