//! Faults during a change of leader, which is over too soon for independent faults to meet in it.

use std::sync::Arc;

use headwater_sim::random;

use super::{FAULTS, Fault, Nemesis, Target};
use crate::stream::Stream;
use crate::world::{Crash, name_of};

/// Long enough for the other nodes to start and hold an election.
const OUTAGE_MS: u64 = 5000;

/// Faults that end a process or its links.
const INTERRUPTIONS: [&str; 5] = ["stop", "stop", "kill", "dials-refused", "partial-partition"];

fn named(name: &str) -> Fault {
    *FAULTS.iter().find(|fault| fault.name == name).expect("it is listed")
}

impl Nemesis {
    /// Moves leadership off a node whose disk `fault` has just hit, as an administrator would.
    pub(super) fn evacuate(&mut self, fault: Fault, host: usize) {
        if !self.strikes_leaders || !fault.name.starts_with("disk-") {
            return;
        }
        for stream in self.world.streams() {
            if stream.leader().is_ok_and(|leader| leader == host) {
                self.inject_at(named("step-down"), Target { stream, host: self.world.random_host() });
            }
        }
    }

    /// Hangs the disk of a leader that `fault` is about to step down, so that it notices its successor late. Only a
    /// stream that clients read directly is worth it.
    pub(super) fn stall_leader(&mut self, fault: Fault, stream: &Arc<Stream>) {
        if self.strikes_leaders
            && fault.name == "step-down"
            && stream.config().allow_direct
            && let Ok(host) = stream.leader()
        {
            self.inject_at(named("disk-hung"), Target { stream: Arc::clone(stream), host });
        }
    }

    /// If `fault` has corrupted a WAL during an outage, starts the nodes that are down and kills the others. The next
    /// election is then between replicas that may each lack something.
    pub(super) fn swap_outage(&mut self, fault: Fault) {
        let (world, victim) = (&self.world, self.damage.victim());
        let (up, down): (Vec<_>, Vec<_>) = world.hosts().partition(|host| world.node(*host).is_some());
        if fault.name != "wal-bit-flipped" || up.is_empty() || down == [victim] {
            return;
        }
        world.journal.event("outage-swapped", name_of(victim));
        world.heal();
        self.next_fault_ms = world.now_ms() + OUTAGE_MS;
        self.restart_at_ms.extend(down.into_iter().map(|host| (host, 0)));
        for host in up {
            world.crash(host, Crash::Kill);
            self.restart_at_ms.insert(host, self.next_fault_ms);
        }
    }

    /// Interrupts a leader of a stream whose former leader has not noticed its successor, once in each term.
    pub(super) fn strike_rivals(&mut self) {
        if !self.strikes_leaders {
            return;
        }
        for stream in self.world.streams() {
            let leaders = stream.replicas().filter(|(_, replica)| replica.leads());
            let terms = leaders.filter_map(|(host, replica)| Some((replica.raft()?.role_state().term, host)));
            let mut rivals = Vec::from_iter(terms);
            rivals.sort_unstable();
            if let [.., (_, former), (term, successor)] = rivals[..]
                && self.struck.insert((stream.id, term))
            {
                self.world.journal.event("rival-struck", &stream.name);
                let at = Target { stream: Arc::clone(&stream), host: random::pick(&[former, successor, successor]) };
                self.inject_at(named(random::pick(&INTERRUPTIONS)), at);
            }
        }
    }
}
