//! Evicts one particular pod.

use k8s_openapi::api::core::v1::Pod;
use kube_client::Api;
use kube_client::api::PostParams;
use kube_client::core::Status;
use serde_json::json;

/// Evicts the pod with this UID, and never a successor of the same name.
///
/// `Api::evict` of kube 5.0 misspells `deleteOptions`, so the API server ignores its preconditions. The resource
/// version is left out: a failed precondition still uses up the disruption budget for two minutes.
///
/// # Errors
/// The API server's; 409 if the pod was replaced.
pub(crate) async fn evict(pods: &Api<Pod>, name: &str, uid: &str) -> kube_client::Result<Status> {
    let eviction = json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": name},
        "deleteOptions": {"preconditions": {"uid": uid}},
    });
    pods.create_subresource("eviction", name, &PostParams::default(), &eviction).await
}
