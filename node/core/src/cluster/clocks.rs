//! Which time a node uses, given its system clock and those of its peers (ADR 47).
//!
//! A leader whose clock is ahead would expire messages early, which cannot be undone. So a node follows a step of its
//! system clock only after a delay, and uses the median of all clocks if its own disagrees with that.
//!
//! All values are in nanoseconds. A clock is represented by its offset from this node's uptime, which is monotonic.

use std::collections::BTreeMap;

use crate::ids::NodeId;

const SECOND: i64 = 1_000_000_000;
/// Clocks that differ by no more than this agree. It exceeds the error of a peer's reading.
const TOLERANCE: u64 = 2 * SECOND.unsigned_abs();
/// How long a step of the system clock must last before the node follows it. Following a wrong step would expire
/// messages and message ids, which cannot be undone.
const STEP_DELAY: i64 = 30 * SECOND;
/// How long a peer's reading counts.
const READING_AGE_MAX: i64 = 60 * SECOND;

fn agree(one: i64, other: i64) -> bool {
    one.abs_diff(other) <= TOLERANCE
}

/// The clocks that one node knows.
#[derive(Debug)]
pub struct Clocks {
    /// The system clock, ignoring a step that is younger than `STEP_DELAY`.
    own: i64,
    /// That step, and the uptime when it was first seen.
    step: Option<(i64, i64)>,
    /// Each peer's own clock, and the uptime when it was read.
    peers: BTreeMap<NodeId, (i64, i64)>,
    /// The last result of `choose`.
    chosen: i64,
}

impl Clocks {
    /// Starts from the system clock.
    pub fn new(system: i64) -> Self {
        Self { own: system, step: None, peers: BTreeMap::new(), chosen: system }
    }

    /// What this node reports to its peers. It never depends on theirs, so an error cannot circulate.
    pub fn own(&self) -> i64 {
        self.own
    }

    /// Records a peer's [own](Self::own) clock.
    pub fn observe_peer(&mut self, peer: NodeId, clock: i64, uptime: i64) {
        self.peers.insert(peer, (clock, uptime));
    }

    /// The clock to use: the node's own, unless it disagrees with the median of all.
    pub fn choose(&mut self, system: i64, uptime: i64) -> i64 {
        self.peers.retain(|_, (_, read_at)| uptime - *read_at <= READING_AGE_MAX);
        self.follow(system, uptime);
        let mut all: Vec<i64> = self.peers.values().map(|(clock, _)| *clock).chain([self.own]).collect();
        all.sort_unstable();
        // An even number has two medians, and a tie must not move the time.
        let (low, high) = (all[(all.len() - 1) / 2], all[all.len() / 2]);
        let median = if low.abs_diff(self.chosen) <= high.abs_diff(self.chosen) { low } else { high };
        self.chosen = if agree(self.own, median) { self.own } else { median };
        self.chosen
    }

    /// By how much the system clock is ahead of the chosen one, if they disagree.
    pub fn error(&self, system: i64) -> Option<i64> {
        (!agree(system, self.chosen)).then(|| system.saturating_sub(self.chosen))
    }

    fn follow(&mut self, system: i64, uptime: i64) {
        let step = self.step.take().filter(|(to, _)| agree(*to, system));
        if !agree(system, self.own) {
            let since = step.map_or(uptime, |(_, since)| since);
            if uptime - since < STEP_DELAY {
                self.step = Some((system, since));
                return;
            }
        }
        self.own = system;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600 * SECOND;

    #[test]
    fn a_step_is_followed_only_if_it_lasts() {
        let mut clocks = Clocks::new(0);
        for (second, system, chosen) in [
            (1, SECOND, SECOND),
            (2, HOUR, SECOND),
            (20, 0, 0),
            (21, HOUR, 0),
            (50, HOUR, 0),
            (51, HOUR, HOUR),
            (52, 0, HOUR),
            (53, HOUR, HOUR),
            (54, 0, HOUR),
            (83, 0, HOUR),
            (84, 0, 0),
        ] {
            assert_eq!(clocks.choose(system, second * SECOND), chosen, "at {second} s");
            assert_eq!(clocks.error(system), (system != chosen).then_some(system - chosen));
        }
    }

    #[test]
    fn a_majority_overrules_a_clock_and_a_tie_changes_nothing() {
        for (own, peers, chosen) in [
            (HOUR, &[0, 5][..], 5),
            (-HOUR, &[0, 5], 0),
            (SECOND, &[0, 5], SECOND),
            (0, &[HOUR, 5], 0),
            (0, &[HOUR], 0),
            (0, &[-HOUR], 0),
            (0, &[HOUR, HOUR, 0], 0),
            (HOUR, &[HOUR, 0, 0, 0], 0),
        ] {
            let mut clocks = Clocks::new(own);
            (1..).zip(peers).for_each(|(id, clock)| clocks.observe_peer(NodeId::new(id), *clock, 0));
            assert_eq!((clocks.choose(own, 0), clocks.own()), (chosen, own), "{own} among {peers:?}");
        }
    }

    #[test]
    fn an_overruled_clock_stays_so_while_one_peer_is_left() {
        let mut clocks = Clocks::new(HOUR);
        (1..=2).for_each(|id| clocks.observe_peer(NodeId::new(id), 0, 0));
        assert_eq!(clocks.choose(HOUR, 0), 0);
        clocks.observe_peer(NodeId::new(1), 0, 100 * SECOND);
        assert_eq!(clocks.choose(HOUR, 100 * SECOND), 0);
        assert_eq!(clocks.choose(HOUR, 200 * SECOND), HOUR);
    }
}
