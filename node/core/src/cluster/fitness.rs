//! Decides whether a node that still runs is *unfit* to lead, because its disk is slow or its links are down (ADR 62).
//!
//! A node is only ever unfit in comparison with a peer. A fault that all nodes share therefore moves no leader.

/// How often a node measures itself. Time is counted in polls, so that a pause of the process is no fault of its disk.
pub const POLL_MS: u32 = 100;

/// A disk counts as slow from this delay on, if a peer's is `SLOW_DISK_RATIO` times as fast.
const SLOW_DISK_MS: u16 = 800;
const SLOW_DISK_RATIO: u16 = 4;
/// From this delay on, the node's catalog is too far behind for it to take new clients.
const HUNG_DISK_MS: u16 = 4_000;
/// A longer wait counts as this, so that a disk is trusted again some seconds after any hang.
const WAIT_MS_MAX: u32 = 5_000;
/// The delay is a moving average over about this many polls.
const AVERAGED_POLLS: u32 = 20;

/// What a node reports of itself to its peers.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Condition {
    /// See [`DiskDelay`].
    pub disk_delay_ms: u16,
    /// The other members of the cluster that it can exchange messages with in both directions.
    pub links: u16,
    /// Whether it has found itself unfit.
    pub is_unfit: bool,
}

/// Why a node is unfit. Of several faults, the last counts.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Fault {
    /// A peer reaches more nodes.
    MissingLinks,
    /// Its WAL hangs, or is much slower than a peer's.
    SlowDisk,
    /// A peer reaches a majority of the cluster, and this node does not.
    CutOff,
}

impl Condition {
    /// Why `peer` would make a better leader, if it would.
    ///
    /// Leadership cannot circle: a move either lowers a slow disk's delay, or gains links without raising that delay.
    pub fn fault_beside(self, peer: Self) -> Option<Fault> {
        if self.disk_delay_ms >= SLOW_DISK_MS && peer.disk_delay_ms <= self.disk_delay_ms / SLOW_DISK_RATIO {
            return Some(Fault::SlowDisk);
        }
        let is_no_slower = peer.disk_delay_ms < SLOW_DISK_MS || peer.disk_delay_ms <= self.disk_delay_ms;
        (self.links < peer.links && is_no_slower).then_some(Fault::MissingLinks)
    }

    /// Whether this node is unfit and its disk is as good as hung.
    pub fn has_hung_disk(self) -> bool {
        self.is_unfit && self.disk_delay_ms >= HUNG_DISK_MS
    }

    fn reaches_a_majority_of(self, members: usize) -> bool {
        2 * (usize::from(self.links) + 1) > members
    }
}

/// Estimates how long the WAL's writes and fsyncs take, including one that has not ended.
#[derive(Debug, Default)]
pub struct DiskDelay {
    /// For writes and for fsyncs: the position that was outstanding at the last poll, and for how long.
    waits: [(Option<u64>, u32); 2],
    mean_wait_us: u32,
}

impl DiskDelay {
    /// Takes the positions at which writes and fsyncs stand while one is outstanding. Returns the delay.
    pub fn poll(&mut self, outstanding: [Option<u64>; 2]) -> u16 {
        for ((known, waited_ms), now) in self.waits.iter_mut().zip(outstanding) {
            *waited_ms = if now.is_some() && now == *known { WAIT_MS_MAX.min(*waited_ms + POLL_MS) } else { 0 };
            *known = now;
        }
        let wait_us = 1000 * self.waits[0].1.max(self.waits[1].1);
        self.mean_wait_us = (self.mean_wait_us * (AVERAGED_POLLS - 1) + wait_us) / AVERAGED_POLLS;
        // On average, a poll finds an operation half done.
        u16::try_from(2 * self.mean_wait_us / 1000).unwrap_or(u16::MAX)
    }
}

/// Whether this node is unfit. It changes only after the evidence has lasted, because nodes notice a change of their
/// links, or of a shared disk, at different times.
#[derive(Debug, Default)]
pub struct Verdict {
    fault: Option<Fault>,
    contradicted_ms: u32,
}

