//! The node's data directory: its identity, WAL and free space, and its repair when it is corrupt.

pub(crate) mod corruption;
pub(crate) mod limits;
pub(crate) mod memory;
pub(crate) mod mount;
pub(crate) mod open;
pub(crate) mod repair;
pub(crate) mod space;
pub(crate) mod wal_mark;

use std::path::PathBuf;
use std::sync::Arc;

use headwater_core::ids::NodeId;
use headwater_storage::disk::{Disk, LockGuard};
use headwater_storage::flusher::Flusher;
use headwater_storage::identity::{Identity, IdentityError};
use headwater_storage::wal::{LogEnd, Wal};

use self::open::LastRunFacts;
use crate::runtime::{Machine, blocking};

/// The data directory, locked and open.
pub(crate) struct Store {
    machine: Arc<dyn Machine>,
    dir: PathBuf,
    /// `--wal-dir`, if the WAL is there.
    wal_volume: Option<PathBuf>,
    _wal_volume_lock: Option<Box<dyn LockGuard>>,
    disk: Arc<dyn Disk>,
    identity: Arc<Identity>,
    wal: Wal,
    /// One for each data thread.
    flushers: Vec<Flusher>,
    last_run: LastRunFacts,
    /// Where the WAL's records ended at this start, including a corrupt tail that has put its groups in doubt. Peers
    /// compare it with what this node had reported as fsynced.
    log_end: Option<LogEnd>,
}

impl Store {
    pub(crate) fn machine(&self) -> &Arc<dyn Machine> {
        &self.machine
    }

    pub(crate) fn dir(&self) -> &std::path::Path {
        &self.dir
    }

    pub(crate) fn wal_volume(&self) -> Option<&std::path::Path> {
        self.wal_volume.as_deref()
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// The *hard state*: the file with this node's id, its cluster and how it last stopped. Raft's votes are not in it,
    /// but in the WAL. Changing it blocks, so on a data thread use [`Store::update_identity`].
    pub(crate) fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    pub(crate) fn node_id(&self) -> NodeId {
        NodeId::from_untyped(self.identity.node_id())
    }

    pub(crate) fn wal(&self) -> &Wal {
        &self.wal
    }

    pub(crate) fn flusher(&self, shard: usize) -> &Flusher {
        &self.flushers[shard]
    }

    pub(crate) fn last_run(&self) -> LastRunFacts {
        self.last_run
    }

    pub(crate) fn log_end(&self) -> Option<LogEnd> {
        self.log_end
    }

    /// Changes the hard state off the data thread.
    pub(crate) async fn update_identity(
        &self,
        update: impl FnOnce(&Identity) -> Result<(), IdentityError> + Send + 'static,
    ) -> Result<(), IdentityError> {
        let identity = Arc::clone(&self.identity);
        blocking(move || update(&identity)).await
    }

    /// As [`with_files`](Self::with_files), in the data directory and then in `--wal-dir`, if that is set.
    pub(crate) async fn on_each_volume<T: Send + 'static>(
        &self,
        work: fn(&dyn Disk, &std::path::Path) -> std::io::Result<T>,
    ) -> std::io::Result<Vec<T>> {
        let volume = self.wal_volume.clone();
        self.with_files(move |disk, dir| {
            [dir].into_iter().chain(volume.as_deref()).map(|dir| work(disk, dir)).collect()
        })
        .await
    }

    /// Runs file operations in the data directory off the data thread.
    pub(crate) async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &std::path::Path) -> T + Send + 'static,
    ) -> T {
        let (disk, dir) = (Arc::clone(&self.disk), self.dir.clone());
        blocking(move || work(&*disk, &dir)).await
    }
}
