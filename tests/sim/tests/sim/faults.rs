//! Random faults and configuration changes. Each seed enables its own subset, so that some runs repeat a few kinds
//! often and others mix them all.

mod damage;
mod kinds;
mod leaders;
mod nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Result;
use headwater_core::ids::{StreamId, Term};
use headwater_sim::random;
use headwater_transport::Kind;
use tokio::task::JoinHandle;

use self::damage::Damage;
pub(crate) use self::kinds::FAULTS;
use crate::client::Client;
use crate::stream::Stream;
use crate::world::{Crash, HEAL_MS, Phase, World, name_of};

pub(crate) const FAULTS_VARIABLE: &str = "HEADWATER_SIM_FAULTS";
/// How long an administrator gives a node to repair its store by itself.
const REPLACE_AFTER_MS: u64 = 15_000;
/// How much longer a stream then gets to elect a leader by itself.
const FORCE_AFTER_MS: u64 = 20_000;

/// One kind of fault or change.
#[derive(Clone, Copy)]
pub(crate) struct Fault {
    pub(crate) name: &'static str,
    weight: usize,
    inject: Inject,
}

#[derive(Clone, Copy)]
enum Inject {
    Always(fn(&mut Nemesis, Target)),
    /// Returns `None` if the fault does not apply now.
    IfPossible(fn(&mut Nemesis, Target) -> Option<()>),
}

/// A random stream, and a host that often leads it.
#[derive(Clone)]
struct Target {
    stream: Arc<Stream>,
    host: usize,
}

pub(crate) struct Nemesis {
    world: Arc<World>,
    client: Arc<Client>,
    /// Each fault of this run, as often as its weight.
    faults: Vec<Fault>,
    next_fault_ms: u64,
    last_target: Option<Target>,
    changes_one_in: u64,
    strikes_voters: bool,
    /// The number of removals that were acknowledged so far, if the run cuts the power after some of them.
    removals_seen: Option<usize>,
    strikes_leaders: bool,
    /// The terms in which one of two rival leaders was hit.
    struck: BTreeSet<(StreamId, Term)>,
    downtime_ms_max: u64,
    restart_at_ms: BTreeMap<usize, u64>,
    terms: BTreeMap<(usize, StreamId), Term>,
    damage: Damage,
    /// The administrator who removes a node, or was the last to.
    drain: Option<JoinHandle<()>>,
    /// The host whose clock is wrong. The nodes can outvote only a minority.
    wrong_clock: Option<usize>,
}

impl Nemesis {
    pub(crate) fn new(world: &Arc<World>) -> Self {
        let share = random::pick(&[2, 2, 4, 6]);
        let chosen = chosen_faults();
        let is_enabled = |name| chosen.as_ref().map_or_else(|| random::one_in(share), |chosen| chosen.contains(&name));
        let enabled = Vec::from_iter(FAULTS.iter().filter(|fault| fault.name == "heal" || is_enabled(fault.name)));
        world.journal.event("faults", Vec::from_iter(enabled.iter().map(|fault| fault.name)).join(" "));
        world.net.degrade(random::pick(&[0, 0, 0, 2, 15]), is_vote_or_heartbeat);
        Self {
            world: Arc::clone(world),
            client: Client::new(world),
            faults: enabled.into_iter().flat_map(|fault| std::iter::repeat_n(*fault, fault.weight)).collect(),
            next_fault_ms: 0,
            last_target: None,
            changes_one_in: random::pick(&[1, 3, 20]),
            removals_seen: random::one_in(3).then_some(0),
            strikes_voters: random::one_in(4),
            strikes_leaders: random::one_in(2),
            struck: BTreeSet::new(),
            downtime_ms_max: random::pick(&[500, 3000, 3000, 10_000]),
            restart_at_ms: BTreeMap::new(),
            terms: BTreeMap::new(),
            damage: Damage::new(world),
            drain: None,
            wrong_clock: None,
        }
    }

