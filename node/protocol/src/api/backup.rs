//! Bodies of `STREAM.SNAPSHOT` and `STREAM.RESTORE`, and of the admin API's backup routes.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

use super::dead_letters;
use super::error::ApiError;
use super::stream::StreamState;
use super::stream_config::{Retention, StreamConfig};

/// Stream metadata key with the id of the restore that created the stream.
#[doc(hidden)]
pub const META_RESTORE: &str = "_nats.headwater.restore";
/// Set with [`META_RESTORE`]: the backup's id and its start time, with a space between them.
#[doc(hidden)]
pub const META_RESTORED_FROM: &str = "_nats.headwater.restored_from";

/// The most archive bytes that one request to the admin API carries.
pub const WRITE_BYTES_MAX: usize = 1 << 20;
/// The error code of [`bad_archive`].
pub const BAD_ARCHIVE: u16 = 10_062;
/// A restore never replaces a stream.
pub const STREAM_EXISTS: ApiError = ApiError::new(400, 10_130, "stream name already in use, cannot restore");

/// The archive is corrupt, incomplete or in another format.
pub fn bad_archive(why: impl Display) -> ApiError {
    ApiError { code: 400, err_code: BAD_ARCHIVE, description: format!("restore failed: {why}").into() }
}

/// The same request would fail again.
pub fn rejected(why: impl Display) -> ApiError {
    ApiError { code: 400, err_code: 10_003, description: why.to_string().into() }
}

/// Why a restore has failed although it created its stream.
#[doc(hidden)]
pub const RESTORE_EMPTIED: &str = "a node restarted while it had the only copy, so this in-memory stream lost all that was restored; \
     delete the stream and restore it again";

/// Another attempt may succeed.
pub fn unavailable(why: impl Display) -> ApiError {
    ApiError { code: 503, err_code: 10_008, description: why.to_string().into() }
}

/// Body of `STREAM.SNAPSHOT`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SnapshotRequest {
    /// Where the chunks go.
    pub deliver_subject: String,
    /// Leaves the consumers out.
    pub no_consumers: bool,
    /// The most bytes in a chunk; 0 for the default.
    pub chunk_size: usize,
    /// The most unacknowledged bytes; 0 for the default.
    pub window_size: usize,
    /// Asks to verify every message, which a snapshot always does.
    pub jsck: bool,
}

/// Response to `STREAM.SNAPSHOT`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotResponse {
    /// The configuration in force.
    pub config: StreamConfig,
    /// What the archive holds.
    pub state: StreamState,
}

/// Body of `STREAM.RESTORE`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    /// The configuration of the new stream.
    pub config: StreamConfig,
    /// Echoed from the snapshot. The archive has the authoritative copy.
    #[serde(default)]
    pub state: serde::de::IgnoredAny,
}

/// Response to `STREAM.RESTORE`.
#[derive(Debug, Serialize)]
pub struct RestoreResponse {
    /// Takes the chunks as requests, and then an empty one.
    pub deliver_subject: String,
}

/// The streams of all accounts, as the catalog's leader knows them.
#[derive(Debug, Serialize, Deserialize)]
pub struct Inventory {
    /// The cluster's id. It changes when the cluster is reinstalled.
    pub cluster: String,
    /// Nodes that can take a replica.
    pub nodes: usize,
    /// Every stream.
    pub streams: Vec<InventoryEntry>,
}

/// The response to `GET /v1/inventory`.
#[doc(hidden)]
#[derive(Debug, Serialize, Deserialize)]
pub struct LinkedInventory {
    /// The streams.
    #[serde(flatten)]
    pub inventory: Inventory,
    /// Releases up to 0.2.0 do not list these.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_routes: Option<Vec<DeadLetterRoute>>,
}

/// A stream that takes dead letters from another.
#[doc(hidden)]
#[derive(Debug, Serialize, Deserialize)]
pub struct DeadLetterRoute {
    /// The account of both.
    pub account: String,
    /// The stream whose consumers make the letters.
    pub source: String,
    /// The stream that stores them.
    pub target: String,
}

impl DeadLetterRoute {
    /// The routes into the stream `target`, whose configuration is `config`.
    pub fn all_into(account: &str, target: &str, config: &StreamConfig) -> Vec<Self> {
        let route =
            |source: &str| Self { account: account.to_owned(), source: source.to_owned(), target: target.to_owned() };
        dead_letters::sources(config).map(route).collect()
    }
}

/// One stream of an [`Inventory`].
#[derive(Debug, Serialize, Deserialize)]
pub struct InventoryEntry {
    /// Its account.
    pub account: String,
    /// Its name.
    pub name: String,
    /// The streams of its account that it mirrors or sources.
    pub origins: Vec<String>,
    /// Unless this is `limits`, copying a message can remove it.
    pub retention: Retention,
    /// The id of the restore that created it.
    pub restore_id: Option<String>,
}

/// A backup or restore of one stream in progress.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Transfer {
    /// Valid at every node.
    pub id: String,
    /// Admin URL of the node that has the files. Other nodes relay to it.
    pub url: Option<String>,
}

/// A stream whose files are pinned for a backup.
#[derive(Debug, Serialize, Deserialize)]
pub struct PinnedStream {
    /// Where to read it.
    pub transfer: Transfer,
    /// Its configuration and counts.
    pub stream: SnapshotResponse,
    /// Length of its state image.
    pub image_bytes: usize,
}

/// How to restore an archive.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RestoreOptions {
    /// The configuration of the new stream.
    pub config: StreamConfig,
    /// The last sequence to restore.
    pub up_to_seq: Option<u64>,
    /// Stops before the first message that is newer, in ns since the epoch.
    pub up_to_time: Option<u64>,
    /// Leaves the consumers out.
    pub no_consumers: bool,
    /// Recorded in the stream's metadata, so that a retry recognizes it.
    pub restore_id: Option<String>,
}

/// The progress of a stream that a restore has created.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RestoreStatus {
    /// It has a leader, and its data is on a quorum and on every replica that is up.
    pub is_ready: bool,
    /// Its messages, once it is ready.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
    /// It lives in memory, and a restart has taken what was restored. Known once it is ready.
    #[doc(hidden)]
    #[serde(default)]
    pub is_emptied: bool,
}
