//! `streamPolicy`: the weakest sync mode and the fewest replicas that a cluster's Streams and buckets may ask for.
//!
//! The floor only withholds steps. A stream that is already below it keeps running.

use serde_json::Value;

use headwater_admin::config::{has_implied_sync_mode, is_in_memory};
pub use headwater_admin::floor::is_weaker;
pub(crate) use headwater_admin::floor::{Floor, Shortfall, Strength};
use headwater_crds::jetstream::sync_mode;
use headwater_crds::{StreamCluster, SyncMode, UpdatePolicy};

use crate::wire::Durability;
use crate::{Desired, Observed, ServerStream, Step, StreamView, policy};

pub(crate) const BELOW_MIN_SYNC_MODE: &str = "BelowMinSyncMode";
const BELOW_MIN_REPLICAS: &str = "BelowMinReplicas";

/// The floor of one StreamCluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterFloor {
    /// Its name, as `NAMESPACE/NAME` for an object in another namespace.
    pub(crate) cluster: String,
    pub(crate) floor: Floor,
}

/// Why a cluster's spec stalls an object, and what to do.
pub(crate) struct Violation {
    pub(crate) reason: &'static str,
    pub(crate) why: String,
}

pub(crate) fn of(cluster: &StreamCluster) -> Option<Floor> {
    let policy = cluster.spec.stream_policy.as_ref()?;
    let replicas = policy.min_replicas.and_then(|count| usize::try_from(count).ok());
    Some(Floor { sync_mode: policy.min_sync_mode, replicas }).filter(|floor| *floor != Floor::default())
}

/// Whether the cluster sets a floor.
pub fn is_set(cluster: &StreamCluster) -> bool {
    of(cluster).is_some()
}

/// The reason of a condition.
pub(crate) fn reason(shortfall: Shortfall) -> &'static str {
    match shortfall {
        Shortfall::SyncMode { .. } | Shortfall::InMemory { .. } => BELOW_MIN_SYNC_MODE,
        Shortfall::Replicas { .. } => BELOW_MIN_REPLICAS,
    }
}

/// The field of the StreamCluster that a stream falls short of, and its value.
pub(crate) fn limit(shortfall: Shortfall) -> (&'static str, String) {
    match shortfall {
        Shortfall::SyncMode { floor, .. } | Shortfall::InMemory { floor } => {
            ("spec.streamPolicy.minSyncMode", floor.to_string())
        }
        Shortfall::Replicas { floor, .. } => ("spec.streamPolicy.minReplicas", floor.to_string()),
    }
}

/// Whether an update lets a fault lose more. The settings of an in-memory stream have no effect.
pub(crate) fn weakens(from: &Value, to: &Value) -> bool {
    !is_in_memory(from) && is_weaker(Durability::from_config(to), Durability::from_config(from))
}

/// The strength that `config` gives the observed stream.
pub(crate) fn strength(config: &Value, observed: &Observed) -> Strength {
    let configured = Strength::of(config);
    let in_force = observed.group.as_ref().map(|group| Durability::target(config, group.desired));
    Strength { durability: in_force.unwrap_or(configured.durability), ..configured }
}

/// Only a leader can tell the sync mode of a stream that has nothing but the async persist mode.
pub(crate) fn knows_sync_mode(config: &Value, observed: &Observed) -> bool {
    observed.group.is_some() || !has_implied_sync_mode(config)
}

/// What the object asks for. An adopted stream supplies what the spec leaves unset.
pub(crate) fn asked(desired: &Desired, observed: &Observed) -> Option<Strength> {
    let (strength, in_memory) = match &observed.stream {
        StreamView::Present(server) => (strength(&wanted(desired, server), observed), is_in_memory(&server.config)),
        StreamView::Absent => (Strength::of(desired.new_config()?), desired.is_created_in_memory()),
        StreamView::Unknown { .. } => (Strength::of(desired.new_config()?), false),
    };
    Some(Strength { in_memory, ..strength })
}

fn wanted(desired: &Desired, server: &ServerStream) -> Value {
    desired.config_for(server, policy::is_adopted(desired, server))
}

pub(crate) fn violation(desired: &Desired, observed: &Observed) -> Option<Violation> {
    violation_with(desired, observed, None)
}

/// An object that only observes asks for nothing. `stalled` is the reason that the same spec was last stalled for.
pub(crate) fn violation_with(desired: &Desired, observed: &Observed, stalled: Option<&str>) -> Option<Violation> {
    let ClusterFloor { cluster, floor } = desired.floor()?;
    if desired.deleting || desired.update == UpdatePolicy::ObserveOnly {
        return None;
    }
    let (knows_mode, knows_replicas) = match &observed.stream {
        StreamView::Present(server) => (knows_sync_mode(&wanted(desired, server), observed), true),
        StreamView::Absent => (true, true),
        // One replica is the default, in whose place an adopted stream may have more.
        StreamView::Unknown { .. } => (true, desired.replicas() > 1),
    };
    let floor = Floor {
        sync_mode: floor.sync_mode.filter(|_| knows_mode || stalled == Some(BELOW_MIN_SYNC_MODE)),
        replicas: floor.replicas.filter(|_| knows_replicas || stalled == Some(BELOW_MIN_REPLICAS)),
    };
    let shortfalls: Vec<Shortfall> = floor.shortfalls(asked(desired, observed)?).collect();
    let reason = reason(*shortfalls.first()?);
    let texts: Vec<String> = shortfalls.into_iter().map(|shortfall| explain(desired, cluster, shortfall)).collect();
    Some(Violation { reason, why: texts.join("; ") })
}

fn explain(desired: &Desired, cluster: &str, shortfall: Shortfall) -> String {
    let asks = |field: &str, has: String, is_written: bool| match is_written {
        true => format!("spec.{field} is {has}"),
        false => format!("spec.{field} is not set, so the existing stream keeps {has}"),
    };
    let (asks, advice) = match shortfall {
        Shortfall::InMemory { .. } => (
            "with spec.storage memory the stream lives in memory, which counts as noWait".to_owned(),
            "replace it with a stream in files".to_owned(),
        ),
        Shortfall::SyncMode { has, floor } => {
            let is_written = desired.new_config().is_some_and(|config| sync_mode(config) == has);
            let allowed = if floor == SyncMode::Interval { "interval or always" } else { floor.as_str() };
            (asks("syncMode", has.to_string(), is_written), format!("set spec.syncMode to {allowed}"))
        }
        Shortfall::Replicas { has, floor } => (
            asks("replicas", has.to_string(), desired.replicas() == has),
            format!("set spec.replicas to {floor} or more"),
        ),
    };
    let (field, value) = limit(shortfall);
    format!("{asks}, but {field} of StreamCluster {cluster} is {value}; {advice}")
}

/// Why the floor forbids this step, if it does.
pub(crate) fn forbids(desired: &Desired, observed: &Observed, step: &Step) -> Option<String> {
    let current = match (step, &observed.stream) {
        (Step::CreateStream { .. } | Step::Adopt { .. }, _) => None,
        (Step::UpdateStream { .. }, StreamView::Present(server)) => {
            let mut current = strength(&server.config, observed);
            if !knows_sync_mode(&server.config, observed) {
                current.durability.sync_mode = SyncMode::Always;
            }
            Some(current)
        }
        // The other steps complete a change that the nodes have accepted, or delete the stream.
        _ => return None,
    };
    desired.floor()?.floor.forbids(current, asked(desired, observed)?).next()?;
    Some(violation(desired, observed)?.why)
}
