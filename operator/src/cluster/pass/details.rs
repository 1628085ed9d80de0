//! Gathers what only the status needs. All of it is best effort.

use std::collections::BTreeMap;

use futures::future::join_all;
use k8s_openapi::api::events::v1::Event;
use kube_client::api::ListParams;
use kube_client::{Api, ResourceExt as _};

use headwater_admin_client::loaded_config::LoadedConfig;
use headwater_plan::roll::container;

use super::Pass;
use crate::observer::Observation;

/// Event reasons with which Cluster Autoscaler and Karpenter announce a Kubernetes node for a pod.
const SCALE_UP: [&str; 2] = ["TriggeredScaleUp", "Nominated"];

/// What each node has loaded, by pod. Nodes of release 0.1.0 (level 2) do not say.
pub(super) async fn loaded_configs(observation: &Observation) -> BTreeMap<String, LoadedConfig> {
    let mut asked = Vec::new();
    for answer in &observation.answers {
        if answer.report.is_ok() {
            asked.push(async move { Some((answer.name.clone(), observation.nodes.config(&answer.url).await.ok()?)) });
        }
    }
    join_all(asked).await.into_iter().flatten().collect()
}

impl Pass<'_> {
    /// The pods that an autoscaler is adding a Kubernetes node for.
    pub(super) async fn awaiting_autoscaler(&self, observation: &Observation) -> Vec<String> {
        let api: Api<Event> = Api::namespaced(self.context.quick.clone(), &self.namespace);
        let mut pods = Vec::new();
        for pod in &observation.pods {
            if container::condition(pod, "PodScheduled").is_none_or(|scheduled| scheduled.status == "True") {
                continue;
            }
            let about = ListParams::default().fields(&format!("regarding.uid={}", pod.uid().unwrap_or_default()));
            let events = api.list(&about).await.map(|list| list.items).unwrap_or_default();
            if events.iter().any(|event| SCALE_UP.contains(&event.reason.as_deref().unwrap_or_default())) {
                pods.push(pod.name_any());
            }
        }
        pods
    }
}
