//! The cluster, and the course of a run.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use headwater_core::durability::SyncMode;
use headwater_core::ids::Timestamp;
use headwater_storage::disk::SimDisk;
use parking_lot::Mutex;

use super::Rng;
use super::clients::{publisher, remover};
use super::faults::{befall, strike_voter};
use super::invariants::{Watch, check_watermarks};
use super::member::{GROUP, Pace, Running, SimReplica, stands_at};
use super::net::Net;
use super::rejoin::{KeptOut, keep_members};

/// How long faults go on, in simulated milliseconds.
const FAULTS_MS: u64 = 30_000;
/// Until everything is well again after the last fault, in simulated milliseconds.
const HEAL_MS: u64 = 60_000;
/// Until a leader that was cut off for a moment confirms again, in simulated milliseconds.
const RESUME_MS: u64 = 12_000;
const CLIENTS: u64 = 3;

/// What one run, or many, came to.
#[derive(Default)]
pub(super) struct Report {
    pub(super) trace: u64,
    confirmed: usize,
    leaders: usize,
    counts: BTreeMap<&'static str, usize>,
}

impl Report {
    /// What so many seeds did too seldom to prove anything.
    pub(super) fn too_rare(&self, seeds: usize) -> Vec<&'static str> {
        let recoveries = ["installed", "purged", "rejoined", "resumed"];
        let is_rare = |what: &&str| self.counts.get(what).copied().unwrap_or(0) < seeds / 10;
        let idle = (self.confirmed < 10 * seeds).then_some("acknowledged messages");
        super::faults::KINDS.into_iter().chain(recoveries).filter(is_rare).chain(idle).collect()
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.confirmed += other.confirmed;
        self.leaders += other.leaders;
        for (what, n) in &other.counts {
            *self.counts.entry(what).or_default() += n;
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} messages confirmed, {} terms with a leader;", self.confirmed, self.leaders)?;
        self.counts.iter().try_for_each(|(what, n)| write!(f, " {what} {n}"))
    }
}

pub(super) struct Node {
    pub(super) disk: SimDisk,
    pub(super) raft_id: u64,
    pub(super) running: Option<Running>,
    /// Starts again at this time.
    pub(super) due: Option<u64>,
    /// Its disk was told to fail, which only a new life ends.
    pub(super) faulty: bool,
    /// How far its log was purged when last looked at.
    purged: u64,
    /// Its term when last looked at.
    pub(super) term: u64,
    /// How far its clock is ahead of others'.
    pub(super) clock_ahead_ms: u64,
    /// It has been a voter.
    pub(super) votes: bool,
    /// It may have lost what it confirmed, until there is a leader over what is left.
    pub(super) forgot: bool,
    pub(super) kept_out: Option<KeptOut>,
    /// It may ask for votes.
    pub(super) stands: bool,
}

impl Node {
    fn founder(raft_id: u64, clock_ahead_ms: u64) -> Self {
        Self {
            disk: SimDisk::new(),
            raft_id,
            running: None,
            due: None,
            faulty: false,
            purged: 0,
            term: 0,
            clock_ahead_ms,
            votes: true,
            forgot: false,
            kept_out: None,
            stands: true,
        }
    }
}

pub(super) struct World {
    pub(super) nodes: Mutex<Vec<Node>>,
    pub(super) net: Net,
    pub(super) watch: Arc<Watch>,
    mode: SyncMode,
    /// Log entries kept behind `persisted`: with few of them, snapshots travel.
    keep: u64,
    lives: AtomicU64,
    started: tokio::time::Instant,
    /// Panics of this thread before.
    panics: u32,
    pub(super) quiet: AtomicBool,
}

