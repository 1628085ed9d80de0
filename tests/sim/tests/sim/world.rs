//! The simulated hosts, and the loop that watches them.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, ensure};
use headwater_core::catalog::{Catalog, CatalogCommand, CatalogResponse, NodeName};
use headwater_core::durability::SyncMode;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{RaftNodeId, StreamId, Timestamp};
use headwater_sim::{Net, random, sleep_ms};
use headwater_storage::disk::SimDisk;
use headwater_storage::hard_state::HardState;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::disk::{Rule, store_path};
use crate::invariants::check_synced_logs;
use crate::journal::Journal;
use crate::machine::Node;
use crate::status::Witness;
use crate::stream::Stream;

/// The cluster must be healthy this long after the last fault.
pub(crate) const HEAL_MS: u64 = 60_000;
pub(crate) const POLL_MS: u64 = 50;
/// The hosts that have no node at first.
const SPARE_HOSTS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Crash {
    Kill,
    Power,
}

/// The part of a random run that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Setup,
    Faults,
    Healing,
}

/// What is fixed for a run.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The number of nodes that bootstrap the cluster. A random run may add more, and never has fewer.
    pub(crate) hosts: usize,
    /// The fewest replicas that a random run gives a stream. A whole store may be damaged only if all have three.
    pub(crate) replicas_min: usize,
    /// Whether the nodes move leaders and replicas by themselves.
    pub(crate) balances: bool,
    pub(crate) disturbs_bootstrap: bool,
    pub(crate) format_level: FormatLevel,
    /// The first so many hosts are not pinned to `format_level`.
    pub(crate) unpinned_hosts: usize,
    pub(crate) scrub_every_s: u64,
    /// The clocks of a majority are ahead of the true time by at most this.
    pub(crate) skew_ms: u64,
    /// With few entries kept, lagging followers need snapshots.
    pub(crate) log_entries_to_keep: u64,
    /// Whether nodes can sideload. They then do so with nearly every message, because their blocks are tiny.
    pub(crate) sideloads: bool,
    /// Further flags of every node.
    pub(crate) flags: &'static [&'static str],
}

impl Settings {
    /// A cluster that changes nothing unless it is asked to.
    pub(crate) fn quiet(hosts: usize) -> Self {
        Self {
            hosts,
            replicas_min: 1,
            balances: false,
            disturbs_bootstrap: false,
            format_level: FormatLevel::NEWEST,
            unpinned_hosts: 0,
            scrub_every_s: 86_400,
            skew_ms: 0,
            log_entries_to_keep: random::pick(&[1, 8, 64, 256]),
            sideloads: true,
            flags: &[],
        }
    }
}

#[derive(Default)]
pub(crate) struct Host {
    pub(crate) disk: SimDisk,
    pub(crate) reboots: u64,
    /// The hosts in its `--peers`.
    pub(crate) peers: Vec<usize>,
    /// The `--threads` of its next start.
    pub(crate) threads: usize,
    pub(crate) clock_ahead_ms: i64,
    /// The least time that an fsync takes.
    pub(crate) sync_ms: u64,
    pub(crate) is_low_on_space: bool,
    /// Whether a disk fault was injected in this boot.
    pub(crate) is_faulty: bool,
    /// Whether its process is set to die inside a disk operation.
    pub(crate) is_doomed: bool,
    /// Whether its store was damaged on purpose, so that the node may refuse to open it.
    pub(crate) is_damaged: bool,
    node: Option<Arc<Node>>,
}

impl Host {
    pub(crate) fn has_intact_disk(&self) -> bool {
        !self.is_faulty && !self.is_damaged
    }
}

pub(crate) fn name_of(host: usize) -> NodeName {
    NodeName::new(format!("n{host}"))
}

pub(crate) fn host_of(name: &NodeName) -> usize {
    name.as_str()[1..].parse().expect("name_of made it")
}

type CommandFilter = fn(&CatalogCommand) -> bool;

