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
use crate::{Desired, Step, StreamView, policy};

pub(crate) const BELOW_MIN_REPLICAS: &str = "BelowMinReplicas";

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
        Shortfall::SyncMode { .. } | Shortfall::InMemory { .. } => "BelowMinSyncMode",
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

/// What the object asks for. An adopted stream supplies what the spec leaves unset.
pub(crate) fn asked(desired: &Desired, stream: &StreamView) -> Option<Strength> {
    let (strength, in_memory) = match stream {
        StreamView::Present(server) => {
            let config = desired.config_for(server, policy::is_adopted(desired, server));
            (Strength::of(&config), is_in_memory(&server.config))
        }
        StreamView::Absent => (Strength::of(desired.new_config()?), desired.is_created_in_memory()),
        StreamView::Unknown { .. } => (Strength::of(desired.new_config()?), false),
    };
    Some(Strength { in_memory, ..strength })
}

pub(crate) fn violation(desired: &Desired, stream: &StreamView) -> Option<Violation> {
    violation_with(desired, stream, false)
}

/// An object that only observes asks for nothing. `was_too_small` says that the same spec had too few replicas when its
/// stream was last seen.
pub(crate) fn violation_with(desired: &Desired, stream: &StreamView, was_too_small: bool) -> Option<Violation> {
    let ClusterFloor { cluster, floor } = desired.floor()?;
    if desired.deleting || desired.update == UpdatePolicy::ObserveOnly {
        return None;
    }
    // One replica is the default, in whose place an adopted stream may have more.
    let knows_replicas = was_too_small || desired.replicas() > 1 || !matches!(stream, StreamView::Unknown { .. });
    let floor = Floor { replicas: floor.replicas.filter(|_| knows_replicas), ..*floor };
    let shortfalls: Vec<Shortfall> = floor.shortfalls(asked(desired, stream)?).collect();
    let reason = reason(*shortfalls.first()?);
    let is_implied = matches!(stream, StreamView::Present(server) if has_implied_sync_mode(&server.config));
    let texts: Vec<String> = shortfalls.into_iter().map(|it| explain(desired, cluster, it, is_implied)).collect();
    Some(Violation { reason, why: texts.join("; ") })
}

fn explain(desired: &Desired, cluster: &str, shortfall: Shortfall, is_implied: bool) -> String {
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
            let asks = match is_implied && !is_written {
                true => "spec.syncMode is not set, and the stream's async persist mode counts as noWait".to_owned(),
                false => asks("syncMode", has.to_string(), is_written),
            };
            (asks, format!("set spec.syncMode to {allowed}"))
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
pub(crate) fn forbids(desired: &Desired, stream: &StreamView, step: &Step) -> Option<String> {
    let current = match (step, stream) {
        (Step::CreateStream { .. } | Step::Adopt { .. }, _) => None,
        (Step::UpdateStream { .. }, StreamView::Present(server)) => Some(Strength::of(&server.config)),
        // The other steps complete a change that the nodes have accepted, or delete the stream.
        _ => return None,
    };
    desired.floor()?.floor.forbids(current, asked(desired, stream)?).next()?;
    Some(violation(desired, stream)?.why)
}
