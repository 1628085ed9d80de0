//! What every reconcile shares.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use kube_client::core::Resource;
use kube_client::{Api, Client};
use kube_runtime::reflector::{ObjectRef, Store};
use tokio::time::Instant;

use headwater_crds::StreamCluster;
use headwater_plan::roll::Stage;
use headwater_plan::{Now, Step};

use crate::access::inputs::Inputs;
use crate::cluster::claim::Claims;
use crate::cluster::resources::Manifest;
use crate::kubernetes::lease::Tenure;
use crate::observer::Observer;
use crate::reconciler::requeue::Guarded;
use crate::telemetry::events::Events;
use crate::telemetry::metrics::Metrics;

/// Field manager of every server-side apply.
pub(crate) const FIELD_MANAGER: &str = "headwater-operator";
/// Entries in [`Notes`] from which on old ones are dropped.
const NOTES_SWEEP_FROM: usize = 1024;
/// An object that was not reconciled for this long is gone: longer than the longest resync period.
const NOTES_MAX_AGE: Duration = Duration::from_secs(2 * 3600);

/// What every reconcile shares.
pub(crate) struct Context {
    pub(crate) client: Client,
    /// Never asks again by itself: for calls that must not come late.
    pub(crate) quick: Client,
    /// Image of the nodes of a cluster that names none.
    pub(crate) node_image: String,
    pub(crate) observer: Observer,
    pub(crate) events: Events,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) tenure: Tenure,
    /// Which clusters are this operator's.
    pub(crate) claims: Claims,
    /// Every StreamCluster, as the watch remembers it: good enough to see that nothing is to be done.
    pub(crate) clusters: OnceLock<Store<Guarded<StreamCluster>>>,
    /// What the auth files are rendered from.
    pub(crate) access: Arc<Inputs>,
    /// `None` watches every namespace.
    namespace: Option<String>,
    /// Pause between two looks at an object at rest.
    pub(crate) resync: Duration,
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
            namespace,
            resync,
            notes: Notes::default(),
        }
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

    /// A cluster, as the watch remembers it; one that is being deleted counts as gone.
    pub(crate) fn remembered_cluster(&self, namespace: &str, name: &str) -> Option<StreamCluster> {
        let name = ObjectRef::new(name).within(namespace);
        let cluster = self.clusters.get()?.get(&name)?;
        let cluster = cluster.0.as_ref().ok().filter(|cluster| cluster.metadata.deletion_timestamp.is_none());
        cluster.cloned()
    }

    /// What this process remembers of an object. Decisions never depend on it, only their pace does.
    pub(crate) fn note<R>(&self, uid: &str, change: impl FnOnce(&mut Note) -> R) -> R {
        self.notes.with(uid, change)
    }

    /// Drops what is remembered of an object.
    pub(crate) fn forget(&self, uid: &str) {
        self.notes.lock().remove(uid);
    }
}

/// A step that a node refused for good.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(crate) step: Step,
    pub(crate) why: String,
    pub(crate) at: Instant,
}

/// Objects that were applied.
#[derive(Debug)]
pub(crate) struct Applied {
    pub(crate) manifests: Vec<Manifest>,
    /// They are applied again then, in case that a watch missed a change.
    pub(crate) until: Instant,
}

impl Applied {
    /// Whether these are in place.
    pub(crate) fn holds(&self, manifests: &[Manifest]) -> bool {
        self.manifests == manifests && Instant::now() < self.until
    }
}

/// What is remembered of one object between two reconciles.
#[derive(Debug)]
pub(crate) struct Note {
    /// When this process last wrote its status.
    pub(crate) status_written: Option<Instant>,
    /// Failed reconciles in a row.
    pub(crate) failures: u32,
    pub(crate) refusal: Option<Refusal>,
    /// The objects of a cluster that are in place.
    pub(crate) applied: Option<Applied>,
    /// Why the last step of its roll was not taken: Kubernetes refused to evict a pod, or a node to hand over.
    pub(crate) step_refused: Option<String>,
    /// Why its nodes last refused to let one of them go.
    pub(crate) leave_refused: Option<String>,
    /// Why an unattended replacement is blocked, as last reported.
    pub(crate) replace_blocked: Option<String>,
    /// The stage of its roll that somebody was told to look at.
    pub(crate) wait_told: Option<(Stage, Now)>,
    /// Boot IDs of the canaries that have taken a test write.
    pub(crate) test_writes: Vec<String>,
    /// The operator that it was left to.
    pub(crate) left_to: Option<String>,
    /// Nothing was to be done about it, nor awaited: what is remembered of its cluster will do for the next look.
    pub(crate) is_settled: bool,
    /// When this process first saw that it is being deleted.
    pub(crate) deletion_seen: Option<Instant>,
    touched: Instant,
}

#[derive(Default)]
struct Notes(Mutex<HashMap<String, Note>>);

impl Notes {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Note>> {
        // A panic elsewhere leaves these plain values usable.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with<R>(&self, uid: &str, change: impl FnOnce(&mut Note) -> R) -> R {
        let now = Instant::now();
        let mut notes = self.lock();
        if notes.len() >= NOTES_SWEEP_FROM && !notes.contains_key(uid) {
            notes.retain(|_, note| now.duration_since(note.touched) < NOTES_MAX_AGE);
        }
        let note = notes.entry(uid.to_owned()).or_insert_with(|| Note {
            status_written: None,
            failures: 0,
            refusal: None,
            applied: None,
            step_refused: None,
            leave_refused: None,
            replace_blocked: None,
            wait_told: None,
            test_writes: Vec::new(),
            left_to: None,
            is_settled: false,
            deletion_seen: None,
            touched: now,
        });
        note.touched = now;
        change(note)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn notes_of_objects_that_are_gone_are_dropped() {
        let notes = Notes::default();
        for n in 0..NOTES_SWEEP_FROM {
            notes.with(&n.to_string(), |note| note.failures += 1);
        }
        tokio::time::advance(NOTES_MAX_AGE).await;
        notes.with("0", |note| assert_eq!(note.failures, 1));
        notes.with("new", |note| assert_eq!(note.failures, 0));
        assert_eq!(notes.lock().len(), 2);
    }
}
