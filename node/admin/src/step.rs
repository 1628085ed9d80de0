//! The planner's output: the next step, and what it waits for.

use std::fmt;

use crate::config::FieldChange;
use serde_json::Value;

use crate::wire::{Durability, Owner};
use crate::{Reason, ReplicaPhase};

/// At most one step, and everything that the planner waits for. With neither, the stream is in sync.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// The next step.
    pub step: Option<Step>,
    /// What must happen before a further step. It is not empty if there is no step and the stream is not in sync.
    pub waiting: Vec<WaitingOn>,
}

impl Plan {
    /// A plan with a step and no waits.
    pub fn step(step: Step) -> Self {
        Self { step: Some(step), waiting: Vec::new() }
    }

    /// A plan that only waits.
    pub fn wait(waiting: Vec<WaitingOn>) -> Self {
        Self { step: None, waiting }
    }

    /// Whether the stream is in sync.
    pub fn is_done(&self) -> bool {
        self.step.is_none() && self.waiting.is_empty()
    }

    /// The wait that an administrator must resolve, if there is one.
    pub fn stalled(&self) -> Option<&WaitingOn> {
        self.waiting.iter().find(|w| w.needs_a_person())
    }
}

/// One idempotent step. All but the last three leave every replica as available as it was.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Create the stream.
    CreateStream {
        /// Its whole configuration.
        config: Value,
    },
    /// Change the configuration of a stream that the object owns.
    UpdateStream {
        /// The whole new configuration.
        config: Value,
        /// What changes.
        changes: Vec<FieldChange>,
        /// Generation of the entry this was planned from.
        generation: u64,
    },
    /// Adopt an existing stream.
    Adopt {
        /// The whole configuration from then on.
        config: Value,
        /// What changes.
        changes: Vec<FieldChange>,
        /// Generation of the entry this was planned from.
        generation: u64,
        /// Its previous owner.
        previous: Option<Owner>,
    },
    /// Put a new durability, and with it a barrier, into the group's log.
    ProposeDurability {
        /// Its generation: the one after the group's.
        generation: u64,
        /// The new setting.
        durability: Durability,
    },
    /// Let one replica switch to the durability of that generation.
    GrantDurability {
        /// The replica.
        node: String,
        /// The generation.
        generation: u64,
    },
    /// Transfer leadership, so that the leader can switch last.
    TransferLeadership {
        /// Node that leads.
        from: String,
        /// Node that is to lead.
        to: String,
    },
    /// Delete the stream and its messages.
    DeleteStream {
        /// Generation of the entry the decision was made from.
        generation: u64,
    },
}

impl Step {
    /// Whether it belongs to a durability change, which a pause on the nodes holds.
    #[doc(hidden)]
    pub fn changes_durability(&self) -> bool {
        matches!(self, Self::ProposeDurability { .. } | Self::GrantDurability { .. } | Self::TransferLeadership { .. })
    }

    /// Name of the step, for status, events and metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::CreateStream { .. } => "CreateStream",
            Self::UpdateStream { .. } => "UpdateStream",
            Self::Adopt { .. } => "Adopt",
            Self::ProposeDurability { .. } => "ProposeDurability",
            Self::GrantDurability { .. } => "GrantDurability",
            Self::TransferLeadership { .. } => "TransferLeadership",
            Self::DeleteStream { .. } => "DeleteStream",
        }
    }

    /// Whether the step affects a replica that serves. Only one such step may be in progress.
    pub fn is_disruptive(&self) -> bool {
        match self {
            Self::GrantDurability { .. } | Self::TransferLeadership { .. } | Self::DeleteStream { .. } => true,
            Self::CreateStream { .. }
            | Self::UpdateStream { .. }
            | Self::Adopt { .. }
            | Self::ProposeDurability { .. } => false,
        }
    }

    /// The node it concerns.
    pub fn node(&self) -> Option<&str> {
        match self {
            Self::GrantDurability { node, .. } => Some(node),
            Self::TransferLeadership { from, .. } => Some(from),
            Self::CreateStream { .. }
            | Self::UpdateStream { .. }
            | Self::Adopt { .. }
            | Self::ProposeDurability { .. }
            | Self::DeleteStream { .. } => None,
        }
    }

    /// The generation that it was planned from, or that it proposes or grants.
    pub fn generation(&self) -> Option<u64> {
        match self {
            Self::UpdateStream { generation, .. }
            | Self::Adopt { generation, .. }
            | Self::ProposeDurability { generation, .. }
            | Self::GrantDurability { generation, .. }
            | Self::DeleteStream { generation } => Some(*generation),
            Self::CreateStream { .. } | Self::TransferLeadership { .. } => None,
        }
    }
}

