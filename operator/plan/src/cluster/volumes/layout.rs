//! Whether a recreated StreamCluster agrees with its predecessor on `storage.wal`. The API server compares only the
//! versions of one object, and a node does not start if its WAL is not where its settings say. Only a cluster that
//! runs can [add](super::addition) the volume, because a failure is then rolled back.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use headwater_crds::cluster::WAL_VOLUME;
use headwater_crds::{ClusterReason, StreamCluster};

use super::addition::{has_claim, may_hold_wals};
use super::name;
use crate::cluster::Problem;
use crate::cluster::names::CLUSTER_LABEL;
use crate::scale;

/// The problem, if the spec would move the WAL of existing stores. `pvcs` are all those of the namespace, and matter
/// only without a StatefulSet.
pub fn wal_conflict(
    cluster: &StreamCluster,
    set: Option<&StatefulSet>,
    pvcs: &[PersistentVolumeClaim],
) -> Option<Problem> {
    let own = cluster.metadata.name.as_deref().unwrap_or_default();
    let wants_wal = cluster.spec.storage.as_ref().is_some_and(|storage| storage.wal.is_some());
    // Another application's StatefulSet is a conflict of names, which is reported elsewhere.
    let why = match set.filter(|set| is_labelled(&set.metadata, own)) {
        Some(set) if wants_wal && !has_claim(set) && !is_adopted(set, cluster) => {
            format!("is set, but StatefulSet {own} has no volume for the WAL; {WITHOUT}")
        }
        Some(set) if !wants_wal && may_hold_wals(set) => {
            format!("is not set, but StatefulSet {own} has a volume for the WAL; set it again")
        }
        Some(_) => return None,
        None => in_pvcs(own, usize::try_from(cluster.spec.replicas()).ok()?, wants_wal, pvcs)?,
    };
    Some(Problem::new(ClusterReason::Refused, format!("spec.storage.wal {why}")))
}

const WITHOUT: &str =
    "delete this StreamCluster, and create it again without storage.wal, which you can add afterwards";

fn is_adopted(set: &StatefulSet, cluster: &StreamCluster) -> bool {
    set.metadata.owner_references.iter().flatten().any(|owner| Some(&owner.uid) == cluster.metadata.uid.as_ref())
}

fn is_labelled(object: &ObjectMeta, cluster: &str) -> bool {
    object.labels.as_ref().is_some_and(|labels| labels.get(CLUSTER_LABEL).is_some_and(|it| it == cluster))
}

fn in_pvcs(cluster: &str, replicas: usize, wants_wal: bool, pvcs: &[PersistentVolumeClaim]) -> Option<String> {
    let ordinals = |volume: &str, counts: &dyn Fn(&PersistentVolumeClaim) -> bool| -> BTreeSet<usize> {
        let kept = pvcs.iter().filter(|pvc| pvc.metadata.deletion_timestamp.is_none() && counts(pvc));
        kept.filter_map(|pvc| scale::ordinal(&format!("{volume}-{cluster}"), name(pvc)))
            .filter(|it| *it < replicas)
            .collect()
    };
    // The StatefulSet labels those that it creates, and one that is not bound has no data.
    let was_used = |pvc: &PersistentVolumeClaim| {
        is_labelled(&pvc.metadata, cluster)
            && pvc.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"))
    };
    let stores = ordinals("data", &was_used);
    let first = stores.first()?;
    if wants_wal {
        let why = format!(
            "is set, but PVC data-{cluster}-{first} exists without {WAL_VOLUME}-{cluster}-{first} being bound, so it holds its own \
             WAL; {WITHOUT}"
        );
        // One that the StatefulSet has created in vain is left from an attempt to add the volume.
        let may_hold_wal = |pvc: &PersistentVolumeClaim| was_used(pvc) || !is_labelled(&pvc.metadata, cluster);
        stores.is_disjoint(&ordinals(WAL_VOLUME, &may_hold_wal)).then_some(why)
    } else {
        let why = format!(
            "is not set, but the existing PVC data-{cluster}-{first} may have its WAL in {WAL_VOLUME}-{cluster}-{first}; \
             set it again; deleting the WAL's PVCs instead can lose messages"
        );
        stores.is_subset(&ordinals(WAL_VOLUME, &was_used)).then_some(why)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn cluster(has_wal: bool) -> StreamCluster {
        let storage = if has_wal { json!({"wal": {}}) } else { json!({}) };
        serde_json::from_value(json!({"metadata": {"name": "hw", "uid": "1"}, "spec": {"storage": storage}})).unwrap()
    }

    /// `NAME` is bound and labelled. With `?` it is pending, and with `!` it has no label.
    fn pvc(text: &str) -> PersistentVolumeClaim {
        let labels = if text.ends_with('!') { Value::Null } else { json!({CLUSTER_LABEL: "hw"}) };
        let phase = if text.ends_with('?') { "Pending" } else { "Bound" };
        let metadata = json!({"name": text.trim_end_matches(['?', '!']), "labels": labels});
        serde_json::from_value(json!({"metadata": metadata, "status": {"phase": phase}})).unwrap()
    }

    #[test]
    fn kept_volumes_decide_whether_a_new_cluster_may_have_a_wal_volume() {
        for (names, is_allowed_without, is_allowed_with) in [
            ("", true, true),
            ("data-hw-0 data-hw-1", true, false),
            ("data-hw-0 data-hw-1 wal-hw-0 wal-hw-1", false, true),
            ("data-hw-0 data-hw-1 wal-hw-1", true, true),
            ("data-hw-0 wal-hw-0?", true, false),
            ("data-hw-0 wal-hw-0!", true, true),
            ("data-hw-0? data-hw-1!", true, true),
            ("data-hw-2-0 wal-hw-0", true, true),
            ("data-hw-3", true, true),
        ] {
            let pvcs: Vec<_> = names.split_whitespace().map(pvc).collect();
            let allowed = [false, true].map(|has_wal| wal_conflict(&cluster(has_wal), None, &pvcs).is_none());
            assert_eq!(allowed, [is_allowed_without, is_allowed_with], "{names}");
        }
    }

    #[test]
    fn an_orphaned_stateful_set_decides_before_the_volumes() {
        let spec = json!({"selector": {}, "template": {}, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
        let mut set: StatefulSet = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        assert!(wal_conflict(&cluster(true), Some(&set), &[]).is_none(), "it is another application's");
        set.metadata.labels = Some([(CLUSTER_LABEL.to_owned(), "hw".to_owned())].into());
        let pvcs = [pvc("data-hw-0"), pvc("wal-hw-0")];
        assert!(wal_conflict(&cluster(false), Some(&set), &pvcs).is_none());
        let why = wal_conflict(&cluster(true), Some(&set), &pvcs).unwrap().why;
        assert!(why.starts_with("spec.storage.wal is set, but StatefulSet hw has no volume"), "{why}");
        let owner = json!([{"apiVersion": "", "kind": "StreamCluster", "name": "hw", "uid": "1"}]);
        set.metadata.owner_references = serde_json::from_value(owner).unwrap();
        assert!(wal_conflict(&cluster(true), Some(&set), &[]).is_none(), "the cluster that runs it adds the volume");
    }
}
