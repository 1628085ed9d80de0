//! Replaces a cluster's status that would otherwise stay as it is, however false it becomes.

use headwater_crds::{StreamCluster, StreamClusterStatus};
use headwater_plan::cluster::node_status::fallbacks;

use crate::clock::now;
use crate::kubernetes::writes::{is_refusal, write_status_at};
use crate::reconciler::context::Context;

/// Passes on the outcome of writing `computed`. If the API server has rejected it, a smaller status is written first.
pub(super) async fn after(
    written: kube_client::Result<()>,
    context: &Context,
    cluster: &StreamCluster,
    computed: &StreamClusterStatus,
) -> kube_client::Result<()> {
    if written.as_ref().is_err_and(is_refusal) {
        for status in fallbacks(computed, &cluster.status.clone().unwrap_or_default(), now()) {
            if !write_status_at(&context.client, cluster, &status).await.is_err_and(|error| is_refusal(&error)) {
                break;
            }
        }
    }
    written
}
