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
