//! Derives the events of a stream, bucket or consumer from steps and status changes, without IO.

use headwater_admin::config::FieldChange;
use headwater_crds::conditions::find;
use headwater_crds::{
    Condition, ConditionStatus, ConditionType, FORCE_FINALIZE_ANNOTATION, FlushMode, ReplicaPhase, ReplicaStatus,
    StreamStatus,
};
use serde_json::{Value, json};

use crate::conditions;
use crate::events::Reason;
use crate::preview::stream::durability_of;
use crate::status::{has_later_loss, shows_in_memory};
use crate::switch::Switch;
use crate::wording::{self, Kind};
use crate::{Now, Observed, Step, floor};

/// The event of a step that was taken.
///
/// If the object's newest generation had already been applied, an update corrects drift.
pub fn of_step(step: &Step, published: Option<&StreamStatus>, generation: i64) -> (Reason, String) {
    let note = wording::step(Kind::Stream, step);
    let reason = match step {
        Step::CreateStream { .. } => Reason::StreamCreated,
        Step::UpdateStream { config, changes, .. } if was_synced(published, generation) => {
            if tightens(config, changes) { Reason::WeakeningCorrected } else { Reason::DriftCorrected }
        }
        Step::UpdateStream { .. } => Reason::ConfigApplied,
        Step::Adopt { .. } => Reason::Adopted,
        Step::ProposeDurability { .. } | Step::GrantDurability { .. } => Reason::DurabilityStep,
        Step::TransferLeadership { .. } => Reason::LeaderTransferred,
        Step::DeleteStream { .. } => Reason::StreamDeleted,
    };
    (reason, note)
}

/// Whether an update to `config` makes the stream's promise stronger.
fn tightens(config: &Value, changes: &[FieldChange]) -> bool {
    let mut before = json!({"metadata": config["metadata"].as_object().cloned().unwrap_or_default()});
    for change in changes {
        if let Some(key) = change.field.strip_prefix("metadata.") {
            before["metadata"][key] = change.from.clone();
        }
    }
    floor::weakens(config, &before)
}

/// Whether a step that was taken gets an event. A proposal changes no replica, and would only repeat the update that
/// led to it.
#[doc(hidden)]
pub fn is_notable(step: &Step) -> bool {
    !matches!(step, Step::ProposeDurability { .. })
}

/// A more specific note than that of [`of_step`], if `step` switched a replica to another durability. `observed` is
/// what the step was planned from.
#[doc(hidden)]
pub fn switch_note(step: &Step, observed: &Observed) -> Option<String> {
    Switch::of(step, observed).map(|switch| switch.taken())
}

fn was_synced(published: Option<&StreamStatus>, generation: i64) -> bool {
    published.is_some_and(|status| {
        find(&status.conditions, ConditionType::ConfigSynced).is_some_and(|condition| {
            condition.status == ConditionStatus::True && condition.observed_generation == Some(generation)
        })
    })
}

