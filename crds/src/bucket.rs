//! `KeyValue` and `ObjectStore`: streams with the names, subjects and settings that the NATS SDKs expect of a bucket.
//!
//! Fields that a Stream also has take their validation from it when the CRD is generated.

use std::collections::BTreeMap;

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::jetstream::default_duplicate_window;
use crate::{
    AdoptionPolicy, ClusterRef, DeletionPolicy, Discard, Origin, Placement, Republish, Storage, Stream, StreamSpec,
    StreamStatus, SyncMode, UpdatePolicy, units,
};

/// Fields that a bucket and a Stream name differently, the bucket's name first.
pub const RENAMED: [(&str, &str); 3] =
    [("ttl", "maxAge"), ("maxValueSize", "maxMsgSize"), ("limitMarkerTtl", "subjectDeleteMarkerTtl")];

/// A key-value bucket kept by a Headwater cluster.
#[derive(CustomResource, JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "headwater.dev",
    version = "v1alpha1",
    kind = "KeyValue",
    plural = "keyvalues",
    shortname = "hkv",
    category = "headwater",
    namespaced,
    status = "StreamStatus",
    derive = "PartialEq",
    doc = "A key-value bucket kept by a Headwater cluster.",
    selectable = ".spec.clusterRef.namespace",
    selectable = ".spec.clusterRef.name"
)]
#[serde(rename_all = "camelCase")]
pub struct KeyValueSpec {
    /// The StreamCluster that hosts this bucket. Immutable.
    #[serde(default)]
    pub cluster_ref: ClusterRef,

    /// Name, on the server, of the account that holds the bucket. Immutable. Default: `$G`, or the one
    /// that a StreamCluster in another namespace binds this namespace to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,

    /// Name of the bucket; its stream is `KV_<bucket>`. Immutable. Default: the object's own name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 248), regex(pattern = r"^[A-Za-z0-9_-]+$"))]
    pub bucket: Option<String>,

    /// Free text, kept with the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,

    /// Key-value pairs kept with the bucket. Keys starting with `headwater.` or `_nats.` are reserved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, String>>,

    /// Maximum age of an entry, such as `7d`: at least `100ms`, or `0s` for unlimited. Default: 0s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,

    /// Maximum size of the bucket, in bytes or as a quantity such as `10Gi`; -1 or 0 is unlimited. Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "units::size")]
    pub max_bytes: Option<i64>,

    /// `memory` is also stored in files, unless the nodes have `HEADWATER_MEMORY_STREAMS=memory`. Immutable.
    /// Default: file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,

    /// Number of replicas. Can be changed while the bucket is in use. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<i32>,

    /// Restrict the replicas to certain nodes. `{}` means any node. Default: any node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,

    /// Whether the store may lag behind the WAL, as for a Stream. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_async_flush: Option<bool>,

    /// When a write is acknowledged, as for a Stream. Default: always.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync_mode: Option<SyncMode>,

    /// Time between fsyncs, from `10ms` to `5m`. Required with `syncMode: interval` and not allowed otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync_interval: Option<String>,

    /// Limit on what a replica replays after a crash, as for a Stream: at least `1Mi`, or -1 for none. Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "units::size")]
    pub max_replay_bytes: Option<i64>,

    /// Make gets linearizable: on any replica, they see every write that was acknowledged before they began. Default:
    /// false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub linearizable_reads: Option<bool>,

    /// Revisions kept for each key, from 1 to 64. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 64))]
    pub history: Option<i64>,

    /// Maximum size of a value with its headers, in bytes or as a quantity such as `1Mi`; -1 or 0 is the server's
    /// limit. Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "units::size")]
    pub max_value_size: Option<i64>,

    /// Lifetime of the marker that tells watchers of an expired key: at least `1s`, or `0s` for no markers. Also
    /// enables per-key TTLs. Default: 0s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_marker_ttl: Option<String>,

    /// Publish each change again on another subject. `{}` means no republishing. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub republish: Option<Republish>,

    /// Keep a read-only copy of the bucket `name`. Fixed at creation. Removing the field promotes the copy to a
    /// writable bucket, which cannot be undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<Origin>,

    /// Buckets whose keys are copied into this one. With `subjectTransforms`, `name` is that of a stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources: Option<Vec<Origin>>,

