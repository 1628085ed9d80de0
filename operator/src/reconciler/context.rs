//! What every reconcile shares.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use kube_client::core::Resource;
use kube_client::{Api, Client};
use kube_runtime::reflector::{ObjectRef, Store};
use parking_lot::Mutex;
use tokio::time::Instant;

use headwater_crds::StreamCluster;
use headwater_plan::cluster::volumes::VolumeStep;
use headwater_plan::roll::Stage;
use headwater_plan::{Now, Step};

use crate::kubernetes::lease::Tenure;
use crate::kubernetes::watches::Guarded;
use crate::observer::Observer;
use crate::reconciler::applied::Applied;
use crate::reconciler::claim::Claims;
use crate::reconciler::failure_condition::FailureWrites;
use crate::reconciler::inputs::Inputs;
use crate::reconciler::pacer::Pacer;
use crate::reconciler::pass::RemovalTurns;
use crate::reconciler::sweep::Idle;
use crate::reconciler::waves::Waves;
use crate::telemetry::events::Events;
use crate::telemetry::metrics::Metrics;

/// The size of [`Notes`] at which stale entries start to be dropped.
const NOTES_SWEEP_FROM: usize = 1024;
/// An object that was not reconciled for this long is assumed to be gone. This exceeds the longest resync period.
const NOTES_MAX_AGE: Duration = Duration::from_secs(2 * 3600);

/// What every reconcile shares.
pub(crate) struct Context {
    pub(crate) client: Client,
    /// A client without automatic retries, for calls that must not take effect late.
    pub(crate) quick: Client,
    /// The node image for a cluster whose spec names none.
    pub(crate) node_image: String,
    pub(crate) observer: Observer,
    pub(crate) events: Events,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) tenure: Tenure,
    /// Which clusters this operator manages.
    pub(crate) claims: Claims,
    /// The watch cache of StreamClusters. It may be stale, but is enough to see that nothing needs to be done.
    pub(crate) clusters: OnceLock<Store<Guarded<StreamCluster>>>,
    /// What the auth files are rendered from.
    pub(crate) access: Arc<Inputs>,
    pub(super) waves: Waves,
    /// Consumers have their own, so that streams do not queue behind them.
    pub(super) stream_writes: Pacer,
    pub(super) consumer_writes: Pacer,
    /// `None` watches every namespace.
    namespace: Option<String>,
    /// The poll interval of an idle object.
    pub(crate) resync: Duration,
    pub(super) failure_writes: FailureWrites,
    pub(super) removal_turns: RemovalTurns,
    /// Replaces the deadline of every reconcile.
    deadline: Option<Duration>,
    notes: Notes,
}

impl Context {
    #[expect(clippy::too_many_arguments, reason = "called once, at start")]
    pub(crate) fn new(
        client: Client,
        quick: Client,
        node_image: String,
        observer: Observer,
        events: Events,
        metrics: Arc<Metrics>,
        tenure: Tenure,
        claims: Claims,
        namespace: Option<String>,
        resync: Duration,
    ) -> Self {
        Self {
            client,
            quick,
            node_image,
            observer,
            events,
            metrics,
            tenure,
            claims,
            clusters: OnceLock::new(),
            access: Arc::default(),
            waves: Waves::default(),
            stream_writes: Pacer::default(),
            consumer_writes: Pacer::default(),
            namespace,
            resync,
            failure_writes: FailureWrites::default(),
            removal_turns: RemovalTurns::default(),
            deadline: None,
            notes: Notes::default(),
        }
    }

    pub(crate) fn with_deadline(self, deadline: Option<Duration>) -> Self {
        Self { deadline, ..self }
    }

    /// How long a reconcile may take.
    pub(crate) fn deadline(&self, default: Duration) -> Duration {
        self.deadline.unwrap_or(default)
    }

    /// The watched objects of a kind.
    pub(crate) fn api<K>(&self) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        match &self.namespace {
            Some(namespace) => Api::namespaced(self.client.clone(), namespace),
            None => Api::all(self.client.clone()),
        }
    }

    /// Whether this operator sees the objects of a namespace.
    pub(crate) fn watches(&self, namespace: &str) -> bool {
        self.namespace.as_deref().is_none_or(|watched| watched == namespace)
    }

    /// A cluster from the watch cache. One that is being deleted counts as gone.
    pub(crate) fn cached_cluster(&self, namespace: &str, name: &str) -> Option<StreamCluster> {
        let name = ObjectRef::new(name).within(namespace);
        let cluster = self.clusters.get()?.get(&name)?;
        let cluster = cluster.0.as_ref().ok().filter(|cluster| cluster.metadata.deletion_timestamp.is_none());
        cluster.cloned()
    }

    /// Accesses this process's in-memory state for an object. Decisions never depend on it; only their timing does.
    pub(crate) fn note<R>(&self, uid: &str, change: impl FnOnce(&mut Note) -> R) -> R {
        self.notes.with(uid, change)
    }

    /// Does not recreate the in-memory state of an object that is gone.
    pub(super) fn reset_failures(&self, uid: &str) {
        if let Some((note, _)) = self.notes.0.lock().get_mut(uid) {
            note.failures = 0;
        }
    }

    /// Drops the in-memory state for an object.
    pub(crate) fn forget(&self, uid: &str) {
        self.notes.0.lock().remove(uid);
    }
}

