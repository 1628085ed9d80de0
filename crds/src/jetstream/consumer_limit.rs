//! `maxConsumers` in a JetStream configuration.
//!
//! Clients set this limit before manifests could, so an unset field removes only a limit that the manifest declared. The
//! stream's metadata records that, in the same update as the limit itself.

use serde_json::Value;

use crate::stream::StreamSpec;

/// Stream metadata key that is present while the owner's manifest declares a limit on consumers.
pub(super) const META_DECLARED_LIMIT: &str = "operator.headwater.dev/declared-limit";

const KEY: &str = "max_consumers";

/// Records the limit that `spec` declares, and removes one that `server` records as declared and `spec` no longer has.
/// `config` has the spec's limit, and the spec's metadata without the record.
pub(super) fn apply(mut config: Value, spec: &StreamSpec, server: &Value) -> Value {
    match spec.max_consumers {
        Some(1..) => config["metadata"][META_DECLARED_LIMIT] = KEY.into(),
        None if server["metadata"][META_DECLARED_LIMIT] == KEY => config[KEY] = (-1).into(),
        _ => {}
    }
    config
}
