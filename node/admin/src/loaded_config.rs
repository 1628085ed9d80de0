//! The body of `GET /v1/config`: the configuration that a node runs with. It holds no secret.

use serde::{Deserialize, Serialize};

/// The settings and files that a node has loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadedConfig {
    /// `--max-payload`, in bytes.
    pub max_payload: usize,
    /// `--min-free-space`, in bytes. The default is null until the file system has been measured.
    pub min_free_space: Option<u64>,
    /// `--scrub-rate`, in bytes per second.
    pub scrub_rate: u64,
    /// `--scrub-every`, in seconds.
    pub scrub_every_seconds: u64,
    /// `--format-level`.
    pub format_level: u16,
    /// The `revision` of the auth file in force; 0 without one.
    pub auth_revision: u64,
    /// The files that are reloaded on change.
    pub files: Vec<LoadedFiles>,
}

/// Files that are loaded together, such as a certificate and its key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadedFiles {
    /// The flags that name them.
    pub flags: Vec<String>,
    /// When the content in use was loaded, in milliseconds since 1970.
    pub loaded_unix_ms: i64,
    /// Successful reloads since the node started.
    pub reloads: u64,
    /// Why the content on disk was rejected. The previous content stays in use.
    pub reload_error: Option<String>,
}
