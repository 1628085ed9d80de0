//! Distinguishes sequential readers, which benefit from read-ahead, from random ones.

use std::collections::VecDeque;
use std::ops::Range;

/// Readers tracked at once. The read-ahead of many more would be evicted before it is used.
const SCANS_MAX: usize = 16;
/// Reading and verifying this many unwanted bytes costs about as much as a system call.
const GAP_BYTES_MAX: u32 = 2 << 10;
/// Adjacent reads after which a reader counts as sequential.
const SEQUENTIAL_READS: u32 = 8;

struct Scan {
    block: u32,
    end: u32,
    reads: u32,
}

/// Recent runs of adjacent reads, the latest first.
#[derive(Default)]
pub(super) struct Scans(VecDeque<Scan>);

impl Scans {
    /// Notes a read of these bytes of a block. Returns whether it continues a sequential scan.
    pub(super) fn note(&mut self, block: u32, bytes: Range<u32>) -> bool {
        let is_continued = |scan: &Scan| {
            scan.block == block && bytes.start.checked_sub(scan.end).is_some_and(|gap| gap <= GAP_BYTES_MAX)
        };
        let continued = self.0.iter().position(is_continued).and_then(|nth| self.0.remove(nth));
        let reads = continued.map_or(1, |scan| scan.reads.saturating_add(1));
        self.0.truncate(SCANS_MAX - 1);
        self.0.push_front(Scan { block, end: bytes.end, reads });
        reads > SEQUENTIAL_READS
    }

    /// The read noted last was extended to `end`.
    pub(super) fn extend(&mut self, end: u32) {
        if let Some(scan) = self.0.front_mut() {
            scan.end = end;
        }
    }
}
