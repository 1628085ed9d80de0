//! The conditions for what is below a cluster's `streamPolicy`.

use std::collections::{BTreeMap, BTreeSet};

use headwater_crds::conditions::Warning;
use headwater_crds::{Condition, ConditionType, Reason, StreamCluster};

use super::{NO, Report, YES, raised};
use crate::floor::{self, ClusterFloor, Shortfall, Strength, Violation};
use crate::step::WaitingOn;
use crate::wire::streams::ListedStream;
use crate::wire::{Durability, GroupReport};
use crate::{Now, qualified_name};

/// The most streams that a cluster's warning names.
const NAMES_MAX: usize = 5;

/// The warning for a cluster with streams below its floor, whether or not objects own them.
///
/// `listed` is the catalog, which also has the streams of nodes that are down. Each replica's report, which comes with
/// whether it lives in memory, adds a promise that is still weaker than its configuration.
pub fn cluster_floor_warning<'a>(
    cluster: &StreamCluster,
    listed: Option<&[ListedStream]>,
    replicas: impl Iterator<Item = (&'a GroupReport, bool)>,
    now: Now,
) -> Option<Condition> {
    let floor = floor::of(cluster)?;
    let (mut names, mut limits) = (BTreeSet::new(), BTreeMap::new());
    let mut check = |account: &str, name: &str, strength| {
        for shortfall in floor.shortfalls(strength) {
            names.insert(qualified_name(account, name));
            limits.insert(matches!(shortfall, Shortfall::Replicas { .. }), shortfall);
        }
    };
    for stream in listed.into_iter().flatten() {
        check(&stream.account, &stream.name, stream.into());
    }
    for (group, in_memory) in replicas.filter(|(group, _)| !group.stream.is_empty()) {
        // A replica that is still opening reports the weakest promise, in place of one that it does not know.
        let promise = Some(group.promise).filter(|_| group.knows_promise());
        // Voters come and go during a repair, so they count only for nodes that have no list.
        let replicas = if listed.is_some() || group.voters.is_empty() { usize::MAX } else { group.voters.len() };
        for durability in [group.desired].into_iter().chain(promise) {
            check(&group.account, &group.stream, Strength { durability, in_memory, replicas });
        }
    }
    let reason = floor::reason(*limits.values().next()?);
    let streams = if names.len() == 1 { "1 stream is".to_owned() } else { format!("{} streams are", names.len()) };
    let limits: Vec<String> =
        limits.into_values().map(floor::limit).map(|(field, value)| format!("{field} {value}")).collect();
    let first: Vec<&str> = names.iter().take(NAMES_MAX).map(String::as_str).collect();
    let more = if names.len() > NAMES_MAX { " and others" } else { "" };
    let message = format!("{streams} weaker than {}: {}{more}", limits.join(" or "), first.join(", "));
    let previous = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    Some(raised(Warning::BelowFloor, reason, message, cluster.metadata.generation.unwrap_or(0), previous, now))
}

impl Report<'_> {
    /// The warning for a stream that is below the floor although its object asks for nothing of the kind.
    pub(super) fn floor_warning(&self) -> Option<Condition> {
        let ClusterFloor { cluster, floor } = self.desired.floor()?;
        let shortfall = floor.shortfalls(Strength::of(&self.server?.config)).next()?;
        if floor::violation(self.desired, &self.observed.stream).is_some() {
            return None;
        }
        let has = match shortfall {
            Shortfall::SyncMode { has, .. } => format!("has syncMode {has}"),
            Shortfall::InMemory { .. } => "lives in memory".to_owned(),
            Shortfall::Replicas { has, .. } => format!("has a replica count of {has}"),
        };
        let (field, value) = floor::limit(shortfall);
        let message = format!("the stream {has}, but {field} of StreamCluster {cluster} is {value}");
        let (generation, now) = (self.desired.generation, self.at);
        Some(raised(Warning::BelowFloor, floor::reason(shortfall), message, generation, self.old(), now))
    }

    /// Such an object is `Stalled` even if its stream matches the spec. It is unready only if a change is withheld.
    pub(super) fn report_floor(&self, conditions: &mut [Condition]) {
        let Some(Violation { reason, why }) = floor::violation(self.desired, &self.observed.stream) else { return };
        let is_floor = |waiting: &WaitingOn| matches!(waiting, WaitingOn::Refused { why: said } if *said == why);
        if self.plan.stalled().is_some_and(|waiting| !is_floor(waiting)) {
            return;
        }
        let is_withheld = self.plan.stalled().is_some();
        let asked = floor::asked(self.desired, &self.observed.stream).map(|asked| asked.durability);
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
            *condition = Condition::new(kind, status, reason, why.as_str(), generation, self.old(), &self.now);
        }
    }
}
