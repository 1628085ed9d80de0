//! Decides whether a node that still runs is *unfit* to lead, because its disk is slow or its links are down (ADR 62).
//!
//! A node is only ever unfit in comparison with a peer. A fault that all nodes share therefore moves no leader.

/// How often a node measures itself. Time is counted in polls, so that a pause of the process is no fault of its disk.
pub const POLL_MS: u32 = 100;

/// A peer's report is fresh for this long. A lost link must outlast that, or the last report of a failed node would count.
#[doc(hidden)]
pub const FRESH_MS: u32 = 200;
const LOST_LINK_MS: u32 = FRESH_MS + 2 * POLL_MS;

/// A disk counts as slow from this delay on, if a peer's is `SLOW_DISK_RATIO` times as fast.
const SLOW_DISK_MS: u16 = 600;
const SLOW_DISK_RATIO: u16 = 4;
/// From this delay on, the node's catalog is too far behind for it to take new clients.
const HUNG_DISK_MS: u16 = 4_000;
/// A longer wait counts as this, so that a disk is trusted again some seconds after any hang.
const WAIT_MS_MAX: u32 = 5_000;
/// The delay is a moving average over about this many polls.
const AVERAGED_POLLS: u32 = 20;
/// From this delay of a peer's disk on, a node tests its own. A later result only delays that peer's verdict.
const TEST_FROM_MS: u16 = 200;
/// The pause between tests once there is a result, and how long that counts if no test follows.
const TEST_PAUSE_MS: u64 = 500;
const TEST_AGE_MAX_MS: u64 = 2_000;

/// What a node reports of itself to its peers.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Condition {
    /// See [`DiskDelay`].
    pub disk_delay_ms: u16,
    /// See [`DiskTest`]. `None` without a recent one.
    pub disk_test_ms: Option<u16>,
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
    /// Its WAL hangs, or is much slower than a peer's has proved to be.
    SlowDisk,
    /// A peer reaches a majority of the cluster, and this node does not.
    CutOff,
}

impl Condition {
    /// Why `peer` would make a better leader, if it would.
    ///
    /// Leadership cannot circle: a move either lowers a slow disk's delay, or gains links without raising that delay.
    pub fn fault_beside(self, peer: Self) -> Option<Fault> {
        let is_faster = |test_ms: u16| test_ms.max(peer.disk_delay_ms) <= self.disk_delay_ms / SLOW_DISK_RATIO;
        if self.has_slow_disk() && peer.disk_test_ms.is_some_and(is_faster) {
            return Some(Fault::SlowDisk);
        }
        let is_no_slower = !peer.has_slow_disk() || peer.disk_delay_ms <= self.disk_delay_ms;
        (self.links < peer.links && is_no_slower).then_some(Fault::MissingLinks)
    }

    /// Whether this node's disk is slow, however the disks of its peers are.
    #[doc(hidden)]
    pub fn has_slow_disk(self) -> bool {
        self.disk_delay_ms >= SLOW_DISK_MS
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
        // On average, a poll finds an operation half done. The average would take long to show a sudden hang.
        u16::try_from(wait_us.max(2 * self.mean_wait_us) / 1000).unwrap_or(u16::MAX)
    }
}

/// Decides when a node times an fsync of its WAL, to show a slow peer whether this disk is faster.
///
/// A low [`DiskDelay`] does not show that. An idle node waits for no fsync, and in a weak sync mode a busy one seldom
/// does. A result takes two tests, because even a slow disk answers quickly now and then. They are timed by the clock,
/// because counting late polls would make an overloaded node look fast.
#[derive(Debug, Default)]
pub struct DiskTest {
    running_since_ms: Option<u64>,
    last_ended_ms: u64,
    /// How long the last two tests took, the older one first.
    took_ms: [Option<u64>; 2],
}

impl DiskTest {
    /// Takes whether the fsync is still outstanding. Returns the longest time of the last two tests and a running one.
    pub fn poll(&mut self, now_ms: u64, is_running: bool) -> Option<u16> {
        if let Some(since_ms) = self.running_since_ms.take_if(|_| !is_running) {
            (self.last_ended_ms, self.took_ms) = (now_ms, [self.took_ms[1], Some(now_ms - since_ms)]);
        }
        let since_ms = self.running_since_ms.unwrap_or(now_ms);
        if since_ms > self.last_ended_ms + TEST_AGE_MAX_MS {
            self.took_ms = [None; 2];
        }
        u16::try_from(self.took_ms[0]?.max(self.took_ms[1]?).max(now_ms - since_ms)).ok()
    }

