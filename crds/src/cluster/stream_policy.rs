//! `StreamCluster.spec.streamPolicy`: what a cluster's Streams and buckets may ask for.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::SyncMode;

/// What the cluster's Streams, KeyValues and ObjectStores may ask for. It does not bind NATS clients. A change
/// restarts no pod.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct StreamPolicy {
    /// Weakest `syncMode` allowed; `always` is the strongest and `noWait` the weakest. An object below it is Stalled,
    /// and its stream is not created, adopted or weakened. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "sync_modes")]
    pub min_sync_mode: Option<SyncMode>,
}

/// The modes without the enum's own description, which names a default.
fn sync_modes(_: &mut SchemaGenerator) -> Schema {
    let modes = [SyncMode::Always, SyncMode::Interval, SyncMode::NoWait];
    json_schema!({"type": "string", "enum": modes})
}
