//! `StreamCluster.spec.podServices`: an address for each pod, for clients outside Kubernetes.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::ObjectOverride;

/// One Service for each pod, named after it, for clients outside Kubernetes. Default: none.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PodServices {
    /// With false, the Services are deleted and the other fields have no effect. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// `HOST:PORT` that each node advertises to clients, with `{pod}` for its pod's name or `{ordinal}` for the number
    /// in it, like `{pod}.nats.example.com:4222`. A change triggers a rolling restart. Default: the pod's DNS name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 260))]
    #[x_kube(
        validation = Rule::new("self.matches('^([A-Za-z0-9.-]|[{]pod[}]|[{]ordinal[}])+:([0-9]|[{]ordinal[}])+$')").message("podServices.advertise must be HOST:PORT, and its only placeholders are {pod} and {ordinal}"),
        validation = Rule::new("self.contains('{pod}') || self.contains('{ordinal}')").message("podServices.advertise needs {pod} or {ordinal}, so that each node has its own address")
    )]
    pub advertise: Option<String>,
    /// Patch for each Service, like `spec.service`. `{pod}` and `{ordinal}` are replaced in its values, also in a
    /// quoted `port` or `nodePort`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ObjectOverride>,
}
