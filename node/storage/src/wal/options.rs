//! The WAL's options.

use std::sync::Arc;

use super::failure::WalFailure;

/// How the process that last wrote the WAL stopped. This decides whether an invalid record can be a *torn tail*, the
/// remains of an interrupted write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LastStop {
    /// The page cache survived: the OS boot and the mount are the same, and the WAL recorded no failure that can drop
    /// pages. A killed process leaves a prefix of its writes, so an invalid record that valid ones follow is
    /// corruption.
    PageCacheKept,
    /// Power may have been lost, or a sync failed, so any combination of unsynced writes may be missing. Beyond the
    /// position that is known to be synced, valid records after an invalid one are then no sign of corruption.
    #[default]
    PowerLost,
}

/// Called once when a write or sync fails, on the thread where it failed. It must not call the WAL.
pub type FailureCallback = Arc<dyn Fn(&WalFailure) + Send + Sync>;

/// Options of a WAL.
#[derive(Clone)]
pub struct WalOptions {
    /// Size of a segment file in bytes. Default 64 MiB, at least 16 KiB. A larger record gets a larger file.
    pub segment_bytes: u64,
    /// Bytes that may wait for the writer before [`Wal::has_room`](super::Wal::has_room) returns false. Default 64 MiB.
    pub queue_bytes_max: usize,
    /// Payload bytes of written entries kept in memory for reads, all groups together. Default 32 MiB.
    pub cache_bytes_max: usize,
    /// The target number of segments. Beyond it, the few live records of idle groups are *rewritten*, which copies them
    /// to the newest segment, and [`Wal::pinned_groups`](super::Wal::pinned_groups) lists the groups that have too many
    /// for that. Default 8.
    pub segments_target: usize,
    /// A group with at most this many live bytes in the oldest segment is rewritten rather than reported.
    /// Default 256 KiB.
    pub rewrite_group_bytes_max: u64,
    /// Recycled files that are kept for reuse. While the volume has enough free space, the WAL also keeps one for each
    /// segment that it is short of `segments_target`. Default 2.
    pub spares_max: usize,
    /// How the previous process stopped.
    pub last_stop: LastStop,
    /// Called once when the WAL fails. Entries that were acknowledged from memory have no other way to report it.
    pub on_failure: Option<FailureCallback>,
}

impl WalOptions {
    /// The limit for segments and recycled files together. Beyond it, retired segments are deleted.
    ///
    /// Idle groups pin the oldest segment until there are too many segments, and then several are retired at once. The
    /// WAL recycles them, because deleting and preallocating that much can stall every fsync on the file system for a
    /// second.
    pub(crate) fn files_max(&self) -> usize {
        self.segments_target + self.spares_max
    }
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            queue_bytes_max: 64 << 20,
            cache_bytes_max: 32 << 20,
            segments_target: 8,
            rewrite_group_bytes_max: 256 << 10,
            spares_max: 2,
            last_stop: LastStop::default(),
            on_failure: None,
        }
    }
}
