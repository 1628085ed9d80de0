//! Situations that override the conditions derived from the plan.

use headwater_crds::conditions::find;
use headwater_crds::{Condition, ConditionType, Reason, StreamStatus};

use super::{NO, Report, YES};
use crate::wire::is_lost;

/// The reason of a stream's conditions after its only replica has lost its files.
const VOLUME_LOST: &str = "VolumeLost";

impl Report<'_> {
    /// A stream that is serving stays `Ready` while an edit is applied. The condition keeps its old
    /// `observedGeneration`, so that `kubectl wait` still waits for the edit.
    pub(super) fn keep_ready_during_edit(&self, conditions: &mut Vec<Condition>) {
        let ready = find(conditions, ConditionType::Ready);
        if ready.is_some_and(|ready| ready.reason == Reason::ConfigNotApplied.as_str())
            && self.plan.stalled().is_none()
            && let Some(before) = find(self.old(), ConditionType::Ready).filter(|before| before.status == YES)
        {
            set(conditions, before.clone());
        }
    }

    /// An R1 stream without its files is not waiting for a leader: it needs an administrator.
    pub(super) fn report_lost_volume(&self, conditions: &mut Vec<Condition>) {
        let mut replicas = self.observed.replicas.iter();
        let Some(lost) = replicas.find(|r| is_lost(r.phase, r.phase_why.as_deref(), &r.losses)) else { return };
        if self.server.is_none() || self.desired.deleting {
            return;
        }
        let text = format!(
            "the files of the only replica, on {}, are gone with all messages and consumers; to continue with an empty \
             stream, have the StreamCluster's administrator run: kubectl headwater discard-lost {} -n {}",
            lost.node,
            crate::qualified_name(&self.desired.account, &self.desired.name),
            self.desired.owner.namespace
        );
        let generation = self.desired.generation;
        for (kind, status) in [
            (ConditionType::Ready, NO),
            (ConditionType::Reconciling, NO),
            (ConditionType::Stalled, YES),
            (ConditionType::Recovered, NO),
            (ConditionType::DataLost, YES),
        ] {
            set(
                conditions,
                Condition::new(kind, status, VOLUME_LOST, text.as_str(), generation, self.old(), &self.now),
            );
        }
    }
}

/// Adds to a paused object's status that the nodes do not hold its pause, and why.
pub fn note_partial_pause(status: &mut StreamStatus, why: &str) {
    if let Some(message) = pause_message(status) {
        *message = format!("{message}; the nodes may still finish a durability change: {why}");
    }
}

/// Says in the status that the pause is not the object's own.
pub fn note_owners_pause(status: &mut StreamStatus) {
    if let Some(message) = pause_message(status) {
        "the object that owns the stream has paused its changes".clone_into(message);
    }
}

fn pause_message(status: &mut StreamStatus) -> Option<&mut String> {
    let mut conditions = status.conditions.iter_mut();
    let reconciling = conditions.find(|it| it.r#type == ConditionType::Reconciling.as_str())?;
    (reconciling.reason == Reason::Paused.as_str()).then_some(&mut reconciling.message)
}

fn set(conditions: &mut Vec<Condition>, new: Condition) {
    match conditions.iter_mut().find(|old| old.r#type == new.r#type) {
        Some(old) => *old = new,
        None => conditions.push(new),
    }
}
