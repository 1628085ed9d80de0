//! The Kubernetes kinds of Headwater: [`StreamCluster`], [`Stream`], [`Consumer`], [`KeyValue`], [`ObjectStore`],
//! [`Account`], [`User`], [`Backup`] and [`Restore`].
//!
//! This crate holds the types, their validation rules (CEL, evaluated by the API server) and the
//! translation of a `Stream` into a JetStream stream configuration. It does no IO and links no
//! Kubernetes client, so the node and `headwater dev` read the same manifests as the operator.
//!
//! Defaults live in [`StreamSpec::defaults`], not in the CRD schema: a stored object then says what
//! its author wrote, and "unset" stays visible, which adoption of an existing stream depends on.

pub mod access;
pub mod account;
pub mod backup;
pub mod bucket;
pub mod cluster;
pub mod consumer;
pub mod crd;
pub mod jetstream;
pub mod status;
pub mod stream;
mod units;
pub mod user;
pub mod values;

pub use access::{AccessStatus, UserSettings};
pub use account::{Account, AccountSpec};
pub use backup::{Backup, BackupSpec, Restore, RestoreSpec};
pub use bucket::{Bucket, KeyValue, KeyValueSpec, ObjectStore, ObjectStoreSpec};
pub use cluster::{
    ClusterOperation, ClusterOperationType, ClusterStep, ExternalCluster, NodeStatus, PodStatus, Rollout,
    RolloutStrategy, SecretKeyRef, StreamCluster, StreamClusterSpec, StreamClusterStatus,
};
pub use conditions::{ClusterReason, Condition, ConditionStatus, ConditionType, Reason};
pub use consumer::{Consumer, ConsumerSpec, ConsumerStatus};
pub use duration::GoDuration;
pub use headwater_admin::{conditions, duration};
pub use status::{
    DurabilityStatus, FlushMode, FlushStatus, LastApplied, OperationStatus, OriginStatus, ReplicaPhase, ReplicaRole,
    ReplicaStatus, SnapshotStatus, StreamStatus,
};
pub use stream::{
    AdoptionPolicy, ClusterRef, DeletionPolicy, Discard, Origin, OriginTransform, Placement, Republish, Retention,
    Storage, Stream, StreamSpec, SubjectTransform, SyncMode, UpdatePolicy,
};
pub use user::{User, UserSpec};

/// API group of every kind here.
pub const GROUP: &str = "headwater.dev";
/// The only served version.
pub const VERSION: &str = "v1alpha1";
/// The cluster a `Stream` belongs to when it names none.
pub const DEFAULT_CLUSTER: &str = "headwater";
/// Finalizer of a `Stream` whose deletion policy is `Delete`; other streams carry none.
pub const STREAM_FINALIZER: &str = "headwater.dev/stream";
/// Annotation `headwater.dev/paused: "true"` stops every change, while status stays live.
pub const PAUSED_ANNOTATION: &str = "headwater.dev/paused";
/// Annotation of a `StreamCluster` that pauses its rolling restarts, like `spec.rollout.paused`. Its value says who
/// set it.
#[doc(hidden)]
pub const ROLL_PAUSED_BY_ANNOTATION: &str = "headwater.dev/roll-paused-by";
/// Annotation of a stream or bucket that clears `DataLost` after the stream was replaced or emptied. Its value is a
/// time, and covers the losses up to then.
#[doc(hidden)]
pub const ACKNOWLEDGE_LOSS_ANNOTATION: &str = "headwater.dev/acknowledge-loss";

/// Annotation of a stream, bucket or consumer that confirms an edit which removes messages. Its value names the edit.
#[doc(hidden)]
pub const CONFIRM_REMOVAL_ANNOTATION: &str = "headwater.dev/confirm-removal";
/// Annotation that removes the finalizer even if the cluster cannot be reached.
pub const FORCE_FINALIZE_ANNOTATION: &str = "headwater.dev/force-finalize";
