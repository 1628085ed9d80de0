//! The *hard state* of a running node: the file with its identity and how it last stopped (`hard_state.rs`), not Raft's
//! votes. Reads never wait for the disk. Every change blocks until it is durable, and only then becomes visible to
//! reads.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use headwater_core::ban::Ban;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{RaftNodeId, Timestamp};
use headwater_core::recovery::Doubts;
use parking_lot::Mutex;

use crate::FileError;
use crate::disk::{Disk, LockGuard};
use crate::hard_state::HardState;

/// Owns the store's lock and its [`HardState`].
pub struct Identity {
    disk: Arc<dyn Disk>,
    store: PathBuf,
    /// Never held during IO.
    state: Mutex<HardState>,
    /// Held across a change, so that concurrent changes do not overwrite each other.
    saving: Mutex<()>,
    /// Lets [`Identity::is_lost`], which runs for every peer message, skip the lock.
    any_lost: AtomicBool,
    _lock: Box<dyn LockGuard>,
}

/// Why a change failed. After `NotSaved` the state in memory is unchanged, but the file may hold either version. The
/// text includes its causes, because it is sent to peers.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{what} could not be saved: {cause}{}", cause.source().map(|io| format!(": {io}")).unwrap_or_default())]
    NotSaved { what: &'static str, cause: FileError },
    #[error("already part of cluster {0}")]
    OtherCluster(String),
}

impl Identity {
    /// `state` must be what the store holds.
    pub fn new(disk: Arc<dyn Disk>, store: PathBuf, state: HardState, lock: Box<dyn LockGuard>) -> Self {
        let any_lost = AtomicBool::new(!state.lost.is_empty());
        Self { disk, store, state: Mutex::new(state), saving: Mutex::default(), any_lost, _lock: lock }
    }

    /// The node's id: its *incarnation*, a random number that was chosen when the store was created.
    pub fn node_id(&self) -> RaftNodeId {
        RaftNodeId::new(self.state.lock().node_incarnation)
    }

    /// Identifies this start of the node. Each start has a greater one.
    pub fn boot_epoch(&self) -> u64 {
        self.state.lock().boot_epoch
    }

    pub fn cluster_id(&self) -> Option<String> {
        self.state.lock().cluster_id.clone()
    }

    /// The last unclean boots, before which unwritten or unsynced data may have been lost.
    pub fn doubts(&self) -> Doubts {
        self.state.lock().doubts
    }

    /// The incarnations that an administrator has declared lost.
    pub fn lost(&self) -> BTreeSet<RaftNodeId> {
        self.state.lock().lost.iter().copied().map(RaftNodeId::new).collect()
    }

    pub fn is_lost(&self, node: RaftNodeId) -> bool {
        self.any_lost.load(Ordering::Acquire) && self.state.lock().lost.contains(&node.get())
    }

    /// From now on the store may hold formats up to `level`, and no older build opens it.
    pub fn allow_formats(&self, level: FormatLevel) -> Result<(), IdentityError> {
        if level <= self.state.lock().format_level {
            return Ok(());
        }
        self.change("the format level", |state| state.format_level = state.format_level.max(level))
    }

    /// Of two clusters that invite the node at the same time, the first wins.
    pub fn join_cluster(&self, cluster_id: &str) -> Result<(), IdentityError> {
        let ours = self
            .change("the cluster id", |state| state.cluster_id.get_or_insert_with(|| cluster_id.to_owned()).clone())?;
        if ours == cluster_id { Ok(()) } else { Err(IdentityError::OtherCluster(ours)) }
    }

    /// Records that the node may acknowledge entries before their fsync. Must succeed before it does, because the next
    /// start otherwise assumes that everything acknowledged was synced.
    pub fn record_weak_promise(&self, now: Timestamp) -> Result<(), IdentityError> {
        if self.state.lock().weak_since.is_some() {
            return Ok(());
        }
        self.change("the hard state", |state| state.weak_since = Some(now))
    }

    /// Permanently rejects these nodes as peers.
    pub fn declare_lost(&self, nodes: &BTreeSet<RaftNodeId>) -> Result<(), IdentityError> {
        self.change("the lost nodes", |state| state.lost.extend(nodes.iter().map(|node| node.get())))?;
        self.any_lost.fetch_or(!nodes.is_empty(), Ordering::Release);
        Ok(())
    }

    /// Records that the cluster has banned this store. The next start then empties the store or fails, depending on the
    /// ban.
    pub fn record_ban(&self, ban: &Ban) -> Result<(), IdentityError> {
        self.change("the ban", |state| state.refused = Some(ban.encode()))
    }

    /// Records a clean stop. Everything must be synced, because the next start then trusts the files.
    pub fn record_clean_stop(&self) -> Result<(), IdentityError> {
        self.change("the clean stop", |state| (state.clean_stop, state.weak_since) = (true, None))
    }

    fn change<T>(&self, what: &'static str, change: impl FnOnce(&mut HardState) -> T) -> Result<T, IdentityError> {
        let _exclusive = self.saving.lock();
        let mut next = self.state.lock().clone();
        let result = change(&mut next);
        next.save(&*self.disk, &self.store).map_err(|cause| IdentityError::NotSaved { what, cause })?;
        *self.state.lock() = next;
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::SimDisk;
    use crate::hard_state::lock_store;
    use crate::hard_state::tests::sample;

    #[test]
    fn a_weak_promise_survives_a_power_loss() {
        let (disk, store, now) = (SimDisk::new(), Path::new("/d"), Timestamp::new(5));
        let (lock, state) = (lock_store(&disk, store).unwrap(), HardState { weak_since: None, ..sample() });
        state.save(&disk, store).unwrap();
        Identity::new(Arc::new(disk.clone()), store.to_owned(), state, lock).record_weak_promise(now).unwrap();
        disk.crash(0);
        assert_eq!(HardState::load(&disk, store).unwrap().unwrap().weak_since, Some(now));
    }
}