    /// Whether the caller must start a test now. Nodes with similar delays do not, so they cannot keep each other at it.
    pub fn start(&mut self, now_ms: u64, own_delay_ms: u16, peers: &[Condition]) -> bool {
        let is_slower = |peer: &Condition| {
            peer.disk_delay_ms >= TEST_FROM_MS && own_delay_ms <= peer.disk_delay_ms / SLOW_DISK_RATIO
        };
        let is_paused = self.took_ms[0].is_some() && now_ms < self.last_ended_ms + TEST_PAUSE_MS;
        let is_due = self.running_since_ms.is_none() && !is_paused && peers.iter().any(is_slower);
        if is_due {
            self.running_since_ms = Some(now_ms);
        }
        is_due
    }
}

/// Whether this node is unfit. It changes only after the evidence has lasted, because nodes notice a change of their
/// links, or of a shared disk, at different times.
#[derive(Debug, Default)]
pub struct Verdict {
    fault: Option<Fault>,
    contradicted_ms: u32,
    links: u16,
    /// Ever since it lost a link, a peer has kept reporting more. Peers notice a failed node at nearly the same time, but
    /// one that returns can take much longer to link to all.
    has_lost_link: bool,
}

impl Verdict {
    /// Compares this node with the peers that it hears in a cluster of `members`, and returns the fault that counts.
    pub fn poll(&mut self, own: Condition, peers: &[Condition], members: usize) -> Option<Fault> {
        self.poll_with_news(own, peers, members, None)
    }

