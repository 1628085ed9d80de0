//! How much of its Raft log a node can afford to pin for a replica that catches up. Each pinned entry has an index in
//! memory.

use super::Pressure;

/// Each entry takes about 100 bytes, so a pin may hold 1 % of the memory limit even while memory is short.
const LIMIT_BYTES_PER_PINNED_ENTRY: u64 = 10_000;

/// The entries that one pin may hold while `used` of `limit` bytes are in use, or `None` for any number. The bound
/// applies before the node would reject anything. It is never below `kept`, the entries that every log keeps.
#[doc(hidden)]
pub fn pinned_entries_max(used: u64, limit: u64, kept: u64) -> Option<u64> {
    let is_short = used >= Pressure::Elevated.threshold(limit).midpoint(Pressure::High.threshold(limit));
    is_short.then(|| kept.max(limit / LIMIT_BYTES_PER_PINNED_ENTRY))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 1_000_000_000;

    #[test]
    fn a_pin_is_bounded_only_once_memory_is_short() {
        assert_eq!(pinned_entries_max(624_999_999, LIMIT, 256), None);
        assert_eq!(pinned_entries_max(625_000_000, LIMIT, 256), Some(100_000));
    }

    #[test]
    fn a_pin_may_hold_what_every_log_keeps() {
        assert_eq!(pinned_entries_max(LIMIT, LIMIT, 500_000), Some(500_000));
    }
}
