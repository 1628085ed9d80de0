//! The roll planner's result: the next step, the operation to record before it, and the reasons for waiting.

use std::fmt;

use headwater_crds::ReplicaPhase;
use headwater_protocol::count::counted;

use super::operation::Operation;

/// What to do now.
#[derive(Clone, Debug, PartialEq)]
pub struct Decision {
    /// The step.
    pub step: RollStep,
    /// What `status.operation` must hold before the step is taken. A change is written with the resource version that
    /// was read. If that write fails, the step is not taken.
    pub operation: Option<Operation>,
    /// Whether this stage has passed its deadline. No check is skipped because of it; an administrator should
    /// investigate.
    pub overdue: bool,
    /// The pods that still need a restart, in the currently planned order.
    pub order: Vec<String>,
    /// The streams that are unavailable while the step's pod is down, because they have too few replicas.
    pub interrupts: Vec<String>,
}

/// The most streams that one message names. An event's note holds 1 kB.
const NAMED_MAX: usize = 5;

impl Decision {
    /// The first few names in `interrupts`, as text; `None` if it is empty.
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

/// One step of a roll. Every step is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum RollStep {
    /// Only record the chosen pod in `status.operation`. The next reconcile decides whether it may be restarted.
    #[display("choose {pod}")]
    Grant {
        /// The pod.
        pod: String,
    },
    /// Send `POST /v1/maintenance` to the pod's node. It transfers leadership of every group, including the catalog's
    /// Raft group, and leads none for `ttl_ms`.
    #[display("transfer leadership away from {pod}")]
    TransferLeaders {
        /// The pod.
        pod: String,
        /// How long the node stays in maintenance mode (ms).
        ttl_ms: u64,
    },
    /// Evict the pod through the eviction API, which honors the PodDisruptionBudget, unless the pod has been replaced
    /// since it was observed.
    #[display("restart {pod}")]
    Evict {
        /// The pod.
        pod: String,
        /// Its UID.
        uid: String,
        /// The resource version that the decision was based on.
        resource_version: String,
    },
    /// Delete a pod that serves nothing, with its UID and resource version as preconditions. An eviction could be
    /// refused precisely because the pod is unhealthy.
    #[display("replace {pod}, which is not serving: {why}")]
    DeleteBroken {
        /// The pod.
        pod: String,
        /// Its UID.
        uid: String,
        /// The resource version that the decision was based on.
        resource_version: String,
        /// Why it serves nothing.
        why: String,
    },
    /// Do nothing, and poll again soon.
    #[display("wait: {}", why.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Wait {
        /// The reasons for waiting; never empty.
        why: Vec<RollWait>,
    },
    /// Every pod has the newest template.
    #[display("every pod has the newest template")]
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

/// Why no pod is restarted now. `stream` is empty for the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RollWait {
    /// The StatefulSet's controller has yet to see the newest template.
    Revision,
    /// `spec.rollout.paused`, or the annotation that `kubectl headwater roll --pause` sets.
    Paused,
    /// With `rollout.strategy: Manual`, an administrator must transfer leadership.
    Manual {
        /// The pod that is restarted after that.
        pod: String,
        /// The number of groups that it leads.
        leads: usize,
    },
    /// Something else must finish first, such as scaling or a canary.
    Busy {
        /// What must finish.
        why: String,
    },
    /// The number of pods differs from the StatefulSet's `replicas`.
    PodCount {
        /// The number of pods that exist.
        have: usize,
        /// The number that the StatefulSet asks for.
        want: usize,
    },
    /// A pod was deleted and has not been recreated yet.
    Gone {
        /// The pod.
        pod: String,
    },
    /// A pod is being deleted.
    Terminating {
        /// The pod.
        pod: String,
    },
    /// A pod with the newest template cannot run. Either the template or its environment is at fault.
    Broken {
        /// The pod.
        pod: String,
        /// Why.
        why: String,
    },
    /// A pod is not ready.
    Unready {
        /// The pod.
        pod: String,
        /// Why.
        why: String,
    },
    /// A node has no recent, usable report. An unknown state counts as unsafe.
    Silent {
        /// Its pod.
        pod: String,
        /// Why there is no report.
        why: String,
    },
    /// The node's report still has the boot ID from before the restart, so it comes from the old process.
    SameBoot {
        /// The pod.
        pod: String,
    },
    /// A node's replicas have not recovered since it started.
    Recovery {
        /// Its pod.
        pod: String,
        /// The stream of the first unrecovered replica.
        stream: String,
        /// That replica's recovery phase.
        phase: ReplicaPhase,
        /// The node's explanation of that phase.
        why: Option<String>,
        /// How many more replicas are unrecovered.
        more: usize,
    },
    /// No replica reports itself as the group's current leader.
    Leader {
        /// Its stream.
        stream: String,
    },
    /// A voter of a group is unavailable.
    Voter {
        /// The stream.
        stream: String,
        /// Its node.
        node: String,
        /// Why it is unavailable.
        why: String,
    },
    /// A group is in the middle of a membership change.
    Members {
        /// The stream.
        stream: String,
        /// The nodes that are catching up as learners.
        learners: Vec<String>,
    },
    /// A replica is switching to another durability.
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

/// How messages name a group: by its stream, or as "the catalog".
pub(super) fn named(stream: &str) -> &str {
    if stream.is_empty() { "the catalog" } else { stream }
}

impl fmt::Display for RollWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revision => f.write_str("the StatefulSet's controller has not seen the newest template yet"),
            Self::Paused => f.write_str("the roll is paused; status.rollout.pausedBy says by whom"),
            Self::Manual { pod, leads } => write!(
                f,
                "{pod} leads {}, and rollout.strategy Manual requires you to transfer leadership: kubectl headwater transfer-leader --from {pod}",
                counted(leads, "group")
            ),
            Self::Busy { why } => f.write_str(why),
            Self::PodCount { have, want } => write!(f, "there are {have} of {want} pods"),
            Self::Gone { pod } => write!(f, "{pod} was deleted, and the StatefulSet has not recreated it yet"),
            Self::Terminating { pod } => write!(f, "{pod} is being deleted"),
            Self::Broken { pod, why } => {
                write!(f, "{pod} cannot start with the newest template: {why}; correct the template")
            }
            Self::Unready { pod, why } => write!(f, "{pod} is not ready: {why}"),
            Self::Silent { pod, why } => write!(f, "{pod} does not answer: {why}"),
            Self::SameBoot { pod } => write!(f, "{pod} has not answered since its restart"),
            Self::Recovery { pod, stream, phase, why, more } => {
                write!(f, "{pod} is recovering: {} is {}", named(stream), phase.as_str())?;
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
                write!(
                    f,
                    "the membership of {} is changing: waiting for {} to catch up",
                    named(stream),
                    learners.join(", ")
                )
            }
            Self::Durability { stream, node } => {
                write!(f, "the durability of {} is changing at {node}", named(stream))
            }
            Self::Risk { pod, stream, why } => {
                write!(f, "without {pod}, {} would be unavailable: {why}", named(stream))
            }
        }
    }
}
