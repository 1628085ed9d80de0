//! Conditions: their types and reasons as enums, so that every wait has a name that scripts can use.
//!
//! `Reconciling` and `Stalled` follow kstatus (abnormal when true). Each condition carries its own
//! `observedGeneration`, because `kubectl wait` compares that first.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One condition, in the shape of `metav1.Condition`.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// Condition type.
    #[schemars(length(min = 1, max = 316))]
    pub r#type: String,
    /// Whether the condition holds.
    pub status: ConditionStatus,
    /// The `metadata.generation` that the condition was computed from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub observed_generation: Option<i64>,
    /// When the status last changed.
    #[schemars(extend("format" = "date-time"))]
    pub last_transition_time: String,
    /// Machine-readable reason for the status.
    #[schemars(length(min = 1, max = 1024))]
    pub reason: String,
    /// Human-readable explanation, including what the operator is waiting for.
    #[schemars(length(max = 32768))]
    pub message: String,
}

impl Condition {
    /// A condition with `now` as its transition time, unless `previous` already has it with the same status.
    pub fn new(
        r#type: ConditionType,
        status: ConditionStatus,
        reason: &str,
        message: impl Into<String>,
        generation: i64,
        previous: &[Condition],
        now: &str,
    ) -> Self {
        let since = previous
            .iter()
            .find(|old| old.r#type == r#type.as_str() && old.status == status)
            .map_or(now, |old| old.last_transition_time.as_str());
        Self {
            r#type: r#type.as_str().to_owned(),
            status,
            observed_generation: Some(generation),
            last_transition_time: since.to_owned(),
            reason: reason.to_owned(),
            message: message.into(),
        }
    }
}

/// The condition of that type, if present.
pub fn find(conditions: &[Condition], r#type: ConditionType) -> Option<&Condition> {
    conditions.iter().find(|c| c.r#type == r#type.as_str())
}

/// Whether a condition holds.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConditionStatus {
    True,
    False,
    Unknown,
}

impl ConditionStatus {
    /// `True` or `False`.
    pub fn from_bool(value: bool) -> Self {
        if value { Self::True } else { Self::False }
    }

    /// The spelling in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::True => "True",
            Self::False => "False",
            Self::Unknown => "Unknown",
        }
    }
}

