//! The simulated hosts, and the loop that watches them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result, ensure};
use headwater_core::catalog::{Addresses, CatalogCommand, CatalogResponse, NodeName};
use headwater_core::cluster::membership::replicas_on_new_stores;
use headwater_core::durability::SyncMode;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{RaftNodeId, StreamId, Timestamp};
use headwater_core::recovery::{Doubts, Stop};
use headwater_sim::{Net, random, sleep_ms};
use headwater_storage::disk::SimDisk;
use parking_lot::{Mutex, MutexGuard};

use crate::catalog::CatalogLog;
use crate::clients::Inboxes;
use crate::disk::Rule;
use crate::journal::Journal;
use crate::node::Node;
use crate::stream::Stream;

/// The cluster must be healthy this long after the last fault.
pub(crate) const HEAL_MS: u64 = 60_000;
pub(crate) const POLL_MS: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Crash {
    Kill,
    Power,
}

/// A simulated host. It also remembers what a real node keeps in its hard state.
pub(crate) struct Host {
    pub(crate) id: RaftNodeId,
    pub(crate) disk: SimDisk,
    pub(crate) boot_epoch: u64,
    pub(crate) unclean_boots: Doubts,
    pub(crate) stop: Stop,
    pub(crate) has_weak_promise: bool,
    /// How many catalog entries its next boot starts with.
    pub(crate) catalog_count: usize,
    pub(crate) clock_ahead_ms: u64,
    /// The least time that an fsync takes.
    pub(crate) sync_ms: u64,
    /// Whether a disk fault was injected in this boot.
    pub(crate) is_faulty: bool,
    node: Option<Arc<Node>>,
}

impl Host {
    fn new() -> Self {
        Self {
            id: random_id(),
            disk: SimDisk::new(),
            boot_epoch: 0,
            unclean_boots: Doubts::default(),
            stop: Stop { clean: true, same_boot_and_mount: false, log_failed: false },
            has_weak_promise: false,
            catalog_count: 0,
            clock_ahead_ms: 0,
            sync_ms: 0,
            is_faulty: false,
            node: None,
        }
    }
}

pub(crate) fn random_id() -> RaftNodeId {
    RaftNodeId::new(random::next() >> 12 | 1)
}

pub(crate) fn name_of(host: usize) -> NodeName {
    NodeName::new(format!("n{host}"))
}

pub(crate) fn host_of(name: &NodeName) -> usize {
    name.as_str()[1..].parse().expect("name_of made it")
}

pub(crate) struct World {
    pub(crate) net: Net,
    pub(crate) journal: Arc<Journal>,
    pub(crate) catalog: Mutex<CatalogLog>,
    pub(crate) streams: Mutex<BTreeMap<StreamId, Arc<Stream>>>,
    pub(crate) inboxes: Inboxes,
    /// With few entries kept, lagging followers need snapshots.
    pub(crate) log_entries_to_keep: u64,
    /// Replicas act as if the catalog's level were no higher.
    pub(crate) format_level_max: Mutex<FormatLevel>,
    hosts: Vec<Mutex<Host>>,
    clock_ahead_ms_max: AtomicU64,
}

impl World {
    pub(crate) fn new(net: Net, hosts: usize) -> Arc<Self> {
        let world = Arc::new(Self {
            net,
            journal: Arc::new(Journal::new()),
            catalog: Mutex::default(),
            streams: Mutex::default(),
            inboxes: Inboxes::default(),
            log_entries_to_keep: random::pick(&[1, 8, 64, 256]),
            format_level_max: Mutex::new(FormatLevel::NEWEST),
            hosts: (0..hosts).map(|_| Mutex::new(Host::new())).collect(),
            clock_ahead_ms_max: AtomicU64::new(0),
        });
        world.commit(CatalogCommand::InitCluster { cluster_id: "sim".to_owned() });
        let ready = world.hosts().map(|host| world.register(host)).collect();
        world.commit(CatalogCommand::RaiseFormatLevel { to: FormatLevel::NEWEST, ready });
        world
    }

    pub(crate) fn hosts(&self) -> Range<usize> {
        0..self.hosts.len()
    }