impl World {
    pub(super) fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).expect("minutes")
    }

    /// What the clock of a node says: none is right.
    pub(super) fn clock(&self, node: usize) -> Timestamp {
        let ahead = self.nodes.lock()[node].clock_ahead_ms;
        Timestamp::new(1_700_000_000_000_000_000 + (self.now_ms() + ahead) * 1_000_000)
    }

    async fn start(&self, node: usize, rng: &mut Rng) -> Result<(), String> {
        let (disk, raft_id, stands, is_kept_out, votes) = {
            let node = &mut self.nodes.lock()[node];
            node.due = None;
            let goes_on = node.kept_out.is_some_and(|kept_out| kept_out.asks_at.is_none());
            (node.disk.clone(), node.raft_id, node.stands, node.forgot && !goes_on, node.votes)
        };
        let started = if is_kept_out {
            stands_at(node, raft_id, votes, &disk, &self.watch).map(|standing| {
                // What was opened to be looked at is closed.
                disk.kill();
                let asks_at = Some(self.now_ms());
                self.nodes.lock()[node].kept_out = Some(KeptOut { standing, asks_at });
                self.watch.happened(self.now_ms(), format_args!("node {node} is kept out: {standing:?}"));
            })
        } else {
            let life = self.lives.fetch_add(1, Ordering::Relaxed) + 1;
            let slow = 1 + rng.below(8) / 7 * 20;
            let pace = Pace { mode: self.mode, seed: rng.next(), slow, keep: self.keep };
            Running::start(node, raft_id, life, &disk, &self.net, &self.watch, pace).await.map(|running| {
                running.raft.runtime_config().elect(stands);
                self.watch.happened(self.now_ms(), format_args!("node {node} runs as {raft_id}, life {life}"));
                self.nodes.lock()[node].running = Some(running);
            })
        };
        match started {
            Err(_) if self.nodes.lock()[node].faulty => self.crash(node, rng.below(2) == 0, rng),
            Err(why) => return Err(format!("node {node} does not start: {why}")),
            Ok(()) => {}
        }
        Ok(())
    }

    /// The process dies; with `power`, what was not synced is lost or kept as chance will have it.
    pub(super) fn crash(&self, node: usize, power: bool, rng: &mut Rng) {
        let mut nodes = self.nodes.lock();
        let now = self.now_ms();
        self.net.down(node);
        self.watch.happened(now, format_args!("node {node} {}", if power { "loses power" } else { "is killed" }));
        let node = &mut nodes[node];
        if let Some(running) = node.running.take() {
            running.end();
        }
        node.disk.set_full(false);
        node.faulty = false;
        if power {
            node.disk.crash(rng.next())
        } else {
            node.disk.kill()
        }
        // As `core/recovery` decides it.
        node.forgot |= match self.mode {
            SyncMode::Always => false,
            SyncMode::Interval => power,
            SyncMode::NoWait => true,
        };
        (node.kept_out, node.stands) = (None, true);
        node.due.get_or_insert(now + rng.below(4000));
    }

    pub(super) fn replica(&self, node: usize) -> Option<Arc<SimReplica>> {
        self.nodes.lock()[node].running.as_ref().map(|r| Arc::clone(&r.replica))
    }

    /// The node whose leader is of the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let nodes = self.nodes.lock();
        let leads = |(i, node): (usize, &Node)| node.running.as_ref().filter(|r| r.leads()).map(|r| (r.term(), i));
        nodes.iter().enumerate().filter_map(leads).max().map(|(_, i)| i)
    }

    /// Looks at every member once, and ends the lives that cannot go on.
    fn look(&self, rng: &mut Rng) -> Result<(), String> {
        if super::panics() > self.panics {
            return Err("a task panicked".to_owned());
        }
        let mut ended = Vec::new();
        let members = self.leader().and_then(|leader| Some(self.nodes.lock()[leader].running.as_ref()?.members()));
        let voters = members.filter(|members| !members.is_joint()).map(|members| members.voters());
        for (i, node) in self.nodes.lock().iter_mut().enumerate() {
            node.votes |= voters.as_ref().is_some_and(|voters| voters.contains(&node.raft_id));
            let Some(running) = &node.running else { continue };
            if running.leads() {
                self.watch.leader(running.term(), running.raft_id);
            }
            let purged = check_watermarks(i, running)?;
            if std::mem::replace(&mut node.purged, purged) < purged {
                self.watch.count("purged");
            }
            if node.votes {
                self.watch.on_disk(i, running.applied_and_synced());
            }
            let excused = node.disk.stopped();
            match running.trouble() {
                Ok(None) if !excused => {}
                Ok(why) => {
                    self.watch.happened(self.now_ms(), format_args!("node {i} cannot go on: {why:?}"));
                    ended.push(i);
                }
                Err(why) => return Err(why),
            }
        }
        for node in ended {
            // A failed sync or write is final, and what the kernel still holds may be anything.
            self.crash(node, rng.below(2) == 0, rng);
        }
        self.let_in();
        self.watch.first_broken().map_or(Ok(()), Err)
    }

    fn describe(&self) -> String {
        let nodes = self.nodes.lock();
        let all = nodes.iter().map(|n| n.running.as_ref().map_or_else(|| "down".to_owned(), Running::describe));
        all.enumerate().map(|(i, what)| format!("  node {i}: {what}")).collect::<Vec<_>>().join("\n")
    }

    /// Waits until something more is confirmed.
    async fn confirms(&self, rng: &mut Rng, limit_ms: u64) -> Result<(), String> {
        let (confirmed, until) = (self.watch.confirmed(), self.now_ms() + limit_ms);
        while self.watch.confirmed() <= confirmed {
            tokio::time::sleep(Duration::from_millis(50)).await;
            self.start_due(rng).await?;
            self.look(rng)?;
            if self.now_ms() > until {
                return Err(format!(
                    "nothing was confirmed for {limit_ms} ms although all is well\n{}",
                    self.describe()
                ));
            }
        }
        Ok(())
    }

    async fn start_due(&self, rng: &mut Rng) -> Result<(), String> {
        self.ask_for_those_kept_out();
        let now = self.now_ms();
        let due: Vec<usize> = {
            let nodes = self.nodes.lock();
            (0..nodes.len()).filter(|i| nodes[*i].due.is_some_and(|due| due <= now)).collect()
        };
        for node in due {
            self.start(node, rng).await?;
        }
        Ok(())
    }
}

