//! Tells a cluster's objects from other objects of the same name, which the operator never changes or deletes.

use std::fmt::Debug;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube_client::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams, ObjectMeta};
use kube_client::{Api, Client, Resource as _};
use serde::de::DeserializeOwned;

use headwater_crds::{ClusterReason, StreamCluster};
use headwater_plan::cluster::Problem;

use crate::resources::{CLUSTER_LABEL, MANAGED_BY};

/// Whether the operator created this object for a StreamCluster of this name.
///
/// The owner's UID is not compared, and labels suffice for an orphan: a recreated or restored StreamCluster adopts the
/// objects of its predecessor.
pub(crate) fn is_ours(object: &ObjectMeta, cluster: &str) -> bool {
    match object.owner_references.iter().flatten().find(|owner| owner.controller == Some(true)) {
        Some(owner) => {
            owner.api_version.split('/').next() == Some(headwater_crds::GROUP)
                && owner.kind == StreamCluster::kind(&())
                && owner.name == cluster
        }
        None => label(object, CLUSTER_LABEL) == Some(cluster) && label(object, MANAGED_BY.0) == Some(MANAGED_BY.1),
    }
}

/// Whether writing `wanted` would give the object an owner that is gone or being deleted. Kubernetes would then delete
/// what `kubectl delete --cascade=orphan` has just kept. The owner is read again, because a reconcile can outlast it.
///
/// # Errors
/// The API server's.
pub(crate) async fn gains_deleted_owner(
    client: &Client,
    found: &ObjectMeta,
    wanted: &ObjectMeta,
) -> kube_client::Result<bool> {
    let has = |uid: &str| found.owner_references.iter().flatten().any(|owner| owner.uid == uid);
    let Some(owner) = wanted.owner_references.iter().flatten().find(|owner| !has(&owner.uid)) else { return Ok(false) };
    let (group, version) = owner.api_version.split_once('/').unwrap_or_default();
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, &owner.kind));
    let namespace = found.namespace.as_deref().unwrap_or_default();
    let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace, &resource);
    let live = find(&api, &owner.name).await?.map(|live| live.metadata);
    Ok(live.is_none_or(|live| live.uid.as_ref() != Some(&owner.uid) || live.deletion_timestamp.is_some()))
}

/// Whether `name` is `PREFIX-ORDINAL`. Copies of pods and PVCs carry the cluster's labels under other names.
pub(crate) fn is_numbered(name: &str, prefix: &str) -> bool {
    name.rsplit_once('-').is_some_and(|(start, ordinal)| start == prefix && ordinal.parse::<u32>().is_ok())
}

/// Reads one object with the `list` verb, which the operator has for every kind that it watches.
///
/// # Errors
/// The API server's.
pub(crate) async fn find<K>(api: &Api<K>, name: &str) -> kube_client::Result<Option<K>>
where
    K: Clone + Debug + DeserializeOwned,
{
    let named = ListParams::default().fields(&format!("metadata.name={name}"));
    Ok(api.list(&named).await?.items.into_iter().next())
}

/// The conflict, if a new pod with one of these ordinals would mount another application's PVC as one of `volumes`.
///
/// # Errors
/// The API server's.
pub(crate) async fn check_pvcs(
    api: &Api<PersistentVolumeClaim>,
    cluster: &str,
    volumes: &[&str],
    ordinals: std::ops::Range<u64>,
) -> kube_client::Result<Option<Problem>> {
    let names: Vec<String> = ordinals
        .flat_map(|ordinal| volumes.iter().map(move |volume| format!("{volume}-{cluster}-{ordinal}")))
        .collect();
    for name in names {
        if find(api, &name).await?.is_some_and(|pvc| is_foreign_pvc(&pvc.metadata, cluster)) {
            return Ok(Some(conflict("PersistentVolumeClaim", &name)));
        }
    }
    Ok(None)
}

/// Administrators create PVCs in advance to restore volumes, so one counts as foreign only if it says so.
fn is_foreign_pvc(pvc: &ObjectMeta, cluster: &str) -> bool {
    let names_another = |key: &str| label(pvc, key).is_some_and(|app| app != "headwater");
    let has_workload = pvc.owner_references.iter().flatten().any(|owner| owner.kind == "StatefulSet");
    label(pvc, CLUSTER_LABEL) != Some(cluster)
        && (has_workload || names_another("app") || names_another("app.kubernetes.io/name"))
}

pub(crate) fn conflict(kind: &str, name: &str) -> Problem {
    let why = format!(
        "name conflict: {kind} {name} already exists and does not belong to this StreamCluster; \
         give the StreamCluster another name, or remove that object"
    );
    Problem::new(ClusterReason::Refused, why)
}

fn label<'a>(object: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    object.labels.as_ref()?.get(key).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn metadata(value: &Value) -> ObjectMeta {
        serde_json::from_value(value.clone()).unwrap()
    }

    #[test]
    fn the_controller_decides_and_labels_count_only_for_orphans() {
        let labels = json!({CLUSTER_LABEL: "orders", "app.kubernetes.io/managed-by": "headwater-operator"});
        let owner = |version: &str, name: &str| json!([{"apiVersion": version, "kind": "StreamCluster", "name": name, "uid": "1", "controller": true}]);
        for (object, expected) in [
            (json!({}), false),
            (json!({"labels": {CLUSTER_LABEL: "orders"}}), false),
            (json!({"labels": labels}), true),
            (json!({"ownerReferences": owner("headwater.dev/v1alpha1", "orders")}), true),
            (json!({"ownerReferences": owner("headwater.dev/v1alpha1", "orders-nodes")}), false),
            (json!({"labels": labels, "ownerReferences": owner("example.com/v1", "orders")}), false),
        ] {
            assert_eq!(is_ours(&metadata(&object), "orders"), expected, "{object}");
        }
    }

    #[test]
    fn a_pvc_created_in_advance_is_not_foreign() {
        let foreign = |labels: Value| is_foreign_pvc(&metadata(&json!({"labels": labels})), "orders");
        assert!(!foreign(json!({"team": "shop"})));
        assert!(!foreign(json!({"app": "shop", CLUSTER_LABEL: "orders"})));
        assert!(foreign(json!({"app": "postgres"})));
    }
}
