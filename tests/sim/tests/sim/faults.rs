//! Random faults and configuration changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use headwater_core::ids::Term;
use headwater_sim::random;
use headwater_storage::disk::Fault;
use headwater_transport::Kind;

use crate::stream::{MODES, Stream, set_mode};
use crate::world::{Crash, World, name_of};

/// Each kind of fault and its weight. A full run must have injected all of them.
pub(crate) const KINDS: [(&str, usize); 19] = [
    ("kill", 3),
    ("power", 1),
    ("kill-all", 1),
    ("power-all", 1),
    ("cut-short", 3),
    ("stop", 1),
    ("partition", 1),
    ("isolated", 1),
    ("pause", 1),
    ("heal", 4),
    ("disk-full", 1),
    ("disk-error", 1),
    ("disk-slow", 1),
    ("transfer", 1),
    ("wiped", 2),
    ("clock-jump", 1),
    ("resize", 2),
    ("durability-change", 1),
    ("limit-change", 1),
];

pub(crate) struct Nemesis {
    stream: Arc<Stream>,
    /// Whether it changes the replica count and the durability. Runs that do not keep the strictest promise throughout.
    reconfigures: bool,
    restart_at_ms: BTreeMap<usize, u64>,
    terms: BTreeMap<usize, Term>,
}

impl Nemesis {
    pub(crate) fn new(stream: &Arc<Stream>) -> Self {
        stream.world.net.degrade(random::pick(&[0, 0, 2, 15]), is_vote_or_heartbeat);
        Self {
            stream: Arc::clone(stream),
            reconfigures: random::one_in(2),
            restart_at_ms: BTreeMap::new(),
            terms: BTreeMap::new(),
        }
    }

    pub(crate) async fn run_for(&mut self, ms: u64) -> Result<()> {
        let world = Arc::clone(&self.stream.world);
        let kinds: Vec<_> = KINDS.into_iter().flat_map(|(kind, weight)| std::iter::repeat_n(kind, weight)).collect();
        let (end, mut next_fault) = (world.now_ms() + ms, world.now_ms() + 500);
        while world.now_ms() < end {
            world.run_for(10 + random::below(40)).await?;
            for host in world.hosts() {
                self.strike_voter(&world, host);
                self.restart_if_due(&world, host)?;
            }
            if world.now_ms() >= next_fault {
                next_fault = world.now_ms() + 50 + random::below(2500);
                let (kind, host) = (random::pick(&kinds), random::index(world.hosts().len()));
                if self.inject(&world, kind, host).is_some() {
                    world.journal.event(kind, name_of(host));
                }
            }
        }
        Ok(())
    }

    /// `None` if the fault does not apply now.
    fn inject(&self, world: &World, kind: &str, host: usize) -> Option<()> {
        let stream = Arc::clone(&self.stream);
        match kind {
            "kill" => world.crash(host, Crash::Kill),
            "power" => world.crash(host, Crash::Power),
            "kill-all" => world.crash_all(Crash::Kill),
            "power-all" => world.crash_all(Crash::Power),
            "cut-short" => world.faulty_disk(host).stop_after(random::below(40)),
            "stop" => world.node(host).map(|node| node.process.spawn(Arc::clone(&node).shut_down()))?,
            "partition" => {
                partition(world, &world.hosts().filter(|_| random::one_in(2)).collect::<Vec<_>>(), random::one_in(3))
            }
            "isolated" => partition(world, &[host], random::one_in(3)),
            "pause" => world.node(host)?.process.pause(),
            "heal" => world.heal(),
            "disk-full" => world.faulty_disk(host).set_full(true),
            "disk-error" => world.faulty_disk(host).fail_op(random::below(30), Fault::Eio),
            "disk-slow" => world.host(host).sync_ms = random::pick(&[0, 40, 150, 1500]),
            "transfer" => drop(tokio::spawn(async move { stream.transfer_to(host).await })),
            "wiped" if stream.is_healthy() && stream.entry().replicas.len() >= 3 => world.wipe(host),
            "clock-jump" => world.set_clock(host, random::below(40_000)),
            "resize" if self.reconfigures => stream.resize(random::pick(&[1, 1, 2, 3, 3, 5]).min(world.hosts().len())),
            "durability-change" if self.reconfigures => stream.update(|config| set_mode(config, random::pick(&MODES))),
            "limit-change" => stream.update(|config| {
                config.max_msgs = random::pick(&[-1, -1, 20, 200]);
                config.max_bytes = random::pick(&[-1, -1, 10_000]);
                config.max_msgs_per_subject = random::pick(&[-1, -1, 1, 5]);
            }),
            _ => return None,
        }
        Some(())
    }

    /// Sometimes cuts the power of a node that has just voted. It must not vote again in that term.
    fn strike_voter(&mut self, world: &World, host: usize) {
        let Some(raft) = self.stream.replica(host).and_then(|replica| replica.raft()) else { return };
        let term = raft.role_state().term;
        if self.terms.insert(host, term).is_some_and(|before| before < term) && random::one_in(4) {
            world.crash(host, Crash::Power);
            world.journal.event("voter-struck", name_of(host));
            self.restart_at_ms.insert(host, 0);
        }
    }

    fn restart_if_due(&mut self, world: &Arc<World>, host: usize) -> Result<()> {
        if world.node(host).is_some() {
            return Ok(());
        }
        let due = self.restart_at_ms.entry(host).or_insert_with(|| {
            // A node that exited after a disk fault sometimes loses its page cache as well.
            if random::one_in(4) {
                world.crash(host, Crash::Power);
            }
            world.now_ms() + random::below(3000)
        });
        if *due <= world.now_ms() {
            self.restart_at_ms.remove(&host);
            world.start(host)?;
        }
        Ok(())
    }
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
