//! `User`: a login with its permissions, delivered to an application in a Secret.

#![expect(unreachable_pub, reason = "the schema derive repeats each type, with its visibility, inside a function")]

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{AccessStatus, ClusterRef, account};

const OBJECT_NAME: &str = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$";
const SUBJECT_AND_QUEUE: &str = r"^[^\s.]+(\.[^\s.]+)*( [^\s]+)?$";

/// A login to a Headwater cluster. It may do only what `grants` and `permissions` allow.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "headwater.dev",
    version = "v1alpha1",
    kind = "User",
    plural = "users",
    shortname = "husr",
    category = "headwater",
    namespaced,
    status = "AccessStatus",
    derive = "PartialEq",
    doc = "A login to a Headwater cluster, delivered to an application in a Secret.",
    selectable = ".spec.clusterRef.namespace",
    selectable = ".spec.clusterRef.name",
    selectable = ".spec.account",
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Status", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Account", type_ = "string", json_path = ".*.account"),
    printcolumn(name = "Secret", type_ = "string", json_path = ".status.secretName"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Login", type_ = "string", json_path = ".status.name", priority = 1),
    validation = Rule::new("size(self.metadata.name) <= 128").message("metadata.name may have at most 128 characters")
)]
#[x_kube(
    validation = Rule::new(account::IS_UNCHANGED).message("account is immutable").field_path(".account"),
    validation = Rule::new(
        "(has(self.secretName) ? self.secretName : '') == (has(oldSelf.secretName) ? oldSelf.secretName : '')"
    ).message("secretName is immutable").field_path(".secretName"),
    validation = Rule::new("!(has(self.account) && self.account == '$SYS' && has(self.grants))")
        .message("$SYS has no streams to grant; use permissions").field_path(".grants"),
    validation = Rule::new(
        "(has(self.rotation) ? self.rotation.version : 1) >= (has(oldSelf.rotation) ? oldSelf.rotation.version : 1)"
    ).message("rotation.version cannot decrease: that would restore a revoked password").field_path(".rotation"),
    validation = Rule::new(
        "!(has(self.rotation) && has(self.rotation.keepPrevious) && self.rotation.keepPrevious) \
         || self.rotation.version == (has(oldSelf.rotation) ? oldSelf.rotation.version : 1) + 1 \
         || (has(oldSelf.rotation) && self.rotation == oldSelf.rotation)"
    ).message("with keepPrevious, raise rotation.version by one at a time").field_path(".rotation")
)]
#[serde(rename_all = "camelCase")]
pub struct UserSpec {
    /// The StreamCluster that this user logs in to. Immutable.
    #[serde(default)]
    #[x_kube(
        validation = Rule::new("self.name == oldSelf.name").message("clusterRef.name is immutable"),
        validation = Rule::new(crate::stream::NAMESPACE_IS_UNCHANGED).message("clusterRef.namespace is immutable")
    )]
    pub cluster_ref: ClusterRef,

    /// Name, on the server, of the user's account. Immutable. Default: `$G`, or the one
    /// that a StreamCluster in another namespace binds this namespace to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64), regex(pattern = r"^([A-Za-z0-9_-]+|\$G|\$SYS)$"))]
    pub account: Option<String>,

    /// The Secret to write, with `url`, `user`, `password`, `inboxPrefix` and the cluster's `ca.crt`, if any.
    /// Immutable. Default: the object's own name, followed by `-nats`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = OBJECT_NAME))]
    pub secret_name: Option<String>,

    /// Access to objects of the same namespace, cluster and account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grants: Option<Grants>,

    /// Access to subjects, in addition to `grants`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permissions: Option<Permissions>,

    /// Withhold the shared `_INBOX.>`, where the user could read replies to others. The client must then use the
    /// Secret's `inboxPrefix`. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub private_inbox: Option<bool>,

    /// The ports that the user may log in on: `Standard` for the client port, and `WebSocket`. With only one of them,
    /// the user cannot log in until the cluster is at format level 4. Default: both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 2))]
    pub connection_types: Option<Vec<ConnectionType>>,

    /// Replaces the credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Rotation>,
}

