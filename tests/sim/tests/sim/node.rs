//! One boot of a node: the production [`Replicas`], and tasks in place of the server's timers and disk threads.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use headwater_core::cluster::membership::successor;
use headwater_core::ids::RaftNodeId;
use headwater_core::memory::MemoryBudget;
use headwater_core::recovery::Stop;
use headwater_raft::{RaftNet, Receiver};
use headwater_replica::ports::{self, Env};
use headwater_replica::recorder::Start;
use headwater_replica::{Replica, Replicas, log_check};
use headwater_sim::{Net, Process, random, sleep_ms};
use headwater_storage::blocks::FlushJob;
use headwater_storage::disk::Disk;
use headwater_storage::flusher::{FlushCallback, Flusher, ManualLanes};
use headwater_storage::resources::{ReadPool, Resources};
use headwater_storage::wal::{LastStop, Wal, WalFailure, WalOptions};
use headwater_transport::{Target, Transport};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::catalog::CatalogCopy;
use crate::disk::{Mount, store_path};
use crate::world::{World, name_of};

/// The `syncInterval` of every stream, and the period of the simulated WAL's timer.
pub(crate) const SYNC_INTERVAL_MS: u64 = 1000;

pub(crate) struct Node {
    pub(crate) world: Arc<World>,
    pub(crate) host: usize,
    pub(crate) id: RaftNodeId,
    pub(crate) process: Process,
    pub(crate) mount: Mount,
    pub(crate) receiver: Receiver,
    flusher: Flusher,
    commit_queued: Notify,
    /// Whether the next round of the commit lane includes an fsync.
    commit_syncs: Mutex<bool>,
    pub(crate) catalog: Mutex<CatalogCopy>,
    pub(crate) catalog_changed: Notify,
    wal: Wal,
    shutdown_requested: CancellationToken,
    stopping: CancellationToken,
    parts: OnceLock<(Transport, Replicas)>,
}

impl Node {
    pub(crate) fn boot(world: &Arc<World>, host: usize) -> Result<Arc<Self>> {
        let process = Process::new(host);
        let identity = next_boot(world, host);
        let mount = Mount::new(world.host(host).disk.clone(), process.clone());
        let disk: Arc<dyn Disk> = Arc::new(mount.clone());
        let wal = open_wal(world, &process, &disk, &identity)?;
        world.host(host).stop = Stop { clean: false, same_boot_and_mount: true, log_failed: false };
        let (flusher, lanes) = Flusher::manual(Arc::clone(&disk), wal.clone());
        let node = Arc::new(Self {
            world: Arc::clone(world),
            host,
            id: identity.id,
            process,
            mount,
            receiver: Receiver::staging_on(Arc::clone(&disk)),
            flusher,
            commit_queued: Notify::new(),
            commit_syncs: Mutex::new(false),
            catalog: Mutex::default(),
            catalog_changed: Notify::new(),
            wal,
            shutdown_requested: CancellationToken::new(),
            stopping: CancellationToken::new(),
            parts: OnceLock::new(),
        });
        node.catalog.lock().follow(&world.catalog.lock().entries[..world.host(host).catalog_count]);
        node.process.enter(|| node.start(identity, disk, lanes));
        Ok(node)
    }

    fn start(self: &Arc<Self>, identity: ports::Node, disk: Arc<dyn Disk>, lanes: ManualLanes) {
        let this = || Arc::clone(self);
        let transport = Transport::start_on(self.world.net.listen(self.host), this());
        let peers = self.world.hosts().filter(|host| *host != self.host);
        transport.set_targets(
            peers.map(|host| Target { name: name_of(host).to_string(), addr: Net::addr(host).to_string() }).collect(),
        );
        let net = RaftNet::new(transport.clone(), this()).keeping(self.world.log_entries_to_keep);
        let (budget, process) = (MemoryBudget::unlimited(), self.process.clone());
        let reads = ReadPool::with(move |job| drop(process.enter(|| tokio::task::spawn_blocking(job))));
        let resources = Resources::new(Arc::clone(&budget), 8, reads);
        self.wal.attach(&resources);
        let replicas = Replicas::new(Env {
            node: identity,
            disk,
            wal: self.wal.clone(),
            budget,
            net: net.clone(),
            receiver: self.receiver.clone(),
            host: this(),
            clients: this(),
            peers: this(),
            catalog: this(),
            routing: this(),
            told_to_stop: self.shutdown_requested.clone(),
            stopping: self.stopping.clone(),
        });
        self.parts.get_or_init(|| (transport, replicas));
        tokio::spawn(this().run_flusher(lanes));
        tokio::spawn(this().run_wal());
        tokio::spawn(this().reconcile());
        tokio::spawn(this().tick(net, resources));
        tokio::spawn(this().keep_members());
        tokio::spawn(headwater_raft::pace::keep(self.receiver.clone(), self.stopping.clone()));
    }

