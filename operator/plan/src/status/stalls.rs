//! The stalls that a cluster's spec causes: its floor, a missing confirmation, and too few nodes.

use headwater_crds::conditions::find;
use headwater_crds::{Condition, ConditionType, Reason};
use jiff::Timestamp;

use super::{NO, Report, YES};
use crate::floor::{self, Violation};
use crate::step::WaitingOn;
use crate::{Now, refusal, removal, wording};

/// The StreamCluster may be scaled out by the same apply, a moment after the object.
const SCALE_OUT_GRACE_MS: i64 = 10_000;

impl Report<'_> {
    pub(super) fn report_cluster_stalls(&self, conditions: &mut [Condition]) {
        let unconfirmed = self.desired.withheld().filter(|_| self.plan.stalled().is_some());
        let unconfirmed = unconfirmed.map(|why| Violation { reason: removal::NOT_CONFIRMED, why: why.to_owned() });
        let stalls = [self.too_few_nodes(), self.floor_violation(), unconfirmed];
        stalls.into_iter().flatten().for_each(|stall| self.report_stall(stall, conditions));
    }

    /// More replicas than the cluster will ever have nodes for.
    fn too_few_nodes(&self) -> Option<Violation> {
        let nodes = self.desired.cluster_size()?;
        let exceeds = |waiting: &&WaitingOn| matches!(waiting, WaitingOn::TooFewNodes { need, .. } if *need > nodes);
        let waiting = self.plan.waiting.iter().find(exceeds)?;
        let synced = find(self.old(), ConditionType::ConfigSynced).filter(|synced| synced.status == NO)?;
        let since = Now::from_unix_ms(synced.last_transition_time.parse::<Timestamp>().ok()?.as_millisecond());
        (self.at.since_ms(since) >= SCALE_OUT_GRACE_MS)
            .then(|| Violation { reason: refusal::TOO_FEW_NODES, why: wording::wait(self.kind, waiting) })
    }

    /// Such an object is `Stalled` even if its stream matches the spec. It is unready only if a change is withheld.
    fn report_stall(&self, Violation { reason, why }: Violation, conditions: &mut [Condition]) {
        let is_own = |waiting: &WaitingOn| matches!(waiting, WaitingOn::Refused { why: said } if *said == why);
        if self.plan.stalled().is_some_and(|waiting| !is_own(waiting)) {
            return;
        }
        let is_withheld = self.plan.stalled().is_some();
        let asked = floor::asked(self.desired, self.observed).map(|asked| asked.durability);
        let differs =
            self.server.is_some_and(|server| asked != Some(floor::strength(&server.config, self.observed).durability));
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
            *condition = Condition::new(kind, status, reason, why.as_str(), generation, self.old(), &self.now);
        }
    }
}
