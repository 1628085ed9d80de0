//! `StreamCluster.spec.streamPolicy`: what a cluster's Streams and buckets may ask for.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::SyncMode;

/// What the cluster's Streams, KeyValues and ObjectStores may ask for. Without `enforce`, it does not bind NATS
/// clients, and a change restarts no pod.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct StreamPolicy {
    /// Weakest `syncMode` allowed; `always` is the strongest and `noWait` the weakest. An object below it is Stalled,
    /// and its stream is not created, adopted or weakened. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "sync_modes")]
    pub min_sync_mode: Option<SyncMode>,

    /// Fewest `replicas` allowed. An object below it is Stalled, and its stream is not created, adopted or shrunk.
    /// Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 5))]
    pub min_replicas: Option<i32>,

    /// Makes the nodes reject a create, update or restore below the floor, whoever sends it. Every change of an
    /// enforced floor restarts the pods. Not allowed with `external`. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enforce: Option<bool>,

    /// Withholds an edit of a Stream, bucket or Consumer that would remove messages, until the annotation
    /// `headwater.dev/confirm-removal` confirms it. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirm_removals: Option<bool>,
}

impl StreamPolicy {
    /// The nodes' settings, by their keys in the configuration file.
    #[doc(hidden)]
    pub fn node_settings(&self) -> Vec<(&'static str, String)> {
        let mode = self.min_sync_mode.map(|mode| ("min-sync-mode", mode.to_string()));
        let replicas = self.min_replicas.map(|count| ("min-replicas", count.to_string()));
        mode.into_iter().chain(replicas).filter(|_| self.enforce == Some(true)).collect()
    }
}

/// The modes without the enum's own description, which names a default.
fn sync_modes(_: &mut SchemaGenerator) -> Schema {
    let modes = [SyncMode::Always, SyncMode::Interval, SyncMode::NoWait];
    json_schema!({"type": "string", "enum": modes})
}
