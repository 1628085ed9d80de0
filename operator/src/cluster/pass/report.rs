//! Writes the cluster's status and events.

use std::time::Duration;

use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use kube_client::Resource as _;
use tokio::time::Instant;

use headwater_crds::{ClusterOperation, StreamClusterStatus};
use headwater_plan::cluster::operation;
use headwater_plan::events::cluster_events::{self, ClusterEvent};
use headwater_plan::roll::{self, Decision, Operation, RollStep};
use headwater_plan::wording::roll_waits;

use super::Pass;
use crate::clock::now;
use crate::kubernetes::writes::write_status_at;
use crate::telemetry::metrics::Kind;

/// Shortest pause between two writes that change only the wording of messages.
const WORDING_PAUSE: Duration = Duration::from_secs(10);

impl Pass<'_> {
    /// The `status.operation` for a roll, with what blocks it and which pods follow.
    pub(super) fn describe(&self, operation: &Operation, decision: &Decision) -> ClusterOperation {
        let refused = self.context.note(&self.uid, |note| note.step_refused.clone());
        let blocked_by = match &decision.step {
            RollStep::Wait { why } => {
                let refused = refused.filter(|_| operation.stage == roll::Stage::Evict);
                Some(std::iter::once(roll_waits(why)).chain(refused).collect::<Vec<_>>().join("; "))
            }
            RollStep::Evict { .. } | RollStep::DeleteBroken { .. } | RollStep::TransferLeaders { .. } => refused,
            _ => None,
        };
        let pod = operation.pod.as_ref().map(|pod| pod.name.as_str());
        let plan = decision.order.iter().filter(|name| Some(name.as_str()) != pod).cloned().collect();
        ClusterOperation { blocked_by, plan, ..operation::written(operation) }
    }

    /// Publishes one event for each stage in which a roll stalls.
    pub(super) async fn publish_wait_event(&self, decision: &Decision) {
        let since = decision.operation.as_ref().map(|operation| (operation.stage, operation.started_at));
        let events = cluster_events::of_waiting(decision, now());
        let is_reported = self.context.note(&self.uid, |note| events.is_none() || note.wait_reported == since);
        if let Some(events) = events.filter(|_| !is_reported) {
            self.publish_event(events).await;
            self.context.note(&self.uid, |note| note.wait_reported = since);
        }
    }

    /// As [`write_status`](Self::write_status), with the events for what has changed.
    pub(super) async fn publish(&self, computed: StreamClusterStatus, due: bool) -> kube_client::Result<()> {
        let published = self.cluster.status.clone().unwrap_or_default();
        if let Some(written) = Box::pin(self.write_status(computed, due)).await? {
            for events in cluster_events::between(&published, &written) {
                self.publish_event(events).await;
            }
        }
        Ok(())
    }

    /// Writes the status if it has changed enough, and then returns it. `due` forces the write, because the status
    /// records the next step.
    pub(super) async fn write_status(
        &self,
        computed: StreamClusterStatus,
        due: bool,
    ) -> kube_client::Result<Option<StreamClusterStatus>> {
        let computed = crate::kubernetes::definitions::storable("StreamCluster", computed);
        let published = self.cluster.status.clone().unwrap_or_default();
        let recently =
            self.context.note(&self.uid, |note| note.status_written.is_some_and(|at| at.elapsed() < WORDING_PAUSE));
        let differs = headwater_plan::cluster::node_status::differs(&published, &computed);
        if !due && (published == computed || (!differs && recently)) {
            return Ok(None);
        }
        let written = write_status_at(&self.context.client, self.cluster, &computed).await;
        Box::pin(crate::cluster::fallback::after(written, self.context, self.cluster, &computed)).await?;
        self.context.metrics.status_written(Kind::StreamCluster);
        self.context.note(&self.uid, |note| note.status_written = Some(Instant::now()));
        Ok(Some(computed))
    }

    pub(super) async fn publish_event(&self, events: ClusterEvent) {
        let ClusterEvent { reason, pod, note } = events;
        let pod = pod.map(|name| ObjectReference {
            api_version: Some(Pod::api_version(&()).into_owned()),
            kind: Some(Pod::kind(&()).into_owned()),
            namespace: Some(self.namespace.clone()),
            name: Some(name),
            ..ObjectReference::default()
        });
        self.context.events.publish_with(&self.cluster.object_ref(&()), pod, reason, note).await;
    }
}
