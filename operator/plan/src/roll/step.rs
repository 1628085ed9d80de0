//! The planner's answer: a step, what must be written down before it, and what is awaited.

use std::fmt;

use headwater_crds::ReplicaPhase;
use headwater_protocol::count::counted;

use super::operation::Operation;

/// What to do now.
#[derive(Clone, Debug, PartialEq)]
pub struct Decision {
    /// The step.
    pub step: RollStep,
    /// What `status.operation` must hold before the step is taken. Where it differs from what is there, it is written with
    /// the resource version that was read; if that fails, nothing is done.
    pub operation: Option<Operation>,
    /// Whether this stage lasts longer than it may. Nothing is skipped for that: a person should look.
    pub overdue: bool,
    /// Pods that are still to be restarted, in the order that follows from what is known now.
    pub order: Vec<String>,
    /// Streams that do not serve while the pod of the step is away, because they have too few replicas.
    pub interrupts: Vec<String>,
}

/// Most streams that are named in a sentence; events hold 1 kB.
const NAMED_MAX: usize = 5;

impl Decision {
    /// What does not serve while the pod is away, in words, if anything: the first few streams by name.
    pub fn interrupted(&self) -> Option<String> {
        let (named, more) = self.interrupts.split_at(self.interrupts.len().min(NAMED_MAX));
        let named = named.join(", ");
        match (self.interrupts.len(), more.len()) {
            (0, _) => None,
            (_, 0) => Some(named),
            (_, more) => Some(format!("{named} and {more} more")),
        }
    }
}

/// One step; each may be taken again without harm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RollStep {
    /// Nothing but writing the operation down: the pod is chosen, and the next look decides whether it may go.
    Grant {
        /// The pod.
        pod: String,
    },
    /// `POST /v1/maintenance` at the pod's node: it hands over every group that it leads, the catalogue's too, and leads
    /// none for that long.
    TransferLeaders {
        /// The pod.
        pod: String,
        /// How long (ms).
        ttl_ms: u64,
    },
    /// Evict the pod, with both preconditions.
    Evict {
        /// The pod.
        pod: String,
        /// Its identity.
        uid: String,
        /// Version of the object the decision was made from.
        resource_version: String,
    },
    /// Delete a pod that does nothing, with both preconditions. An eviction could be refused for the very reason that
    /// the pod does not work.
    DeleteBroken {
        /// The pod.
        pod: String,
        /// Its identity.
        uid: String,
        /// Version of the object the decision was made from.
        resource_version: String,
        /// Why it does nothing.
        why: String,
    },
    /// Nothing; look again soon.
    Wait {
        /// What is awaited; never empty.
        why: Vec<RollWait>,
    },
    /// Every pod has the newest template.
    Done,
}

impl RollStep {
    /// Name of the step, for metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Grant { .. } => "Grant",
            Self::TransferLeaders { .. } => "TransferLeaders",
            Self::Evict { .. } => "Evict",
            Self::DeleteBroken { .. } => "DeleteBroken",
            Self::Wait { .. } => "Wait",
            Self::Done => "Done",
        }
    }

    /// The pod it touches.
    pub fn pod(&self) -> Option<&str> {
        match self {
            Self::Grant { pod }
            | Self::TransferLeaders { pod, .. }
            | Self::Evict { pod, .. }
            | Self::DeleteBroken { pod, .. } => Some(pod),
            Self::Wait { .. } | Self::Done => None,
        }
    }
}

impl fmt::Display for RollStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Grant { pod } => write!(f, "choose {pod}"),
            Self::TransferLeaders { pod, .. } => write!(f, "transfer leadership away from {pod}"),
            Self::Evict { pod, .. } => write!(f, "restart {pod}"),
            Self::DeleteBroken { pod, why, .. } => write!(f, "replace {pod}, which does nothing: {why}"),
            Self::Wait { why } => {
                let why: Vec<String> = why.iter().map(ToString::to_string).collect();
                write!(f, "wait: {}", why.join("; "))
            }
            Self::Done => f.write_str("every pod has the newest template"),
        }
    }
}

