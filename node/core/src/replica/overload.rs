//! When a leader slows its publishers down, and when it rejects them, so that the queues behind it stay bounded (I-14).
//!
//! Backpressure begins at the bounds on in-flight and on unwritten bytes. Publishers wait for a limited time only, so
//! rejection follows at twice those bounds. A stalled WAL and a lack of disk space also cause rejection.

use crate::stream::{IN_FLIGHT_BYTES_MAX, PubRefusal};

/// The bound on bytes that a store holds in memory only. Applying waits above it.
pub const DIRTY_BYTES_MAX: u64 = 64 << 20;
/// With this many bytes queued the WAL counts as stalled, whatever the other voters acknowledge.
const WAL_STALLED_BYTES: usize = 128 << 20;
/// A replica with at most this many unflushed bytes is not slowed down for the memory that others use.
pub const UNFLUSHED_EXEMPT_BYTES: usize = 64 << 10;

/// The queues behind a leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// Admitted and not yet applied.
    pub in_flight_bytes: usize,
    /// Applied and not yet written.
    pub dirty_bytes: u64,
    /// See [`is_wal_stalled`].
    pub is_wal_stalled: bool,
    /// This node, or too many voters, lack disk space.
    pub is_out_of_space: bool,
}

impl Load {
    /// Why a publish is rejected, if it is.
    pub fn rejection(self) -> Option<PubRefusal> {
        if self.in_flight_bytes >= 2 * IN_FLIGHT_BYTES_MAX
            || self.dirty_bytes >= 2 * DIRTY_BYTES_MAX
            || self.is_wal_stalled
        {
            return Some(PubRefusal::NotReady);
        }
        self.is_out_of_space.then_some(PubRefusal::NoRoom)
    }

    /// Whether timers must not add messages.
    pub fn pauses_timers(self) -> bool {
        self.is_out_of_space || self.is_wal_stalled || self.dirty_bytes >= DIRTY_BYTES_MAX
    }
}

/// Whether the node's WAL is so far beyond the bound of its queue that backpressure has failed. The frames that all
/// streams have in flight can take a healthy queue to three times a small bound.
pub fn is_wal_stalled(queued_bytes: usize, queue_bytes_max: usize) -> bool {
    queued_bytes >= queue_bytes_max.saturating_mul(4).min(WAL_STALLED_BYTES)
}

/// Whether publishers must wait. The *window* is the sequencer's limit on entries in flight. The sequencer is *halted*
/// after Raft has refused a proposal. It then rejects publishes at once, so its full window causes no backpressure.
pub fn needs_backpressure(is_window_full: bool, is_halted: bool, dirty_bytes: u64) -> bool {
    (is_window_full && !is_halted) || dirty_bytes >= DIRTY_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_node_notices_a_stalled_wal_sooner() {
        assert!(is_wal_stalled(32 << 20, 8 << 20) && !is_wal_stalled(31 << 20, 8 << 20));
        assert!(is_wal_stalled(128 << 20, 64 << 20) && !is_wal_stalled(127 << 20, 64 << 20));
    }

    #[test]
    fn publishers_wait_at_a_bound() {
        assert!(!needs_backpressure(false, false, DIRTY_BYTES_MAX - 1));
        assert!(needs_backpressure(false, false, DIRTY_BYTES_MAX));
        assert!(needs_backpressure(true, false, 0));
        assert!(!needs_backpressure(true, true, 0));
    }

    #[test]
    fn publishes_are_rejected_at_twice_the_bound() {
        let idle = Load::default();
        for (load, rejection, pauses_timers) in [
            (Load { in_flight_bytes: 2 * IN_FLIGHT_BYTES_MAX - 1, ..idle }, None, false),
            (Load { in_flight_bytes: 2 * IN_FLIGHT_BYTES_MAX, ..idle }, Some(PubRefusal::NotReady), false),
            (Load { dirty_bytes: 2 * DIRTY_BYTES_MAX - 1, ..idle }, None, true),
            (Load { dirty_bytes: 2 * DIRTY_BYTES_MAX, ..idle }, Some(PubRefusal::NotReady), true),
            (Load { is_wal_stalled: true, ..idle }, Some(PubRefusal::NotReady), true),
            (Load { is_out_of_space: true, ..idle }, Some(PubRefusal::NoRoom), true),
        ] {
            assert_eq!((load.rejection(), load.pauses_timers()), (rejection, pauses_timers), "{load:?}");
        }
    }
}
