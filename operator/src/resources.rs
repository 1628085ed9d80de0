//! Generates the Kubernetes objects of a managed StreamCluster. The same spec always gives the same objects.
//!
//! The StreamCluster owns all of them except the PVCs and the generated Secrets, which outlive it. A cluster that is
//! recreated under the same name therefore finds its data, and the secrets that its nodes already use.

mod config;
mod network;
mod overrides;
mod platform;
mod pod_services;
mod pods;
mod remotes;
#[cfg(test)]
mod restart_tests;
mod revision;
mod secrets;
mod security;
mod standby;
#[cfg(test)]
mod tests;
mod websocket;

use kube_client::core::{ApiResource, Resource};
use serde_json::{Map, Value, json};

use headwater_crds::{StreamCluster, StreamClusterSpec};
use headwater_plan::cluster::names::CLIENT_PORT;
use headwater_plan::cluster::security::SecurityPlan;
use headwater_plan::cluster::volumes::addition::WalStage;
use headwater_plan::roll::Budget;

pub(crate) use config::ConfigProblem;
pub(crate) use headwater_plan::cluster::names::{CLUSTER_LABEL, HTTP_PORT, selector};
pub(crate) use network::policy_name;
pub(crate) use overrides::check_overrides;
pub(crate) use platform::Platform;
pub(crate) use pod_services::POD_LABEL;
pub(crate) use pods::{bootstrap_size, pvc_size, security_context};
pub(crate) use remotes::REMOTES_KEY;
pub(crate) use revision::WantedSet;
pub(crate) use secrets::{GeneratedSecret, admin_secret, generated_secrets, retained_metadata};
pub(crate) use standby::{from_standby, standby, standby_name};
pub(crate) use websocket::own_tls as websocket_own_tls;

/// The label that marks an object as created by the operator.
pub(crate) const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "headwater-operator");

/// The port for connections between nodes.
const CLUSTER_PORT: u16 = 6222;

/// One object, to be applied as it is.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Manifest {
    pub(crate) resource: ApiResource,
    pub(crate) name: String,
    pub(crate) object: Value,
}

/// What a cluster's objects are made from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Blueprint<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
    pub(crate) uid: &'a str,
    pub(crate) spec: &'a StreamClusterSpec,
    /// The image for a cluster whose spec names none.
    pub(crate) default_image: &'a str,
    /// Where the operator's pods run.
    pub(crate) operator_namespace: &'a str,
    /// The number of nodes in the bootstrap peer list, normally the size of the first StatefulSet. Later nodes join.
    pub(crate) bootstrap_size: i32,
    /// The StatefulSet's replica count.
    pub(crate) replicas: i32,
    /// The size in the StatefulSet's immutable `volumeClaimTemplates`; `None` before the StatefulSet exists.
    pub(crate) pvc_size: Option<&'a str>,
    /// The same for the WAL's volume.
    pub(crate) wal_size: Option<&'a str>,
    pub(crate) wal_stage: WalStage,
    pub(crate) security: SecurityPlan,
}

impl Blueprint<'_> {
    /// Every object but the disruption budget, in the order in which they are applied.
    ///
    /// # Errors
    /// The setting in the spec that is invalid.
    pub(crate) fn manifests(&self) -> Result<Vec<Manifest>, ConfigProblem> {
        let settings = config::settings(self)?;
        let mut manifests = vec![pods::service_account(self)];
        manifests.extend(network::services(self));
        manifests.extend(network::policy(self));
        manifests.extend(pod_services::services(self));
        manifests.push(pods::stateful_set(self, &settings));
        Ok(manifests)
    }

    /// The PodDisruptionBudget. Unlike the other objects, it depends on the pods' health as well as the spec.
    pub(crate) fn disruption_budget(&self, budget: Budget) -> Manifest {
        pods::disruption_budget(self, budget)
    }

    /// Whether the pods mount a volume for the WAL.
    fn mounts_wal(&self) -> bool {
        pods::has_wal_volume(self.spec) && self.wal_stage != WalStage::Postponed
    }

    /// Name of the Service by which the nodes find each other.
    fn nodes_service(&self) -> String {
        format!("{}-nodes", self.name)
    }

    /// A pod's stable DNS name.
    fn host(&self, pod: &str) -> String {
        format!("{pod}.{}.{}.svc", self.nodes_service(), self.namespace)
    }

    fn manifest<K: Resource<DynamicType = ()>>(&self, name: &str, body: Value) -> Manifest {
        let mut object = json!({
            "apiVersion": K::api_version(&()),
            "kind": K::kind(&()),
            "metadata": {
                "name": name,
                "namespace": self.namespace,
                "labels": labels(self.name),
                "ownerReferences": [{
                    "apiVersion": StreamCluster::api_version(&()),
                    "kind": StreamCluster::kind(&()),
                    "name": self.name,
                    "uid": self.uid,
                    "controller": true,
                    "blockOwnerDeletion": true,
                }],
            },
        });
        merge(&mut object, body);
        drop_nulls(&mut object);
        Manifest { resource: ApiResource::erase::<K>(&()), name: name.to_owned(), object }
    }
}

fn match_labels(cluster: &str) -> Value {
    json!({"matchLabels": {CLUSTER_LABEL: cluster}})
}

fn labels(cluster: &str) -> Map<String, Value> {
    let labels = [
        ("app.kubernetes.io/name", "headwater"),
        ("app.kubernetes.io/instance", cluster),
        MANAGED_BY,
        (CLUSTER_LABEL, cluster),
    ];
    labels.into_iter().map(|(key, value)| (key.to_owned(), value.into())).collect()
}

/// Merges `more` into `object` recursively.
fn merge(object: &mut Value, more: Value) {
    match (object, more) {
        (Value::Object(object), Value::Object(more)) => {
            for (key, value) in more {
                merge(object.entry(key).or_insert(Value::Null), value);
            }
        }
        (object, more) => *object = more,
    }
}

/// Removes null fields, so that they are not applied and keep their defaults.
pub(crate) fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.retain(|_, value| !value.is_null());
            map.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
