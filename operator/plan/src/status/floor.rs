//! The conditions for what is below a cluster's `streamPolicy`.

use std::collections::{BTreeMap, BTreeSet};

use headwater_crds::conditions::Warning;
use headwater_crds::{Condition, ConditionType, StreamCluster};

use super::Report;
use crate::conditions::{holding, raised, raised_on};
use crate::floor::{self, ClusterFloor, Floor, Shortfall, Strength, Violation};
use crate::wire::GroupReport;
use crate::wire::streams::ListedStream;
use crate::{Now, qualified_name};

/// The most streams that a cluster's warning names.
const NAMES_MAX: usize = 5;

/// The warning for a cluster with streams below its floor, whether or not objects own them.
///
/// `listed` is the catalog, which also has the streams of nodes that are down. Nodes before 0.3.0 do not list it. Each
/// replica's report, which comes with whether it lives in memory, adds a promise that is weaker than its configuration.
pub fn cluster_floor_warning<'a>(
    cluster: &StreamCluster,
    listed: Option<&[ListedStream]>,
    replicas: impl Iterator<Item = (&'a GroupReport, bool)>,
    now: Now,
) -> Option<Condition> {
    let floor = floor::of(cluster)?;
    let (mut names, mut limits) = (BTreeSet::new(), BTreeMap::new());
    let mut check = |floor: Floor, account: &str, name: &str, strength| {
        for shortfall in floor.shortfalls(strength) {
            names.insert(qualified_name(account, name));
            limits.insert(matches!(shortfall, Shortfall::Replicas { .. }), shortfall);
        }
    };
    for stream in listed.into_iter().flatten() {
        check(floor, &stream.account, &stream.name, stream.into());
    }
    for (group, in_memory) in replicas.filter(|(group, _)| !group.stream.is_empty()) {
        // A replica that is still opening reports the weakest promise, in place of one that it does not know.
        let promise = group.knows_promise().then_some(group.promise);
        // Voters come and go during a repair, so only the catalog says how many replicas a stream has.
        let (floor, replicas) = (Floor { replicas: None, ..floor }, group.voters.len());
        for durability in [group.desired].into_iter().chain(promise) {
            check(floor, &group.account, &group.stream, Strength { durability, in_memory, replicas });
        }
    }
    let reason = floor::reason(*limits.values().next()?);
    let streams = if names.len() == 1 { "1 stream is".to_owned() } else { format!("{} streams are", names.len()) };
    let limits: Vec<String> =
        limits.into_values().map(floor::limit).map(|(field, value)| format!("{field} {value}")).collect();
    let first: Vec<&str> = names.iter().take(NAMES_MAX).map(String::as_str).collect();
    let more = if names.len() > NAMES_MAX { " and others" } else { "" };
    let message = format!("{streams} weaker than {}: {}{more}", limits.join(" or "), first.join(", "));
    Some(raised_on(cluster, Warning::BelowFloor, reason, message, now))
}

impl Report<'_> {
    /// The warning for a stream that is below the floor although its object asks for nothing of the kind.
    pub(super) fn floor_warning(&self) -> Option<Condition> {
        let ClusterFloor { cluster, floor } = self.desired.floor()?;
        let config = &self.server?.config;
        let was_below = self.old().iter().any(|old| old.reason == floor::BELOW_MIN_SYNC_MODE);
        let sync_mode = floor.sync_mode.filter(|_| was_below || floor::knows_sync_mode(config, self.observed));
        let shortfall = Floor { sync_mode, ..*floor }.shortfalls(floor::strength(config, self.observed)).next()?;
        if self.floor_violation().is_some() {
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

    /// While no node answers, an object stays below the floor that it was found to be below.
    pub(super) fn floor_violation(&self) -> Option<Violation> {
        let stalled = holding(self.old(), ConditionType::Stalled);
        let stalled = stalled.filter(|stalled| stalled.observed_generation == Some(self.desired.generation));
        floor::violation_with(self.desired, self.observed, stalled.map(|stalled| stalled.reason.as_str()))
    }
}
