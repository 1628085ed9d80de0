//! Raft's timeouts and leases, which follow from `--max-round-trip`.
//!
//! A follower that hears its leader promises not to vote for `election_max`. The leader relies on that promise for a
//! shorter time, its *lease*, during which it may act as the only leader without asking a quorum. The followers can
//! end both sooner if the leader's node fails: see `liveness`.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use headwater_core::cluster::liveness::PROMISE_MS_MIN;

use super::types::GroupKind;

/// The allowed values of `--max-round-trip`. The default is the lowest.
pub const ROUND_TRIP_MS: RangeInclusive<u64> = 200..=500;

/// Heartbeats are spread by group id over up to this many turns of `pace`, so that a thousand groups do not all need
/// the data thread at once.
pub(super) const TURNS: u64 = 4;
pub(super) const TURN_MS: u64 = 100;
/// A stream's member enables its election timer when it has heard no leader for this long. That is one and a half
/// default heartbeat intervals. `pace` notices it within another interval, which is before an election may begin.
pub(super) const ELECTION_TIMER_AFTER: Duration = Duration::from_millis(TURNS * TURN_MS * 3 / 2);

/// A member on a node that is unfit to lead campaigns only after this long without a leader. It may have the only log
/// that can win.
pub(super) const UNFIT_ELECTION_TIMER_AFTER: Duration = Duration::from_secs(5);

/// How long one group may take to answer a heartbeat that shares its frame with others.
pub(super) const HEARTBEAT_ANSWER_MAX: Duration = Duration::from_millis(100);

/// By how much this process's setting exceeds the default.
static EXTRA_MS: AtomicU64 = AtomicU64::new(0);

/// Must be called before the first group starts.
pub fn set_max_round_trip(ms: u64) {
    EXTRA_MS.store(ms.saturating_sub(*ROUND_TRIP_MS.start()), Ordering::Relaxed);
}

/// The shortest promise that a probe asks for. See `liveness`.
pub(super) fn promise_ms_min() -> u64 {
    PROMISE_MS_MIN + 3 * EXTRA_MS.load(Ordering::Relaxed)
}

/// The timeouts of one kind of group, all in milliseconds.
pub struct Timing {
    /// How often a heartbeat is due. Only one is in flight at a time, and a lease counts from when it was due, so a
    /// slow link needs a shorter interval.
    pub(super) heartbeat_every: u64,
    /// No heartbeat goes to a follower that answered this recently.
    pub(super) heartbeat_min_interval: u64,
    pub(super) heartbeat_timeout: u64,
    pub(super) election_min: u64,
    /// Also how long a follower rejects candidates after it heard its leader.
    pub(super) election_max: u64,
    /// The followers of a sleeping (idle) group wake when they have heard no keepalive for this long. See `sleep`.
    pub(super) keepalive_silence_max: u64,
    /// The leader's lease, counted from the sending of a request that a quorum answered. No other leader is elected
    /// within it, unless this one transfers leadership or its node stops probing. It is below the default
    /// `election_max`, so it holds whatever `--max-round-trip` the other nodes use.
    pub lease: u64,
}

impl Timing {
    pub fn of(kind: GroupKind) -> Self {
        Self::with(kind, EXTRA_MS.load(Ordering::Relaxed))
    }

    fn with(kind: GroupKind, extra: u64) -> Self {
        let (every, heartbeat_min_interval, min, max, margin) = match kind {
            GroupKind::Meta => (200, 100, 700, 1200, 50),
            GroupKind::Stream => (400, 300, 1000, 1500, 100),
        };
        let election_min = min + 2 * extra;
        Self {
            heartbeat_every: if extra == 0 { every } else { every / 2 },
            heartbeat_min_interval,
            heartbeat_timeout: 400 + extra,
            election_min,
            election_max: max + 3 * extra,
            keepalive_silence_max: 600 + extra,
            lease: u64::min(election_min, max) - margin,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_valid_and_safe_beside_the_default() {
        for kind in [GroupKind::Meta, GroupKind::Stream] {
            for round_trip in ROUND_TRIP_MS {
                let t = Timing::with(kind, round_trip - ROUND_TRIP_MS.start());
                assert!(t.lease < Timing::with(kind, 0).election_max);
                let timer_on = ELECTION_TIMER_AFTER + Duration::from_millis(t.heartbeat_every);
                assert!(kind == GroupKind::Meta || timer_on <= Duration::from_millis(t.election_min));
                assert!(t.lease > 2 * round_trip + t.heartbeat_every);
                // openraft's configuration check requires this.
                assert!(t.heartbeat_timeout * 77 / 64 + t.heartbeat_min_interval < t.election_min);
            }
        }
    }
}
