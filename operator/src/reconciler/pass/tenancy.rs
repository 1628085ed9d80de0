//! Holds an object whose StreamCluster is in another namespace to its namespace's account.
//!
//! [`headwater_plan::tenancy`] decides. Such an object's `Desired` takes its account from `status.account`, so a pass
//! may plan only after [`Pass::admit`] or [`Pass::is_admitted`].

use headwater_crds::{AdoptionPolicy, StreamCluster, StreamStatus};
use headwater_plan::access::Obstacle;
use headwater_plan::events::Reason;
use headwater_plan::tenancy::hides_owner;
use headwater_plan::wire::Owner;
use headwater_plan::{Desired, StreamView, status};

use super::{AFTER_STEP, Pass};
use crate::clock::now;
use crate::kubernetes::writes::write_status_at;
use crate::reconciler::claim::Claim;
use crate::reconciler::finalizer::{self, ClusterObject, FinalizerAction};
use crate::reconciler::kind::{Object, Status as _, Target};
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::Outcome;

impl<T: Target, K: Object<Target = T>> Pass<'_, K> {
    /// Whether the object may act in the account that it has.
    pub(super) fn is_admitted(&self, cluster: &StreamCluster) -> bool {
        self.object.tenant().is_none_or(|tenant| {
            tenant.admit(Some(cluster)).is_ok_and(|account| tenant.recorded_account() == Some(account))
        })
    }

    /// Refuses a tenant, or records its account. `None` means that the pass continues.
    pub(super) async fn admit(&self, cluster: Option<&StreamCluster>) -> kube_client::Result<Option<Next>> {
        let Some(tenant) = self.object.tenant() else { return Ok(None) };
        let account = match tenant.admit(cluster) {
            Ok(account) if tenant.recorded_account() == Some(account) => return Ok(None),
            Ok(account) => account,
            Err(obstacle) => return self.refuse(&obstacle).await.map(Some),
        };
        if let Some(cluster) = cluster
            && self.context.claims.of(cluster).await != Claim::Ours
        {
            return Ok(Some(Next::new(Outcome::Settled, self.context.resync)));
        }
        let shared = self.shared().unwrap_or_default().into_owned();
        self.write_unless_changed(StreamStatus { account: Some(account.to_owned()), ..shared }).await?;
        Ok(Some(Next::new(Outcome::Progressing, AFTER_STEP)))
    }

    /// A refused object changes nothing on the nodes, even when it is deleted.
    async fn refuse(&self, obstacle: &Obstacle) -> kube_client::Result<Next> {
        let action = finalizer::decide(self.object, ClusterObject::Gone);
        if matches!(action, FinalizerAction::Remove(_)) {
            let note = format!("this object may not use its StreamCluster, so no {} is deleted", T::NOUN);
            return self.release(Reason::DataRetained, note).await;
        }
        if action != FinalizerAction::Add
            && let Some(next) = self.settle_finalizer(action).await?
        {
            return Ok(next);
        }
        self.publish_unplanned(status::obstructed(self.generation(), obstacle, self.shared().as_deref(), now()))
            .await?;
        // A change of the StreamCluster triggers the next reconcile.
        Ok(Next::new(Outcome::Stalled, self.context.resync))
    }

    /// Ends the pass if this operator does not watch the cluster's namespace. Another may, so the data is left to it.
    pub(super) async fn skip_unwatched(&self) -> kube_client::Result<Option<Next>> {
        let Some(tenant) = self.object.tenant().filter(|tenant| !self.context.watches(tenant.cluster_namespace()))
        else {
            return Ok(None);
        };
        let action = finalizer::decide(self.object, ClusterObject::Present);
        if matches!(action, FinalizerAction::Remove(_) | FinalizerAction::Leave) {
            return self.settle_finalizer(action).await;
        }
        let published = self.shared().unwrap_or_default();
        if let Some(obstacle) =
            tenant.unwatched(&published.conditions, published.observed_generation, Some(self.generation()))
        {
            let shared = status::obstructed(self.generation(), &obstacle, Some(&*published), now());
            self.write_unless_changed(shared).await?;
        }
        Ok(Some(Next::new(Outcome::Blocked, self.context.resync)))
    }

    async fn write_unless_changed(&self, shared: StreamStatus) -> kube_client::Result<()> {
        let status = self.published().cloned().unwrap_or_default().with_shared(shared);
        write_status_at(&self.context.client, self.object, &status).await?;
        self.context.metrics.status_written(K::KIND);
        Ok(())
    }

    /// Removes what a tenant may not learn of other namespaces. It cannot adopt from an owner that is hidden.
    pub(super) async fn hide_others(&self, desired: &Desired, cluster: &StreamCluster, entry: &mut StreamView) {
        let Some(tenant) = self.object.tenant() else { return };
        match entry {
            StreamView::Unknown { why } => {
                if let Some(trouble) = cluster.status.as_ref().and_then(|it| tenant.cluster_trouble(&it.conditions)) {
                    *why = trouble;
                }
            }
            StreamView::Present(server) => {
                if let Some(owner) =
                    server.owner.take_if(|owner| hides_owner(desired, tenant.cluster_namespace(), owner))
                {
                    // For `IfUnowned`, the owner has been looked up already.
                    let is_gone = desired.adoption == AdoptionPolicy::Always && T::is_gone(self.context, &owner).await;
                    server.owner = (!is_gone).then(Owner::hidden);
                }
            }
            StreamView::Absent => {}
        }
    }
}