/// Events that follow from the difference of two statuses, in a fixed order.
pub fn between(old: &StreamStatus, new: &StreamStatus) -> Vec<(Reason, String)> {
    let became = |kind, answer| conditions::became(&old.conditions, &new.conditions, kind, answer);
    let mut events = Vec::new();
    if let Some(message) = became(ConditionType::Ready, ConditionStatus::False)
        && reason_of(new, ConditionType::Ready) == Some(headwater_crds::Reason::ClusterNotFound.as_str())
    {
        events.push((Reason::ClusterNotFound, message));
    }
    if let Some(message) = became(ConditionType::Stalled, ConditionStatus::True) {
        let refused = headwater_crds::Reason::AdoptionRefused.as_str();
        let reason = if reason_of(new, ConditionType::Stalled) == Some(refused) {
            Reason::AdoptionRefused
        } else {
            Reason::Stalled
        };
        events.push((reason, message));
    }
    let [lost_before, lost] = [old, new].map(|status| find(&status.conditions, ConditionType::DataLost));
    let lost_again = lost.filter(|lost| lost_before.is_some_and(|before| has_later_loss(before, lost)));
    let loss = became(ConditionType::DataLost, ConditionStatus::True);
    events.extend(loss.or_else(|| Some(lost_again?.message.clone())).map(|message| (Reason::DataLost, message)));
    events.extend(weakening(old, new).map(|note| (Reason::PromiseWeakened, note)));
    for replica in &new.replicas {
        let before = old.replicas.iter().find(|before| before.node == replica.node);
        // An entry without `observedAt` or a message only holds the last recovery.
        let is_observed = |entry: &ReplicaStatus| entry.observed_at.is_some() || entry.message.is_some();
        let Some(before) = before.filter(|before| is_observed(before) && is_observed(replica)) else {
            continue;
        };
        match (before.phase, replica.phase) {
            (ReplicaPhase::Unknown, ReplicaPhase::Unknown) => {}
            (_, ReplicaPhase::Unknown) => {
                let why = replica.message.clone().unwrap_or_default();
                events.push((Reason::NodeUnreachable, format!("{}: {why}", replica.node)));
            }
            (ReplicaPhase::Unknown, phase) => {
                events.push((Reason::NodeReachable, format!("{} answers: {}", replica.node, phase.as_str())));
            }
            (before, phase) if before != phase => events.extend(of_phase(replica)),
            _ => {}
        }
    }
    let draining = |status: &StreamStatus| status.flush.as_ref().is_some_and(|flush| flush.mode == FlushMode::Draining);
    if draining(new) && !draining(old) {
        let barrier = new.flush.as_ref().and_then(|flush| flush.barrier_index);
        let note = barrier.map_or_else(String::new, |barrier| format!(" up to index {barrier}"));
        events.push((
            Reason::FlushDraining,
            format!("switching to sync flush: replicas are flushing their stores{note}"),
        ));
    }
    if draining(old) && !draining(new) && new.flush.is_some() {
        events.push((Reason::FlushDrained, "every replica now uses sync flush".to_owned()));
    }
    let missing = headwater_crds::Reason::ReplicaMissing.as_str();
    if reason_of(new, ConditionType::Reconciling) == Some(missing)
        && reason_of(old, ConditionType::Reconciling) != Some(missing)
        && is(new, ConditionType::DurabilityInSync, ConditionStatus::False)
    {
        let message = find(&new.conditions, ConditionType::Reconciling).map(|c| c.message.clone());
        events.push((Reason::RollBlocked, message.unwrap_or_default()));
    }
    if is(old, ConditionType::Recovered, ConditionStatus::False)
        && let Some(message) = became(ConditionType::Recovered, ConditionStatus::True)
    {
        events.push((Reason::Recovered, message));
    }
    events
}

/// What the promise was and is, if a fault can now lose more.
fn weakening(old: &StreamStatus, new: &StreamStatus) -> Option<String> {
    // A status has no promise while the stream has no leader. The replicas' settings say nothing of an in-memory stream.
    let of_replicas = old.replicas.iter().filter_map(|replica| replica.effective.as_ref()).map(durability_of);
    let weakest = of_replicas.reduce(|one, other| if floor::is_weaker(other, one) { other } else { one });
    let before = old.promise.as_ref().map(durability_of).or(weakest.filter(|_| !shows_in_memory(new)))?;
    let now = durability_of(new.promise.as_ref()?);
    floor::is_weaker(now, before).then(|| format!("a fault can now lose more: durability went from {before} to {now}"))
}

/// The event for a replica that has entered another phase. `Recovered` has one event for the whole stream instead.
fn of_phase(replica: &ReplicaStatus) -> Option<(Reason, String)> {
    let reason = match replica.phase {
        ReplicaPhase::Recovered | ReplicaPhase::Unknown => return None,
        ReplicaPhase::Failed | ReplicaPhase::Quarantined | ReplicaPhase::Damaged => Reason::ReplicaFailed,
        _ => Reason::ReplicaRecovering,
    };
    let why = replica.message.as_ref().map_or_else(String::new, |why| format!(": {why}"));
    Some((reason, format!("{} is {}{why}", replica.node, replica.phase.as_str())))
}

fn is(status: &StreamStatus, kind: ConditionType, answer: ConditionStatus) -> bool {
    find(&status.conditions, kind).is_some_and(|condition| condition.status == answer)
}

fn reason_of(status: &StreamStatus, kind: ConditionType) -> Option<&str> {
    find(&status.conditions, kind).map(|condition| condition.reason.as_str())
}