/// Waits until every member has applied the same, and looks at what each has.
async fn settle(world: &World, rng: &mut Rng) -> Result<(), String> {
    let until = world.now_ms() + HEAL_MS;
    loop {
        world.start_due(rng).await?;
        tokio::time::sleep(Duration::from_millis(50)).await;
        world.look(rng)?;
        let found: Vec<_> = {
            let nodes = world.nodes.lock();
            nodes
                .iter()
                .map(|n| n.running.as_ref().map(|r| (r.replica.applied(), r.wal.watermarks(GROUP).accepted)))
                .collect()
        };
        let is_level = found
            .iter()
            .all(|f| f.is_some_and(|(applied, accepted)| accepted == Some(applied.index)) && *f == found[0]);
        if is_level && world.has_its_members() {
            break;
        }
        if world.now_ms() > until {
            return Err(format!("not well {HEAL_MS} ms after the last fault\n{}", world.describe()));
        }
    }
    let mut contents = Vec::new();
    for (i, node) in world.nodes.lock().iter().enumerate() {
        let Some(running) = &node.running else { continue };
        let content = running.replica.content();
        world.watch.content(i, &content)?;
        contents.push(content);
    }
    match contents.iter().position(|content| *content != contents[0]) {
        Some(i) => Err(format!("nodes 0 and {i} hold different streams")),
        None => Ok(()),
    }
}

pub(super) async fn run(seed: u64) -> Result<Report, String> {
    let watch = Arc::<Watch>::default();
    let before = super::panics();
    let report = live(seed, &watch).await;
    let report = if super::panics() > before { Err("a task panicked".to_owned()) } else { report };
    report.map_err(|why| format!("{why}\n{}", watch.events()))
}