/// Why no pod is restarted now. `stream` is empty for the catalogue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RollWait {
    /// The StatefulSet's controller has yet to see the newest template.
    Revision,
    /// `spec.rollout.paused`.
    Paused,
    /// The strategy leaves it to a person to hand leadership over.
    Manual {
        /// The pod that may go then.
        pod: String,
        /// Groups that it leads.
        leads: usize,
    },
    /// Something else has the cluster.
    Busy {
        /// What.
        why: String,
    },
    /// There are fewer or more pods than there are to be.
    PodCount {
        /// Pods there are.
        have: usize,
        /// Pods there are to be.
        want: usize,
    },
    /// A pod went, and there is none in its place yet.
    Gone {
        /// The pod.
        pod: String,
    },
    /// A pod is being deleted.
    Terminating {
        /// The pod.
        pod: String,
    },
    /// Nothing runs in a pod that has the newest template: the template is at fault, or its surroundings.
    Broken {
        /// The pod.
        pod: String,
        /// Why.
        why: String,
    },
    /// A pod does not serve.
    Unready {
        /// The pod.
        pod: String,
        /// Why.
        why: String,
    },
    /// A node does not answer, and what is not known is not safe.
    Silent {
        /// Its pod.
        pod: String,
        /// Why nothing is known.
        why: String,
    },
    /// The answers are those of the node's start before the restart.
    SameBoot {
        /// The pod.
        pod: String,
    },
    /// A node's replicas have not recovered since it started.
    Recovery {
        /// Its pod.
        pod: String,
        /// Stream of the first of them.
        stream: String,
        /// How far that one has come.
        phase: ReplicaPhase,
        /// Why.
        why: Option<String>,
        /// How many more there are.
        more: usize,
    },
    /// A group has no leader that was seen to lead.
    Leader {
        /// Its stream.
        stream: String,
    },
    /// A voter of a group is not where it should be.
    Voter {
        /// The stream.
        stream: String,
        /// Its node.
        node: String,
        /// Why it does not count.
        why: String,
    },
    /// A group gets other members.
    Members {
        /// The stream.
        stream: String,
        /// Nodes that learn.
        learners: Vec<String>,
    },
    /// A replica is on its way to another durability.
    Durability {
        /// The stream.
        stream: String,
        /// Its node.
        node: String,
    },
    /// The node says that its restart would cost a group its quorum.
    Risk {
        /// The pod.
        pod: String,
        /// The stream.
        stream: String,
        /// The node's reason.
        why: String,
    },
}

/// A stream in a sentence.
pub(super) fn named(stream: &str) -> &str {
    if stream.is_empty() { "the catalog" } else { stream }
}

impl fmt::Display for RollWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revision => f.write_str("the StatefulSet's controller has yet to see the newest template"),
            Self::Paused => f.write_str("the roll is paused by spec.rollout.paused"),
            Self::Manual { pod, leads } => write!(
                f,
                "{pod} leads {}, and rollout.strategy Manual leaves it to you to transfer leadership: kubectl headwater transfer-leader --from {pod}",
                counted(leads, "group")
            ),
            Self::Busy { why } => f.write_str(why),
            Self::PodCount { have, want } => write!(f, "there are {have} of {want} pods"),
            Self::Gone { pod } => write!(f, "{pod} is gone, and the StatefulSet has yet to recreate it"),
            Self::Terminating { pod } => write!(f, "{pod} is being deleted"),
            Self::Broken { pod, why } => {
                write!(f, "nothing runs in {pod}, which has the newest template: {why}; correct the template")
            }
            Self::Unready { pod, why } => write!(f, "{pod} does not serve: {why}"),
            Self::Silent { pod, why } => write!(f, "{pod} does not answer: {why}"),
            Self::SameBoot { pod } => write!(f, "{pod} has yet to answer since its restart"),
            Self::Recovery { pod, stream, phase, why, more } => {
                write!(f, "{pod} recovers: {} is {}", named(stream), phase.as_str())?;
                if let Some(why) = why {
                    write!(f, " ({why})")?;
                }
                if *more > 0 {
                    write!(f, ", and {more} more")?;
                }
                Ok(())
            }
            Self::Leader { stream } => write!(f, "{} has no leader", named(stream)),
            Self::Voter { stream, node, why } => write!(f, "voter {node} of {} is unavailable: {why}", named(stream)),
            Self::Members { stream, learners } => {
                write!(f, "{} gets other replicas: {} learns", named(stream), learners.join(", "))
            }
            Self::Durability { stream, node } => {
                write!(f, "the durability of {} is changing at {node}", named(stream))
            }
            Self::Risk { pod, stream, why } => {
                write!(f, "without {pod}, {} would not serve: {why}", named(stream))
            }
        }
    }
}
