//! The transfers in progress on this node, and their limits.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use headwater_core::ids::{NodeId, StreamId};
use headwater_core::memory::{Growth, MemoryBudget};
use headwater_protocol::api::backup::unavailable;
use headwater_protocol::api::error::ApiError;
use headwater_replica::panics::contain;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Caller;
use super::copies::Copies;
use super::export::Backup;
use super::staging::Staging;
use crate::runtime::blocking;

/// The limit for administrators, and separately for all clients together, so that clients cannot block a scheduled
/// backup.
const TRANSFERS_MAX: usize = 32;
const TRANSFERS_PER_ACCOUNT_MAX: usize = 4;
/// Enough for all transfers to fail at once.
const FAILURES_MAX: usize = 2 * TRANSFERS_MAX;
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) enum Work {
    /// The transfer is starting, is committing or has failed.
    #[default]
    None,
    Backup(Box<Backup>),
    Restore(Box<Staging>),
}

struct Entry {
    caller: Caller,
    last_used: Instant,
    reserved: Option<StreamId>,
    /// The size of a backup's copy of the state.
    copy_bytes: u64,
    is_copied: bool,
    work: Arc<tokio::sync::Mutex<Work>>,
}

#[derive(Default)]
pub(crate) struct Transfers {
    entries: Mutex<BTreeMap<String, Entry>>,
    /// Why the latest transfers failed. Steps overlap, and the client may see the answer to any of them first.
    failures: Arc<Mutex<VecDeque<(String, ApiError)>>>,
    /// Read-locked from the request for a reservation until it is recorded here, so that the sweep does not abandon it
    /// in between.
    pub(super) reserving: tokio::sync::RwLock<()>,
    pub(super) restore_ended: Notify,
    /// Held while a restore decodes its state.
    pub(super) decoding: Arc<Mutex<()>>,
}

/// The node that a transfer lives on.
pub(crate) fn node_of(id: &str) -> Option<NodeId> {
    id.split_once('-')?.0.parse().ok().map(NodeId::new)
}

impl Transfers {
    /// Returns the id of a new transfer, which will hold a copy of `copy_bytes` if it is a backup.
    pub(super) fn open(
        &self,
        node: NodeId,
        caller: &Caller,
        copy_bytes: u64,
        budget: &MemoryBudget,
    ) -> Result<String, ApiError> {
        let mut entries = self.entries.lock();
        let alike = || entries.values().filter(|entry| entry.caller.is_admin == caller.is_admin);
        let in_account = alike().filter(|entry| entry.caller.account == caller.account).count();
        if alike().count() >= TRANSFERS_MAX || (!caller.is_admin && in_account >= TRANSFERS_PER_ACCOUNT_MAX) {
            return Err(unavailable("too many backups and restores are in progress"));
        }
        let copies = Copies {
            unallocated: entries.values().filter(|entry| !entry.is_copied).map(|entry| entry.copy_bytes).sum(),
            of_clients: entries.values().filter(|entry| !entry.caller.is_admin).map(|entry| entry.copy_bytes).sum(),
        };
        if copy_bytes > 0 && !copies.admit(budget, copy_bytes, caller.is_admin) {
            budget.count_rejection(Growth::Reader);
            return Err(unavailable(format_args!(
                "the stream's leader has no memory for a copy of the stream's state ({} MiB); wait for other \
                 backups to end, or raise its memory limit",
                copy_bytes.div_ceil(1 << 20)
            )));
        }
        let id = format!("{}-{:032x}", node.get(), rand::random::<u128>());
        let entry = Entry {
            caller: caller.clone(),
            last_used: Instant::now(),
            reserved: None,
            copy_bytes,
            is_copied: false,
            work: Arc::default(),
        };
        entries.insert(id.clone(), entry);
        Ok(id)
    }

    /// Runs a step off the data thread, after the transfer's earlier steps. An error ends the transfer, and is the
    /// answer to its later steps too.
    pub(super) async fn with<T: Send + 'static>(
        &self,
        id: &str,
        step: impl FnOnce(&mut Work) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let work = self.entries.lock().get_mut(id).map(|entry| {
            entry.last_used = Instant::now();
            Arc::clone(&entry.work)
        });
        let Some(work) = work else {
            self.check_not_failed(id)?;
            return Err(unavailable("the transfer has failed or timed out, or its node has restarted"));
        };
        let mut work = work.lock_owned().await;
        self.check_not_failed(id)?;
        let (failures, failed_id) = (Arc::clone(&self.failures), id.to_owned());
        let result = blocking(move || {
            contain(|| step(&mut work)).unwrap_or_else(|panic| Err(unavailable(panic))).inspect_err(|error| {
                *work = Work::None;
                let mut failures = failures.lock();
                failures.truncate(FAILURES_MAX - 1);
                failures.push_front((failed_id, error.clone()));
            })
        });
        let result = result.await;
        if result.is_err() {
            self.close(id).await;
        }
        result
    }

    fn check_not_failed(&self, id: &str) -> Result<(), ApiError> {
        self.failures.lock().iter().find(|(failed, _)| failed == id).map_or(Ok(()), |(_, error)| Err(error.clone()))
    }

    pub(super) async fn close(&self, id: &str) {
        let Some(work) = self.entries.lock().get(id).map(|entry| Arc::clone(&entry.work)) else { return };
        let mut work = work.lock_owned().await;
        blocking(move || *work = Work::None).await;
        if self.entries.lock().remove(id).is_some_and(|entry| entry.reserved.is_some()) {
            self.restore_ended.notify_one();
        }
    }

    pub(super) async fn close_idle(&self) {
        let idle = |(id, entry): (&String, &Entry)| (entry.last_used.elapsed() > IDLE_TIMEOUT).then(|| id.clone());
        let ids: Vec<String> = self.entries.lock().iter().filter_map(idle).collect();
        for id in ids {
            tracing::warn!("a backup or restore timed out");
            self.close(&id).await;
        }
    }

    /// Moves a backup's copy from what is expected to what the node uses.
    pub(super) fn record_copy(&self, id: &str, budget: &MemoryBudget) {
        if let Some(entry) = self.entries.lock().get_mut(id) {
            budget.count_allocation(entry.copy_bytes);
            entry.is_copied = true;
        }
    }

    pub(super) fn record_reservation(&self, id: &str, stream: StreamId) {
        if let Some(entry) = self.entries.lock().get_mut(id) {
            entry.reserved = Some(stream);
        }
    }

    pub(super) fn is_restoring(&self, stream: StreamId) -> bool {
        self.entries.lock().values().any(|entry| entry.reserved == Some(stream))
    }
}

#[cfg(test)]
mod tests {
    use headwater_protocol::api::backup::rejected;

    use super::*;

    #[tokio::test]
    async fn the_steps_behind_a_failed_one_get_its_error() {
        let (transfers, caller) = (Transfers::default(), Caller { account: "A".to_owned(), is_admin: true });
        let open = || transfers.open(NodeId::new(1), &caller, 0, &MemoryBudget::unlimited()).unwrap();
        let (id, other) = (open(), open());
        let (failed, queued) =
            tokio::join!(transfers.with(&id, |_| Err(rejected("no memory"))), transfers.with(&id, |_| Ok(())));
        let late = transfers.with(&id, |_| Ok(())).await;
        assert_eq!([failed, queued, late], [(); 3].map(|()| Err(rejected("no memory"))));
        assert_eq!(transfers.with(&other, |_| Ok(())).await, Ok(()));
    }
}
