//! Rereads the blocks that each replica's checkpoint lists, at a low rate, and verifies their checksums, so that
//! corruption is found while peers can still repair it. The scrubber only reports it to the replica, which starts the
//! repair or, in an R1 stream, records the loss.

use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_replica::Replica;
use headwater_storage::blocks::scrub_block;
use headwater_storage::checkpoint::Checkpoint;
use parking_lot::Mutex;

use super::Handles;
use super::LocalStreams;
use crate::runtime::Shutdown;
use crate::store::Store;

/// The first pass waits this long, so that it does not compete with recovery for the disk.
const FIRST_AFTER: Duration = Duration::from_secs(60);
/// How often a throttled read checks whether to end.
const POLL: Duration = Duration::from_millis(100);

/// Scrubs this node's replicas, one after the other.
pub(crate) struct Scrubber {
    store: Arc<Store>,
    streams: Arc<LocalStreams>,
    shutdown: Shutdown,
    bytes_per_second: u64,
    interval: Duration,
    stats: Mutex<ScrubStats>,
}

/// Totals since the node started.
#[derive(Clone, Copy, Default)]
pub(crate) struct ScrubStats {
    pub(crate) bytes: u64,
    pub(crate) passes: u64,
    pub(crate) damaged_blocks: u64,
}

impl Scrubber {
    pub(crate) fn new(handles: &Handles) -> Arc<Self> {
        let Handles { store, streams, shutdown, .. } = handles.clone();
        Arc::new(Self {
            store,
            streams,
            shutdown,
            bytes_per_second: handles.config.scrub_rate,
            interval: handles.config.scrub_every,
            stats: Mutex::default(),
        })
    }

    pub(crate) fn stats(&self) -> ScrubStats {
        *self.stats.lock()
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut wait = self.interval.min(FIRST_AFTER);
        while self.bytes_per_second > 0 && self.shutdown.sleep(wait).await {
            let began = Instant::now();
            for replica in self.streams.replicas().all() {
                self.scrub(&replica).await;
                if self.shutdown.stopped.is_cancelled() {
                    return;
                }
            }
            self.stats.lock().passes += 1;
            wait = self.interval.saturating_sub(began.elapsed());
        }
    }

    async fn scrub(self: &Arc<Self>, replica: &Replica) {
        let (dir, stream) = (replica.dir().to_owned(), replica.spec().stream);
        // A corrupt checkpoint is ignored here. Either the next checkpoint replaces it, or it is detected when the
        // stream is opened.
        let loaded =
            self.store.with_files(move |disk, _| Checkpoint::load_without_image(disk, &dir)).await.ok().flatten();
        let blocks = loaded.filter(|checkpoint| checkpoint.stream == stream).map(|checkpoint| checkpoint.blocks);
        for extent in blocks.unwrap_or_default() {
            if self.must_end(replica) {
                return;
            }
            let (this, scrubbed) = (Arc::clone(self), replica.clone());
            let read = self.store.with_files(move |disk, _| {
                scrub_block(disk, scrubbed.dir(), stream, extent, &mut |bytes| this.throttle(&scrubbed, bytes))
            });
            if read.await.is_err_and(|error| replica.report_corruption(&error)) {
                self.stats.lock().damaged_blocks += 1;
            }
        }
    }

    /// Sleeps for as long as reading `bytes` may take at the configured rate. Returns whether to continue.
    fn throttle(&self, replica: &Replica, bytes: u64) -> bool {
        self.stats.lock().bytes += bytes;
        let mut left = Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.bytes_per_second);
        while !left.is_zero() && !self.must_end(replica) {
            let part = left.min(POLL);
            std::thread::sleep(part);
            left -= part;
        }
        !self.must_end(replica)
    }

    fn must_end(&self, replica: &Replica) -> bool {
        self.shutdown.stopped.is_cancelled() || replica.is_stopped()
    }
}