    pub(crate) fn transport(&self) -> &Transport {
        &self.parts.get().expect("it has started").0
    }

    pub(crate) fn replicas(&self) -> &Replicas {
        &self.parts.get().expect("it has started").1
    }

    fn sync_ms(&self) -> u64 {
        self.world.host(self.host).sync_ms + random::below(6)
    }

    /// Writes promptly and fsyncs after a delay: as soon as an append needs it, and otherwise once per interval.
    async fn run_wal(self: Arc<Self>) {
        let queued = Arc::new(Notify::new());
        let (wal, wake) = (self.wal.clone(), Arc::clone(&queued));
        self.process.after_each_turn(move || {
            if wal.queued_bytes() > 0 {
                wake.notify_one()
            }
        });
        let written = Notify::new();
        let writer = async {
            loop {
                queued.notified().await;
                if self.wal.queued_bytes() > 0 {
                    sleep_ms(random::pick(&[0, 1, 1, 5, 20])).await;
                    self.wal.drive_write();
                    written.notify_one();
                }
            }
        };
        let syncer = async {
            let mut interval_end = self.world.now_ms() + SYNC_INTERVAL_MS;
            loop {
                let _written_or_idle = timeout(Duration::from_millis(200), written.notified()).await;
                sleep_ms(self.sync_ms()).await;
                self.wal.drive();
                if self.world.now_ms() >= interval_end {
                    interval_end = self.world.now_ms() + SYNC_INTERVAL_MS;
                    self.wal.drive_sync();
                }
            }
        };
        futures::future::join(writer, syncer).await;
    }

    pub(crate) fn submit_flush(&self, job: FlushJob, done: FlushCallback) {
        *self.commit_syncs.lock() |= ManualLanes::syncs_on_commit_lane(&job);
        self.flusher.submit(job, done);
        self.commit_queued.notify_one();
    }

    async fn run_flusher(self: Arc<Self>, lanes: ManualLanes) {
        let (lanes, checkpoint_queued) = (Mutex::new(lanes), Notify::new());
        let commits = async {
            loop {
                self.commit_queued.notified().await;
                sleep_ms(random::below(3)).await;
                if *self.commit_syncs.lock() {
                    sleep_ms(self.sync_ms()).await;
                }
                *self.commit_syncs.lock() = false;
                lanes.lock().step_commit();
                checkpoint_queued.notify_one();
            }
        };
        let checkpoints = async {
            loop {
                sleep_ms(self.sync_ms() + random::below(100)).await;
                if !lanes.lock().step_checkpoint() {
                    checkpoint_queued.notified().await;
                }
            }
        };
        futures::future::join(commits, checkpoints).await;
    }

    /// Catches up with the catalog, if this node can.
    pub(crate) fn follow_catalog(&self) {
        let (mut copy, log) = (self.catalog.lock(), self.world.catalog.lock());
        if (!copy.is_current || copy.applied_count < log.entries.len()) && self.world.reaches_majority(self.host) {
            // The commit index is saved lazily, so the next boot may start without the newest entries.
            self.world.host(self.host).catalog_count = random::pick(&[copy.applied_count, log.entries.len()]);
            copy.follow(&log.entries);
            copy.is_current = true;
            self.catalog_changed.notify_one();
        }
    }

    async fn reconcile(self: Arc<Self>) {
        while !self.stopping.is_cancelled() {
            let entries: Vec<_> = self.catalog.lock().catalog.streams().cloned().collect();
            entries.iter().for_each(|entry| self.replicas().reconcile(entry));
            self.catalog_changed.notified().await;
        }
    }