    pub(crate) async fn run_for(&mut self, ms: u64) -> Result<()> {
        let world = Arc::clone(&self.world);
        *world.phase.lock() = Phase::Faults;
        let end = world.now_ms() + ms;
        self.next_fault_ms = world.now_ms() + 500;
        while world.now_ms() < end {
            world.run_for(10 + random::below(40)).await?;
            for host in world.hosts() {
                self.strike_voter(host);
                self.restart_if_due(host);
            }
            self.strike_rivals();
            self.strike_after_removal();
            if world.now_ms() >= self.next_fault_ms {
                // Bursts make one fault land in the middle of the recovery from another.
                self.next_fault_ms = world.now_ms() + random::below(random::pick(&[300, 2500]));
                self.inject(random::pick(&self.faults));
            }
        }
        Ok(())
    }

    fn inject(&mut self, fault: Fault) {
        let streams = self.world.streams();
        let Some(stream) = streams.get(random::index(streams.len())).cloned() else { return };
        let leader = stream.leader().ok().filter(|_| random::one_in(3));
        let host = leader.unwrap_or_else(|| self.world.random_host());
        // Faults combine when they hit the same place.
        let exists = |last: &Target| !last.stream.is_deleted() && self.world.hosts().any(|host| host == last.host);
        let again = self.last_target.take().filter(|last| exists(last) && random::one_in(2));
        let at = self.last_target.insert(again.unwrap_or(Target { stream, host })).clone();
        self.stall_leader(fault, &at.stream);
        if self.inject_at(fault, at.clone()) {
            self.evacuate(fault, at.host);
            self.swap_outage(fault);
            self.reconfigure(fault, at);
        }
    }

    /// Sometimes follows a fault with a change of the same stream, which then begins before any node has noticed.
    fn reconfigure(&mut self, fault: Fault, at: Target) {
        let changes = Vec::from_iter(self.faults.iter().copied().filter(Fault::is_change));
        if !fault.is_change() && !changes.is_empty() && random::one_in(self.changes_one_in) {
            self.inject_at(random::pick(&changes), at);
        }
    }

    /// Returns whether the fault applied.
    fn inject_at(&mut self, fault: Fault, at: Target) -> bool {
        let details = format!("n{}, {}", at.host, at.stream.name);
        match fault.inject {
            Inject::Always(inject) => inject(self, at),
            Inject::IfPossible(inject) => {
                let Some(()) = inject(self, at) else { return false };
            }
        }
        self.world.journal.event(fault.name, details);
        true
    }

    /// Sometimes cuts the power of a node that has just voted. It must not vote again in that term.
    fn strike_voter(&mut self, host: usize) {
        let Some(node) = self.world.node(host).filter(|_| self.strikes_voters) else { return };
        for replica in node.replicas() {
            let Some(term) = replica.raft().map(|raft| raft.role_state().term) else { continue };
            let before = self.terms.insert((host, replica.spec().stream), term);
            if before.is_some_and(|before| before < term) && random::one_in(4) {
                self.world.crash(host, Crash::Power);
                self.world.journal.event("voter-struck", name_of(host));
                self.restart_at_ms.insert(host, 0);
                return;
            }
        }
    }

    /// Sometimes cuts the power of a leader that has just acknowledged a purge or a delete.
    fn strike_after_removal(&mut self) {
        let count = self.world.journal.count_of("removal-acknowledged");
        if self.removals_seen.as_mut().is_some_and(|seen| std::mem::replace(seen, count) < count)
            && let Some(host) = self.world.stream_named("S").and_then(|stream| stream.leader().ok())
            && random::one_in(2)
        {
            self.world.crash(host, Crash::Power);
        }
    }

    fn restart_if_due(&mut self, host: usize) {
        let world = Arc::clone(&self.world);
        if world.node(host).is_some() {
            return;
        }
        let due = self.restart_at_ms.entry(host).or_insert_with(|| {
            // A node that has exited sometimes loses its page cache as well.
            if random::one_in(6) {
                world.crash(host, Crash::Power);
            }
            world.now_ms() + random::below(self.downtime_ms_max)
        });
        if *due <= world.now_ms() {
            self.restart_at_ms.remove(&host);
            // A node that starts with a wrong clock may lead before its peers have corrected it (ADR 47).
            self.correct_clock();
            // Four shards come with link threads.
            world.host(host).threads = random::pick(&[1, 1, 2, 4, 4]);
            world.start(host);
        }
    }

