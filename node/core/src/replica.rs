//! The rules that a stream replica follows: its lifecycle, when it may answer, and when it pushes back.

pub mod ack_gate;
pub mod leader_lease;
pub mod lifecycle;
pub mod overload;
#[doc(hidden)]
pub mod weakest_mode;

use crate::durability::{Durability, SyncMode};

/// Whether `to` promises more than `from` in any respect. A replica must then persist its older entries before it can
/// promise `to`.
pub fn is_stricter(to: Durability, from: Durability) -> bool {
    let rank = |s: SyncMode| match s {
        SyncMode::Always => 0,
        SyncMode::Interval => 1,
        SyncMode::NoWait => 2,
    };
    rank(to.sync) < rank(from.sync)
        || to.flush < from.flush
        || (to.sync == from.sync && to.interval_ms < from.interval_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durability::FlushMode;

    #[test]
    fn only_strengthening_drains() {
        let d = |sync, interval_ms, flush| Durability { sync, interval_ms, flush };
        let strict = d(SyncMode::Always, 0, FlushMode::Sync);
        let fast = d(SyncMode::Always, 0, FlushMode::Async);
        let slow = d(SyncMode::Interval, 1000, FlushMode::Async);
        assert!(is_stricter(strict, fast) && !is_stricter(fast, strict));
        assert!(is_stricter(fast, slow) && !is_stricter(slow, fast));
        assert!(is_stricter(d(SyncMode::Interval, 100, FlushMode::Async), slow));
    }
}
