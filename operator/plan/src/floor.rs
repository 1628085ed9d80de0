//! `streamPolicy.minSyncMode`: the weakest sync mode that a cluster's Streams and buckets may ask for.
//!
//! The floor only withholds steps. A stream that is already below it keeps running, and takes every change that does
//! not weaken it further, so raising the floor interrupts nobody.

use serde_json::Value;

use headwater_crds::jetstream::{sync_interval_ms, sync_mode};
use headwater_crds::{SyncMode, UpdatePolicy};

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

/// Whether a fault can lose more under `to` than under `from`. Async flush makes no difference to that.
fn weakens(from: &Value, to: &Value) -> bool {
    let rank = |config: &Value| {
        let mode = sync_mode(config);
        (weakness(mode), sync_interval_ms(config).filter(|_| mode == SyncMode::Interval))
    };
    rank(to) > rank(from)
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
    if weakness(mode) <= weakness(*floor) {
        return None;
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