pub(crate) struct World {
    pub(crate) settings: Settings,
    pub(crate) net: Net,
    pub(crate) journal: Arc<Journal>,
    pub(crate) witness: Witness,
    pub(crate) phase: Mutex<Phase>,
    /// The newest state that any node's catalog has had.
    pub(crate) catalog: Mutex<Catalog>,
    /// Selects proposals of replicas that never reach the catalog.
    pub(crate) is_proposal_lost: Mutex<Option<CommandFilter>>,
    /// Selects proposals of replicas that are answered with a rejection.
    pub(crate) is_proposal_rejected: Mutex<Option<CommandFilter>>,
    /// Every stream that the catalog has ever had.
    streams: Mutex<BTreeMap<StreamId, Arc<Stream>>>,
    /// Includes the vacant ones.
    hosts: Vec<Mutex<Host>>,
    /// The hosts that have a node, whether or not it runs. Clients share this list.
    pub(crate) occupied: Arc<Mutex<Vec<usize>>>,
    polled_at: Mutex<u64>,
}

impl World {
    pub(crate) fn new(net: Net, settings: Settings) -> Arc<Self> {
        let seeds = Vec::from_iter(0..settings.hosts);
        let seed = |_| Host { threads: random::pick(&[1, 1, 2, 3]), peers: seeds.clone(), ..Host::default() };
        let hosts = (0..settings.hosts).map(seed).chain((0..SPARE_HOSTS).map(|_| Host::default()));
        Arc::new(Self {
            hosts: hosts.map(Mutex::new).collect(),
            occupied: Arc::new(Mutex::new(seeds)),
            settings,
            net,
            journal: Arc::default(),
            witness: Witness::default(),
            phase: Mutex::new(Phase::Setup),
            catalog: Mutex::default(),
            is_proposal_lost: Mutex::default(),
            is_proposal_rejected: Mutex::default(),
            streams: Mutex::default(),
            polled_at: Mutex::default(),
        })
    }

    /// The hosts that have a node now. Their numbers have gaps once a node has left.
    pub(crate) fn hosts(&self) -> std::vec::IntoIter<usize> {
        self.occupied.lock().clone().into_iter()
    }

    pub(crate) fn random_host(&self) -> usize {
        random::pick(&self.occupied.lock())
    }

    /// Every host has a lower number than this.
    pub(crate) fn hosts_max(&self) -> usize {
        self.hosts.len()
    }

    /// Gives a vacant host an empty disk, and a node that joins the others once it is started.
    pub(crate) fn add_host(&self, host: usize) {
        *self.host(host) = Host { threads: 1, peers: self.hosts().collect(), ..Host::default() };
        self.witness.on_added(host, self.id_of(host).is_some());
        let mut occupied = self.occupied.lock();
        occupied.push(host);
        occupied.sort_unstable();
    }

    /// Switches a host off permanently, and discards its disk. Unlike a wipe, that excuses no loss.
    pub(crate) fn remove_host(&self, host: usize) {
        self.crash(host, Crash::Power);
        self.occupied.lock().retain(|other| *other != host);
        self.witness.on_removed(host);
        *self.host(host) = Host::default();
    }