macro_rules! string_enum {
    ($(#[$meta:meta])* $name:ident { $($(#[$vmeta:meta])* $variant:ident),+ $(,)? }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum $name { $($(#[$vmeta])* $variant),+ }

        impl $name {
            /// Every value, in the order of declaration.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// The spelling in the API.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => stringify!($variant)),+ }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

string_enum! {
    /// Condition types.
    ConditionType {
        /// A leader exists, the configuration is applied, and publishes are acknowledged.
        Ready,
        /// A change is in progress, or a replica is missing. Abnormal when true.
        Reconciling,
        /// No progress is possible until an administrator acts. Abnormal when true.
        Stalled,
        /// The server's configuration equals the spec.
        ConfigSynced,
        /// Every replica has recovered since its node started.
        Recovered,
        /// Every pod matches the cluster's spec.
        RolloutComplete,
        /// Every voter's durability equals the spec.
        DurabilityInSync,
        /// Acknowledged messages are lost, or the stream had disappeared and was recreated. Present only when true.
        DataLost,
        /// No Kubernetes node or zone holds a majority of the replicas of a stream or of the catalog.
        ReplicasSpread,
    }
}

string_enum! {
    /// Types of the conditions that only warn. Each is present only when true.
    #[non_exhaustive]
    Warning {
        /// A node is near its memory limit, and what would need more memory is rejected.
        MemoryPressure,
        /// A stream's `maxBytes` exceeds the volume of one of its nodes, or a cluster's volumes cannot hold the WAL.
        VolumeTooSmall,
        /// The stream cannot copy from its mirror's origin or from one of its sources.
        CopyFailing,
        /// A subject has a comma, or a `*` or `>` inside a token, which match only themselves.
        LiteralSubject,
        /// The cluster has `allowedNamespaces`, but does not serve them or does not keep them apart.
        SharingIncomplete,
        /// A cluster's PVCs request more than `storage.size`, and Kubernetes cannot reduce them.
        StorageSizeIgnored,
        /// The PVC of a removed node remains, although `storage.whenScaled` is `Delete`.
        VolumeNotDeleted,
        /// The certificate for clients is not valid for an address that a node advertises.
        AddressNotInCertificate,
        /// A consumer's dead letters wait in its stream, because their target stream rejects them.
        DeadLettersHeld,
        /// A stream is weaker than its cluster's `streamPolicy` allows.
        BelowFloor,
    }
}

string_enum! {
    /// Reasons of a Stream's conditions.
    Reason {
        // Ready
        Available,
        NotReconciled,
        ClusterNotFound,
        ClusterUnreachable,
        NoLeader,
        NoQuorum,
        ConfigNotApplied,
        StreamMissing,
        // ConfigSynced
        InSync,
        Creating,
        Updating,
        Adopting,
        DriftIgnored,
        // Recovered
        AllRecovered,
        ReplicaRecovering,
        ReplicaMissing,
        ReplicaFailed,
        // Ready: the stream's volumes are full
        VolumeFull,
        // Ready, Recovered, Stalled, DataLost
        MessagesDamaged,
        // DataLost
        MessagesUnsynced,
        // DurabilityInSync
        Draining,
        Rolling,
        Proposing,
        // Reconciling
        Converged,
        Waiting,
        // Stalled
        NotStalled,
        InvalidSpec,
        AdoptionRefused,
        ImmutableField,
        Refused,
        NameTaken,
        // general
        Paused,
        Deleting,
        DeletionBlocked,
        StreamRecreated,
        Unknown,
    }
}

string_enum! {
    /// Reasons of a StreamCluster's conditions.
    ClusterReason {
        /// Every node answers and none is still recovering.
        Available,
        /// The operator has not reconciled it yet.
        NotReconciled,
        /// A majority of the nodes answers, but not all.
        NodesMissing,
        /// No majority answers.
        Unreachable,
        /// The nodes that answer belong to different clusters.
        MixedClusters,
        /// The admin token could not be read.
        TokenNotFound,
        /// The admin token was refused.
        TokenRefused,
        /// The spec cannot be used as it is.
        InvalidSpec,
        /// No change is in progress.
        Converged,
        /// Nothing is stalled.
        NotStalled,
        /// Pods are starting for the first time.
        Starting,
        /// A Secret that the spec names is missing, or lacks a key.
        SecretNotFound,
        /// A pod cannot be scheduled on any Kubernetes node.
        Unschedulable,
        /// An image cannot be pulled.
        ImagePullFailed,
        /// A pod's container cannot start, or keeps crashing.
        PodFailed,
        /// A volume cannot be provisioned, or is full.
        VolumeProblem,
        /// Kubernetes refuses an object that the spec leads to.
        Refused,
        /// Pods are restarted one at a time.
        Rolling,
        /// The next pod has to wait.
        RollBlocked,
        /// `rollout.paused`.
        Paused,
        /// Nodes join or leave.
        Scaling,
        /// The number of nodes cannot be what the spec says.
        ScaleBlocked,
        /// An operation has exceeded its deadline.
        DeadlineExceeded,
        /// Every pod matches the spec.
        Updated,
        /// Everything has recovered on every node.
        AllRecovered,
        /// A node has yet to recover.
        Recovering,
        /// No failure domain holds a majority.
        Spread,
        /// One Kubernetes node or machine holds a majority.
        MajorityOnOneHost,
        /// One zone holds a majority.
        MajorityInOneZone,
        /// Some node's failure domains or tags are not known.
        TopologyUnknown,
        /// A node rejects the content of a Secret, or would.
        SecretInvalid,
        /// A change failed on a canary pod, and pods are returning to the last good revision.
        RollingBack,
        /// A change failed on a canary pod, and every pod runs the last good revision.
        RolledBack,
        /// A pod was evicted, or waits for its cordoned Kubernetes node.
        Draining,
        /// A pod's Kubernetes node has stopped reporting.
        NodeLost,
    }
}

string_enum! {
    /// Reasons in the conditions of an `Account` or a `User`.
    #[non_exhaustive]
    AccessReason {
        /// Every reachable node has loaded it.
        Available,
        /// It is in the auth file, which some node has not loaded yet.
        Propagating,
        /// Its StreamCluster does not exist.
        ClusterNotFound,
        /// Its StreamCluster does not accept it.
        NotAllowed,
        /// Its account does not exist. Streams and buckets have this reason too.
        AccountNotFound,
        /// A grant names an object that is missing or unusable.
        GrantUnresolved,
        /// A node would reject it.
        InvalidSpec,
        /// Another object or the cluster's own auth file has its name.
        NameTaken,
        /// The auth file has no space for it.
        AuthFileFull,
        /// The auth file cannot be written.
        AuthFileUnavailable,
        /// Its Secret cannot be written.
        SecretUnavailable,
    }
}

string_enum! {
    /// Reasons in the conditions of a `Backup` or a `Restore`.
    #[non_exhaustive]
    RunReason {
        /// The last run succeeded.
        Succeeded,
        /// The schedule has not completed a run yet.
        Scheduled,
        /// The schedule starts no runs.
        Suspended,
        /// A Job is running.
        Running,
        /// A Job has no running pod: it is starting, cannot start, or waits to retry.
        Pending,
        /// The last run failed.
        Failed,
        /// The last successful backup is too old.
        Overdue,
        /// The StreamCluster does not exist.
        ClusterNotFound,
        /// The StreamCluster is not ready.
        ClusterNotReady,
        /// A Job or CronJob of another owner has the name.
        NameTaken,
        /// The operator or Kubernetes rejects the Job or CronJob that the spec leads to.
        Refused,
        /// A stream or bucket is not created while a Restore may bring it back.
        AwaitingRestore,
    }
}