    /// When this object is deleted, `Retain` keeps the bucket and `Delete` deletes it with its keys. Default: Retain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletion_policy: Option<DeletionPolicy>,

    /// `Enforce` creates the bucket and corrects drift. `CreateOnly` creates it, then only reports drift. `ObserveOnly`
    /// never writes. Default: Enforce.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update_policy: Option<UpdatePolicy>,

    /// Whether to adopt an existing bucket of the same name; `IfUnowned` does so unless another object owns it. Unset
    /// fields keep an adopted bucket's values. Default: IfUnowned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption_policy: Option<AdoptionPolicy>,

    /// NACK-compatible alias for `deletionPolicy: Retain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prevent_delete: Option<bool>,

    /// NACK-compatible alias for `updatePolicy: CreateOnly`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prevent_update: Option<bool>,
}

/// An object store bucket kept by a Headwater cluster.
#[derive(CustomResource, JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "headwater.dev",
    version = "v1alpha1",
    kind = "ObjectStore",
    plural = "objectstores",
    shortname = "hos",
    category = "headwater",
    namespaced,
    status = "StreamStatus",
    derive = "PartialEq",
    doc = "An object store bucket kept by a Headwater cluster.",
    selectable = ".spec.clusterRef.namespace",
    selectable = ".spec.clusterRef.name"
)]
#[serde(rename_all = "camelCase")]
pub struct ObjectStoreSpec {
    /// The StreamCluster that hosts this bucket. Immutable.
    #[serde(default)]
    pub cluster_ref: ClusterRef,

    /// Name, on the server, of the account that holds the bucket. Immutable. Default: `$G`, or the one
    /// that a StreamCluster in another namespace binds this namespace to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,

    /// Name of the bucket; its stream is `OBJ_<bucket>`. Immutable. Default: the object's own name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 248), regex(pattern = r"^[A-Za-z0-9_-]+$"))]
    pub bucket: Option<String>,

    /// Free text, kept with the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,

    /// Key-value pairs kept with the bucket. Keys starting with `headwater.` or `_nats.` are reserved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, String>>,

    /// Maximum age of an entry, such as `7d`: at least `100ms`, or `0s` for unlimited. Default: 0s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,

    /// Maximum size of the bucket, in bytes or as a quantity such as `10Gi`; -1 or 0 is unlimited. Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "units::size")]
    pub max_bytes: Option<i64>,

    /// `memory` is also stored in files, unless the nodes have `HEADWATER_MEMORY_STREAMS=memory`. Immutable.
    /// Default: file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,

    /// Number of replicas. Can be changed while the bucket is in use. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<i32>,

    /// Restrict the replicas to certain nodes. `{}` means any node. Default: any node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,

    /// Whether the store may lag behind the WAL, as for a Stream. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_async_flush: Option<bool>,

    /// When a write is acknowledged, as for a Stream. Default: always.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync_mode: Option<SyncMode>,

    /// Time between fsyncs, from `10ms` to `5m`. Required with `syncMode: interval` and not allowed otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync_interval: Option<String>,

    /// Limit on what a replica replays after a crash, as for a Stream: at least `1Mi`, or -1 for none. Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "units::size")]
    pub max_replay_bytes: Option<i64>,

    /// Make direct gets of an object's metadata linearizable: on any replica, they see every write that was
    /// acknowledged before they began. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub linearizable_reads: Option<bool>,

    /// When this object is deleted, `Retain` keeps the bucket and `Delete` deletes it with its objects. Default:
    /// Retain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletion_policy: Option<DeletionPolicy>,

    /// `Enforce` creates the bucket and corrects drift. `CreateOnly` creates it, then only reports drift. `ObserveOnly`
    /// never writes. Default: Enforce.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update_policy: Option<UpdatePolicy>,

    /// Whether to adopt an existing bucket of the same name; `IfUnowned` does so unless another object owns it. Unset
    /// fields keep an adopted bucket's values. Default: IfUnowned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption_policy: Option<AdoptionPolicy>,

    /// NACK-compatible alias for `deletionPolicy: Retain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prevent_delete: Option<bool>,

    /// NACK-compatible alias for `updatePolicy: CreateOnly`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prevent_update: Option<bool>,
}