/// Why the planner takes no further step now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitingOn {
    /// Changes are paused.
    Paused,
    /// No node could say whether the stream exists.
    StreamUnknown {
        /// Why.
        why: String,
    },
    /// The stream does not exist, and the policy forbids creating it.
    StreamMissing,
    /// Fewer nodes than replicas.
    TooFewNodes {
        /// Nodes known.
        have: usize,
        /// Replicas wanted.
        need: usize,
    },
    /// The stream has another owner, or already exists and may not be adopted.
    AdoptionRefused {
        /// Its owner.
        owner: Option<Owner>,
    },
    /// The stream differs in a field that cannot be changed.
    ImmutableField {
        /// The field, as JetStream spells it.
        field: String,
        /// The server's value.
        server: String,
        /// The wanted value.
        wanted: String,
    },
    /// The stream differs, and the policy forbids correcting it.
    DriftIgnored {
        /// The fields.
        fields: Vec<String>,
    },
    /// No replica reports that it leads the group.
    Leader {
        /// What the replicas report instead.
        why: String,
    },
    /// A voter did not answer.
    Voter {
        /// Its node.
        node: String,
        /// Why nothing is known.
        why: String,
    },
    /// Replicas are being added or removed.
    Membership {
        /// Current voters.
        voters: usize,
        /// Replicas wanted.
        replicas: usize,
        /// Learners, which are still catching up.
        learners: usize,
    },
    /// A replica has not recovered.
    Recovery {
        /// Its node.
        node: String,
        /// Its recovery phase.
        phase: ReplicaPhase,
        /// Why.
        why: Option<String>,
    },
    /// A replica has its grant, and is persisting the entries before the change.
    Drain {
        /// Its node.
        node: String,
        /// Its persisted index.
        persisted: Option<u64>,
        /// The index that it must persist.
        barrier: Option<u64>,
    },
    /// The Raft log says that a replica has switched, but the replica does not report it yet.
    Settling {
        /// Its node.
        node: String,
    },
    /// No follower is ready to lead.
    TransferTarget {
        /// The node that leads.
        leader: String,
    },
    /// A pod is being restarted, and only one replica may be disrupted at a time.
    PodRestart {
        /// The pod.
        pod: String,
    },
    /// A change to the number of replicas waits for the durability change in progress.
    ReplicasChange,
    /// The server refused a step, and will until something changes.
    Refused {
        /// What was refused, and why.
        why: String,
    },
}

impl WaitingOn {
    /// Whether only an administrator can end the wait.
    pub fn needs_a_person(&self) -> bool {
        match self {
            Self::StreamMissing | Self::AdoptionRefused { .. } | Self::ImmutableField { .. } | Self::Refused { .. } => {
                true
            }
            Self::Paused
            | Self::StreamUnknown { .. }
            | Self::TooFewNodes { .. }
            | Self::DriftIgnored { .. }
            | Self::Leader { .. }
            | Self::Voter { .. }
            | Self::Membership { .. }
            | Self::Recovery { .. }
            | Self::Drain { .. }
            | Self::Settling { .. }
            | Self::TransferTarget { .. }
            | Self::PodRestart { .. }
            | Self::ReplicasChange => false,
        }
    }

