//! Backups in a directory or in S3, as `headwater backup` makes them. `docs/formats/backup.md` has the layout.
//!
//! This runs in the command, not in the nodes, which never see the storage or its credentials.

mod backup;
mod cluster;
mod create;
mod error;
mod letter_routes;
mod location;
mod lock;
mod manifest;
mod order;
mod prune;
mod repository;
mod restore;
mod s3;
mod selection;
mod sources;
mod store;
mod succession;
mod verify;

pub use backup::{Backup, Missing};
pub use cluster::Cluster;
pub use create::{create, create_allowing_partial};
pub use error::{Error, Reason, Result};
pub use location::Location;
pub use manifest::{BackupId, Summary};
pub use prune::{Pruned, Retention, prune};
pub use repository::{Listing, Repository};
pub use restore::{Restoration, RestorePlan, RestoreReport, Restored, restore};
pub use s3::{S3Credentials, S3Options};
pub use selection::{Selection, StreamName};
pub use sources::EarlierCopy;
pub use verify::{verify, verify_allowing_partial};

/// Streams that are copied at a time, and objects in flight for each.
const CONCURRENCY: usize = 4;

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