/// A step that the nodes did not take.
#[derive(Clone, Debug)]
pub(crate) struct Refused {
    pub(crate) step: Step,
    pub(crate) refusal: headwater_plan::refusal::Refusal,
    /// The first attempt that failed for this reason.
    pub(crate) since: Instant,
    /// The last one.
    pub(crate) at: Instant,
}

/// The in-memory state for one object between reconciles.
#[derive(Debug, Default)]
pub(crate) struct Note {
    /// When this process last wrote its status.
    pub(crate) status_written: Option<Instant>,
    /// From when its changed numbers may be written.
    pub(crate) write_slot: Option<Instant>,
    /// Failed reconciles in a row.
    pub(crate) failures: u32,
    pub(crate) refusal: Option<Refused>,
    /// The cluster's objects as they were last applied.
    pub(crate) applied: Option<Applied>,
    /// Why the roll's last step failed: Kubernetes refused an eviction, or a node did not transfer leadership.
    pub(crate) step_refused: Option<String>,
    /// Why the last scaling step was refused.
    pub(crate) leave_refused: Option<String>,
    /// Why the last scaling step failed, if a retry may succeed.
    pub(crate) scaling_delayed: Option<String>,
    /// The changes to PVCs that Kubernetes has recently refused, with why and when.
    pub(crate) volume_refusals: Vec<(VolumeStep, String, Instant)>,
    /// Why an unattended replacement is blocked, as last reported.
    pub(crate) replace_blocked: Option<String>,
    /// The stage of the roll, with its start time, for which a `RollBlocked` event was published.
    pub(crate) wait_reported: Option<(Stage, Now)>,
    /// Boot IDs of the canaries that have taken a test write.
    pub(crate) test_writes: Vec<String>,
    /// The other operator that manages the cluster, as last reported.
    pub(crate) other_operator: Option<String>,
    /// The last reconcile found nothing to do or wait for, so the next may use cached observations.
    pub(crate) is_settled: bool,
    /// The fingerprint that the last such reconcile saw.
    pub(super) fingerprint: Option<u64>,
    /// Present while the sweep checks the object in place of its reconciles.
    pub(super) idle: Option<Arc<Idle>>,
    /// The object has changed since its last reconcile began.
    pub(crate) is_edited: bool,
    /// When this process first saw that it is being deleted.
    pub(crate) deletion_seen: Option<Instant>,
    /// The nodes whose earlier recoveries still lack their events, so that their last one must stay out of the status.
    pub(crate) unreported_recoveries: Vec<String>,
}

/// Each note with the time of its last use.
#[derive(Default)]
struct Notes(Mutex<HashMap<String, (Note, Instant)>>);

impl Notes {
    fn with<R>(&self, uid: &str, change: impl FnOnce(&mut Note) -> R) -> R {
        let now = Instant::now();
        let mut notes = self.0.lock();
        // Only before the map grows, so that adding many objects stays linear.
        if notes.len() >= NOTES_SWEEP_FROM && notes.len() == notes.capacity() && !notes.contains_key(uid) {
            notes.retain(|_, (_, touched)| now.duration_since(*touched) < NOTES_MAX_AGE);
        }
        let (note, touched) = notes.entry(uid.to_owned()).or_insert_with(|| (Note::default(), now));
        *touched = now;
        change(note)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn notes_of_objects_that_are_gone_are_dropped() {
        let notes = Notes::default();
        notes.0.lock().reserve(NOTES_SWEEP_FROM);
        let capacity = notes.0.lock().capacity();
        for n in 0..capacity {
            notes.with(&n.to_string(), |note| note.failures += 1);
        }
        tokio::time::advance(NOTES_MAX_AGE).await;
        notes.with("0", |note| assert_eq!(note.failures, 1));
        notes.with("new", |note| assert_eq!(note.failures, 0));
        assert_eq!(notes.0.lock().len(), 2);
    }
}
