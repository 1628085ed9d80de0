//! `StreamCluster.spec.allowedNamespaces`: the other namespaces whose objects may use a cluster.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// A namespace, and the one account that its objects can reach.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AllowedNamespace {
    /// Name of the namespace.
    #[schemars(length(min = 1, max = 63), regex(pattern = crate::stream::NAMESPACE))]
    pub name: String,
    /// Name, on the server, of its account, which an Account or the nodes' auth file must define. Not `$G` or `$SYS`.
    #[schemars(length(min = 1, max = 64), regex(pattern = r"^([A-Za-z0-9_-]+|\$G|\$SYS)$"))]
    #[x_kube(validation = Rule::new("!self.startsWith('$')").message("$G and $SYS have rights over the whole cluster; give the namespace an account of its own"))]
    pub account: String,
}
