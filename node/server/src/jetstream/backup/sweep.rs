//! Ends idle transfers, and removes what interrupted restores leave in the catalog and on disk.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::catalog::{CatalogCommand, RestoreCommand};
use headwater_core::ids::StreamId;
use headwater_replica::folders;
use headwater_storage::disk::memory::MEMORY_ROOT;
use headwater_storage::layout;

use super::Backups;
use crate::runtime::Shutdown;

const IDLE_POLL: Duration = Duration::from_secs(10);
const LEFTOVER_POLL: Duration = Duration::from_secs(1);

impl Backups {
    /// Runs until the node stops.
    pub(crate) async fn sweep(self: Arc<Self>, shutdown: Shutdown) {
        let sweeping = async {
            let mut has_leftovers = true;
            loop {
                self.transfers.close_idle().await;
                self.abandon_reservations().await;
                if has_leftovers {
                    has_leftovers = self.remove_abandoned().await.unwrap_or(true);
                    tokio::time::sleep(LEFTOVER_POLL).await;
                } else {
                    has_leftovers =
                        tokio::time::timeout(IDLE_POLL, self.transfers.restore_ended.notified()).await.is_ok();
                }
            }
        };
        shutdown.stopped.run_until_cancelled(sweeping).await;
    }

    async fn abandon_reservations(&self) {
        let reserved: Vec<StreamId> = self.meta.read(|c| c.restores_on(self.nodes.own_id().untyped()).collect());
        drop(self.transfers.reserving.write().await);
        for id in reserved {
            if !self.transfers.is_restoring(id) {
                let _retried = self.meta.write(None, CatalogCommand::Restore(RestoreCommand::Abandon { id })).await;
            }
        }
    }

    /// Returns whether a directory remains that no transfer uses.
    async fn remove_abandoned(&self) -> io::Result<bool> {
        let mut remains = false;
        for root in [self.store.dir(), Path::new(MEMORY_ROOT)] {
            let listed = root.to_owned();
            for id in self.store.with_files(move |disk, _| folders::list_restoring(disk, &listed)).await? {
                if self.meta.read(|c| c.is_abandoned(id)) {
                    let dir = folders::restoring(&layout::stream_dir(root, id));
                    self.store.with_files(move |disk, _| disk.remove_dir_all(&dir)).await?;
                } else {
                    remains |= !self.transfers.is_restoring(id);
                }
            }
        }
        Ok(remains)
    }
}
