//! A copy of a cluster's next StatefulSet, without pods. It keeps the size and the rollout's state while the
//! StatefulSet is being recreated, and shows beforehand that the API server accepts it.

use k8s_openapi::api::apps::v1::StatefulSet;
use kube_client::core::ApiResource;
use serde_json::json;

use headwater_plan::roll::revisions::RESTART_ANNOTATION;

use super::{Manifest, drop_nulls, match_labels};

/// On the copy: the number of pods that the StatefulSet asks for.
const REPLICAS_ANNOTATION: &str = "headwater.dev/replicas";
/// The copy selects by this label alone, so that it adopts nothing of the StatefulSet.
const STANDBY_LABEL: &str = "headwater.dev/standby-for";

pub(crate) fn standby_name(cluster: &str) -> String {
    format!("{cluster}-recreating")
}

/// The copy of `set`. `restarted_at` is what `kubectl rollout restart` has added to the current template.
pub(crate) fn standby(set: &Manifest, restarted_at: Option<&str>) -> Manifest {
    let (name, mut object) = (standby_name(&set.name), set.object.clone());
    object["metadata"]["name"] = json!(name);
    object["metadata"]["annotations"][REPLICAS_ANNOTATION] = json!(set.object["spec"]["replicas"].to_string());
    let spec = &mut object["spec"];
    spec["replicas"] = json!(0);
    spec["selector"] = json!({"matchLabels": {STANDBY_LABEL: set.name}});
    spec["template"]["metadata"]["labels"][STANDBY_LABEL] = json!(set.name);
    if let Some(time) = restarted_at {
        spec["template"]["metadata"]["annotations"][RESTART_ANNOTATION] = json!(time);
    }
    Manifest { resource: set.resource.clone(), name, object }
}

/// The StatefulSet that `standby` is a copy of. `None` if it does not say how many pods that has.
pub(crate) fn from_standby(cluster: &str, standby: &StatefulSet) -> Option<Manifest> {
    let mut annotations = standby.metadata.annotations.clone()?;
    let replicas: i32 = annotations.remove(REPLICAS_ANNOTATION)?.parse().ok()?;
    let metadata = json!({
        "name": cluster,
        "namespace": standby.metadata.namespace,
        "labels": standby.metadata.labels,
        "annotations": annotations,
        "ownerReferences": standby.metadata.owner_references,
    });
    let mut spec = json!(standby.spec);
    spec["replicas"] = json!(replicas);
    spec["selector"] = match_labels(cluster);
    spec["template"]["metadata"]["labels"].as_object_mut()?.remove(STANDBY_LABEL);
    let resource = ApiResource::erase::<StatefulSet>(&());
    let mut object =
        json!({"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata, "spec": spec});
    drop_nulls(&mut object);
    Some(Manifest { resource, name: cluster.to_owned(), object })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_has_no_pods_and_gives_back_the_stateful_set_with_its_last_restart() {
        let spec = serde_yaml::from_str("{replicas: 5, storage: {wal: {}}}").unwrap();
        let mut set = super::super::tests::blueprint(&spec).manifests().unwrap().pop().unwrap();
        let copy: StatefulSet = serde_json::from_value(standby(&set, Some("noon")).object).unwrap();
        assert_eq!(copy.spec.as_ref().unwrap().replicas, Some(0));
        assert_ne!(json!(copy.spec)["selector"], set.object["spec"]["selector"]);
        set.object["spec"]["template"]["metadata"]["annotations"][RESTART_ANNOTATION] = json!("noon");
        assert_eq!(from_standby("headwater", &copy), Some(set));
    }
}