    pub(crate) fn host(&self, host: usize) -> MutexGuard<'_, Host> {
        self.hosts[host].lock()
    }

    /// The host's node, unless it is dead.
    pub(crate) fn node(&self, host: usize) -> Option<Arc<Node>> {
        self.host(host).node.clone().filter(|node| !node.process.is_killed())
    }

    pub(crate) fn streams(&self) -> Vec<Arc<Stream>> {
        self.streams.lock().values().cloned().collect()
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.journal.now_ms()
    }

    pub(crate) fn clock(&self, ahead_ms: u64) -> Timestamp {
        Timestamp::new(1_700_000_000_000_000_000 + (self.now_ms() + ahead_ms) * 1_000_000)
    }

    /// No host's clock has been past this time.
    pub(crate) fn latest_clock(&self) -> Timestamp {
        self.clock(self.clock_ahead_ms_max.load(Ordering::Relaxed))
    }

    pub(crate) fn set_clock(&self, host: usize, ahead_ms: u64) {
        self.host(host).clock_ahead_ms = ahead_ms;
        self.clock_ahead_ms_max.fetch_max(ahead_ms, Ordering::Relaxed);
    }

    pub(crate) fn synchronize_clocks(&self) {
        self.hosts().for_each(|host| self.set_clock(host, self.clock_ahead_ms_max.load(Ordering::Relaxed)));
    }

    /// Changes the catalog as an administrator.
    pub(crate) fn commit(&self, command: CatalogCommand) -> CatalogResponse {
        let response = self.catalog.lock().commit(self.clock(0), command);
        assert!(!matches!(response, CatalogResponse::Refused(_)), "{response:?}");
        response
    }

    fn register(&self, host: usize) -> RaftNodeId {
        let incarnation = self.host(host).id;
        self.commit(CatalogCommand::RegisterNode {
            name: name_of(host),
            incarnation,
            addresses: Addresses::default(),
            boot_epoch: 1,
            last_boot_epoch: None,
            tags: [].into(),
            zone: None,
        });
        incarnation
    }

    pub(crate) fn reaches_majority(&self, host: usize) -> bool {
        let answers = |other: &usize| {
            self.net.connects(host, *other) && self.node(*other).is_some_and(|node| node.process.is_running())
        };
        2 * self.hosts().filter(answers).count() > self.hosts.len()
    }

    /// Starts the host's node, unless it runs.
    pub(crate) fn start(self: &Arc<Self>, host: usize) -> Result<()> {
        self.reap(host);
        if self.node(host).is_none() {
            self.journal.event("start", name_of(host));
            match Node::boot(self, host) {
                Ok(node) => self.host(host).node = Some(node),
                Err(_) if self.host(host).is_faulty => self.crash(host, Crash::Power),
                Err(error) => return Err(error.context(format!("n{host} does not start"))),
            }
        }
        Ok(())
    }

    pub(crate) fn start_all(self: &Arc<Self>) -> Result<()> {
        self.hosts().try_for_each(|host| self.start(host))
    }

    /// Ends the host's node at once, and its disk faults with it.
    pub(crate) fn crash(&self, host: usize, how: Crash) {
        self.journal.event("down", format_args!("n{host}, {how:?}"));
        let mut state = self.host(host);
        if let Some(node) = state.node.take() {
            node.process.kill();
        }
        state.disk.set_full(false);
        state.is_faulty = false;
        match how {
            Crash::Kill => state.disk.kill(),
            Crash::Power => state.disk.crash(random::next()),
        }
        state.stop.same_boot_and_mount &= how == Crash::Kill;
        let stop = state.stop;
        drop(state);
        if !stop.clean {
            self.expose(host, if stop.kept_written() { SyncMode::NoWait } else { SyncMode::Interval });
        }
    }

    pub(crate) fn crash_all(&self, how: Crash) {
        self.hosts().for_each(|host| self.crash(host, how));
    }

    /// Cleans up after a node that has exited by itself.
    fn reap(&self, host: usize) {
        if self.host(host).node.as_ref().is_some_and(|node| node.process.is_killed()) {
            self.crash(host, Crash::Kill);
        }
    }

    /// SIGTERM. Returns whether the stop was clean.
    pub(crate) async fn stop(&self, host: usize) -> Result<bool> {
        if let Some(node) = self.node(host) {
            node.process.spawn(Arc::clone(&node).shut_down());
        }
        self.until_down(host).await?;
        Ok(self.host(host).stop.clean)
    }

    pub(crate) async fn until_down(&self, host: usize) -> Result<()> {
        self.until(30_000, "the node exits", || self.node(host).is_none()).await
    }

    /// Gives the host an empty disk, which takes the old one's place in every replicated stream.
    pub(crate) fn wipe(&self, host: usize) {
        self.crash(host, Crash::Power);
        *self.host(host) = Host::new();
        self.register(host);
        for entry in self.streams().iter().map(|stream| stream.entry()) {
            let replicas = replicas_on_new_stores(&self.catalog.lock().latest, &entry);
            if let Some(replicas) = replicas {
                self.commit(CatalogCommand::PlaceStream { id: entry.id, replicas });
            }
        }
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
        self.node(host).expect("it runs").mount.set_rule(rule);
    }

    fn expose(&self, host: usize, mode: SyncMode) {
        self.streams().iter().for_each(|stream| stream.expose(host, mode));
    }

    /// Ends partitions and pauses.
    pub(crate) fn heal(&self) {
        self.net.heal();
        self.hosts().filter_map(|host| self.node(host)).for_each(|node| node.process.resume());
    }

    fn poll(&self) -> Result<()> {
        self.journal.verdict()?;
        self.hosts().for_each(|host| self.reap(host));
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

    pub(crate) async fn until_healthy(&self, limit_ms: u64) -> Result<()> {
        self.until(limit_ms, "every stream is healthy", || self.streams().iter().all(|stream| stream.is_healthy()))
            .await
    }

    /// Checks that every stream takes messages, lets it become idle, and compares each replica with the ledger.
    pub(crate) async fn audit(&self) -> Result<()> {
        self.until_healthy(HEAL_MS).await?;
        self.streams().iter().for_each(|stream| stream.stop_load());
        futures::future::try_join_all(self.streams().iter().map(|stream| stream.publish_now("c.last", 0))).await?;
        for stream in self.streams() {
            self.until(HEAL_MS, "the stream is idle", || stream.is_idle()).await?;
            stream.check_content().await.with_context(|| stream.name.clone())?;
        }
        Ok(())
    }

    pub(crate) fn describe(&self) -> String {
        self.streams().iter().map(|stream| stream.describe()).collect()
    }
}
