//! Reads a cluster's pods, their volumes and their Kubernetes nodes from the API server, never from a cache.

use std::collections::BTreeMap;

use headwater_plan::Now;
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
    for ordinal in 0..set.and_then(|set| set.spec?.replicas).unwrap_or(0) {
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
            member.dead_since = hosts(client, pod, &volume).await?.and_then(|hosts| dead_since(&hosts, unready_since));
            member.begun = pvc.metadata.deletion_timestamp.is_some() && pvc.annotations().contains_key(REPLACED);
            let target = Target { pod: pod.clone(), pvc, volume, is_dead: member.dead_since.is_some() };
            survey.targets.insert(name, target);
        }
        survey.members.push(member);
    }
    Ok(survey)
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
