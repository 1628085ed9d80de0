//! The conditions for what is below a cluster's `streamPolicy.minSyncMode`.

use std::collections::BTreeSet;

use headwater_crds::conditions::Warning;
use headwater_crds::{Condition, ConditionType, Reason, StreamCluster};

use super::{NO, Report, YES, raised};
use crate::floor::{self, BELOW_FLOOR, Floor};
use crate::step::WaitingOn;
use crate::wire::{Durability, GroupReport};
use crate::{Now, qualified_name};

/// The most streams that a cluster's warning names.
const NAMES_MAX: usize = 5;

/// The warning for a cluster with streams below its floor, whether or not objects own them. Each replica's report
/// comes with whether it lives in memory.
pub fn cluster_floor_warning<'a>(
    cluster: &StreamCluster,
    replicas: impl Iterator<Item = (&'a GroupReport, bool)>,
    now: Now,
) -> Option<Condition> {
    let floor = cluster.spec.stream_policy.as_ref()?.min_sync_mode?;
    let is_below = |(group, in_memory): &(&GroupReport, bool)| {
        // A replica that is still opening reports the weakest promise, in place of one that it does not know.
        let promise = Some(group.promise).filter(|_| group.knows_promise());
        [group.desired].into_iter().chain(promise).any(|it| floor::is_below(floor, it.sync_mode, *in_memory))
    };
    let below = replicas.filter(|(group, _)| !group.stream.is_empty()).filter(is_below);
    let names: BTreeSet<String> = below.map(|(group, _)| qualified_name(&group.account, &group.stream)).collect();
    let streams = match names.len() {
        0 => return None,
        1 => "1 stream is".to_owned(),
        count => format!("{count} streams are"),
    };
    let first: Vec<&str> = names.iter().take(NAMES_MAX).map(String::as_str).collect();
    let more = if names.len() > NAMES_MAX { " and others" } else { "" };
    let message = format!("{streams} weaker than spec.streamPolicy.minSyncMode {floor}: {}{more}", first.join(", "));
    let previous = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    Some(raised(Warning::BelowFloor, BELOW_FLOOR, message, cluster.metadata.generation.unwrap_or(0), previous, now))
}

impl Report<'_> {
    /// The warning for a stream that is below the floor although its object asks for nothing of the kind.
    pub(super) fn floor_warning(&self) -> Option<Condition> {
        let Floor { cluster, mode: floor } = self.desired.floor()?;
        let (mode, in_memory) = (Durability::from_config(&self.server?.config).sync_mode, self.is_in_memory());
        if !floor::is_below(*floor, mode, in_memory) || floor::violation(self.desired, &self.observed.stream).is_some()
        {
            return None;
        }
        let has = if in_memory { "lives in memory".to_owned() } else { format!("has syncMode {mode}") };
        let message =
            format!("the stream {has}, but spec.streamPolicy.minSyncMode of StreamCluster {cluster} is {floor}");
        let (generation, now) = (self.desired.generation, self.at);
        Some(raised(Warning::BelowFloor, BELOW_FLOOR, message, generation, self.old(), now))
    }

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
