//! Backups in a directory or in S3, as `headwater backup` makes them. `docs/formats/backup.md` has the layout.
//!
//! This runs in the command, not in the nodes, which never see the storage or its credentials.

mod cluster;
mod create;
mod error;
mod location;
mod lock;
mod manifest;
mod order;
mod prune;
mod repository;
mod restore;
mod selection;
mod verify;

pub use cluster::Cluster;
pub use create::create;
pub use error::{Error, Reason, Result};
pub use location::Location;
pub use manifest::{BackupId, Summary};
pub use prune::{Pruned, Retention, prune};
pub use repository::{Listing, Repository};
pub use restore::{RestorePlan, Restored, restore};
pub use selection::{Selection, StreamName};
pub use verify::verify;

/// Streams that are copied at a time, and objects in flight for each.
const CONCURRENCY: usize = 4;

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