/// Sets `Reconciling` to say why a deletion is blocked, and how to force it.
pub fn hold_deletion(
    status: &mut StreamStatus,
    why: &str,
    generation: i64,
    published: Option<&StreamStatus>,
    now: Now,
) {
    let old = published.map(|published| published.conditions.as_slice()).unwrap_or_default();
    let message = format!(
        "the data cannot be deleted yet: {why}; annotate this object with {FORCE_FINALIZE_ANNOTATION}=true to delete the object and keep the data"
    );
    let held = Condition::new(
        ConditionType::Reconciling,
        ConditionStatus::True,
        headwater_crds::Reason::DeletionBlocked.as_str(),
        message,
        generation,
        old,
        &now.to_string(),
    );
    status.conditions.retain(|condition| condition.r#type != held.r#type);
    status.conditions.push(held);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(value: Value) -> StreamStatus {
        serde_json::from_value(value).unwrap()
    }

    fn condition(kind: &str, answer: &str, reason: &str, message: &str) -> Value {
        json!({"type": kind, "status": answer, "reason": reason, "message": message,
               "observedGeneration": 3, "lastTransitionTime": "2026-01-01T00:00:00Z"})
    }

    fn replica(phase: &str) -> Value {
        json!([{"node": "n1", "role": "Follower", "phase": phase, "message": "connection refused"}])
    }

    #[test]
    fn each_transition_gets_one_event() {
        let fine = status(json!({"replicas": replica("Recovered"), "conditions": [
            condition("Stalled", "False", "NotStalled", ""), condition("Recovered", "True", "AllRecovered", "3")]}));
        let lost = status(json!({"replicas": replica("Unknown"), "conditions": [
            condition("Stalled", "True", "Refused", "no"), condition("Recovered", "False", "ReplicaMissing", "n1"),
            condition("DurabilityInSync", "False", "Rolling", "n1"),
            condition("Reconciling", "True", "ReplicaMissing", "voter n1 does not answer")]}));
        let reasons = |old, new| between(old, new).into_iter().map(|(reason, _)| reason).collect::<Vec<_>>();
        assert_eq!(reasons(&fine, &lost), [Reason::Stalled, Reason::NodeUnreachable, Reason::RollBlocked]);
        assert_eq!(reasons(&lost, &lost), []);
        assert_eq!(reasons(&lost, &fine), [Reason::NodeReachable, Reason::Recovered]);
    }

    #[test]
    fn each_phase_of_a_replica_gets_an_event() {
        let phases = ["LoadingSnapshot", "ReplayingLog", "CatchingUp", "Persisting", "Recovered", "Quarantined"];
        let notes = phases.windows(2).flat_map(|pair| {
            between(&status(json!({"replicas": replica(pair[0])})), &status(json!({"replicas": replica(pair[1])})))
        });
        let notes: Vec<String> = notes.map(|(reason, note)| format!("{reason:?}: {note}")).collect();
        assert_eq!(
            notes,
            [
                "ReplicaRecovering: n1 is ReplayingLog: connection refused",
                "ReplicaRecovering: n1 is CatchingUp: connection refused",
                "ReplicaRecovering: n1 is Persisting: connection refused",
                "ReplicaFailed: n1 is Quarantined: connection refused",
            ]
        );
    }

    #[test]
    fn an_update_is_drift_only_after_this_generation_was_applied() {
        let step = Step::UpdateStream { config: json!({}), changes: Vec::new(), generation: 4 };
        let synced = status(json!({"conditions": [condition("ConfigSynced", "True", "InSync", "")]}));
        assert_eq!(of_step(&step, Some(&synced), 3).0, Reason::DriftCorrected);
        assert_eq!(of_step(&step, Some(&synced), 4).0, Reason::ConfigApplied);
        assert_eq!(of_step(&step, None, 3).0, Reason::ConfigApplied);
    }

    #[test]
    fn a_held_deletion_names_the_annotation_that_ends_it() {
        let mut held = status(json!({"conditions": [condition("Reconciling", "True", "Deleting", "x")]}));
        hold_deletion(&mut held, "nobody answers", 3, None, Now::from_unix_ms(0));
        let found = find(&held.conditions, ConditionType::Reconciling).unwrap();
        assert_eq!(held.conditions.len(), 1);
        assert!(
            found.message.contains("headwater.dev/force-finalize=true") && found.message.contains("nobody answers")
        );
    }
}
