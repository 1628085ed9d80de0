//! The times behind fast failover (ADR 62).
//!
//! Every node probes each peer, and the peer answers with a *promise*: for that long, it will not help to replace the
//! node's leaders ahead of Raft's own timeouts. A peer that gets no more probes *withdraws* its promise once that has
//! expired. A leader's lease must therefore end before its followers' promises do.

use std::collections::BTreeSet;

use crate::ids::RaftNodeId;

/// How often a node probes a peer, unless the round trip takes longer.
pub const PROBE_EVERY_MS: u64 = 100;
/// The promise between nodes whose probes take no time.
pub const PROMISE_MS_MIN: u64 = 400;
/// No promise is longer, because Raft's own promise ends then.
pub const PROMISE_MS_MAX: u64 = 1_500;
/// Whatever its node has withdrawn, a member helps no election for this long after a request from its leader. That
/// keeps a busy or sleeping group's leader while only the probes fail. A group that sends only heartbeats has gaps.
pub const CONTACT_PROMISE_MS: u64 = 300;

/// The part of a promise that its receiver counts on. The rest allows for clocks that run at different rates.
pub fn reliable_ms(promise_ms: u64) -> u64 {
    promise_ms - promise_ms / 16
}

/// The longest recent round trip of the probes to one peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoundTrip {
    peak_us: u64,
}

impl RoundTrip {
    /// A slow network raises the peak within a few probes. One long pause of the peer raises it only a little, so that
    /// it does not slow down the next failover.
    pub fn observe(&mut self, took_ms: u64) {
        let bounded_us = took_ms.saturating_mul(1000).min(2 * self.peak_us + 50_000);
        self.peak_us = bounded_us.max(self.peak_us - self.peak_us / 64);
    }

    /// The promise to ask for. It counts from when the probe is sent, and must last until the next one is answered.
    pub fn promise_ms(self, least_ms: u64) -> u64 {
        (least_ms + 2 * self.peak_us / 1000).min(PROMISE_MS_MAX)
    }
}

/// The unbroken chain of promises that a node has from a peer.
#[derive(Clone, Copy, Debug)]
pub struct Support {
    /// How long ago it began. The peer may have voted before that.
    pub age_ms: u64,
    /// How much of it is left.
    pub left_ms: u64,
}

/// How much longer a follower helps no election, given the age of the newest request that it has acknowledged.
/// `support` is `None` if its node was never probed. No promise stops Raft's own timeouts, which allow `lease_ms`.
pub fn follower_promise_ms(acked_ms_ago: u64, support: Option<Support>, lease_ms: u64) -> u64 {
    let by_raft = lease_ms.saturating_sub(acked_ms_ago);
    let Some(support) = support else { return by_raft };
    let by_contact = reliable_ms(CONTACT_PROMISE_MS).saturating_sub(acked_ms_ago);
    let by_probes = if acked_ms_ago < support.age_ms { support.left_ms } else { 0 };
    by_raft.min(by_contact.max(by_probes))
}

/// How long a majority of every set of voters keeps its promise.
pub fn quorum_promise_ms(configs: &[BTreeSet<RaftNodeId>], promise_ms: impl Fn(RaftNodeId) -> u64) -> u64 {
    let of_majority = |voters: &BTreeSet<RaftNodeId>| {
        let mut promises: Vec<u64> = voters.iter().copied().map(&promise_ms).collect();
        promises.sort_unstable_by(|a, b| b.cmp(a));
        promises.get(voters.len() / 2).copied().unwrap_or(0)
    };
    configs.iter().map(of_majority).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promise_extends_only_acknowledgements_since_it_began() {
        let support = |age_ms, left_ms| Some(Support { age_ms, left_ms });
        assert_eq!(follower_promise_ms(500, support(501, 200), 900), 200);
        assert_eq!(follower_promise_ms(500, support(500, 200), 900), 0, "the follower may have voted in between");
        assert_eq!(follower_promise_ms(500, support(9000, 0), 900), 0);
        assert_eq!(follower_promise_ms(100, support(0, 0), 900), 182, "a recent request is promise enough");
    }

    #[test]
    fn no_promise_outlasts_the_raft_lease_of_the_same_follower() {
        for support in [None, Some(Support { age_ms: 9_000, left_ms: 375 })] {
            assert_eq!([800, 2_000].map(|acked_ms_ago| follower_promise_ms(acked_ms_ago, support, 900)), [100, 0]);
        }
    }

    #[test]
    fn a_lease_needs_a_majority_of_both_sides_of_a_joint_membership() {
        let lease = |configs: &[&[u64]]| {
            let configs: Vec<_> =
                configs.iter().map(|ids| ids.iter().copied().map(RaftNodeId::new).collect()).collect();
            quorum_promise_ms(&configs, RaftNodeId::get)
        };
        assert_eq!(lease(&[&[900, 50, 10]]), 50);
        assert_eq!(lease(&[&[900, 50]]), 50);
        assert_eq!(lease(&[&[900, 80, 50, 10]]), 50);
        assert_eq!(lease(&[&[900, 80, 50], &[900, 20, 10]]), 20);
        assert_eq!(lease(&[]), 0);
    }

    #[test]
    fn the_promise_follows_a_slow_network_but_not_one_pause() {
        let after = |samples: &[u64]| {
            let mut round_trip = RoundTrip::default();
            samples.iter().for_each(|ms| round_trip.observe(*ms));
            round_trip.promise_ms(PROMISE_MS_MIN)
        };
        assert_eq!(after(&[0; 5]), 400);
        assert_eq!(after(&[200; 3]), 800);
        assert_eq!(after(&[0, 30_000]), 500);
        assert_eq!(after(&[5_000; 20]), PROMISE_MS_MAX);
        assert!(after(&[&[200; 3][..], &[0; 200]].concat()) < 420, "it recovers within 20 s");
    }
}
