//! Metrics derived from the status of the watched objects. They are recomputed at each scrape, so a deleted object
//! disappears from them.

use std::sync::OnceLock;

use kube_client::Resource;
use kube_runtime::reflector::Store;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use headwater_crds::conditions::{AccessReason, RunReason};
use headwater_crds::{
    Backup, ClusterReason, Condition, ConditionType, Reason, StreamCluster, StreamClusterSpec, StreamClusterStatus,
};
use headwater_plan::cluster::stop;
use headwater_plan::failure;

use crate::kubernetes::watches::Guarded;
use crate::telemetry::backups::BackupGauges;
use crate::telemetry::metrics::Kind;

/// The names in `status.security.certificates`.
const CERTIFICATES: [&str; 6] = ["peer", "peer-ca", "admin", "admin-ca", "client", "websocket"];

/// All values come from the API's own closed sets.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ConditionLabels {
    kind: Kind,
    condition: &'static str,
    status: &'static str,
    reason: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct OperationLabels {
    operation: &'static str,
    step: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct PodLabels {
    state: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CertificateLabels {
    certificate: &'static str,
}

/// Counts the conditions of one kind.
type Counter = Box<dyn Fn(&Census) + Send>;

/// The watch caches, and the gauges computed from them.
#[derive(Default, derive_more::Debug)]
#[debug("Census(..)")]
pub(crate) struct Census {
    kinds: Mutex<Vec<Counter>>,
    clusters: OnceLock<Store<Guarded<StreamCluster>>>,
    conditions: Family<ConditionLabels, Gauge>,
    operations: Family<OperationLabels, Gauge>,
    pods: Family<PodLabels, Gauge>,
    expiries: Family<CertificateLabels, Gauge>,
    backups: BackupGauges,
}

impl Census {
    pub(crate) fn register(&self, registry: &mut Registry) {
        self.backups.register(registry);
        registry.register("conditions", "Objects by condition, status and reason", self.conditions.clone());
        registry.register("operations", "Clusters by operation in progress and step", self.operations.clone());
        registry.register(
            "pods",
            "Pods of all managed clusters by state: wanted, ready, recovered or updated",
            self.pods.clone(),
        );
        registry.register(
            "certificate_expiry_time_seconds",
            "Unix time at which the first certificate of this kind expires, over all managed clusters",
            self.expiries.clone(),
        );
    }

    /// Includes these clusters in the metrics. Only the leader watches objects, so a standby reports none.
    pub(crate) fn follow_clusters(&self, clusters: Store<Guarded<StreamCluster>>) {
        // Called once.
        let _ = self.clusters.set(clusters);
    }

    pub(crate) fn follow<K>(&self, kind: Kind, objects: Store<Guarded<K>>, conditions: fn(&K) -> Option<&[Condition]>)
    where
        K: Resource<DynamicType = ()> + Clone + Send + Sync + 'static,
    {
        self.kinds.lock().push(Box::new(move |census: &Self| {
            for object in objects.state() {
                if let Some(conditions) = object.0.as_ref().ok().and_then(conditions) {
                    census.count_conditions(kind, conditions);
                }
            }
        }));
    }

    pub(crate) fn follow_backups(&self, backups: Store<Guarded<Backup>>) {
        self.kinds.lock().push(Box::new(move |census: &Self| {
            census.backups.set(backups.state().iter().filter_map(|backup| backup.0.as_ref().ok()));
        }));
    }

    /// Recomputes all gauges.
    pub(crate) fn refresh(&self) {
        self.conditions.clear();
        self.operations.clear();
        self.expiries.clear();
        for count in self.kinds.lock().iter() {
            count(self);
        }
        let mut pods = Pods::default();
        for cluster in self.clusters.get().map(Store::state).unwrap_or_default() {
            let Ok(cluster) = &cluster.0 else { continue };
            let Some(status) = &cluster.status else { continue };
            self.count_conditions(Kind::StreamCluster, &status.conditions);
            if let Some(operation) = &status.operation {
                let labels = OperationLabels { operation: operation.r#type.as_str(), step: operation.step.as_str() };
                self.operations.get_or_create(&labels).inc();
            }
            pods.add(&cluster.spec, status);
            self.note_expiries(status);
        }
        for (state, count) in pods.counts() {
            self.pods.get_or_create(&PodLabels { state }).set(count);
        }
    }

    fn note_expiries(&self, status: &StreamClusterStatus) {
        for certificate in status.security.iter().flat_map(|security| &security.certificates) {
            let Ok(expiry) = certificate.not_after.parse::<jiff::Timestamp>() else { continue };
            let Some(certificate) = CERTIFICATES.into_iter().find(|known| *known == certificate.name) else { continue };
            let earliest = self.expiries.get_or_create(&CertificateLabels { certificate });
            if earliest.get() == 0 || expiry.as_second() < earliest.get() {
                earliest.set(expiry.as_second());
            }
        }
    }

    fn count_conditions(&self, kind: Kind, conditions: &[Condition]) {
        for condition in conditions {
            let types = ConditionType::ALL.iter().map(|known| known.as_str());
            let mut types = types.chain([failure::RECONCILE_FAILED, failure::KIND_UNAVAILABLE]);
            let Some(known) = types.find(|known| *known == condition.r#type) else { continue };
            let labels = ConditionLabels {
                kind,
                condition: known,
                status: condition.status.as_str(),
                reason: reason(kind, &condition.reason),
            };
            self.conditions.get_or_create(&labels).inc();
        }
    }
}

/// The reason, if it is one that this operator writes.
fn reason(kind: Kind, text: &str) -> &'static str {
    let known = match kind {
        Kind::Stream
        | Kind::Consumer
        | Kind::KeyValue
        | Kind::ObjectStore
        | Kind::Account
        | Kind::User
        | Kind::Backup
        | Kind::Restore => {
            let runs = RunReason::ALL.iter().map(|reason| reason.as_str());
            let access = AccessReason::ALL.iter().map(|reason| reason.as_str());
            let refusals = headwater_plan::refusal::reasons();
            Reason::ALL
                .iter()
                .map(|reason| reason.as_str())
                .chain(access)
                .chain(runs)
                .chain(refusals)
                .find(|reason| *reason == text)
        }
        // A StreamCluster's conditions use reasons from both sets.
        Kind::StreamCluster => {
            let own = ClusterReason::ALL.iter().map(|reason| reason.as_str()).chain([stop::STOPPING, stop::STOPPED]);
            own.chain(Reason::ALL.iter().map(|reason| reason.as_str())).find(|reason| *reason == text)
        }
    };
    known.or_else(|| failure::REASONS.into_iter().find(|reason| *reason == text)).unwrap_or("Unknown")
}

/// Pods of the clusters that the operator runs.
#[derive(Default)]
struct Pods {
    wanted: i64,
    ready: i64,
    recovered: i64,
    updated: i64,
}

impl Pods {
    fn add(&mut self, spec: &StreamClusterSpec, status: &StreamClusterStatus) {
        let count = |count: Option<i32>| i64::from(count.unwrap_or_default());
        self.wanted += if spec.is_stopped() { 0 } else { i64::from(spec.replicas()) };
        self.ready += count(status.ready_replicas);
        self.recovered += count(status.recovered_replicas);
        self.updated += count(status.updated_replicas);
    }

    fn counts(&self) -> [(&'static str, i64); 4] {
        [("wanted", self.wanted), ("ready", self.ready), ("recovered", self.recovered), ("updated", self.updated)]
    }
}