/// A kind that is stored as a stream.
pub trait Bucket {
    /// The kind in lower case.
    const SINGULAR: &'static str;

    /// Name of the bucket in the SDKs.
    fn bucket_name(&self) -> &str;

    /// The equivalent Stream, with only what the manifest sets and what no bucket works without.
    fn to_stream(&self) -> Stream;

    /// Adds the settings with which the SDKs create a bucket. An adopted bucket keeps its own.
    fn with_defaults(spec: StreamSpec) -> StreamSpec;
}

/// A `StreamSpec` with the fields that both kinds have.
macro_rules! shared_fields {
    ($spec:expr) => {
        StreamSpec {
            cluster_ref: $spec.cluster_ref.clone(),
            account: $spec.account.clone(),
            description: $spec.description.clone(),
            metadata: $spec.metadata.clone(),
            max_age: $spec.ttl.clone(),
            duplicate_window: $spec.ttl.as_deref().map(default_duplicate_window),
            max_bytes: $spec.max_bytes,
            storage: $spec.storage,
            replicas: $spec.replicas,
            placement: $spec.placement.clone(),
            allow_rollup: Some(true),
            allow_async_flush: $spec.allow_async_flush,
            sync_mode: $spec.sync_mode,
            sync_interval: $spec.sync_interval.clone(),
            max_replay_bytes: $spec.max_replay_bytes,
            linearizable_reads: $spec.linearizable_reads,
            deletion_policy: $spec.deletion_policy,
            update_policy: $spec.update_policy,
            adoption_policy: $spec.adoption_policy,
            prevent_delete: $spec.prevent_delete,
            prevent_update: $spec.prevent_update,
            ..StreamSpec::default()
        }
    };
}

impl Bucket for KeyValue {
    const SINGULAR: &'static str = "keyvalue";

    fn bucket_name(&self) -> &str {
        self.spec.bucket.as_deref().or(self.metadata.name.as_deref()).unwrap_or_default()
    }

    fn to_stream(&self) -> Stream {
        let bucket = self.bucket_name();
        let spec = StreamSpec {
            name: Some(format!("KV_{bucket}")),
            subjects: self.spec.mirror.is_none().then(|| vec![format!("$KV.{bucket}.>")]),
            mirror: self.spec.mirror.as_ref().map(Origin::of_bucket),
            sources: self.spec.sources.as_ref().map(|all| all.iter().map(|each| each.feeding_bucket(bucket)).collect()),
            max_msgs_per_subject: self.spec.history,
            max_msg_size: self.spec.max_value_size,
            subject_delete_marker_ttl: self.spec.limit_marker_ttl.clone(),
            republish: self.spec.republish.clone(),
            ..shared_fields!(self.spec)
        };
        Stream { metadata: self.metadata.clone(), spec, status: self.status.clone() }
    }

    fn with_defaults(spec: StreamSpec) -> StreamSpec {
        StreamSpec {
            max_msgs_per_subject: spec.max_msgs_per_subject.or(Some(1)),
            discard: Some(Discard::New),
            allow_direct: Some(true),
            deny_delete: Some(true),
            duplicate_window: Some(default_duplicate_window(spec.max_age.as_deref().unwrap_or("0s"))),
            mirror_direct: spec.mirror.as_ref().map(|_| true),
            ..spec
        }
    }
}

impl Bucket for ObjectStore {
    const SINGULAR: &'static str = "objectstore";

    fn bucket_name(&self) -> &str {
        self.spec.bucket.as_deref().or(self.metadata.name.as_deref()).unwrap_or_default()
    }

    fn to_stream(&self) -> Stream {
        let bucket = self.bucket_name();
        let spec = StreamSpec {
            name: Some(format!("OBJ_{bucket}")),
            subjects: Some(vec![format!("$O.{bucket}.C.>"), format!("$O.{bucket}.M.>")]),
            ..shared_fields!(self.spec)
        };
        Stream { metadata: self.metadata.clone(), spec, status: self.status.clone() }
    }

    fn with_defaults(spec: StreamSpec) -> StreamSpec {
        StreamSpec { discard: Some(Discard::New), allow_direct: Some(true), ..spec }
    }
}