    fn correct_clock(&mut self) {
        if let Some(host) = self.wrong_clock.take() {
            self.world.set_clock(host, 0);
        }
    }

    /// Ends every fault, and keeps the nodes running until the cluster is healthy, which must take at most [`HEAL_MS`].
    pub(crate) async fn heal(mut self) -> Result<()> {
        let world = Arc::clone(&self.world);
        world.journal.count("write-lost", world.net.lost_count());
        world.journal.count("write-duplicated", world.net.duplicated_count());
        world.journal.event("healing", "");
        *world.phase.lock() = Phase::Healing;
        world.heal();
        world.net.restore();
        self.correct_clock();
        // Without a final crash, a replica that is stuck cannot hide behind a restart.
        let crashes_all = random::one_in(4);
        for host in world.hosts() {
            let (is_faulty, is_doomed) = {
                let mut state = world.host(host);
                (state.sync_ms, state.is_low_on_space) = (0, false);
                (state.is_faulty, state.is_doomed)
            };
            if crashes_all || is_faulty {
                world.crash(host, Crash::Power);
            } else if is_doomed {
                world.crash(host, Crash::Kill);
            }
        }
        let healthy_from_ms = world.now_ms() + self.damage.time_to_find_ms();
        let replace_at_ms = world.now_ms() + REPLACE_AFTER_MS;
        let mut start_at_ms = 0;
        let mut is_healed = || {
            if world.now_ms() >= replace_at_ms {
                self.damage.replace_refused_store();
            }
            if world.now_ms() >= replace_at_ms + FORCE_AFTER_MS {
                self.damage.force_quorums();
            }
            // A node that refuses its store is restarted with a delay, as by Kubernetes.
            if world.now_ms() >= start_at_ms {
                start_at_ms = world.now_ms() + 1000;
                world.start_all();
            }
            world.now_ms() >= healthy_from_ms
                && world.hosts().all(|host| world.is_member(host) && world.node(host).is_some_and(|n| !n.is_stopping()))
                && world.streams().iter().all(|stream| stream.is_healthy())
        };
        world.until(HEAL_MS, "the cluster heals", &mut is_healed).await?;
        let is_drained = || is_healed() && self.drain.as_ref().is_none_or(JoinHandle::is_finished);
        world.until(HEAL_MS, "the node leaves, and the cluster is healthy", is_drained).await
    }
}

/// The faults that every run has instead of a random share, if the environment lists any.
fn chosen_faults() -> Option<Vec<&'static str>> {
    let all = Vec::from_iter(FAULTS.iter().map(|fault| fault.name));
    let find = |name: &str| {
        let found = all.iter().find(|known| **known == name);
        *found
            .unwrap_or_else(|| panic!("{FAULTS_VARIABLE}: no fault is named {name:?}; choose from {}", all.join(", ")))
    };
    Some(std::env::var(FAULTS_VARIABLE).ok()?.split(',').map(find).collect())
}

/// Crashes nodes while they form a cluster.
pub(crate) async fn disturb_bootstrap(world: &Arc<World>) -> Result<()> {
    for _ in 0..=random::below(4) {
        world.start_all();
        let host = world.random_host();
        if random::one_in(2) {
            world.kill_after(host, random::below(60));
        }
        world.run_for(random::below(300)).await?;
        world.crash(host, random::pick(&[Crash::Kill, Crash::Power]));
        world.journal.event("bootstrap-disturbed", name_of(host));
    }
    Ok(())
}

/// Cuts the links out of `side`, and those into it unless the partition `is_one_way`.
pub(crate) fn partition(world: &World, side: &[usize], is_one_way: bool) {
    for outside in world.hosts().filter(|host| !side.contains(host)) {
        for inside in side {
            world.net.cut(*inside, outside);
            if !is_one_way {
                world.net.cut(outside, *inside);
            }
        }
    }
}

/// Whether a write is exactly one frame with a Raft request that may arrive twice.
fn is_vote_or_heartbeat(write: &[u8]) -> bool {
    let kinds = [Kind::Vote, Kind::PreVote, Kind::Heartbeats, Kind::TransferLeader].map(|kind| kind as u8);
    write.len() > 16 && write.starts_with(&(write.len() as u32).to_le_bytes()) && kinds.contains(&write[4])
}