    /// As [`poll`](Self::poll). `fresh_links` is the most links that a peer has reported within [`FRESH_MS`].
    #[doc(hidden)]
    pub fn poll_with_news(
        &mut self,
        own: Condition,
        peers: &[Condition],
        members: usize,
        fresh_links: Option<u16>,
    ) -> Option<Fault> {
        let is_cut_off =
            !own.reaches_a_majority_of(members) && peers.iter().any(|peer| peer.reaches_a_majority_of(members));
        let faults = peers.iter().filter_map(|peer| own.fault_beside(*peer));
        let found = faults.chain(is_cut_off.then_some(Fault::CutOff)).max();
        self.has_lost_link = (self.has_lost_link || own.links < self.links) && fresh_links > Some(own.links);
        self.links = own.links;
        let needed_ms = match found {
            _ if found == self.fault => 0,
            Some(Fault::SlowDisk) => 200,
            Some(Fault::MissingLinks | Fault::CutOff) if self.has_lost_link && self.fault.is_none() => LOST_LINK_MS,
            Some(Fault::MissingLinks | Fault::CutOff) => 1_500,
            None => 1_000,
        };
        self.contradicted_ms += POLL_MS;
        if self.contradicted_ms >= needed_ms {
            (self.fault, self.contradicted_ms) = (found, 0);
        }
        self.fault
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(disk_delay_ms: u16, links: u16) -> Condition {
        Condition { disk_delay_ms, disk_test_ms: Some(disk_delay_ms), links, is_unfit: false }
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
    fn a_hung_or_crawling_disk_is_unfit_but_a_busy_one_or_a_short_stall_is_not() {
        assert!(matches!(unfit_after_ms(u32::MAX, u32::MAX), Some(600..=700)));
        assert!(matches!(unfit_after_ms(1_100, u32::MAX), Some(..=5_000)));
        assert_eq!(unfit_after_ms(500, u32::MAX), None);
        assert_eq!(unfit_after_ms(700, 700), None);
    }

    /// Whether a node that always waits for fsyncs of `own_ms` becomes unfit beside an idle peer, whose fsyncs take
    /// `peer_ms` and which is polled only every `peer_poll_ms`.
    fn is_unfit_beside_idle_peer(own_ms: u64, peer_ms: u64, peer_poll_ms: u64) -> bool {
        let (mut delay, mut verdict, mut test) = (DiskDelay::default(), Verdict::default(), DiskTest::default());
        let (mut peer, mut test_end_ms) = (Condition { links: 2, ..Condition::default() }, 0);
        (0..60_000).step_by(POLL_MS as usize).any(|now_ms| {
            let own = node(delay.poll([None, Some(now_ms / own_ms)]), 2);
            if now_ms % peer_poll_ms == 0 {
                peer.disk_test_ms = test.poll(now_ms, now_ms < test_end_ms);
                if test.start(now_ms, 0, &[own]) {
                    test_end_ms = now_ms + peer_ms;
                }
            }
            verdict.poll(own, &[peer], 3).is_some()
        })
    }

    #[test]
    fn a_peer_counts_as_faster_only_once_it_has_proved_it_however_late_that_is() {
        for peer_poll_ms in [100, 300, 1_000, 2_000] {
            for shared_ms in [1_100, 1_500, 3_000, 10_000, 100_000] {
                assert!(!is_unfit_beside_idle_peer(shared_ms, shared_ms, peer_poll_ms), "{shared_ms} {peer_poll_ms}");
            }
            assert!(is_unfit_beside_idle_peer(100_000, 1, peer_poll_ms), "{peer_poll_ms}");
        }
        assert!(is_unfit_beside_idle_peer(1_500, 1, 100) && is_unfit_beside_idle_peer(100_000, 2_200, 100));
    }

    #[test]
    fn a_disk_is_tested_twice_beside_a_much_slower_one_and_the_result_expires() {
        let (mut test, slow) = (DiskTest::default(), [node(800, 2)]);
        assert!(!test.start(0, 0, &[node(199, 2)]) && !test.start(0, 201, &slow));
        assert!(test.start(0, 0, &slow) && !test.start(100, 0, &slow));
        assert_eq!([test.poll(100, true), test.poll(100, false)], [None; 2], "one quick fsync proves nothing");
        assert!(test.start(100, 0, &slow));
        assert_eq!(test.poll(300, false), Some(200));
        assert!(!test.start(700, 0, &slow) && test.start(800, 0, &slow));
        assert_eq!([test.poll(900, true), test.poll(3_700, true)], [Some(200), Some(2_900)]);
        assert_eq!([3_800, 5_800, 5_900].map(|now_ms| test.poll(now_ms, false)), [Some(3_000), Some(3_000), None]);
        assert!(test.start(6_000, 0, &slow));
        assert_eq!(test.poll(6_100, false), None);
    }

    #[test]
    fn a_disk_is_trusted_again_some_seconds_after_a_long_hang() {
        let mut delay = DiskDelay::default();
        assert!((0..36_000).map(|_| delay.poll([Some(7), None])).last() >= Some(HUNG_DISK_MS));
        assert!(matches!((0..100).position(|_| delay.poll([None, None]) < SLOW_DISK_MS), Some(30..60)));
    }

    #[test]
    fn no_chain_of_handovers_returns_to_its_start() {
        let delays = [0, 100, 400, 599, 600, 1_200, 3_200, 10_000];
        let mut nodes: Vec<_> = delays.into_iter().flat_map(|ms| (0..4).map(move |links| node(ms, links))).collect();
        // A graph without cycles always has a node that keeps its leaders.
        while !nodes.is_empty() {
            let keeps = nodes.iter().position(|own| nodes.iter().all(|peer| own.fault_beside(*peer).is_none()));
            nodes.swap_remove(keeps.unwrap_or_else(|| panic!("leadership circles among {nodes:?}")));
        }
    }

    #[test]
    fn a_lost_link_counts_soon_unless_the_peer_loses_one_too() {
        let mut verdict = Verdict::default();
        // The second peer is the node that fails, and its last report stays.
        let mut after = |polls, own, peer| {
            let poll = |_| verdict.poll_with_news(node(0, own), &[node(0, peer), node(0, 2)], 3, Some(peer));
            (0..polls).map(poll).last().flatten()
        };
        assert_eq!([after(1, 2, 2), after(3, 1, 2), after(7, 1, 1)], [None; 3], "the third node has failed");
        assert_eq!([after(1, 2, 2), after(1, 1, 1), after(13, 1, 2), after(1, 2, 2)], [None; 4], "it has returned");
        assert_eq!([after(3, 1, 2), after(1, 1, 2)], [None, Some(Fault::MissingLinks)]);
    }

    #[test]
    fn a_link_that_a_peer_gains_a_moment_earlier_is_no_fault() {
        let mut verdict = Verdict::default();
        let mut after =
            |polls, links| (0..polls).map(|_| verdict.poll(node(0, links), &[node(0, 2)], 3)).last().flatten();
        assert_eq!(after(14, 1), None);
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