/// How a client connects.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionType {
    Standard,
    WebSocket,
}

/// Access to objects, by their Kubernetes names.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Grants {
    /// Streams to publish to, by object name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 253), regex(pattern = OBJECT_NAME)))]
    pub publish: Vec<String>,
    /// Consumers to receive and acknowledge messages from, by object name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 253), regex(pattern = OBJECT_NAME)))]
    pub consume: Vec<String>,
    /// KeyValue buckets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub key_values: Vec<BucketGrant>,
    /// ObjectStore buckets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub object_stores: Vec<BucketGrant>,
}

/// Access to one bucket.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
pub struct BucketGrant {
    /// Name of the object.
    #[schemars(length(min = 1, max = 253), regex(pattern = OBJECT_NAME))]
    pub name: String,
    /// `Read` gets, lists and watches. `ReadWrite` also puts, deletes and purges.
    pub access: BucketAccess,
}

/// See [`BucketGrant::access`].
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketAccess {
    Read,
    ReadWrite,
}

/// Access to subjects.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Permissions {
    /// Subjects to publish to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish: Option<SubjectLists>,
    /// Subjects to subscribe to. An entry can name a queue group after a space.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscribe: Option<SubjectLists>,
    /// Allow replies to the requests that the user receives. `{}` takes the defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_responses: Option<Responses>,
}

/// Allowed and denied subjects.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
pub struct SubjectLists {
    /// Allowed subjects; `>` is every subject. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 255), regex(pattern = SUBJECT_AND_QUEUE)))]
    pub allow: Vec<String>,
    /// Exceptions from `allow` and from `grants`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 255), regex(pattern = SUBJECT_AND_QUEUE)))]
    pub deny: Vec<String>,
}

/// Limits on the replies to one request.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Responses {
    /// Replies to each request; -1 is unlimited. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = -1))]
    #[x_kube(validation = Rule::new("self != 0").message("max must be positive, or -1 for no limit"))]
    pub max: Option<i64>,
    /// Time within which to reply, at least `1ms`. Default: 2m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = r"^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$"))]
    #[x_kube(validation = Rule::new("duration(self) >= duration('1ms')").message("expires must be at least 1ms"))]
    pub expires: Option<String>,
}

/// Which credentials are valid.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Rotation {
    /// Raise it for a new login name and password. A User without `rotation` has version 1.
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub version: i32,
    /// Keep the previous version valid while applications switch. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_previous: Option<bool>,
}

impl UserSpec {
    /// The user's account.
    pub fn account(&self) -> &str {
        self.account.as_deref().unwrap_or(account::GLOBAL)
    }
}

// Neither an object's name nor a namespace has `_`, and no name has `..`, so the names derived here cannot collide.
impl User {
    fn object_name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    /// Its name among all Users of its cluster: `NAMESPACE__NAME` if the cluster is in another namespace.
    fn unique_name(&self) -> String {
        match self.metadata.namespace.as_deref().filter(|own| self.spec.cluster_ref.namespace_or(own) != *own) {
            Some(namespace) => format!("{namespace}__{}", self.object_name()),
            None => self.object_name().to_owned(),
        }
    }

    fn login_at(&self, version: i32) -> String {
        if version > 1 { format!("{}_{version}", self.unique_name()) } else { self.unique_name() }
    }

    /// The login name of the current credentials.
    pub fn login(&self) -> String {
        self.login_at(self.spec.rotation.map_or(1, |rotation| rotation.version))
    }

    /// The login name that `keepPrevious` keeps valid.
    pub fn previous_login(&self) -> Option<String> {
        let Rotation { version, keep_previous } = self.spec.rotation?;
        (keep_previous == Some(true) && version > 1).then(|| self.login_at(version - 1))
    }

    /// The inbox prefix that only this user is granted.
    pub fn inbox_prefix(&self) -> String {
        format!("_INBOX_{}", self.unique_name().replace('.', "_"))
    }

    /// The name of its Secret.
    pub fn secret_name(&self) -> String {
        self.spec.secret_name.clone().unwrap_or_else(|| format!("{}-nats", self.object_name()))
    }
}
