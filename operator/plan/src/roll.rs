//! The roll: which pod of a StreamCluster may be restarted next, or what is awaited.
//!
//! ```text
//! StatefulSet, pods, answers ──▶ ClusterView ─┐
//!                                             ├─ decide ─▶ Decision { step, operation, … } ─ lint ─▶ execute
//! status.operation ─────────────▶ Operation ──┘
//! ```
//!
//! Pods that do not run are replaced first; then those that lead least; the pod that leads most is last. None goes before
//! it has handed over every group, nor while another member of any group is away, recovering or unknown (I-12).
//! Every pass starts from scratch: `Operation` only keeps what cannot be seen any more once a pod is gone, and since when
//! something is awaited. A shell writes it down before it acts, so two operators never act on different decisions.

mod budget;
mod canary;
mod candidate;
pub mod container;
mod decide;
mod fitness;
mod lint;
mod operation;
mod pod;
pub mod revisions;
mod step;
mod trial;
mod view;

pub use budget::{Budget, budget};
pub use canary::PROVISIONING_MS;
pub use decide::decide;
pub use lint::{RollRule, RollViolation, lint};
pub use operation::{Operation, PodRef, Stage};
pub use pod::revision;
pub use step::{Decision, RollStep, RollWait};
pub use trial::Trial;
pub use view::{ClusterView, LOOK_AGE_MAX_MS, NodeAnswers, PodState, PodView, Settings};