    async fn tick(self: Arc<Self>, net: RaftNet, resources: Arc<Resources>) {
        for count in 1_u64.. {
            sleep_ms(100).await;
            if self.stopping.is_cancelled() {
                return;
            }
            if random::one_in(2) {
                self.follow_catalog();
            }
            self.replicas().tick();
            // The load is too light to cause many checkpoints by itself.
            for replica in self.replicas().all().into_iter().filter(|_| random::one_in(30)) {
                let _requested = futures::FutureExt::now_or_never(replica.persist_all());
            }
            if count.is_multiple_of(10) {
                resources.tick();
                self.wal.release_idle();
                let pinned = self.wal.pinned_groups();
                net.release_log(pinned.iter().filter_map(|pinned| Some((pinned.group, pinned.release_index?))));
                for pinned in &pinned {
                    self.replicas().release_wal(pinned).await;
                }
            }
        }
    }

    async fn keep_members(self: Arc<Self>) {
        loop {
            sleep_ms(1000).await;
            for replica in self.replicas().all() {
                if replica.leads() && self.world.reaches_majority(self.host) {
                    self.replicas().keep_members(&replica).await;
                }
            }
        }
    }

    pub(crate) fn member_node(&self, member: RaftNodeId) -> RaftNodeId {
        self.catalog.lock().member_nodes.get(&member).copied().unwrap_or(member)
    }

    /// Transfers leadership to a voter on one of the nodes `to`.
    pub(crate) async fn transfer(&self, replica: &Replica, to: &[RaftNodeId]) -> Result<()> {
        let raft = replica.raft().context("it has no group")?;
        let state = raft.state();
        let is_fit = |node| to.contains(&node) && self.transport().is_up(node);
        let voter = successor(&state.members.voters(), &state.matched, |voter| is_fit(self.member_node(voter)))
            .context("no voter is up")?;
        let _parked = replica.park_consumers();
        ensure!(raft.transfer_leader(voter, Duration::from_secs(5)).await?, "leadership did not move");
        Ok(())
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.shutdown_requested.is_cancelled()
    }

    /// Persists everything and exits.
    pub(crate) async fn shut_down(self: Arc<Self>) {
        self.shutdown_requested.cancel();
        let replicas = self.replicas().all();
        replicas.iter().for_each(Replica::close_intake);
        let persisted =
            timeout(Duration::from_secs(20), futures::future::join_all(replicas.iter().map(Replica::persist_all)))
                .await;
        let is_flushed = persisted.is_ok() && !self.replicas().all().iter().any(Replica::is_stopped);
        self.stopping.cancel();
        for raft in self.replicas().all().iter().filter_map(Replica::raft) {
            raft.shutdown().await;
        }
        if self.wal.shutdown().is_ok() && is_flushed {
            let mut host = self.world.host(self.host);
            (host.stop.clean, host.has_weak_promise) = (true, false);
        }
        self.process.kill();
    }
}

fn next_boot(world: &World, host: usize) -> ports::Node {
    let mut state = world.host(host);
    let last_stop = state.stop;
    state.boot_epoch += 1;
    state.unclean_boots = state.unclean_boots.started(last_stop, state.boot_epoch);
    state.stop.clean = false;
    ports::Node {
        id: state.id,
        name: name_of(host),
        store_dir: store_path(""),
        boot_epoch: state.boot_epoch,
        started: Start::new(world.clock(state.clock_ahead_ms)),
        has_run_before: state.boot_epoch > 1,
        last_stop,
        last_run_was_weak: state.has_weak_promise,
    }
}

fn open_wal(world: &Arc<World>, process: &Process, disk: &Arc<dyn Disk>, boot: &ports::Node) -> Result<Wal> {
    let (world, process) = (Arc::clone(world), process.clone());
    // I-6: a node exits when its WAL fails.
    let on_failure = move |failure: &WalFailure| {
        if !process.is_killed() {
            world.journal.event("wal-failed", format_args!("n{}, {failure}", process.host()));
            world.host(process.host()).stop.log_failed = failure.may_have_cost_written();
            process.kill();
        }
    };
    let options = WalOptions {
        segment_bytes: 32 << 10,
        segments_target: 3,
        spares_max: 1,
        rewrite_group_bytes_max: 2 << 10,
        last_stop: if boot.last_stop.kept_written() { LastStop::PageCacheKept } else { LastStop::PowerLost },
        on_failure: Some(Arc::new(on_failure)),
        ..WalOptions::default()
    };
    let (wal, _) = Wal::open_inline(Arc::clone(disk), &store_path("wal"), options)?;
    let last = |group| wal.group(group).and_then(|log| log.last).unwrap_or_default().index;
    log_check::check(&**disk, &boot.store_dir, !boot.last_run_was_weak, last)?;
    Ok(wal)
}