async fn live(seed: u64, watch: &Arc<Watch>) -> Result<Report, String> {
    let mut rng = Rng::new(seed);
    let count = if rng.below(3) == 0 { 5 } else { 3 };
    let nodes = usize::try_from(count).expect("few");
    let mode = [SyncMode::Always, SyncMode::Always, SyncMode::Interval, SyncMode::NoWait][rng.below(4) as usize];
    let world = Arc::new(World {
        nodes: Mutex::new((1..=count).map(|id| Node::founder(id, id % 3 * 700)).collect()),
        net: Net::new(nodes, rng.next()),
        watch: Arc::clone(watch),
        mode,
        keep: [1, 8, 64, 256][rng.below(4) as usize],
        lives: AtomicU64::new(0),
        started: tokio::time::Instant::now(),
        panics: super::panics(),
        quiet: AtomicBool::new(false),
    });
    for node in 0..nodes {
        world.start(node, &mut rng).await?;
    }
    let founder = world.nodes.lock()[0].running.as_ref().map(|r| r.raft.clone()).ok_or("nobody runs")?;
    let voters: BTreeMap<u64, openraft::EmptyNode> = (1..=count).map(|id| (id, openraft::EmptyNode::new())).collect();
    founder.initialize(voters).await.map_err(|e| e.to_string())?;
    for name in 0..CLIENTS {
        publisher(&world, name, rng.fork());
    }
    remover(&world, rng.fork());
    // A majority has heard that there is a cluster: before that, its founder alone could take it along.
    world.confirms(&mut rng, HEAL_MS).await?;

    keep_members(&world);
    let mut next_fault = 1500;
    while world.now_ms() < FAULTS_MS {
        tokio::time::sleep(Duration::from_millis(20)).await;
        world.look(&mut rng)?;
        strike_voter(&world, &mut rng);
        world.start_due(&mut rng).await?;
        if world.now_ms() >= next_fault {
            next_fault = world.now_ms() + 50 + rng.below(2500);
            if let Some((fault, node)) = befall(&world, &mut rng).await {
                world.watch.happened(world.now_ms(), format_args!("{fault} (node {node})"));
                world.watch.count(fault);
            }
        }
    }
    world.net.heal();
    world.net.calm();
    // Faults that are still to come are over with a new life.
    (0..nodes).for_each(|node| world.crash(node, true, &mut rng));
    world.confirms(&mut rng, HEAL_MS).await?;
    // A leader that reaches nobody for a moment refuses what it is given, and goes on in the same term afterwards.
    if let Some(leader) = world.leader() {
        world.net.part(&[leader].into(), false);
        tokio::time::sleep(Duration::from_millis(1500 + rng.below(1000))).await;
        let refused = world.replica(leader).and_then(|replica| replica.publish("late", world.clock(leader)));
        tokio::time::sleep(Duration::from_millis(20)).await;
        drop(refused);
        world.net.heal();
        // What was accepted before the cut is confirmed by now.
        tokio::time::sleep(Duration::from_secs(5)).await;
        world.confirms(&mut rng, RESUME_MS).await?;
    }
    let until = world.now_ms() + HEAL_MS;
    while !world.has_its_members() && world.now_ms() <= until {
        tokio::time::sleep(Duration::from_millis(50)).await;
        world.start_due(&mut rng).await?;
        world.look(&mut rng)?;
    }
    world.quiet.store(true, Ordering::Release);
    settle(&world, &mut rng).await?;
    // Once more from what the disks hold.
    (0..nodes).for_each(|node| world.crash(node, true, &mut rng));
    settle(&world, &mut rng).await?;
    Ok(Report {
        trace: watch.trace(),
        confirmed: watch.confirmed(),
        leaders: watch.leader_count(),
        counts: watch.counts(),
    })
}