    /// The reason for conditions and metrics.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Paused => Reason::Paused,
            Self::StreamUnknown { .. } => Reason::ClusterUnreachable,
            Self::StreamMissing => Reason::StreamMissing,
            Self::TooFewNodes { .. } | Self::Voter { .. } | Self::Membership { .. } => Reason::ReplicaMissing,
            Self::AdoptionRefused { .. } => Reason::AdoptionRefused,
            Self::ImmutableField { .. } => Reason::ImmutableField,
            Self::DriftIgnored { .. } => Reason::DriftIgnored,
            Self::Leader { .. } | Self::TransferTarget { .. } => Reason::NoLeader,
            Self::Recovery { .. } => Reason::ReplicaRecovering,
            Self::Drain { .. } => Reason::Draining,
            Self::Settling { .. } | Self::PodRestart { .. } | Self::ReplicasChange => Reason::Rolling,
            Self::Refused { .. } => Reason::Refused,
        }
    }
}

impl fmt::Display for WaitingOn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Paused => f.write_str("changes are paused by the annotation headwater.dev/paused"),
            Self::StreamUnknown { why } => write!(f, "no node could say whether the stream exists: {why}"),
            Self::StreamMissing => {
                f.write_str("the stream does not exist, and updatePolicy: ObserveOnly forbids creating it")
            }
            Self::TooFewNodes { have, need } => {
                write!(f, "{need} replicas need {need} nodes, and the cluster has {have}")
            }
            Self::AdoptionRefused { owner: Some(owner) } if owner.is_hidden() => write!(
                f,
                "the stream belongs to {owner}; use another name, or ask the StreamCluster's administrator to delete that object"
            ),
            Self::AdoptionRefused { owner: Some(owner) } => write!(
                f,
                "the stream belongs to {owner}; delete that object, use another name, or set adoptionPolicy: Always"
            ),
            Self::AdoptionRefused { owner: None } => {
                f.write_str("the stream already exists; set adoptionPolicy: IfUnowned to adopt it, or use another name")
            }
            Self::ImmutableField { field, server, wanted } => write!(
                f,
                "{field} is {server} and cannot become {wanted}; correct the manifest, or delete the stream to recreate it"
            ),
            Self::DriftIgnored { fields } => {
                write!(f, "not corrected, by updatePolicy: {}", fields.join(", "))
            }
            Self::Leader { why } => write!(f, "no leader: {why}"),
            Self::Voter { node, why } => write!(f, "voter {node} does not answer: {why}"),
            Self::Membership { voters, replicas, learners } => {
                write!(
                    f,
                    "the number of replicas is changing: {voters} voting, {learners} catching up, {replicas} wanted"
                )
            }
            Self::Recovery { node, phase, why } => {
                write!(f, "{node} is {}", phase.as_str())?;
                match why {
                    Some(why) => write!(f, ": {why}"),
                    None => Ok(()),
                }
            }
            Self::Drain { node, persisted, barrier } => {
                write!(f, "{node} is flushing earlier messages: persisted ")?;
                index(f, *persisted)?;
                f.write_str(", barrier ")?;
                index(f, *barrier)
            }
            Self::Settling { node } => write!(f, "{node} has yet to report the new durability"),
            Self::TransferTarget { leader } => {
                write!(f, "no follower is fit to take leadership over from {leader}")
            }
            Self::PodRestart { pod } => write!(f, "{pod} is being restarted; this continues once it has recovered"),
            Self::ReplicasChange => f.write_str(
                "the number of replicas changes once every voter answers and the durability change is complete",
            ),
            Self::Refused { why } => write!(f, "the server refused: {why}"),
        }
    }
}

fn index(f: &mut fmt::Formatter<'_>, index: Option<u64>) -> fmt::Result {
    match index {
        Some(index) => write!(f, "{index}"),
        None => f.write_str("unknown"),
    }
}
