//! Why the nodes did not take a step of a stream, bucket or consumer: the reason, what to do, and whether it stalls.

use headwater_crds::{Condition, ConditionStatus, ConditionType, Reason, StreamStatus};
use headwater_protocol::api::dead_letters;

use crate::conditions::holding;
use crate::wording::{self, CHECK_NODES, Kind, SETTING_KEYS};
use crate::{Now, Plan, Step, WaitingOn};

const PLACEMENT: &str = "PlacementUnsatisfiable";
pub(crate) const TOO_FEW_NODES: &str = "TooFewNodes";
const FENCE_HELD: &str = "FenceHeld";
const NO_MEMORY: &str = "InsufficientMemory";
const NO_JETSTREAM: &str = "JetStreamDisabled";
const RETRYING: &str = "Retrying";
const NOT_LISTED: &str = "DeadLettersNotAllowed";

/// Tags that are applied together with a stream take a moment to reach the nodes.
const PLACEMENT_GRACE_MS: i64 = 10_000;
/// The Stream that lists a consumer's stream may have been applied together with the Consumer.
const LISTING_GRACE_MS: i64 = 10_000;
/// Memory pressure often passes.
const MEMORY_GRACE_MS: i64 = 60_000;
/// Longer than any fence lasts, so its holder is renewing it.
const FENCE_GRACE_MS: i64 = 360_000;

/// Every reason that a [`Refusal`] can have.
pub fn reasons() -> impl Iterator<Item = &'static str> {
    let shared = [Reason::Refused, Reason::NoLeader].map(Reason::as_str);
    let own = [PLACEMENT, TOO_FEW_NODES, FENCE_HELD, NO_MEMORY, NO_JETSTREAM, RETRYING, NOT_LISTED];
    own.into_iter().chain(shared)
}

/// How the admin client classifies a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Transient,
    Credentials,
    Terminal,
}

/// A failed request.
#[derive(Clone, Copy, Debug)]
pub struct Failure<'a> {
    pub class: Class,
    /// The admin API's error code, or JetStream's number. Empty if no node answered.
    pub code: &'a str,
    pub message: &'a str,
    /// A message for each node whose volume is full.
    pub full: &'a [String],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outlook {
    /// It ends without an administrator, or another object reports that it needs one.
    Passes,
    /// The manifest is valid, but the cluster cannot apply it. It stalls after this long (ms).
    StallsAfter(i64),
    /// The server rejects the configuration.
    Rejected,
}

/// A step that was not taken, as the status explains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub reason: &'static str,
    pub message: String,
    outlook: Outlook,
}

impl Refusal {
    /// Explains a failure in the terms of the manifest. Only error codes and texts that the released nodes send are
    /// relied on.
    pub fn new(kind: Kind, step: &Step, failure: Failure<'_>) -> Self {
        let (reason, outlook, why) = explain(kind, step, failure);
        Self { reason, outlook, message: format!("cannot {}: {why}", wording::step(kind, step)) }
    }

    /// Whether the server rejects the configuration itself, so that a prompt retry is useless.
    pub fn is_rejection(&self) -> bool {
        self.outlook == Outlook::Rejected
    }

    /// Whether an administrator must act, now that it has lasted `lasted_ms`. A stall that is `published` stays, so
    /// that an operator restart does not interrupt it.
    pub fn stalls(&self, lasted_ms: i64, published: &[Condition]) -> bool {
        match self.outlook {
            Outlook::Passes => false,
            Outlook::StallsAfter(grace_ms) => {
                lasted_ms >= grace_ms || stall(published).is_some_and(|stalled| stalled.reason == self.reason)
            }
            Outlook::Rejected => true,
        }
    }

    /// The plan to compute the status from. Unless the step was rejected it is still pending, which leaves a stream
    /// that serves `Ready`.
    pub fn plan(&self, step: &Step) -> Plan {
        match self.is_rejection() {
            true => Plan::wait(vec![WaitingOn::Refused { why: self.message.clone() }]),
            false => Plan::step(step.clone()),
        }
    }

    /// Puts the refusal into a status that was computed from [`Self::plan`].
    pub fn show(&self, status: &mut StreamStatus, stalls: bool, published: &[Condition], now: Now) {
        // A rejection is there already, and any other stall comes first.
        if stall(&status.conditions).is_some() {
            return;
        }
        status.operation = None;
        let (generation, now) = (status.observed_generation.unwrap_or(0), now.to_string());
        let new = |kind, holds: bool| {
            let holds = ConditionStatus::from_bool(holds);
            Condition::new(kind, holds, self.reason, self.message.as_str(), generation, published, &now)
        };
        let of_steps = [Reason::Creating, Reason::Updating, Reason::Adopting].map(Reason::as_str);
        for condition in &mut status.conditions {
            if condition.r#type == ConditionType::Reconciling.as_str() {
                *condition = new(ConditionType::Reconciling, !stalls);
            } else if condition.r#type == ConditionType::Stalled.as_str() && stalls {
                *condition = new(ConditionType::Stalled, true);
            } else if of_steps.contains(&condition.reason.as_str()) {
                self.reason.clone_into(&mut condition.reason);
                condition.message.clone_from(&self.message);
            }
        }
    }
}

fn stall(conditions: &[Condition]) -> Option<&Condition> {
    holding(conditions, ConditionType::Stalled)
}

