//! What a stream, bucket or consumer waits for, and what to do about it.

use headwater_crds::{PAUSED_ANNOTATION, Reason};
use serde_json::Value;

use super::{Kind, fields};
use crate::WaitingOn;
use crate::observed::failed;

/// The advice for a wait that needs no administrator.
pub(crate) const BY_ITSELF: &str = "no action is needed";
/// The advice while too few nodes answer.
pub(crate) const CHECK_NODES: &str = "if this lasts, check the nodes in the StreamCluster's status";
/// The advice for a replica that is `Failed` or `Quarantined`.
pub(crate) const CHECK_REPLICA: &str = "if this lasts, check that node's log and volume";

/// A wait in one line: what is awaited, then what to do.
pub fn wait(kind: Kind, waiting: &WaitingOn) -> String {
    let noun = kind.noun();
    let advised = |advice: &str| format!("{waiting}; {advice}");
    match waiting {
        WaitingOn::Paused => format!("changes are paused; remove the annotation {PAUSED_ANNOTATION} to resume"),
        WaitingOn::StreamUnknown { why } | WaitingOn::Leader { why } if kind == Kind::Consumer => {
            format!("{why}; this continues once the stream is available")
        }
        WaitingOn::StreamUnknown { why } => {
            format!("no node could say whether the {noun} exists: {why}; {CHECK_NODES}")
        }
        WaitingOn::StreamMissing => format!(
            "the {noun} does not exist, and updatePolicy: ObserveOnly forbids creating it; create it with a NATS client, or change updatePolicy"
        ),
        WaitingOn::TooFewNodes { .. } => advised("lower replicas, or add nodes to the StreamCluster"),
        WaitingOn::AdoptionRefused { owner: Some(owner) } if owner.is_hidden() => format!(
            "the {noun} belongs to {owner}; use another name, or ask the StreamCluster's administrator to delete that object"
        ),
        WaitingOn::AdoptionRefused { owner: Some(owner) } => {
            format!(
                "the {noun} belongs to {owner}; delete that object, use another name, or set adoptionPolicy: Always"
            )
        }
        WaitingOn::AdoptionRefused { owner: None } => {
            format!("the {noun} already exists; set adoptionPolicy: IfUnowned to adopt it, or use another name")
        }
        WaitingOn::ImmutableField { field, server, wanted } => {
            let effect = if kind == Kind::Consumer { ", which loses its position" } else { " to recreate it" };
            let (server, wanted) = (value(field, server), value(field, wanted));
            let field = kind.field(field);
            format!(
                "{field} is {server} and cannot become {wanted}; correct the manifest, or delete the {noun}{effect}"
            )
        }
        WaitingOn::DriftIgnored { fields } => format!(
            "not corrected, by updatePolicy: {}; set updatePolicy: Enforce to apply the manifest",
            kind.fields(fields.iter().map(String::as_str))
        ),
        WaitingOn::Leader { .. } => advised(&format!("a quorum of the replicas elects one by itself; {CHECK_NODES}")),
        WaitingOn::Voter { .. } => advised("if this lasts, start that node or restore the route to it"),
        WaitingOn::Membership { .. } => advised("this ends once the new replicas have caught up and the old have left"),
        WaitingOn::Recovery { phase, .. } if failed(*phase) => advised(CHECK_REPLICA),
        WaitingOn::Recovery { .. } | WaitingOn::Drain { .. } | WaitingOn::Settling { .. } => advised(BY_ITSELF),
        WaitingOn::TransferTarget { .. } => advised("this continues once a follower has caught up"),
        // These say it themselves.
        WaitingOn::PodRestart { .. } | WaitingOn::ReplicasChange => waiting.to_string(),
        WaitingOn::Refused { why } => why.clone(),
    }
}

/// The reason of the condition that reports a wait.
pub fn wait_reason(waiting: &WaitingOn) -> Reason {
    match waiting {
        // The stream has a leader, which is the last to switch.
        WaitingOn::TransferTarget { .. } => Reason::Rolling,
        other => other.reason(),
    }
}

/// `stored` is a string's content, or else JSON.
fn value(key: &str, stored: &str) -> String {
    match fields::value(key, &serde_json::from_str(stored).unwrap_or_else(|_| Value::from(stored))) {
        Value::Null => "unset".to_owned(),
        Value::String(text) => text,
        other => other.to_string(),
    }
}
