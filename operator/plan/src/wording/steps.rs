//! The steps of a stream, bucket or consumer in the terms of its manifest.

use headwater_crds::GoDuration;

use super::Kind;
use crate::wire::Durability;
use crate::{Step, render};

/// A step in one line.
pub fn step(kind: Kind, step: &Step) -> String {
    let noun = kind.noun();
    match step {
        Step::CreateStream { .. } => format!("create the {noun}"),
        Step::UpdateStream { changes, .. } => format!("update the {noun}: {}", kind.changes(changes)),
        Step::Adopt { changes, previous, .. } => {
            let from = previous.as_ref().map(|owner| format!(" from {owner}")).unwrap_or_default();
            format!("adopt the {noun}{from}: {}", kind.changes(changes))
        }
        Step::ProposeDurability { durability: to, .. } => format!("start the change to {}", durability(*to, None)),
        Step::GrantDurability { .. } | Step::TransferLeadership { .. } => render::step(step),
        Step::DeleteStream { .. } => {
            let content = match kind {
                Kind::Stream => "messages",
                Kind::KeyValue => "keys",
                Kind::ObjectStore => "objects",
                Kind::Consumer => "position",
            };
            format!("delete the {noun} and its {content}")
        }
    }
}

/// A durability, such as "syncMode interval at 1s with async flush". With `from`, only the part that differs from it.
pub(crate) fn durability(to: Durability, from: Option<Durability>) -> String {
    let flush = if to.allow_async_flush { "async flush" } else { "sync flush" };
    let interval = to.sync_interval_ms.map(|ms| format!(" at {}", GoDuration::from_millis(ms)));
    let mode = format!("syncMode {}{}", to.sync_mode, interval.unwrap_or_default());
    match from {
        Some(from) if (from.sync_mode, from.sync_interval_ms) == (to.sync_mode, to.sync_interval_ms) => {
            flush.to_owned()
        }
        Some(from) if from.allow_async_flush == to.allow_async_flush => mode,
        _ => format!("{mode} with {flush}"),
    }
}
