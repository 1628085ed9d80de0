//! `Consumer.status`, and when it is worth a write.

use headwater_crds::ConditionStatus::{False, True, Unknown};
use headwater_crds::conditions::Warning;
use headwater_crds::{Condition, ConditionStatus, ConditionType, ConsumerStatus, Reason};

use super::{DesiredConsumer, ObservedConsumer, lag, text};
use crate::conditions::raised;
use crate::status::{INDEX_WRITE_LAG_MS, INDEX_WRITE_STEADY_MS};
use crate::wording::{Kind, wording};
use crate::{Now, Plan, Step, StreamView, WaitingOn, removal};

/// The conditions that every Consumer has.
pub const CONDITIONS: [ConditionType; 4] =
    [ConditionType::Ready, ConditionType::Reconciling, ConditionType::Stalled, ConditionType::ConfigSynced];

/// Whether a Consumer can have this condition.
#[doc(hidden)]
pub fn applies(condition: &Condition) -> bool {
    condition.r#type == Warning::DeadLettersHeld.as_str()
        || CONDITIONS.iter().any(|kind| kind.as_str() == condition.r#type)
}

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
        let reason = if object.withheld() == Some(&message) { removal::NOT_CONFIRMED } else { reason.as_str() };
        // Ready stays true during an update, but `kubectl wait` must not take that for the new generation.
        let kept = old.iter().find(|old| kind == ConditionType::Ready && old.r#type == kind.as_str());
        match kept {
            Some(kept) if status == True && !is_idle => kept.clone(),
            _ => Condition::new(kind, status, reason, message, object.generation, old, &time),
        }
    });
    let held = observed.dead_letter_error.as_ref().map(|error| {
        let error = Kind::Stream.translate(error);
        let message = format!(
            "the target stream rejects dead letters: {error}; stream {} holds them and retries, and rejects publishes \
             once they reach its deadLetterMaxHeldBytes",
            desired.stream
        );
        raised(Warning::DeadLettersHeld, "TargetRejects", message, object.generation, old, now)
    });
    let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    let count = |index: usize| observed.counts.map(|counts| signed(counts[index]));
    let [oldest_undelivered, oldest_unacknowledged] = lag::shown(observed, previous, now);
    ConsumerStatus {
        observed_generation: Some(object.generation),
        name: Some(object.name.clone()),
        account: previous.and_then(|previous| previous.account.clone()),
        created,
        pending: count(0),
        ack_pending: count(1),
        redelivered: count(2),
        oldest_undelivered,
        oldest_unacknowledged,
        dead_letters_held: (observed.dead_letters_held > 0).then(|| signed(observed.dead_letters_held)),
        observed_at: observed.counts.map(|_| time.clone()),
        conditions: conditions.chain(held).collect(),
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

/// Whether `new` is worth a write `since_ms` after the last one. Counts and times alone are written after a minute if
/// their magnitude changed, and otherwise after ten.
pub fn write_due(old: &ConsumerStatus, new: &ConsumerStatus, since_ms: i64) -> bool {
    let counts =
        |status: &ConsumerStatus| [status.pending, status.ack_pending, status.redelivered, status.dead_letters_held];
    let magnitudes = |status: &ConsumerStatus| counts(status).map(|count| count.unwrap_or(0).max(1).ilog10());
    let has_jumped = magnitudes(old) != magnitudes(new)
        || old.dead_letters_held.is_some() != new.dead_letters_held.is_some()
        || lag::has_jumped(old, new);
    let pause = if has_jumped { INDEX_WRITE_LAG_MS } else { INDEX_WRITE_STEADY_MS };
    let has_moved = counts(old) != counts(new) || lag::times(old) != lag::times(new);
    without_numbers(old) != without_numbers(new) || (has_moved && since_ms >= pause)
}

fn without_numbers(status: &ConsumerStatus) -> ConsumerStatus {
    let mut status = ConsumerStatus {
        pending: None,
        ack_pending: None,
        redelivered: None,
        oldest_undelivered: None,
        oldest_unacknowledged: None,
        dead_letters_held: None,
        observed_at: None,
        ..status.clone()
    };
    for condition in &mut status.conditions {
        condition.message = wording(&condition.message);
    }
    status
}