impl Verdict {
    /// Compares this node with the peers that it hears in a cluster of `members`, and returns the fault that counts.
    pub fn poll(&mut self, own: Condition, peers: &[Condition], members: usize) -> Option<Fault> {
        let is_cut_off =
            !own.reaches_a_majority_of(members) && peers.iter().any(|peer| peer.reaches_a_majority_of(members));
        let faults = peers.iter().filter_map(|peer| own.fault_beside(*peer));
        let found = faults.chain(is_cut_off.then_some(Fault::CutOff)).max();
        let needed_ms = match found {
            _ if found == self.fault => 0,
            Some(Fault::SlowDisk) => 500,
            Some(Fault::MissingLinks | Fault::CutOff) => 1_500,
            None => 1_000,
        };
        self.contradicted_ms += POLL_MS;
        if self.contradicted_ms >= needed_ms {
            *self = Self { fault: found, contradicted_ms: 0 };
        }
        self.fault
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(disk_delay_ms: u16, links: u16) -> Condition {
        Condition { disk_delay_ms, links, is_unfit: false }
    }

    /// When a node beside a sound peer first becomes unfit, if its fsyncs take `sync_ms` each for `lasting_ms`.
    fn unfit_after_ms(sync_ms: u32, lasting_ms: u32) -> Option<u32> {
        let (mut delay, mut verdict) = (DiskDelay::default(), Verdict::default());
        (0..60_000).step_by(POLL_MS as usize).find(|now_ms| {
            let outstanding = (*now_ms < lasting_ms).then(|| u64::from(now_ms / sync_ms));
            verdict.poll(node(delay.poll([None, outstanding]), 2), &[node(0, 2)], 3).is_some()
        })
    }

    #[test]
    fn a_hung_or_crawling_disk_is_unfit_but_a_busy_one_or_one_stall_is_not() {
        assert!(matches!(unfit_after_ms(u32::MAX, u32::MAX), Some(1_500..=2_200)));
        assert!(matches!(unfit_after_ms(1_100, u32::MAX), Some(..=5_000)));
        assert_eq!(unfit_after_ms(500, u32::MAX), None);
        assert_eq!(unfit_after_ms(1_400, 1_400), None);
    }

    #[test]
    fn a_disk_is_trusted_again_some_seconds_after_a_long_hang() {
        let mut delay = DiskDelay::default();
        assert!((0..36_000).map(|_| delay.poll([Some(7), None])).last() >= Some(HUNG_DISK_MS));
        assert!(matches!((0..100).position(|_| delay.poll([None, None]) < SLOW_DISK_MS), Some(30..60)));
    }

    #[test]
    fn no_chain_of_handovers_returns_to_its_start() {
        let delays = [0, 100, 400, 799, 800, 1_200, 3_200, 10_000];
        let mut nodes: Vec<_> = delays.into_iter().flat_map(|ms| (0..4).map(move |links| node(ms, links))).collect();
        // A graph without cycles always has a node that keeps its leaders.
        while !nodes.is_empty() {
            let keeps = nodes.iter().position(|own| nodes.iter().all(|peer| own.fault_beside(*peer).is_none()));
            nodes.swap_remove(keeps.unwrap_or_else(|| panic!("leadership circles among {nodes:?}")));
        }
    }

    #[test]
    fn a_link_that_a_peer_gains_a_moment_earlier_is_no_fault() {
        let mut verdict = Verdict::default();
        let mut after =
            |polls, links| (0..polls).map(|_| verdict.poll(node(0, links), &[node(0, 2)], 3)).last().flatten();
        assert_eq!([after(14, 1), after(1, 2), after(14, 1)], [None; 3]);
        assert_eq!([after(1, 1), after(9, 2)], [Some(Fault::MissingLinks); 2]);
        assert_eq!(after(1, 2), None);
    }

    #[test]
    fn a_node_is_cut_off_only_beside_a_peer_with_a_majority_and_not_by_one_late_probe() {
        let mut verdict = Verdict::default();
        let mut after = |polls, own, peer| (0..polls).map(|_| verdict.poll(own, &[peer], 5)).last().flatten();
        assert_eq!(after(50, node(2_000, 1), node(0, 1)), Some(Fault::SlowDisk), "three nodes are down");
        assert_eq!(after(50, node(0, 2), node(0, 4)), Some(Fault::MissingLinks));
        assert_eq!(after(14, node(0, 1), node(0, 4)), Some(Fault::MissingLinks));
        assert_eq!(after(1, node(0, 1), node(0, 4)), Some(Fault::CutOff));
    }
}
