//! The Kubernetes objects that a StreamCluster with pods of its own consists of. Pure: the same spec gives the same objects.
//!
//! All of them but the volumes' claims and the generated Secrets belong to the StreamCluster, and go with it. A
//! cluster that is created anew under the same name finds its data, and the nodes the secrets that they know.

mod config;
mod network;
mod overrides;
mod platform;
mod pods;
mod remotes;
mod revision;
mod secrets;
mod security;
#[cfg(test)]
mod tests;

use kube_client::core::{ApiResource, Resource};
use serde_json::{Map, Value, json};

use headwater_crds::{StreamCluster, StreamClusterSpec};
use headwater_plan::cluster::names::CLIENT_PORT;
use headwater_plan::cluster::security::SecurityPlan;
use headwater_plan::roll::Budget;

pub(crate) use config::ConfigProblem;
pub(crate) use headwater_plan::cluster::names::{CLUSTER_LABEL, HTTP_PORT, selector};
pub(crate) use network::policy_name;
pub(crate) use overrides::check_overrides;
pub(crate) use platform::Platform;
pub(crate) use pods::{claim_size, founders, security_context};
pub(crate) use remotes::REMOTES_KEY;
pub(crate) use revision::WantedSet;
pub(crate) use secrets::{GeneratedSecret, admin_secret, generated_secrets, retained_metadata};

/// Who made an object, in its labels.
pub(crate) const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "headwater-operator");

/// For the other nodes.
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
    /// Image of a cluster that names none.
    pub(crate) default_image: &'a str,
    /// Nodes that found the cluster: as many as its first StatefulSet had pods. All others only join.
    pub(crate) founders: i32,
    /// Pods there are to be now.
    pub(crate) replicas: i32,
    /// Size in the StatefulSet's template of claims, which cannot be changed; `None` before there is one.
    pub(crate) claim_size: Option<&'a str>,
    pub(crate) security: SecurityPlan,
}

impl Blueprint<'_> {
    /// Every object but the disruption budget, in the order in which they are applied.
    ///
    /// # Errors
    /// What of the spec cannot be used.
    pub(crate) fn manifests(&self) -> Result<Vec<Manifest>, ConfigProblem> {
        let settings = config::settings(self)?;
        let mut manifests = vec![pods::service_account(self)];
        manifests.extend(network::services(self));
        manifests.extend(network::policy(self));
        manifests.push(pods::stateful_set(self, &settings));
        Ok(manifests)
    }

    /// The one object that follows the pods, and not only the spec.
    pub(crate) fn disruption_budget(&self, budget: Budget) -> Manifest {
        pods::disruption_budget(self, budget)
    }

    /// Name of the Service by which the nodes find each other.
    fn nodes_service(&self) -> String {
        format!("{}-nodes", self.name)
    }

    /// Where a pod is found, whatever its address is.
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

/// Puts `more` into `object`, key by key.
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

/// What is not given is not applied, and so left to its default.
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
