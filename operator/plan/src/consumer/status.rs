//! `Consumer.status`, and when it is worth a write.

use headwater_crds::ConditionStatus::{False, True, Unknown};
use headwater_crds::{Condition, ConditionStatus, ConditionType, ConsumerStatus, Reason};

use super::{DesiredConsumer, ObservedConsumer, text};
use crate::status::{INDEX_WRITE_LAG_MS, INDEX_WRITE_STEADY_MS};
use crate::wording::wording;
use crate::{Now, Plan, Step, StreamView, WaitingOn};

/// The conditions that a Consumer has.
pub const CONDITIONS: [ConditionType; 4] =
    [ConditionType::Ready, ConditionType::Reconciling, ConditionType::Stalled, ConditionType::ConfigSynced];

/// The status that follows from the manifest, the observation and the plan.
pub fn report(
    desired: &DesiredConsumer,
    observed: &ObservedConsumer,
    plan: &Plan,
    previous: Option<&ConsumerStatus>,
    now: Now,
) -> ConsumerStatus {
    let object = &desired.object;
    let is_stalled = plan.stalled().is_some();
    let is_idle = plan.step.is_none()
        && plan.waiting.iter().all(|waiting| matches!(waiting, WaitingOn::Paused | WaitingOn::DriftIgnored { .. }));
    let earlier = previous.and_then(|previous| previous.created.clone());
    let (ready, synced, created) = match &observed.entry {
        StreamView::Unknown { .. } if observed.reason == Reason::ClusterUnreachable => (Unknown, Unknown, earlier),
        StreamView::Unknown { .. } => (False, Unknown, earlier),
        StreamView::Absent => (False, False, earlier),
        StreamView::Present(server) => {
            let ready = !is_stalled && !object.deleting && (is_idle || object.manages(server));
            let synced =
                plan.is_done() || (object.paused && desired.compare(server, &observed.limits, now).1.is_empty());
            (ConditionStatus::from_bool(ready), ConditionStatus::from_bool(synced), Some(server.created.clone()))
        }
    };
    let cause = cause(observed, plan);
    let (old, time) = (previous.map_or(&[][..], |previous| &previous.conditions), now.to_string());
    let reconciling = ConditionStatus::from_bool(!is_idle && !is_stalled);
    let answers = [
        (ready, cause.as_ref(), Reason::Available),
        (reconciling, cause.as_ref(), Reason::Converged),
        (ConditionStatus::from_bool(is_stalled), cause.as_ref().filter(|_| is_stalled), Reason::NotStalled),
        (synced, cause.as_ref().filter(|_| synced != True), Reason::InSync),
    ];
    let conditions = CONDITIONS.into_iter().zip(answers).map(|(kind, (status, cause, normal))| {
        let (reason, message) = cause.cloned().unwrap_or((normal, String::new()));
        // Ready stays true during an update, but `kubectl wait` must not take that for the new generation.
        let kept = old.iter().find(|old| kind == ConditionType::Ready && old.r#type == kind.as_str());
        match kept {
            Some(kept) if status == True && !is_idle => kept.clone(),
            _ => Condition::new(kind, status, reason.as_str(), message, object.generation, old, &time),
        }
    });
    let count = |index: usize| observed.counts.map(|counts| i64::try_from(counts[index]).unwrap_or(i64::MAX));
    ConsumerStatus {
        observed_generation: Some(object.generation),
        name: Some(object.name.clone()),
        account: previous.and_then(|previous| previous.account.clone()),
        created,
        pending: count(0),
        ack_pending: count(1),
        redelivered: count(2),
        observed_at: observed.counts.map(|_| time.clone()),
        conditions: conditions.collect(),
    }
}

/// Why the consumer is not in sync with its manifest, if it is not.
fn cause(observed: &ObservedConsumer, plan: &Plan) -> Option<(Reason, String)> {
    if let Some(step) = &plan.step {
        let reason = match step {
            Step::CreateStream { .. } => Reason::Creating,
            Step::Adopt { .. } => Reason::Adopting,
            Step::DeleteStream { .. } => Reason::Deleting,
            _ => Reason::Updating,
        };
        return Some((reason, text::step(step)));
    }
    let waiting = plan.waiting.first()?;
    let reason = match waiting {
        WaitingOn::StreamUnknown { .. } => observed.reason,
        WaitingOn::StreamMissing => Reason::ConfigNotApplied,
        other => other.reason(),
    };
    Some((reason, text::waiting(waiting)))
}

/// Whether `new` is worth a write `since_ms` after the last one. Counts alone are written after a minute if their order
/// of magnitude changed, and otherwise after ten.
pub fn write_due(old: &ConsumerStatus, new: &ConsumerStatus, since_ms: i64) -> bool {
    let counts = |status: &ConsumerStatus| [status.pending, status.ack_pending, status.redelivered];
    let magnitudes = |status: &ConsumerStatus| counts(status).map(|count| count.unwrap_or(0).max(1).ilog10());
    let pause = if magnitudes(old) == magnitudes(new) { INDEX_WRITE_STEADY_MS } else { INDEX_WRITE_LAG_MS };
    without_numbers(old) != without_numbers(new) || (counts(old) != counts(new) && since_ms >= pause)
}

fn without_numbers(status: &ConsumerStatus) -> ConsumerStatus {
    let mut status =
        ConsumerStatus { pending: None, ack_pending: None, redelivered: None, observed_at: None, ..status.clone() };
    for condition in &mut status.conditions {
        condition.message = wording(&condition.message);
    }
    status
}
