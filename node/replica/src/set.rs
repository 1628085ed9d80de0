//! The replicas of one node, kept in line with the catalog, which is the cluster's replicated list of streams and their
//! placements. A supervisor task for each stream opens, repairs and removes its replica.

mod history;
mod in_memory;
mod open;
mod peers;
mod refill;
mod rejoin;
mod resize;
mod salvage;
mod shrink;
mod slots;
mod supervisor;

use std::collections::BTreeSet;
use std::sync::Arc;

use headwater_admin::RecoveryCause;
use headwater_core::catalog::{CatalogCommand, StreamEntry, Verdict};
use headwater_core::ids::{GroupId, StreamId};
use headwater_raft::TransferStats;
use headwater_storage::wal::PinnedGroup;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub use self::peers::ServeError;
pub(crate) use self::refill::has_offer;
pub(crate) use self::salvage::Salvage;
pub(crate) use self::shrink::Verification;
use self::slots::Slots;
use self::supervisor::Supervisor;
use crate::files::claim::{self, RemoveError};
use crate::histories::Histories;
use crate::machine::Machine;
use crate::ports::Env;
use crate::ticks::Ticks;

/// Replicas that load their files at a time. Each holds a checkpoint image and read buffers meanwhile.
const OPENING_MAX: usize = 8;

/// The replicas of one node. Clones refer to the same set.
///
/// The methods that change a stream's replica must be called on the thread that serves the stream.
#[derive(Clone)]
pub struct Replicas {
    env: Arc<Env>,
    /// Takes the place of `env` for a stream that lives in memory.
    memory_env: Arc<Env>,
    slots: Arc<Mutex<Slots>>,
    opening: Arc<Semaphore>,
    verifying: Arc<Semaphore>,
    ticks: Arc<Ticks>,
    histories: Arc<Histories>,
}

impl Replicas {
    pub fn new(env: Env) -> Self {
        let opening = Arc::new(Semaphore::new(OPENING_MAX));
        let verifying = Arc::new(Semaphore::new(shrink::VERIFYING_MAX));
        Self {
            memory_env: Arc::new(in_memory::env_of(&env)),
            env: Arc::new(env),
            slots: Arc::default(),
            opening,
            verifying,
            ticks: Arc::default(),
            histories: Arc::default(),
        }
    }

    /// The same set, with the files and the log that this stream uses.
    fn for_stream(&self, entry: &StreamEntry) -> Self {
        let env = if entry.is_in_memory() { &self.memory_env } else { &self.env };
        Self { env: Arc::clone(env), ..self.clone() }
    }

    /// Opens, reconfigures or retires this node's replica of a stream. Call it for every new or changed record.
    pub fn reconcile(&self, entry: &StreamEntry) {
        let env = &self.env;
        let is_new = self.insert(entry.id);
        let is_here = entry.replica_on(env.node.name.as_str()).is_some();
        if let Some(replica) = self.get(entry.id) {
            if !is_here {
                resize::retire(&replica, "the stream has its replicas on other nodes".to_owned());
            } else if replica.spec().group != entry.group {
                resize::retire(&replica, format!("the stream continues in group {}", entry.group));
            } else if replica.is_replicated() && entry.members().all(|member| member.raft_id != replica.spec().raft_id)
            {
                // It was opened before this node's catalog had caught up.
                resize::retire(&replica, "the replica continues as a new member".to_owned());
            }
            if entry.leaving.is_empty() && !replica.leads() {
                replica.0.verification.lock().expire();
            }
            replica.0.adopt(entry);
        }
        // A stream that is placed elsewhere may have left files here.
        if (is_here || is_new)
            && let Some(recovery) = self.begin_supervision(entry.id)
        {
            if is_on_former_store(env, entry) || (is_here && was_reassigned(env, entry, is_new)) {
                recovery.recorder.lock().begin(RecoveryCause::Repair, env.node.started);
            }
            env.spawn(entry.id, Supervisor::new(self.for_stream(entry), entry.id, recovery).run());
        }
    }

    /// Stops serving a stream that the catalog no longer lists. Its data stays until the catalog has a *removal record*
    /// for it, because absence alone does not prove a deletion.
    pub async fn close(&self, stream: StreamId) {
        let Some(replica) = self.forget(stream).await else { return };
        replica.0.turn(Machine::close);
        if let Some(group) = replica.raft() {
            group.shutdown().await;
        }
        replica.0.files_released().await;
    }

    /// Deletes the data of streams that have a removal record.
    pub async fn remove_deleted(&self) {
        let name = &self.env.node.name;
        let due: Vec<_> = self.env.read_catalog(|catalog| {
            let awaited =
                catalog.removals().filter(|removal| removal.awaiting.contains(name)).map(|removal| &removal.stream);
            awaited
                .filter(|entry| catalog.verdict(entry.id, name) == Verdict::Removed)
                .map(|entry| (self.for_stream(entry), entry.id, groups_of(entry)))
                .collect()
        });
        for (set, stream, groups) in due {
            // The record may be newer than the caller's last reconciliation.
            self.close(stream).await;
            if let Err(error) = remove_files(&set, stream, groups).await {
                tracing::error!(%stream, %error, "the removed stream's data could not be deleted");
            }
        }
    }

    /// Ticks the replicas that are due, without yielding.
    pub fn tick(&self) {
        for replica in self.begin_tick() {
            replica.tick();
        }
    }

    /// The node's snapshot transfers, including those of the catalog.
    #[doc(hidden)]
    pub fn transfer_stats(&self) -> TransferStats {
        self.env.net.transfer_stats()
    }

    /// Checkpoints a group that keeps old WAL segments alive, and purges what it kept for lagging followers. Only
    /// entries that are already persisted are purged, and the checkpoint may be deferred, so call it periodically for
    /// as long as the WAL lists the group.
    pub async fn release_wal(&self, pinned: &PinnedGroup) {
        let Some(replica) = self.in_group(pinned.group) else { return };
        replica.0.turn_and_flush(Machine::note_wal_pressure);
        if let (Some(group), Some(index)) = (replica.raft(), pinned.release_index) {
            group.purge_log(index).await;
        }
    }
}

/// The stream's current and former groups.
fn groups_of(entry: &StreamEntry) -> BTreeSet<GroupId> {
    entry.past_groups.iter().copied().chain([entry.group]).collect()
}

async fn remove_files(set: &Replicas, id: StreamId, groups: BTreeSet<GroupId>) -> Result<(), RemoveError> {
    let env = &set.env;
    env.blocking(move |env| claim::remove(env, id, groups)).await?;
    set.histories.remove(id.get());
    let (catalog, node) = (Arc::clone(&env.catalog), env.node.name.clone());
    env.spawn(id, async move {
        // If the proposal fails, the next start or catalog change repeats it.
        let _retried = catalog.propose(CatalogCommand::ConfirmRemoval { id, node }).await;
    });
    Ok(())
}

/// Whether the catalog places the replica on a store that this node had before its current one, as before its disk was
/// replaced.
fn is_on_former_store(env: &Env, entry: &StreamEntry) -> bool {
    entry.replica_on(env.node.name.as_str()).is_some_and(|replica| entry.node_of(replica) != env.own_id())
}

/// Whether the replica was moved from a former store to this one before this node had a copy of the catalog.
fn was_reassigned(env: &Env, entry: &StreamEntry, is_new: bool) -> bool {
    !env.node.has_run_before
        && entry.replaced
        && (is_new || !env.catalog.is_current())
        && env.read_catalog(|catalog| catalog.node(&env.node.name).is_some_and(|node| !node.past.is_empty()))
}
