//! `streamPolicy.minSyncMode`: the weakest sync mode that a cluster's Streams and buckets may ask for.
//!
//! The floor only withholds steps. A stream that is already below it keeps running, and takes every change that does
//! not weaken it further, so raising the floor interrupts nobody.

use serde_json::Value;

use headwater_admin::config::is_in_memory;
use headwater_crds::jetstream::sync_mode;
use headwater_crds::{SyncMode, UpdatePolicy};

use crate::wire::Durability;
use crate::{Desired, Step, StreamView, policy};

/// The reason in the conditions of an object that is below the floor.
pub(crate) const BELOW_FLOOR: &str = "BelowMinSyncMode";

/// The floor of one StreamCluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Floor {
    /// Its name, as `NAMESPACE/NAME` for an object in another namespace.
    pub(crate) cluster: String,
    pub(crate) mode: SyncMode,
}

/// Higher is weaker.
fn weakness(mode: SyncMode) -> u8 {
    match mode {
        SyncMode::Always => 0,
        SyncMode::Interval => 1,
        SyncMode::NoWait => 2,
    }
}

/// Whether a fault can lose more under `durability` than under `other`. Async flush makes no difference to that.
pub fn is_weaker(durability: Durability, other: Durability) -> bool {
    let rank =
        |it: Durability| (weakness(it.sync_mode), it.sync_interval_ms.filter(|_| it.sync_mode == SyncMode::Interval));
    rank(durability) > rank(other)
}

/// Whether an update lets a fault lose more. The settings of an in-memory stream have no effect.
pub(crate) fn weakens(from: &Value, to: &Value) -> bool {
    !is_in_memory(from) && is_weaker(Durability::from_config(to), Durability::from_config(from))
}

/// Whether a stream with this mode is below the floor. One that lives in memory counts as the weakest.
pub(crate) fn is_below(floor: SyncMode, mode: SyncMode, lives_in_memory: bool) -> bool {
    weakness(if lives_in_memory { SyncMode::NoWait } else { mode }) > weakness(floor)
}

/// The configuration that the object asks for. An adopted stream supplies what the spec leaves unset.
pub(crate) fn asked(desired: &Desired, stream: &StreamView) -> Option<Value> {
    match stream {
        StreamView::Present(server) => Some(desired.config_for(server, policy::is_adopted(desired, server))),
        StreamView::Absent | StreamView::Unknown { .. } => desired.new_config().cloned(),
    }
}

/// Why the object is below its cluster's floor, and what to do. An object that only observes asks for nothing.
pub(crate) fn violation(desired: &Desired, stream: &StreamView) -> Option<String> {
    let Floor { cluster, mode: floor } = desired.floor()?;
    if desired.deleting || desired.update == UpdatePolicy::ObserveOnly {
        return None;
    }
    let mode = sync_mode(&asked(desired, stream)?);
    let lives_in_memory = match stream {
        StreamView::Present(server) => is_in_memory(&server.config),
        StreamView::Absent => desired.is_created_in_memory(),
        StreamView::Unknown { .. } => false,
    };
    if !is_below(*floor, mode, lives_in_memory) {
        return None;
    }
    if lives_in_memory {
        return Some(format!(
            "with spec.storage memory the stream lives in memory, which counts as noWait, but \
             spec.streamPolicy.minSyncMode of StreamCluster {cluster} is {floor}; replace it with a stream in files"
        ));
    }
    let is_written = desired.new_config().is_some_and(|config| sync_mode(config) == mode);
    let asks = match is_written {
        true => format!("spec.syncMode is {mode}"),
        false => format!("spec.syncMode is not set, so the existing stream keeps {mode}"),
    };
    let allowed = if *floor == SyncMode::Interval { "interval or always" } else { floor.as_str() };
    Some(format!(
        "{asks}, but spec.streamPolicy.minSyncMode of StreamCluster {cluster} is {floor}; set spec.syncMode to {allowed}"
    ))
}

/// Why the floor forbids this step, if it does.
pub(crate) fn forbids(desired: &Desired, stream: &StreamView, step: &Step) -> Option<String> {
    let is_forbidden = match (step, stream) {
        (Step::CreateStream { .. } | Step::Adopt { .. }, _) => true,
        (Step::UpdateStream { config, .. }, StreamView::Present(server)) => weakens(&server.config, config),
        // The other steps complete a change that the nodes have accepted, or delete the stream.
        _ => false,
    };
    is_forbidden.then(|| violation(desired, stream)).flatten()
}
