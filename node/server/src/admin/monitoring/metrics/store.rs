//! Metrics of the volume, the scrubber and the WAL.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use super::{counter, gauge};
use crate::admin::node::repairs::Repairs;
use crate::meta::nodes::Nodes;
use crate::shard::scrub::Scrubber;
use crate::store::Store;
use crate::store::space::Space;

/// A node exits when its WAL fails, so the next process reports the failure, for this long.
const WAL_FAULT_SECONDS: u64 = 15 * 60;

/// Reads the values at each scrape.
pub(crate) struct StoreMetrics {
    pub(crate) store: Arc<Store>,
    pub(crate) space: Arc<Space>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) scrubber: Arc<Scrubber>,
    pub(crate) repairs: Arc<Repairs>,
}

impl StoreMetrics {
    pub(super) fn space(&self, registry: &mut Registry) {
        if let Some(space) = self.space.report() {
            gauge(registry, "store_free_bytes", "Bytes free on the store's file system", space.free_bytes);
            gauge(registry, "store_min_free_bytes", "Bytes that must be free for new messages", space.min_free_bytes);
            gauge(registry, "store_low", "1 while low free space blocks new messages", i64::from(space.is_low));
        }
        if let Some(space) = self.space.wal_report().or_else(|| self.space.report()) {
            gauge(registry, "wal_free_bytes", "Bytes free on the WAL's file system", space.free_bytes);
        }

        let scrub = self.scrubber.stats();
        counter(registry, "scrub_bytes", "Bytes of stored messages verified by the scrubber", scrub.bytes);
        counter(registry, "scrub_passes", "Completed scrub passes over the whole store", scrub.passes);
        counter(registry, "scrub_damaged_blocks", "Corrupt blocks found by the scrubber", scrub.damaged_blocks);
    }

    pub(super) fn resources(&self, registry: &mut Registry) {
        let stats = self.store.wal().resources().stats();
        gauge(registry, "open_block_files", "Block files that are kept open", stats.open_files);
        gauge(
            registry,
            "open_block_files_limit",
            "Share of the file descriptors for block files",
            stats.open_files_max,
        );
        counter(registry, "disk_pool_reads", "Cold reads of blocks and the WAL on the read pool", stats.pool_reads);
        counter(
            registry,
            "disk_fallback_reads",
            "Reads on the data thread of messages evicted after their prefetch",
            stats.fallback_reads,
        );
    }

    pub(super) fn wal(&self, registry: &mut Registry) {
        let stats = self.store.wal().stats();
        gauge(registry, "wal_segments", "WAL segment files that hold records", stats.segment_count);
        gauge(registry, "wal_segment_bytes", "Size of the WAL segment files that hold records", stats.segment_bytes);
        gauge(registry, "wal_queued_bytes", "Bytes queued for writing to the WAL", stats.queued_bytes);
        gauge(registry, "wal_unsynced_records", "WAL records written but not yet fsynced", stats.unsynced_records);
        gauge(
            registry,
            "wal_erasing",
            "1 while the WAL may hold an erased message",
            i64::from(self.store.wal().is_erasing()),
        );
        let is_recent = self.nodes.uptime().as_secs() < WAL_FAULT_SECONDS;
        let failed = stats.failure.is_some() || (is_recent && self.store.last_run().stop.log_failed);
        gauge(
            registry,
            "wal_failed",
            "1 for 15 minutes after a failed WAL write or fsync restarted the node",
            i64::from(failed),
        );
        let damaged = stats.damage.is_some() || (is_recent && self.repairs.has_set_store_aside());
        gauge(
            registry,
            "wal_damaged",
            "1 if the WAL is corrupt, and for 15 minutes after a self-repair",
            i64::from(damaged),
        );
        counter(registry, "wal_writes", "Vectored writes to the WAL", stats.write_count);
        counter(registry, "wal_written_bytes", "Bytes written to the WAL", stats.written_bytes);
        let sideloads = self.store.wal().sideload_stats();
        counter(registry, "wal_sideloaded_bytes", "Bytes of log entries written straight to blocks", sideloads.bytes);
        let orphan_bytes = sideloads.orphan_bytes;
        gauge(registry, "wal_deleted_block_bytes", "Size of deleted blocks that still hold log entries", orphan_bytes);
        counter(
            registry,
            "wal_overdue_appends",
            "Appends that waited for fsync because the disk was too slow for their stream's sync interval",
            self.store.wal().overdue_append_count(),
        );
        counter(registry, "wal_syncs", "WAL fsync calls", stats.sync_count);
        let syncing = Counter::<f64, AtomicU64>::default();
        syncing.inc_by(stats.syncing.as_secs_f64());
        registry.register("wal_sync_seconds", "Time spent in WAL fsync calls", syncing);
        counter(
            registry,
            "wal_rewritten_records",
            "Live records moved out of old segments",
            stats.rewritten_record_count,
        );
    }
}
