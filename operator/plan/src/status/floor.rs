//! The conditions of an object that is below its cluster's `streamPolicy.minSyncMode`.

use headwater_crds::{Condition, ConditionType, Reason};

use super::{NO, Report, YES};
use crate::floor::{self, BELOW_FLOOR};
use crate::step::WaitingOn;
use crate::wire::Durability;

impl Report<'_> {
    /// Such an object is `Stalled` even if its stream matches the spec. It is unready only if a change is withheld.
    pub(super) fn report_floor(&self, conditions: &mut [Condition]) {
        let Some(why) = floor::violation(self.desired, &self.observed.stream) else { return };
        let is_floor = |waiting: &WaitingOn| matches!(waiting, WaitingOn::Refused { why: said } if *said == why);
        if self.plan.stalled().is_some_and(|waiting| !is_floor(waiting)) {
            return;
        }
        let is_withheld = self.plan.stalled().is_some();
        let asked = floor::asked(self.desired, &self.observed.stream).map(|config| Durability::from_config(&config));
        let differs = self.server.is_some_and(|server| asked != Some(Durability::from_config(&server.config)));
        for condition in conditions {
            let is = |kind: ConditionType| condition.r#type == kind.as_str();
            let is_unapplied =
                [Reason::Refused, Reason::ConfigNotApplied].map(Reason::as_str).contains(&&*condition.reason);
            let (kind, status) = if is(ConditionType::Stalled) {
                (ConditionType::Stalled, YES)
            } else if is(ConditionType::Reconciling) {
                (ConditionType::Reconciling, NO)
            } else if is(ConditionType::ConfigSynced) && is_withheld {
                (ConditionType::ConfigSynced, NO)
            } else if is(ConditionType::Ready) && is_withheld && (is_unapplied || condition.status == YES) {
                (ConditionType::Ready, NO)
            } else if is(ConditionType::DurabilityInSync) && differs && condition.status == YES {
                (ConditionType::DurabilityInSync, NO)
            } else {
                continue;
            };
            let generation = self.desired.generation;
            *condition = Condition::new(kind, status, BELOW_FLOOR, why.as_str(), generation, self.old(), &self.now);
        }
    }
}
