//! The directories inside a store.

use std::path::{Path, PathBuf};

use headwater_core::ids::StreamId;

/// The WAL's segments.
pub fn wal_dir(store: &Path) -> PathBuf {
    store.join("wal")
}

/// The catalog's checkpoint.
pub fn meta_dir(store: &Path) -> PathBuf {
    store.join("meta")
}

/// A catalog snapshot that is being received.
pub fn meta_staging_dir(store: &Path) -> PathBuf {
    store.join("meta.incoming")
}

/// The parent of every [`stream_dir`].
pub fn streams_dir(store: &Path) -> PathBuf {
    store.join("streams")
}

/// One replica's blocks and checkpoint.
pub fn stream_dir(store: &Path, stream: StreamId) -> PathBuf {
    streams_dir(store).join(stream.to_string())
}
