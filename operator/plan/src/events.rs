//! Decides which steps and status changes produce a Kubernetes event.

pub mod cluster_events;
pub mod object_events;
#[doc(hidden)]
pub mod recoveries;

/// The reason of an event. Docs and alerts refer to these names, so they must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    StreamCreated,
    ConfigApplied,
    DriftCorrected,
    Adopted,
    AdoptionRefused,
    FlushDraining,
    FlushDrained,
    DurabilityStep,
    LeaderTransferred,
    RollBlocked,
    Stalled,
    DataLost,
    Recovered,
    StreamDeleted,
    ConsumerCreated,
    ConsumerRecreated,
    ConsumerDeleted,
    DataRetained,
    FinalizerForced,
    ClusterGone,
    ClusterNotFound,
    NodeUnreachable,
    NodeReachable,
    RollGranted,
    PodEvicted,
    /// `PodEvicted` as a warning: the cluster does not serve meanwhile.
    OnlyPodEvicted,
    PodReplaced,
    PodRecovered,
    VolumeReplaced,
    ReplaceBlocked,
    RollCompleted,
    CanaryFailed,
    ScaledOut,
    NodeLeaving,
    NodeRemoved,
    VolumeDeleted,
    ReplicaRecovering,
    ReplicaFailed,
    LeftToAnother,
    RunSucceeded,
    RunFailed,
    PromiseWeakened,
    /// `DriftCorrected` as a warning: a client had weakened the stream.
    WeakeningCorrected,
    MessagesRemoved,
}

impl Reason {
    /// The `reason` field of the event.
    pub fn text(self) -> &'static str {
        match self {
            Self::StreamCreated => "StreamCreated",
            Self::ConfigApplied => "ConfigApplied",
            Self::DriftCorrected | Self::WeakeningCorrected => "DriftCorrected",
            Self::PromiseWeakened => "PromiseWeakened",
            Self::MessagesRemoved => "MessagesRemoved",
            Self::Adopted => "Adopted",
            Self::AdoptionRefused => "AdoptionRefused",
            Self::FlushDraining => "FlushDraining",
            Self::FlushDrained => "FlushDrained",
            Self::DurabilityStep => "DurabilityStep",
            Self::LeaderTransferred => "LeaderTransferred",
            Self::RollBlocked => "RollBlocked",
            Self::Stalled => "Stalled",
            Self::DataLost => "DataLost",
            Self::Recovered => "Recovered",
            Self::StreamDeleted => "StreamDeleted",
            Self::ConsumerCreated => "ConsumerCreated",
            Self::ConsumerRecreated => "ConsumerRecreated",
            Self::ConsumerDeleted => "ConsumerDeleted",
            Self::DataRetained => "DataRetained",
            Self::FinalizerForced => "FinalizerForced",
            Self::ClusterGone => "ClusterGone",
            Self::ClusterNotFound => "ClusterNotFound",
            Self::NodeUnreachable => "NodeUnreachable",
            Self::NodeReachable => "NodeReachable",
            Self::RollGranted => "RollGranted",
            Self::PodEvicted | Self::OnlyPodEvicted => "PodEvicted",
            Self::PodReplaced => "PodReplaced",
            Self::VolumeReplaced => "VolumeReplaced",
            Self::ReplaceBlocked => "ReplaceBlocked",
            Self::PodRecovered => "PodRecovered",
            Self::CanaryFailed => "CanaryFailed",
            Self::RollCompleted => "RollCompleted",
            Self::ScaledOut => "ScaledOut",
            Self::NodeLeaving => "NodeLeaving",
            Self::NodeRemoved => "NodeRemoved",
            Self::VolumeDeleted => "VolumeDeleted",
            Self::ReplicaRecovering => "ReplicaRecovering",
            Self::ReplicaFailed => "ReplicaFailed",
            Self::LeftToAnother => "LeftToAnother",
            Self::RunSucceeded => "RunSucceeded",
            Self::RunFailed => "RunFailed",
        }
    }

    /// Whether the note describes a lasting state, whose indexes and ages change from one event to the next.
    pub fn describes_a_wait(self) -> bool {
        matches!(self, Self::RollBlocked | Self::Stalled | Self::NodeUnreachable | Self::ReplicaRecovering)
    }

    /// Whether the event's type is `Warning`.
    pub fn is_warning(self) -> bool {
        match self {
            Self::AdoptionRefused
            | Self::RollBlocked
            | Self::Stalled
            | Self::DataLost
            | Self::ConsumerRecreated
            | Self::FinalizerForced
            | Self::ClusterGone
            | Self::ClusterNotFound
            | Self::NodeUnreachable
            | Self::OnlyPodEvicted
            | Self::VolumeReplaced
            | Self::ReplaceBlocked
            | Self::CanaryFailed
            | Self::RunFailed
            | Self::PromiseWeakened
            | Self::WeakeningCorrected
            | Self::MessagesRemoved
            | Self::ReplicaFailed => true,
            Self::StreamCreated
            | Self::ConfigApplied
            | Self::DriftCorrected
            | Self::Adopted
            | Self::FlushDraining
            | Self::FlushDrained
            | Self::DurabilityStep
            | Self::LeaderTransferred
            | Self::Recovered
            | Self::StreamDeleted
            | Self::ConsumerCreated
            | Self::ConsumerDeleted
            | Self::DataRetained
            | Self::NodeReachable
            | Self::RollGranted
            | Self::PodEvicted
            | Self::PodReplaced
            | Self::PodRecovered
            | Self::RollCompleted
            | Self::ScaledOut
            | Self::NodeLeaving
            | Self::NodeRemoved
            | Self::VolumeDeleted
            | Self::ReplicaRecovering
            | Self::RunSucceeded
            | Self::LeftToAnother => false,
        }
    }
}
