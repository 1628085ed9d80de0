//! Purges the Raft logs that keep old WAL segments from being freed.
//!
//! All groups share the WAL, so an idle group must drop the entries that it keeps for lagging followers. A group whose
//! log is pinned for a member that catches up by snapshot is spared, for as long as the node can afford a longer WAL.
//! A node that is short of memory breaks pins even if its WAL is short. The logs of in-memory streams are also purged
//! when their payloads exceed their share of the memory budget.

use std::collections::BTreeSet;
use std::sync::{Arc, Once};

use headwater_core::ids::{GroupId, LogIndex};
use headwater_core::memory::{MemoryBudget, Pool, Pressure, pinned_entries_max};
use headwater_core::space::pinned_wal_bytes_max;
use headwater_raft::RaftNet;
use headwater_storage::wal::PinnedGroup;

use crate::meta::{self, Meta};
use crate::runtime::TimeSlice;
use crate::shard::{Handles, LocalStreams};
use crate::store::Store;
use crate::store::space::Space;

/// The most that the logs of in-memory streams keep for lagging followers, however much memory there is.
const IN_MEMORY_LOG_BYTES_MAX: usize = 256 << 20;

pub(crate) struct WalRelease {
    store: Arc<Store>,
    space: Arc<Space>,
    budget: Arc<MemoryBudget>,
    net: RaftNet,
    meta: Arc<Meta>,
    streams: Arc<LocalStreams>,
    link_warning: Once,
}

impl WalRelease {
    pub(crate) fn new(handles: &Handles, net: &RaftNet) -> Self {
        let Handles { store, space, budget, meta, streams, .. } = handles.clone();
        Self { store, space, budget, net: net.clone(), meta, streams, link_warning: Once::new() }
    }

    /// Call it every second. Entries that no checkpoint covers yet stay until a later call.
    pub(super) async fn run_pass(&self) {
        if let Some(error) = self.store.wal().sideload_stats().refusal {
            self.link_warning.call_once(|| {
                tracing::warn!(error, "no hard links between the WAL and the streams, so bulk data is written twice");
            });
        }
        let mut pinned_groups = self.store.wal().pinned_groups_except(&self.spared());
        // Raft keeps what a follower has yet to be sent, so one that lags this far must be cut off.
        pinned_groups.extend(self.long_in_memory_logs(2));
        self.net.release_log(pinned_groups.iter().filter_map(|pinned| Some((pinned.group, pinned.release_index?))));
        // These are not passed to `release_log`, which would end replication to every follower that is a little behind.
        pinned_groups.extend(self.pins_without_memory());
        pinned_groups.extend(self.long_in_memory_logs(1));
        let mut slice = TimeSlice::start();
        for pinned in pinned_groups {
            if pinned.group == meta::GROUP {
                self.meta.replica().checkpoint();
                if let (Some(raft), Some(upto)) = (self.meta.raft(), pinned.release_index) {
                    raft.purge_log(upto).await;
                }
            } else {
                self.streams.replicas().release_wal(&pinned).await;
            }
            slice.yield_if_spent().await;
        }
    }

    fn spared(&self) -> BTreeSet<GroupId> {
        let groups = self.net.pinned_logs();
        if groups.is_empty() || self.may_grow() { groups } else { BTreeSet::new() }
    }

    /// While memory is short: the groups whose pins hold enough entries to matter. The others stay, or a node that is
    /// short of memory for another reason could never catch a replica up.
    fn pins_without_memory(&self) -> Vec<PinnedGroup> {
        let Some(entries_max) = self.entries_max() else { return Vec::new() };
        let wal = self.store.wal();
        let release = |group: GroupId| {
            let log = self.streams.replicas().in_group(group)?.watermarks();
            let upto = LogIndex::new(log.accepted.get().saturating_sub(entries_max));
            (log.purged < upto).then(|| PinnedGroup {
                group,
                bytes: 0,
                segment: wal.newest_segment(),
                release_index: Some(upto),
            })
        };
        self.net.pinned_logs().into_iter().filter_map(release).collect()
    }

    /// The largest logs of in-memory streams, if all together take more than `shares` times their share of memory. One
    /// that is pinned for a snapshot transfer is spared until memory is short.
    fn long_in_memory_logs(&self, shares: usize) -> Vec<PinnedGroup> {
        let bytes_max = shares * self.budget.capacity(Pool::LogCache).min(IN_MEMORY_LOG_BYTES_MAX);
        let mut long = self.store.wal().withheld_beyond(bytes_max);
        if !long.is_empty() && self.budget.pressure() == Pressure::Normal {
            let spared = self.net.pinned_logs();
            long.retain(|log| !spared.contains(&log.group));
        }
        long
    }

    /// `None` unless memory is short.
    fn entries_max(&self) -> Option<u64> {
        pinned_entries_max(self.budget.used(), self.budget.limit(), self.net.log_entries_to_keep())
    }

    /// A pin must never be the reason that the node rejects a publish, or that its WAL fails.
    fn may_grow(&self) -> bool {
        let (Some(space), Some(capacity)) = (self.space.report(), self.space.capacity()) else { return false };
        // On a volume of its own, the WAL leaves no share to the messages.
        let (space, capacity) = self.space.wal_report().map_or((space, capacity), |own| (own, u64::MAX));
        let (wal, sideloads) = (self.store.wal().stats(), self.store.wal().sideload_stats());
        wal.segment_bytes + sideloads.orphan_bytes <= pinned_wal_bytes_max(capacity, space.free_bytes, space.min_free_bytes)
            // Each segment and link is an open file. The WAL may have as many as the blocks.
            && wal.segment_count + sideloads.links <= self.store.wal().resources().stats().open_files_max
            && self.entries_max().is_none()
    }
}