    pub(crate) fn host(&self, host: usize) -> MutexGuard<'_, Host> {
        self.hosts[host].lock()
    }

    /// The host's node, unless it is dead.
    pub(crate) fn node(&self, host: usize) -> Option<Arc<Node>> {
        self.host(host).node.clone().filter(|node| !node.process.is_killed())
    }

    /// The id of the host's store, as the catalog has it.
    pub(crate) fn id_of(&self, host: usize) -> Option<RaftNodeId> {
        Some(self.catalog.lock().node(&name_of(host))?.incarnation)
    }

    /// The streams that exist now.
    pub(crate) fn streams(&self) -> Vec<Arc<Stream>> {
        self.streams.lock().values().filter(|stream| !stream.is_deleted()).cloned().collect()
    }

    /// A stream, which may have been deleted.
    pub(crate) fn stream(&self, id: StreamId) -> Option<Arc<Stream>> {
        self.streams.lock().get(&id).cloned()
    }

    pub(crate) fn stream_named(&self, name: &str) -> Option<Arc<Stream>> {
        self.streams().into_iter().find(|stream| stream.name == name)
    }

    /// Takes in a new state of some node's catalog, before that node's replicas can act on it.
    pub(crate) fn on_catalog(self: &Arc<Self>, catalog: &Catalog) {
        let (mut streams, mut latest) = (self.streams.lock(), self.catalog.lock());
        let is_newest = catalog.applied() > latest.applied();
        for entry in catalog.streams() {
            let stream = streams.entry(entry.id).or_insert_with(|| Stream::new(self, entry));
            stream.on_entry(entry, is_newest);
        }
        if is_newest {
            latest.clone_from(catalog);
        }
        streams.values().filter(|stream| latest.stream(stream.id).is_none()).for_each(|stream| stream.on_deleted());
    }

    /// Changes the catalog through any node that can, without the checks of the APIs.
    pub(crate) async fn commit(&self, command: CatalogCommand) -> Result<CatalogResponse> {
        for host in self.hosts().cycle().take(100) {
            if let Some(node) = self.node(host).filter(|node| node.process.is_running() && node.parts().is_some()) {
                let ((sender, answer), command, proposer) = (oneshot::channel(), command.clone(), Arc::clone(&node));
                node.process.spawn(async move {
                    drop(sender.send(proposer.parts().expect("it is open").catalog.propose(command).await));
                });
                if let Ok(Ok(response)) = answer.await {
                    ensure!(!matches!(response, CatalogResponse::Refused(_)), "{response:?}");
                    return Ok(response);
                }
            }
            self.run_for(POLL_MS).await?;
        }
        Err(anyhow!("the catalog does not take {command:?}"))
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.journal.now_ms()
    }

    /// No node may act on a later time than this.
    pub(crate) fn latest_clock(&self) -> Timestamp {
        Timestamp::new(headwater_sim::true_time_ns() + self.settings.skew_ms * 1_000_000)
    }

    pub(crate) fn set_clock(&self, host: usize, ahead_ms: i64) {
        self.host(host).clock_ahead_ms = ahead_ms;
        self.node(host).inspect(|node| node.process.set_clock(ahead_ms));
    }

    /// Starts the host's node, unless it runs.
    pub(crate) fn start(self: &Arc<Self>, host: usize) {
        self.reap(host);
        if self.node(host).is_none() {
            self.journal.event("start", name_of(host));
            let node = Node::start(self, host);
            self.host(host).node = Some(node);
        }
    }

    pub(crate) fn start_all(self: &Arc<Self>) {
        self.hosts().for_each(|host| self.start(host));
    }

    /// A node has stopped on request, or has failed to start.
    pub(crate) fn on_exit(&self, host: usize, outcome: Result<()>) {
        let Err(error) = outcome else { return self.journal.event("stopped", name_of(host)) };
        self.journal.event("start-failed", format_args!("n{host}, {error:#}"));
        let state = self.host(host);
        if !state.is_faulty && !state.is_damaged && !state.disk.stopped() {
            self.journal.check(Err(error.context(format!("n{host} does not start"))));
        }
    }

    /// A node has ended its own process: with 74 after a disk error, or with 70 to be started again.
    pub(crate) fn on_abort(&self, host: usize, code: i32) {
        self.journal.event(if code == 74 { "disk-failed" } else { "self-restart" }, name_of(host));
        let state = self.host(host);
        if !state.is_faulty && !state.is_damaged {
            self.journal.check(Err(anyhow!("n{host} exited with {code}, although its disk is sound")));
        }
    }

    /// Ends the host's node at once, and its disk faults with it.
    pub(crate) fn crash(&self, host: usize, how: Crash) {
        self.journal.event("down", format_args!("n{host}, {how:?}"));
        let mut state = self.host(host);
        let (node, was_faulty) = (state.node.take(), state.is_faulty);
        match &node {
            Some(node) if how == Crash::Power => node.process.unplug(),
            Some(node) => node.process.kill(),
            None => {}
        }
        state.disk.set_full(false);
        (state.is_faulty, state.is_doomed) = (false, false);
        match how {
            Crash::Kill => state.disk.kill(),
            Crash::Power => state.disk.crash(random::next()),
        }
        state.reboots += u64::from(how == Crash::Power);
        let (disk, is_intact) = (state.disk.clone(), !was_faulty && !state.is_damaged);
        drop(state);
        if let Some(node) = node.as_ref().filter(|_| how == Crash::Power && is_intact) {
            self.journal.check(check_synced_logs(node, &disk));
        }
        if !self.has_stopped_cleanly(host) {
            self.expose(host, if how == Crash::Kill { SyncMode::NoWait } else { SyncMode::Interval });
        }
        self.streams().iter().for_each(|stream| stream.audit.lock().memory.on_down(host));
        self.witness.on_down(self, host, node.as_deref(), how, was_faulty);
    }

    /// The power cut that keeps the least.
    pub(crate) fn crash_losing_all_unsynced(&self, host: usize) {
        self.host(host).disk.crash(0);
        self.crash(host, Crash::Power);
    }

    pub(crate) fn crash_all(&self, how: Crash) {
        self.hosts().for_each(|host| self.crash(host, how));
    }

    pub(crate) fn has_stopped_cleanly(&self, host: usize) -> bool {
        HardState::load(&self.host(host).disk, &store_path("")).is_ok_and(|state| state.is_some_and(|s| s.clean_stop))
    }

    /// Cleans up after a node that has exited by itself.
    fn reap(&self, host: usize) {
        if self.host(host).node.as_ref().is_some_and(|node| node.process.is_killed()) {
            self.crash(host, Crash::Kill);
        }
    }

    /// SIGTERM. Returns whether the stop was clean.
    pub(crate) async fn stop(&self, host: usize) -> Result<bool> {
        self.node(host).inspect(|node| node.terminate());
        self.until_down(host).await?;
        Ok(self.has_stopped_cleanly(host))
    }

    pub(crate) async fn until_down(&self, host: usize) -> Result<()> {
        self.until(40_000, "the node exits", || self.node(host).is_none()).await
    }

    /// Cuts the host's power, and gives it an empty disk.
    pub(crate) fn wipe(&self, host: usize) {
        self.crash(host, Crash::Power);
        self.expose(host, SyncMode::Interval);
        self.witness.on_wiped(host);
        let mut state = self.host(host);
        (state.disk, state.is_damaged) = (SimDisk::new(), false);
    }

    /// Kills the host's node inside the disk operation that follows this many.
    pub(crate) fn kill_after(&self, host: usize, operations: u64) {
        let mut host = self.host(host);
        host.is_doomed = true;
        host.disk.stop_after(operations);
    }

    /// The host's disk, for injecting errors. A failed fsync loses as much as a power cut.
    pub(crate) fn faulty_disk(&self, host: usize) -> SimDisk {
        self.expose(host, SyncMode::Interval);
        let mut host = self.host(host);
        host.is_faulty = true;
        host.disk.clone()
    }

    pub(crate) fn set_rule(&self, host: usize, rule: Option<Rule>) {
        self.journal.event("disk-rule", format_args!("n{host}, {rule:?}"));
        self.host(host).is_faulty = rule.is_some();
        self.node(host).expect("it runs").mount.set_rule(rule);
    }

    pub(crate) fn expose(&self, host: usize, mode: SyncMode) {
        let streams: Vec<_> = self.streams.lock().values().cloned().collect();
        streams.iter().for_each(|stream| stream.expose(host, mode));
    }

    /// Ends partitions, pauses and hangs of disks.
    pub(crate) fn heal(&self) {
        self.net.heal();
        for node in self.hosts().filter_map(|host| self.node(host)) {
            node.process.resume();
            node.process.set_disk_hung(false);
        }
    }

    /// Samples the replicas, at most once in each period of [`POLL_MS`].
    fn poll(&self) -> Result<()> {
        self.journal.verdict()?;
        self.hosts().for_each(|host| self.reap(host));
        if std::mem::replace(&mut *self.polled_at.lock(), self.now_ms() / POLL_MS) == self.now_ms() / POLL_MS {
            return Ok(());
        }
        self.witness.sample(self);
        self.streams().iter().try_for_each(|stream| stream.poll().with_context(|| stream.name.clone()))
    }

    /// Lets time pass, checking the invariants.
    pub(crate) async fn run_for(&self, ms: u64) -> Result<()> {
        let end = self.now_ms() + ms;
        while self.now_ms() < end {
            sleep_ms(POLL_MS.min(end - self.now_ms())).await;
            self.poll()?;
        }
        Ok(())
    }

    pub(crate) async fn until(&self, limit_ms: u64, what: &str, mut is_done: impl FnMut() -> bool) -> Result<()> {
        let deadline = self.now_ms() + limit_ms;
        while !is_done() {
            ensure!(self.now_ms() < deadline, "not within {limit_ms} ms: {what}");
            self.run_for(POLL_MS).await?;
        }
        self.poll()
    }

    /// Whether the host's node is a member of the cluster, and has the whole catalog.
    pub(crate) fn is_member(&self, host: usize) -> bool {
        let applied = self.catalog.lock().applied();
        self.node(host).is_some_and(|node| {
            node.parts().is_some_and(|parts| Some(parts.id) == self.id_of(host) && parts.catalog.is_current())
                && node.with_catalog(|catalog| catalog.applied() >= applied) == Some(true)
        })
    }

    /// Starts every node, and waits until they have formed a cluster at their highest format level.
    pub(crate) async fn bootstrap(self: &Arc<Self>) -> Result<()> {
        self.start_all();
        let is_raised = || {
            let catalog = self.catalog.lock();
            catalog.cluster_id().is_some() && catalog.format_level() == self.settings.format_level
        };
        self.until(HEAL_MS, "a cluster forms", || is_raised() && self.hosts().all(|host| self.is_member(host))).await
    }

    pub(crate) async fn until_healthy(&self, limit_ms: u64) -> Result<()> {
        let is_healthy = || self.streams().iter().all(|stream| stream.is_healthy());
        self.until(limit_ms, "every stream is healthy", is_healthy).await
    }

    /// Reads every message of every replica. A stream with a ledger must first take a message and become idle.
    pub(crate) async fn audit(&self) -> Result<()> {
        self.until_healthy(HEAL_MS).await?;
        let streams = Vec::from_iter(self.streams().into_iter().filter(|stream| stream.has_ledger()));
        streams.iter().for_each(|stream| stream.stop_load());
        futures::future::try_join_all(streams.iter().map(|stream| stream.publish_now("c.last", 0))).await?;
        for stream in streams {
            self.until(HEAL_MS, "the stream is idle", || stream.is_idle()).await?;
            stream.check_content().await.with_context(|| stream.name.clone())?;
        }
        for stream in self.streams().into_iter().filter(|stream| stream.is_in_memory) {
            stream.audit_memory().await.with_context(|| stream.name.clone())?;
        }
        for stream in self.streams().into_iter().filter(|stream| !stream.has_ledger()) {
            stream.compare_replicas().await.with_context(|| stream.name.clone())?;
        }
        Ok(())
    }

    pub(crate) fn describe(&self) -> String {
        let hosts = self.hosts().map(|host| match self.node(host) {
            Some(node) => format!("n{host}: catalog at {:?}\n", node.with_catalog(|catalog| catalog.applied().get())),
            None => format!("n{host}: down\n"),
        });
        let fence = format!("{:?}\n", self.catalog.lock().fence());
        hosts.chain([fence]).chain(self.streams().iter().map(|stream| stream.describe())).collect()
    }
}
