//! Decides when the volume of a node's store has too little free space for more messages.
//!
//! Below a floor of free bytes, the node rejects publishes. That leaves space for the writes that keep it working:
//! votes, deletes, purges and checkpoints. Publishes resume a little above the floor, so that the state does not flap
//! with every file.

/// The default floor: two WAL segments, and half a segment for messages that were admitted and have not reached their
/// stores yet.
pub const FLOOR_BYTES: u64 = 160 << 20;

/// The default floor is at most a quarter of the file system.
const FLOOR_DIVISOR: u64 = 4;

/// Publishes resume when free space exceeds the floor by an eighth.
const MARGIN_DIVISOR: u64 = 8;

/// The free and total space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Bytes available to the node.
    pub free: u64,
    /// The size of the file system.
    pub total: u64,
}

/// Tracks whether free space is low, with hysteresis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceGuard {
    floor: Option<u64>,
    is_low: bool,
}

impl SpaceGuard {
    /// A guard with this floor in bytes. Zero disables it. `None` means [`FLOOR_BYTES`], or a quarter of the file
    /// system if that is less.
    pub const fn new(floor: Option<u64>) -> Self {
        Self { floor, is_low: false }
    }

    /// The floor on a file system of `total` bytes.
    pub fn floor(&self, total: u64) -> u64 {
        self.floor.unwrap_or_else(|| FLOOR_BYTES.min(total / FLOOR_DIVISOR))
    }

    /// Records a measurement, and returns whether free space is low.
    pub fn observe(&mut self, space: Room) -> bool {
        let floor = self.floor(space.total);
        let enough = if self.is_low { floor + floor / MARGIN_DIVISOR } else { floor };
        self.is_low = space.free < enough;
        self.is_low
    }
}

/// Whether a node that stores `stored` bytes is at its `cap`, which is `--max-store-size`. One that `was_full` must
/// shrink by 1 % first, so that the state does not flap with every expired message.
pub fn is_at_cap(stored: u64, cap: u64, was_full: bool) -> bool {
    stored >= if was_full { cap - cap / 100 } else { cap }
}

/// The size up to which the WAL may grow for replicas that catch up: a quarter of the store's `capacity`, and no more
/// than is still `free` above the `floor`. So it takes at most half of what the messages leave.
#[doc(hidden)]
pub fn pinned_wal_bytes_max(capacity: u64, free: u64, floor: u64) -> u64 {
    (capacity / 4).min(free.saturating_sub(floor))
}

/// Whether a stream accepts publishes: its leader and a majority of its voters must have free space. `low` of the
/// `voters` are low on space, including the leader if `leader_is_low`.
pub fn takes_messages(voters: usize, low: usize, leader_is_low: bool) -> bool {
    !leader_is_low && voters.saturating_sub(low) > voters / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_full_store_resumes_a_little_below_its_cap() {
        assert!(!is_at_cap(999, 1000, false) && is_at_cap(1000, 1000, false));
        assert!(is_at_cap(990, 1000, true) && !is_at_cap(989, 1000, true));
        assert!(!is_at_cap(0, 1, true));
    }

    #[test]
    fn low_space_ends_a_little_above_the_floor() {
        let mut guard = SpaceGuard::new(Some(800));
        let mut at = |free| guard.observe(Room { free, total: 10_000 });
        assert!(!at(800) && at(799));
        assert!(at(800) && at(899), "not yet");
        assert!(!at(900) && !at(800), "the margin applies only while space is low");
    }

    #[test]
    fn the_floor_of_a_small_file_system_is_a_part_of_it() {
        let guard = SpaceGuard::new(None);
        assert_eq!(guard.floor(1 << 40), 160 * MIB);
        assert_eq!(guard.floor(400 * MIB), 100 * MIB);
        let mut none = SpaceGuard::new(Some(0));
        assert!(!none.observe(Room { free: 0, total: 1 }));
    }

    #[test]
    fn a_catch_up_takes_a_share_of_the_volume_and_none_of_the_floor() {
        assert_eq!([900, 300, 100, 0].map(|free| pinned_wal_bytes_max(1000, free, 100)), [250, 200, 0, 0]);
    }

    #[test]
    fn a_stream_needs_a_leader_and_a_majority_with_free_space() {
        assert!(takes_messages(3, 0, false) && takes_messages(3, 1, false));
        assert!(!takes_messages(3, 1, true), "the leader itself needs free space");
        assert!(!takes_messages(3, 2, false));
        assert!(takes_messages(1, 0, false) && !takes_messages(1, 1, true));
        assert!(!takes_messages(2, 1, false) && takes_messages(5, 2, false) && !takes_messages(5, 3, false));
    }
}
