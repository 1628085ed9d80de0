//! The cheap reconcile of an object that had nothing to do last time, and its hand-over to the sweep.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use headwater_plan::status::{INDEX_WRITE_LAG_MS, INDEX_WRITE_STEADY_MS};

use super::Pass;
use crate::observer::Freshness;
use crate::reconciler::finalizer::{self, ClusterObject, FinalizerAction};
use crate::reconciler::kind::{Object, Status as _, Target};
use crate::reconciler::requeue::Next;
use crate::reconciler::sweep::Idle;
use crate::telemetry::metrics::Outcome;

/// The pause between the reconciles of an idle object, in case it depends on something that its record lacks.
const IDLE_RECONCILE: Duration = Duration::from_secs(1800);

impl<T: Target, K: Object<Target = T>> Pass<'_, K> {
    /// Checks cached observations to see whether the object is still settled. `None` calls for a full pass.
    pub(super) async fn check_cached(&self) -> kube_client::Result<Option<Next>> {
        let is_unchanged = self.shared().and_then(|status| status.observed_generation) == Some(self.generation());
        if !is_unchanged || finalizer::decide(self.object, ClusterObject::Present) != FinalizerAction::Keep {
            return Ok(None);
        }
        // The cached poll of a cluster that is being stopped may be from before the stop.
        let cluster = self.cached_cluster().await.filter(|it| self.is_admitted(it) && !it.spec.is_stopped());
        let Some(cluster) = cluster else { return Ok(None) };
        let Ok(mut target) = self.object.validate() else { return Ok(None) };
        target.object_mut().follow_policy(&cluster);
        let (observer, address) = (&self.context.observer, target.address());
        let observation = observer.poll_for(&cluster, target.object(), Freshness::Cached).await;
        observation.check()?;
        let fingerprint = observer.fingerprint(&observation, &address).await;
        let mut observed = self.observe(&target, &cluster, &observation, Freshness::Cached).await;
        if Self::has_unknown_pause(&target, &observation, &mut observed)
            || Self::has_acknowledged_loss(&target, &mut observed)
        {
            return Ok(None);
        }
        let planned = self.plan(&target, &observed);
        let computed = self.report(&target, &observation, &observed, &planned);
        if planned.step.is_some() || self.pace(&planned, &computed).outcome != Outcome::Settled {
            return Ok(None);
        }

        let is_due = |since_ms| self.published().is_none_or(|published| published.write_due(&computed, since_ms));
        let is_shown = !is_due(i64::MAX);
        // Busy objects keep their own timers, so that a sweep does not start all their reconciles at once.
        let last = self.context.note(&self.uid, |note| std::mem::replace(&mut note.fingerprint, fingerprint));
        let is_idle = (is_shown || (last == fingerprint && !is_due(0)))
            // Drift that is only reported can end with time alone, as a consumer's `pauseUntil` does.
            && planned.waiting.is_empty()
            && self.context.note(&self.uid, |note| note.unreported_recoveries.is_empty())
            // A listing of consumers may have been refreshed in between.
            && observer.fingerprint(&observation, &address).await == fingerprint;
        let next = self.publish_without_step(&planned, computed).await?;
        let Some(fingerprint) = fingerprint.filter(|_| is_idle) else { return Ok(Some(next)) };

        let idle = Arc::new(Idle::new(self.object.meta(), &cluster, address, fingerprint));
        let pause = self.context.note(&self.uid, |note| {
            note.idle = Some(idle);
            if is_shown { IDLE_RECONCILE } else { before_write(note.status_written, note.write_slot) }
        });
        Ok(Some(Next::new(Outcome::Settled, pause.max(self.context.resync))))
    }
}

/// A pause that ends, even with its jitter, before numbers that are held back may be written.
fn before_write(written: Option<Instant>, slot: Option<Instant>) -> Duration {
    let [short, long] = [INDEX_WRITE_LAG_MS, INDEX_WRITE_STEADY_MS].map(|ms| Duration::from_millis(ms.unsigned_abs()));
    let due = slot.or(written.filter(|at| at.elapsed() > short).map(|at| at + long));
    due.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()) * 9 / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_idle_object_is_reconciled_before_its_held_numbers_are_due() {
        let written = Instant::now();
        assert_eq!(before_write(Some(written), None), Duration::ZERO, "a shorter interval may apply");
        tokio::time::advance(Duration::from_secs(100)).await;
        assert_eq!(before_write(Some(written), None), Duration::from_secs(450));
        let slot = Instant::now() + Duration::from_secs(1000);
        assert_eq!(before_write(Some(written), Some(slot)), Duration::from_secs(900));
        assert_eq!(before_write(None, Some(written)), Duration::ZERO);
    }
}
