//! The steps and waits of a consumer as text.

use crate::{Step, WaitingOn, render};

/// Name of the step in metrics and logs.
pub fn step_name(step: &Step) -> &'static str {
    match step {
        Step::CreateStream { .. } => "CreateConsumer",
        Step::UpdateStream { .. } => "UpdateConsumer",
        Step::DeleteStream { .. } => "DeleteConsumer",
        other => other.kind(),
    }
}

/// A step in one line.
pub fn step(step: &Step) -> String {
    match step {
        Step::CreateStream { .. } => "create the consumer".to_owned(),
        Step::UpdateStream { changes, .. } => format!("update the consumer: {}", render::list(changes)),
        Step::Adopt { changes, previous, .. } => {
            let from = previous.as_ref().map(|owner| format!(" from {owner}")).unwrap_or_default();
            format!("adopt the consumer{from}: {}", render::list(changes))
        }
        Step::DeleteStream { .. } => "delete the consumer and its position".to_owned(),
        other => render::step(other),
    }
}

/// A wait in one line.
pub fn waiting(waiting: &WaitingOn) -> String {
    match waiting {
        WaitingOn::StreamUnknown { why } | WaitingOn::Leader { why } => why.clone(),
        WaitingOn::StreamMissing => {
            "the consumer does not exist, and updatePolicy: ObserveOnly forbids creating it".to_owned()
        }
        WaitingOn::AdoptionRefused { owner: Some(owner) } if owner.is_hidden() => format!(
            "the consumer belongs to {owner}; use another name, or ask the StreamCluster's administrator to delete that object"
        ),
        WaitingOn::AdoptionRefused { owner: Some(owner) } => {
            format!(
                "the consumer belongs to {owner}; delete that object, use another name, or set adoptionPolicy: Always"
            )
        }
        WaitingOn::AdoptionRefused { owner: None } => {
            "the consumer already exists; set adoptionPolicy: IfUnowned to adopt it, or use another name".to_owned()
        }
        WaitingOn::ImmutableField { field, server, wanted } => format!(
            "{field} is {server} and cannot become {wanted}; correct the manifest, or delete the consumer, which loses its position"
        ),
        other => other.to_string(),
    }
}
