//! Reads a cluster's pods, their volumes and their Kubernetes nodes from the API server, never from a cache.

use std::collections::BTreeMap;

use headwater_plan::Now;
use headwater_plan::cluster::volumes::addition::mounts_claim;
use headwater_plan::replace::{Member, dead_since};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Node, NodeSelectorTerm, PersistentVolume, PersistentVolumeClaim, Pod};
use kube_client::api::ListParams;
use kube_client::{Api, Client, ResourceExt as _};

use crate::{REPLACED, Target};

/// The pods of one cluster.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// Every pod that the StatefulSet asks for, whether or not it exists.
    pub members: Vec<Member>,
    /// Those that exist and have a bound volume, by name.
    pub targets: BTreeMap<String, Target>,
}

/// Surveys a managed cluster.
///
/// # Errors
/// The API server's.
pub async fn survey(client: &Client, namespace: &str, cluster: &str) -> kube_client::Result<Survey> {
    let ours = ListParams::default().labels(&format!("headwater.dev/cluster={cluster}"));
    let set = Api::<StatefulSet>::namespaced(client.clone(), namespace).get_opt(cluster).await?;
    let pods = Api::<Pod>::namespaced(client.clone(), namespace).list(&ours).await?.items;
    let pvcs = Api::<PersistentVolumeClaim>::namespaced(client.clone(), namespace);
    let volumes = Api::<PersistentVolume>::all(client.clone());
    let mut survey = Survey::default();
    let spec = set.and_then(|set| set.spec).unwrap_or_default();
    let claims_wal = spec.volume_claim_templates.iter().flatten().any(|claim| claim.name_any() == "wal");
    for ordinal in 0..spec.replicas.unwrap_or(0) {
        let name = format!("{cluster}-{ordinal}");
        let mut member = Member { name: name.clone(), ..Member::default() };
        let pod = pods.iter().find(|pod| pod.name_any() == name);
        if let Some(pod) = pod
            && let Some(pvc) = pvcs.get_opt(&format!("data-{name}")).await?
            && let Some(bound) = pvc.spec.as_ref().and_then(|spec| spec.volume_name.clone())
            && let Some(volume) = volumes.get_opt(&bound).await?
        {
            let unready_since = unready_since(pod);
            member.ready = unready_since.is_none();
            let mut storage = vec![(pvc, Some(volume))];
            // While the volume is being added, a pod has it before its StatefulSet does.
            let has_wal = claims_wal || mounts_claim(pod);
            if has_wal && let Some(pvc) = pvcs.get_opt(&format!("wal-{name}")).await? {
                let volume = match pvc.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()) {
                    Some(bound) => volumes.get_opt(bound).await?,
                    None => None,
                };
                storage.push((pvc, volume));
            }
            member.begun = is_begun(&storage.iter().map(|(pvc, _)| pvc).collect::<Vec<_>>(), 1 + usize::from(has_wal));
            // Either volume can tie the pod to a dead Kubernetes node.
            for volume in storage.iter().filter_map(|(_, volume)| volume.as_ref()) {
                let dead = hosts(client, pod, volume).await?.and_then(|hosts| dead_since(&hosts, unready_since));
                member.dead_since = member.dead_since.or(dead);
            }
            let target = Target { pod: pod.clone(), storage, is_dead: member.dead_since.is_some() };
            survey.targets.insert(name, target);
        }
        survey.members.push(member);
    }
    Ok(survey)
}

/// Whether a replacement has deleted one of the `expected` PVCs of a pod. `found` starts with that of the store.
fn is_begun(found: &[&PersistentVolumeClaim], expected: usize) -> bool {
    let is_marked = |pvc: &PersistentVolumeClaim| pvc.annotations().contains_key(REPLACED);
    // The WAL's PVC is marked first, so one without the mark is its successor.
    let left = found.iter().filter(|pvc| is_marked(pvc) && pvc.metadata.deletion_timestamp.is_none()).count();
    found.first().is_some_and(|store| is_marked(store)) && left < expected
}

fn unready_since(pod: &Pod) -> Option<Now> {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let changed = match conditions.find(|condition| condition.type_ == "Ready") {
        Some(ready) if ready.status == "True" => return None,
        ready => ready.and_then(|ready| ready.last_transition_time.as_ref()),
    };
    changed.or(pod.metadata.creation_timestamp.as_ref()).map(|time| Now::from_unix_ms(time.0.as_millisecond()))
}

/// The pod's Kubernetes node or, for an unscheduled pod, those that its volume is tied to. `None` if it can run
/// anywhere.
async fn hosts(client: &Client, pod: &Pod, volume: &PersistentVolume) -> kube_client::Result<Option<Vec<Node>>> {
    let nodes = Api::<Node>::all(client.clone());
    if let Some(name) = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()) {
        return Ok(Some(nodes.get_opt(name).await?.into_iter().collect()));
    }
    let Some(affinity) = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref()) else {
        return Ok(None);
    };
    let mut hosts = Vec::new();
    for term in &affinity.node_selector_terms {
        let Some(selector) = label_selector(term) else { return Ok(None) };
        hosts.extend(nodes.list(&ListParams::default().labels(&selector)).await?.items);
    }
    Ok(Some(hosts))
}

/// Uses only the `In` requirements. Ignoring the others selects more nodes, so a live one is never missed.
fn label_selector(term: &NodeSelectorTerm) -> Option<String> {
    let required = term.match_expressions.iter().flatten().filter(|requirement| requirement.operator == "In");
    let parts: Vec<String> =
        required.map(|r| format!("{} in ({})", r.key, r.values.as_deref().unwrap_or_default().join(","))).collect();
    (!parts.is_empty()).then(|| parts.join(","))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_replacement_has_begun_once_any_marked_pvc_is_going_or_gone() {
        let pvc = |metadata| serde_json::from_value::<PersistentVolumeClaim>(json!({"metadata": metadata})).unwrap();
        let (plain, marked) = (&pvc(json!({})), &pvc(json!({"annotations": {REPLACED: "p"}})));
        let going = &pvc(json!({"annotations": {REPLACED: "p"}, "deletionTimestamp": "2026-01-01T00:00:00Z"}));
        assert!(!is_begun(&[plain], 1) && !is_begun(&[marked], 1) && is_begun(&[going], 1));
        assert!(!is_begun(&[plain], 2) && !is_begun(&[plain, marked], 2) && !is_begun(&[marked, marked], 2));
        assert!(is_begun(&[marked, going], 2) && is_begun(&[marked], 2) && is_begun(&[marked, plain], 2));
    }
}
