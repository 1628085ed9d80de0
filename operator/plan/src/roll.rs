//! Plans a rolling restart (a "roll") of a StreamCluster: which pod may be restarted next, or what to wait for.
//!
//! A StatefulSet's own rolling update continues as soon as a pod is Ready. A node can be Ready while its replicas are
//! still catching up, so restarting the next pod then could cost a Raft group its quorum. The StatefulSet therefore
//! uses `OnDelete`, and this planner chooses each pod.
//!
//! ```text
//! StatefulSet, pods, answers ──▶ ClusterView ─┐
//!                                             ├─ decide ─▶ Decision { step, operation, … } ─ lint ─▶ execute
//! status.operation ─────────────▶ Operation ──┘
//! ```
//!
//! Broken pods are replaced first, then those with a failed replica. The others follow in order of how many groups they
//! lead, fewest first. A working pod is evicted only after it has transferred leadership of every group that has
//! another voter, and never while another member of any group is down, recovering or in an unknown state (I-12). A
//! stream with one or two replicas is still unavailable during the restart, which no wait avoids.
//!
//! Every reconcile decides from scratch. [`Operation`] records only what cannot be observed once a pod is gone, and
//! when the current stage began. The operator writes it to the status before it acts, and that write fails if the
//! object has changed since it was read. So an operator that restarts, or a second one, continues with the same pod.
//!
//! [`Trial`] wraps this planner, to try a new template on one pod at a time and to roll it back. The `steer`
//! module combines the two, as the operator runs them.

mod budget;
mod canary;
mod candidate;
pub mod container;
mod decide;
#[doc(hidden)]
pub mod deferral;
mod fitness;
mod lint;
mod operation;
mod pod;
pub mod revisions;
mod schedule;
#[doc(hidden)]
pub mod steer;
mod step;
mod trial;
mod view;

pub use budget::{Budget, budget};
pub use canary::PROVISIONING_MS;
pub(crate) use candidate::ordinal;
pub use decide::decide;
pub use lint::{RollRule, RollViolation, lint};
pub use operation::{Operation, PodRef, Stage};
pub use pod::revision;
pub use step::{Decision, RollStep, RollWait};
pub use trial::Trial;
pub use view::{ClusterView, LOOK_AGE_MAX_MS, NodeAnswers, PodState, PodView, Settings};
