//! `roll --pause` and `roll --resume`.
//!
//! The pause is an annotation. `spec.rollout.paused` belongs to whoever applies the manifest, and taking it would make
//! their next server-side apply fail, such as the `helm upgrade` that reverts a bad change.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use k8s_openapi::api::authentication::v1::SelfSubjectReview;
use kube_client::api::{Patch, PatchParams, PostParams};
use kube_client::{Api, ResourceExt as _};
use serde_json::{Value, json};

use headwater_crds::{ROLL_PAUSED_BY_ANNOTATION, StreamCluster};

use crate::objects::Kubernetes;

/// The name under which Kubernetes records the plugin's changes.
const FIELD_MANAGER: &str = "kubectl-headwater";
/// The name that Kubernetes gave to the plugin of release 0.1.0, which paused through the spec.
const EARLIER_FIELD_MANAGER: &str = "unknown";
/// How long to wait for the operator to report the pause.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const REPORT_POLL: Duration = Duration::from_millis(250);

/// Pauses the roll, and warns unless the operator reports that in time.
pub(crate) async fn pause(kubernetes: &Kubernetes, cluster: &StreamCluster) -> anyhow::Result<()> {
    let (name, user) = (cluster.name_any(), user(kubernetes).await);
    change(kubernetes, &name, &json!({"metadata": {"annotations": {ROLL_PAUSED_BY_ANNOTATION: user}}})).await?;
    let give_up = Instant::now() + REPORT_TIMEOUT;
    // Without a status, no operator has started any pod.
    while let Some(status) = kubernetes.cluster(&name).await?.status {
        if status.rollout.and_then(|rollout| rollout.paused_by).is_some() {
            break;
        }
        if Instant::now() > give_up {
            crate::print_stderr(
                "warning: status.rollout.pausedBy does not show the pause yet; check that the operator runs. \
                 One of release 0.1.0 ignores it: set spec.rollout.paused instead\n",
            );
            break;
        }
        tokio::time::sleep(REPORT_POLL).await;
    }
    Ok(())
}

/// Undoes what this plugin or an earlier one did to pause the roll.
///
/// # Errors
/// Among others, if the manifest pauses the roll too.
pub(crate) async fn resume(kubernetes: &Kubernetes, cluster: &StreamCluster) -> anyhow::Result<()> {
    let managers = managers_of_paused(cluster);
    let mut patch = json!({"metadata": {"annotations": {ROLL_PAUSED_BY_ANNOTATION: null}}});
    let is_ours = managers == [EARLIER_FIELD_MANAGER];
    if is_ours {
        patch["spec"] = json!({"rollout": {"paused": null}});
    }
    change(kubernetes, &cluster.name_any(), &patch).await?;
    if cluster.spec.rollout().is_paused() && !is_ours {
        let set_by =
            if managers.is_empty() { String::new() } else { format!(", which {} set", managers.join(" and ")) };
        bail!(
            "the roll is still paused by spec.rollout.paused{set_by}; set it to false in the manifest or Helm values"
        );
    }
    Ok(())
}

/// The field managers that own `spec.rollout.paused`.
fn managers_of_paused(cluster: &StreamCluster) -> Vec<&str> {
    let entries = cluster.managed_fields().iter().filter(|entry| {
        entry.fields_v1.as_ref().is_some_and(|fields| fields.0.pointer("/f:spec/f:rollout/f:paused").is_some())
    });
    entries.filter_map(|entry| entry.manager.as_deref()).collect()
}

/// The caller's name, as the API server knows it.
async fn user(kubernetes: &Kubernetes) -> String {
    let reviews: Api<SelfSubjectReview> = Api::all(kubernetes.client.clone());
    let review = reviews.create(&PostParams::default(), &SelfSubjectReview::default()).await.ok();
    let name = review.and_then(|review| review.status?.user_info?.username);
    name.unwrap_or_else(|| FIELD_MANAGER.to_owned())
}

async fn change(kubernetes: &Kubernetes, name: &str, patch: &Value) -> anyhow::Result<()> {
    let clusters: Api<StreamCluster> = Api::namespaced(kubernetes.client.clone(), &kubernetes.namespace);
    let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
    let changed = clusters.patch(name, &params, &Patch::Merge(patch)).await;
    changed.map(drop).with_context(|| format!("StreamCluster {name} cannot be changed"))
}
