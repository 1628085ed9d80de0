//! Reads the conditions of a status, and makes those that are present only while true.

use std::fmt::Display;

use headwater_crds::conditions::find;
use headwater_crds::{Condition, ConditionStatus, ConditionType, StreamCluster};

use crate::Now;

/// The condition of this type, if it is true.
pub fn holding(conditions: &[Condition], kind: ConditionType) -> Option<&Condition> {
    find(conditions, kind).filter(|condition| condition.status == ConditionStatus::True)
}

/// The condition's message, if it now has that status and either its status or its reason has changed.
pub(crate) fn became(
    old: &[Condition],
    new: &[Condition],
    kind: ConditionType,
    answer: ConditionStatus,
) -> Option<String> {
    let condition = find(new, kind).filter(|condition| condition.status == answer)?;
    let same = find(old, kind).is_some_and(|before| before.status == answer && before.reason == condition.reason);
    (!same).then(|| condition.message.clone())
}

/// A true condition. It keeps the transition time of the one of its type in `previous`.
pub(crate) fn raised(
    kind: impl Display,
    reason: &str,
    message: String,
    generation: i64,
    previous: &[Condition],
    now: Now,
) -> Condition {
    let kind = kind.to_string();
    let known = previous.iter().find(|old| old.r#type == kind);
    Condition {
        message,
        r#type: kind,
        status: ConditionStatus::True,
        observed_generation: Some(generation),
        last_transition_time: known.map_or_else(|| now.to_string(), |old| old.last_transition_time.clone()),
        reason: reason.to_owned(),
    }
}

/// A true condition of `cluster`, at its current generation.
pub(crate) fn raised_on(
    cluster: &StreamCluster,
    kind: impl Display,
    reason: &str,
    message: String,
    now: Now,
) -> Condition {
    let previous = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    raised(kind, reason, message, cluster.metadata.generation.unwrap_or(0), previous, now)
}
