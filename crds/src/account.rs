//! `Account`: a separate space of subjects and streams, with its own limits.

#![expect(unreachable_pub, reason = "the schema derive repeats each type, with its visibility, inside a function")]
#![expect(clippy::duplicated_attributes, reason = "printer columns share types and priorities")]

use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use crate::{AccessStatus, ClusterRef, units};

/// The account of objects that name none.
pub const GLOBAL: &str = "$G";
/// The account that monitors and manages the cluster.
pub const SYSTEM: &str = "$SYS";

/// The pattern of [`can_hold_streams`].
pub(crate) const NAME: &str = r"^([A-Za-z0-9_-]+|\$G)$";
/// The CEL rule that makes a spec's `account` immutable.
pub(crate) const IS_UNCHANGED: &str =
    "(has(self.account) ? self.account : '$G') == (has(oldSelf.account) ? oldSelf.account : '$G')";

/// Whether this is a valid name of an account other than [`SYSTEM`].
pub fn can_hold_streams(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    name == GLOBAL || ((1..=64).contains(&name.len()) && name.chars().all(is_allowed))
}

/// An account of a Headwater cluster. Its limits apply to the whole cluster.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "headwater.dev",
    version = "v1alpha1",
    kind = "Account",
    plural = "accounts",
    shortname = "hacc",
    category = "headwater",
    namespaced,
    status = "AccessStatus",
    derive = "PartialEq",
    doc = "A separate space of subjects and streams in a Headwater cluster, with its own limits.",
    selectable = ".spec.clusterRef.name",
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Status", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Name-On-Server", type_ = "string", json_path = ".status.name"),
    printcolumn(name = "Max-Storage", type_ = "string", json_path = ".spec.maxStorage"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Max-Streams", type_ = "integer", json_path = ".spec.maxStreams", priority = 1),
    printcolumn(name = "Max-Connections", type_ = "integer", json_path = ".spec.maxConnections", priority = 1)
)]
#[x_kube(
    validation = Rule::new(crate::stream::HAS_NO_NAMESPACE)
        .message("clusterRef.namespace is not allowed: create an Account in its StreamCluster's namespace"),
    validation = Rule::new(
        "!has(self.jetstream) || self.jetstream \
         || !(has(self.maxStreams) || has(self.maxConsumers) || has(self.maxStorage) || has(self.maxMemory))"
    ).message("an account without JetStream takes only maxConnections").field_path(".jetstream")
)]
#[serde(rename_all = "camelCase")]
pub struct AccountSpec {
    /// The StreamCluster, in the same namespace, that has this account. Immutable.
    #[serde(default)]
    pub cluster_ref: ClusterRef,

    /// Name of the account on the server, which other objects give as `account`. `$G` sets the limits of the default
    /// account. Immutable. Default: the object's own name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64), regex(pattern = NAME))]
    pub name: Option<String>,

    /// Whether its clients may manage streams and consumers. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jetstream: Option<bool>,

    /// Maximum client connections. Default: unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub max_connections: Option<i32>,

    /// Maximum streams, buckets included. Default: unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub max_streams: Option<i32>,

    /// Maximum consumers of each stream. Default: unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub max_consumers: Option<i32>,

    /// Maximum size of its file streams, counting every replica, in bytes or as a quantity such as `100Gi`. 0 allows
    /// nothing, and -1 is unlimited. Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "units::size")]
    #[schemars(schema_with = "units::size_schema")]
    pub max_storage: Option<i64>,

    /// Like `maxStorage`, for streams with `storage: memory`. Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "units::size")]
    #[schemars(schema_with = "units::size_schema")]
    pub max_memory: Option<i64>,
}

impl Account {
    /// Its name on the server.
    pub fn account_name(&self) -> &str {
        self.spec.name.as_deref().or(self.metadata.name.as_deref()).unwrap_or_default()
    }
}
