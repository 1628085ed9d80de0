//! Keeps the store and its `--wal-dir` in step, so that the next start notices if only the store is an older copy.

use std::sync::Arc;
use std::time::Duration;

use headwater_storage::wal_volume;

use super::Store;
use crate::runtime::Shutdown;

/// A copy that lacks only this much passes for the current store.
const PERIOD: Duration = Duration::from_secs(1);

pub(crate) async fn advance_wal_mark(store: Arc<Store>, shutdown: Shutdown) {
    let Some(volume) = store.wal_volume() else { return };
    let (incarnation, mut has_failed) = (store.identity().node_id().get(), false);
    loop {
        let volume = volume.to_owned();
        let result = store.with_files(move |disk, dir| wal_volume::advance_mark(disk, dir, &volume, incarnation)).await;
        if let Some(error) = result.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!(%error, "cannot write wal-mark: an older copy of the store may pass for the current one");
        }
        has_failed = result.is_err();
        if !shutdown.sleep(PERIOD).await {
            return;
        }
    }
}
