//! `StreamCluster.status.rollout`: which revision of the pod template is wanted, which one works, and which one failed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Revisions of the pod template. Each pod names its own in the annotation `headwater.dev/revision`.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RolloutStatus {
    /// Revision that the spec describes.
    pub revision: String,
    /// Revision that pods return to if a change fails. Absent if there is none, or the format level rules it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_good_revision: Option<String>,
    /// Why the spec's revision was abandoned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<RolloutFailure>,
    /// Who paused rolling restarts: the user of `kubectl headwater roll --pause`, `spec.rollout.paused`, or both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_by: Option<String>,
    /// When `rollout.window` opens next. Present only while a rolling restart waits for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub window_opens_at: Option<String>,
    /// Present while `storage.wal` is being added: `Mounting`, in which it may still be removed, and then `Moving`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16))]
    pub wal_volume: Option<String>,
}

/// The failure of a canary pod.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RolloutFailure {
    /// Revision that failed.
    pub revision: String,
    /// Pod that it failed on.
    pub pod: String,
    /// Machine-readable cause, also the reason of the Stalled condition.
    pub reason: String,
    /// What went wrong.
    pub message: String,
    /// When the failure was detected.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
}