/// The reason, the outlook, and the cause with what to do about it.
fn explain(kind: Kind, step: &Step, failure: Failure<'_>) -> (&'static str, Outlook, String) {
    let Failure { class, code, message, full } = failure;
    let number = if code.parse::<u16>().is_ok() { format!(" ({code})") } else { String::new() };
    let said = |advice: &str| format!("{}{number}; {advice}", kind.translate(message));
    let at_once = Outlook::StallsAfter(0);
    // Scripts and alerts know every failure that is not transient by this reason.
    let refused = Reason::Refused.as_str();
    let limit = |advice: &str| (refused, at_once, said(advice));
    // The spec's value is valid, so either the nodes do not know the key, or the format level is too low for it.
    if let Some(field) = unsupported_setting(message).filter(|_| matches!(code, "10012" | "10052")) {
        let why = format!(
            "{field} needs format level 4; upgrade and start every node without a lower format level, or remove {field}"
        );
        return (refused, Outlook::Rejected, why);
    }
    match code {
        _ if class == Class::Credentials => {
            let why = format!("{message}; correct the admin token's Secret, as the StreamCluster's status says");
            (refused, at_once, why)
        }
        "no_peers" if message.contains(", tags ") => {
            (PLACEMENT, Outlook::StallsAfter(PLACEMENT_GRACE_MS), unplaceable(step, message))
        }
        // Nodes may still be joining.
        "no_peers" => {
            let why = "too few nodes can take a replica; wait for nodes that are joining, replace lost ones, or lower replicas";
            (TOO_FEW_NODES, Outlook::Passes, why.to_owned())
        }
        "fence_held" => (FENCE_HELD, Outlook::StallsAfter(FENCE_GRACE_MS), fence_held(message)),
        "10047" if !full.is_empty() => (refused, at_once, full.join("; ")),
        "10023" | "10028" if message.contains("memory limit") => {
            let why = said("raise the memory limit in the StreamCluster's resources, or remove data");
            match class {
                Class::Transient => (NO_MEMORY, Outlook::StallsAfter(MEMORY_GRACE_MS), why),
                _ => (refused, at_once, why),
            }
        }
        "10047" => limit("maxBytes times replicas must fit in the Account's maxStorage: lower them, or raise it"),
        "10028" => limit("maxBytes times replicas must fit in the Account's maxMemory: lower them, or raise it"),
        "10027" => limit("delete a stream or bucket, or raise the Account's maxStreams or the nodes' own limit"),
        "10026" => limit("delete a consumer, or raise maxConsumers of its Stream or its Account"),
        "10012" if message.contains(dead_letters::FROM_KEY) => {
            (NOT_LISTED, Outlook::StallsAfter(LISTING_GRACE_MS), said("the operator keeps retrying"))
        }
        // A manifest has no field for no-ack.
        "10052" if message.ends_with("no-ack to be true") => {
            let why = said("a manifest cannot set that, so narrow spec.subjects to leave out $JS, $JSC, $NRG and $SYS");
            (refused, Outlook::Rejected, why)
        }
        "10039" => (NO_JETSTREAM, at_once, said("set jetstream: true in the Account")),
        "no_leader" | "not_leader" | "10008" => {
            (Reason::NoLeader.as_str(), Outlook::Passes, said(&format!("the operator keeps retrying; {CHECK_NODES}")))
        }
        _ if class == Class::Transient => {
            (RETRYING, Outlook::Passes, said(&format!("the operator keeps retrying; {CHECK_NODES}")))
        }
        _ => {
            let why = said("correct the manifest or that cause; the operator retries every minute");
            (refused, Outlook::Rejected, why)
        }
    }
}

/// The field whose metadata key the nodes do not know, or do not allow at their format level.
fn unsupported_setting(message: &str) -> Option<&'static str> {
    let is_named = |key: &str| {
        message.contains(&format!("{key:?} is not known")) || message.contains(&format!("{key} needs format level"))
    };
    SETTING_KEYS.into_iter().find_map(|(key, field)| is_named(key).then_some(field))
}

/// `message` ends in the tags that rule out some node.
fn unplaceable(step: &Step, message: &str) -> String {
    let replicas = match step {
        Step::CreateStream { config } | Step::UpdateStream { config, .. } | Step::Adopt { config, .. } => {
            config["num_replicas"].as_u64().unwrap_or(1)
        }
        _ => 1,
    };
    let tags = message.split_once(", ").map_or(message, |(_, tags)| tags);
    let (shortage, fields) = match replicas {
        ..=1 => ("no node matches".to_owned(), "placement.tags"),
        _ => (format!("fewer than {replicas} nodes match"), "placement.tags or replicas"),
    };
    format!(
        "{shortage} placement.tags ({tags}); change {fields}, or tag more nodes, as with the StreamCluster's topology"
    )
}

/// Leaves out the fence's number and remaining time, which change with every retry.
fn fence_held(message: &str) -> String {
    let holder = message.split_once(" is held by ").and_then(|(_, rest)| rest.rsplit_once(" for another "));
    format!(
        "{} holds the cluster's fence, which lets one controller make changes at a time; if this lasts, stop that \
         controller, such as headwater dev or another operator",
        holder.map_or("another controller", |(holder, _)| holder)
    )
}
