//! One process of a simulated host: the [`Machine`] under a production node.

mod io_threads;
mod taps;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};

use clap::{Args as _, FromArgMatches as _};
use headwater_core::catalog::Catalog;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{LogIndex, RaftNodeId, StreamId};
use headwater_core::memory::MemoryBudget;
use headwater_core::space::Room;
use headwater_host::shard_threads::ShardThreads;
use headwater_raft::RaftNet;
use headwater_replica::Replica;
use headwater_replica::ports::{CatalogAccess, Env, Peers};
use headwater_replica::recorder::Start;
use headwater_server::boot::{Machine, serve_on};
use headwater_server::config::{NodeArgs, NodeConfig, load};
use headwater_sim::{Net, Process};
use headwater_storage::disk::Disk;
use headwater_storage::flusher::Flusher;
use headwater_storage::resources::ReadPool;
use headwater_storage::wal::{Wal, WalError, WalFailure, WalOptions, WalScan};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use self::io_threads::IoThreads;
pub(crate) use self::io_threads::SYNC_INTERVAL_MS;
use crate::disk::{Links, Mount, store_path};
use crate::world::{World, name_of};

pub(crate) const CLIENT_PORT: u16 = 4222;
pub(crate) const HTTP_PORT: u16 = 8222;
const CLUSTER_PORT: u16 = 6222;
const VOLUME_BYTES: u64 = 1 << 40;

/// One run of `headwater node`.
pub(crate) struct Node {
    this: Weak<Self>,
    pub(crate) world: Arc<World>,
    pub(crate) host: usize,
    pub(crate) process: Process,
    pub(crate) mount: Mount,
    started: Start,
    sigterm: CancellationToken,
    io: Arc<IoThreads>,
    parts: OnceLock<Parts>,
    replicas: Mutex<BTreeMap<StreamId, Replica>>,
    catalog_seen: Mutex<LogIndex>,
}

/// What the tests can reach of a node that has opened its store.
pub(crate) struct Parts {
    pub(crate) id: RaftNodeId,
    pub(crate) catalog: Arc<dyn CatalogAccess>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) net: RaftNet,
    pub(crate) budget: Arc<MemoryBudget>,
}

impl Node {
    pub(crate) fn start(world: &Arc<World>, host: usize) -> Arc<Self> {
        let process = Process::new(host);
        process.set_clock(world.host(host).clock_ahead_ms);
        let links = match (host as u64 + world.host(host).reboots) % 4 {
            _ if !world.settings.sideloads => Links::CannotBeCreated,
            // So a WAL holds both kinds of entries, and a group has both kinds of members.
            3 => Links::CannotBeShared,
            _ => Links::Work,
        };
        let node = Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            world: Arc::clone(world),
            host,
            mount: Mount::new(world.host(host).disk.clone(), process.clone(), links, Arc::clone(&world.journal)),
            started: Start::new(process.enter(headwater_host::clock::now)),
            sigterm: CancellationToken::new(),
            io: IoThreads::new(world, &process),
            process,
            parts: OnceLock::new(),
            replicas: Mutex::default(),
            catalog_seen: Mutex::default(),
        });
        let watched = Arc::clone(&node);
        node.process.after_each_turn(move || watched.after_turn());
        node.process.enter(|| Handle::simulated(0).spawn(Arc::clone(&node).main()));
        node
    }

    async fn main(self: Arc<Self>) {
        let machine: Arc<dyn Machine> = Arc::<Self>::clone(&self);
        let outcome = serve_on(machine, self.config(), self.sigterm.clone()).await;
        self.process.kill();
        self.world.on_exit(self.host, outcome.map(drop));
    }

    fn config(&self) -> NodeConfig {
        let (addr, settings) = (|port| Net::addr(self.host, port), &self.world.settings);
        let peers = self.world.host(self.host).peers.clone();
        let peers = peers.into_iter().map(|host| format!("{}={}", name_of(host), Net::addr(host, CLUSTER_PORT)));
        let format_level =
            if self.host < settings.unpinned_hosts { FormatLevel::NEWEST } else { settings.format_level };
        let flags = [
            "node".to_owned(),
            format!("--name={}", name_of(self.host)),
            format!("--listen={}", addr(CLIENT_PORT)),
            format!("--http={}", addr(HTTP_PORT)),
            format!("--cluster-listen={}", addr(CLUSTER_PORT)),
            format!("--peers={}", Vec::from_iter(peers).join(",")),
            format!("--store-dir={}", store_path("").display()),
            format!("--threads={}", self.world.host(self.host).threads),
            format!("--balance={}", if settings.balances { "all" } else { "none" }),
            format!("--format-level={format_level}"),
            format!("--scrub-every={}s", settings.scrub_every_s),
            // The scrubber throttles itself by sleeping on the real clock.
            format!("--scrub-rate={}", 1_u64 << 50),
            "--memory-limit=0".to_owned(),
        ];
        let flags = flags.into_iter().chain(settings.flags.iter().copied().map(str::to_owned));
        let command = NodeArgs::augment_args(clap::Command::new("node")).mut_args(|arg| arg.env(None));
        let args = NodeArgs::from_arg_matches(&command.get_matches_from(flags));
        load(args.expect("the flags parse")).expect("the flags are valid")
    }

    fn after_turn(&self) {
        self.io.after_turn();
        self.with_catalog(|catalog| {
            if std::mem::replace(&mut *self.catalog_seen.lock(), catalog.applied()) != catalog.applied() {
                self.world.on_catalog(catalog);
            }
        });
    }

    /// `None` until the node has opened its store.
    pub(crate) fn parts(&self) -> Option<&Parts> {
        self.parts.get()
    }

    /// Reads this node's copy of the catalog.
    pub(crate) fn with_catalog<T>(&self, read: impl FnOnce(&Catalog) -> T) -> Option<T> {
        let (mut read, mut output) = (Some(read), None);
        self.parts()?.catalog.with(&mut |catalog| output = read.take().map(|read| read(catalog)));
        output
    }

    pub(crate) fn wal(&self) -> Option<Wal> {
        self.io.wal()
    }

    pub(crate) fn is_in_slow_fsync(&self) -> bool {
        self.io.is_in_slow_fsync()
    }

    pub(crate) fn replica(&self, stream: StreamId) -> Option<Replica> {
        self.replicas.lock().get(&stream).cloned()
    }

    pub(crate) fn replicas(&self) -> Vec<Replica> {
        self.replicas.lock().values().cloned().collect()
    }

    /// SIGTERM.
    pub(crate) fn terminate(&self) {
        self.process.enter(|| self.sigterm.cancel());
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.sigterm.is_cancelled()
    }
}

impl Machine for Node {
    fn started(&self) -> Start {
        self.started
    }

    fn exit(&self, code: i32) -> ! {
        if !self.process.is_killed() {
            self.world.on_abort(self.host, code);
        }
        self.process.exit()
    }

    fn listen(&self, addr: SocketAddr) -> io::Result<TcpListener> {
        Ok(self.world.net.listen(self.host, addr))
    }

    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.mount.clone())
    }

    fn boot_id(&self) -> Option<String> {
        Some(self.world.host(self.host).reboots.to_string())
    }

    fn mount_id(&self, _: &Path) -> Option<String> {
        Some("store".to_owned())
    }

    fn volume(&self, store: &Path) -> io::Result<Room> {
        let is_low = self.world.host(self.host).is_low_on_space;
        let free = self.mount.available_bytes(store)?.min(if is_low { 1 << 20 } else { VOLUME_BYTES });
        Ok(Room { free, total: VOLUME_BYTES })
    }

    /// Tiny segments make a light load roll, rewrite and recycle them.
    fn open_wal(&self, disk: Arc<dyn Disk>, dir: &Path, options: WalOptions) -> Result<(Wal, WalScan), WalError> {
        let (journal, host, stop) = (Arc::clone(&self.world.journal), self.host, options.on_failure.clone());
        let on_failure = move |failure: &WalFailure| {
            journal.event("wal-failed", format_args!("n{host}, {failure}"));
            stop.iter().for_each(|stop| stop(failure));
        };
        let options = WalOptions {
            on_failure: Some(Arc::new(on_failure)),
            segment_bytes: 32 << 10,
            segments_target: 3,
            spares_max: 1,
            rewrite_group_bytes_max: 2 << 10,
            ..options
        };
        let (wal, scan) = Wal::open_inline(disk, dir, options)?;
        self.io.drive_wal(&wal);
        Ok((wal, scan))
    }

    fn start_flusher(&self, disk: Arc<dyn Disk>, wal: Wal) -> io::Result<Flusher> {
        let (flusher, lanes) = Flusher::manual(disk, wal);
        self.io.drive_flusher(lanes);
        Ok(flusher)
    }

    fn start_read_pool(&self) -> io::Result<ReadPool> {
        Ok(self.io.read_pool())
    }

    fn start_data_threads(&self, count: usize, _: &CancellationToken) -> io::Result<ShardThreads> {
        Ok(ShardThreads::of((0..count).map(Handle::simulated)))
    }

    fn observe(&self, env: Env) -> Env {
        let (catalog, peers) = (Arc::clone(&env.catalog), Arc::clone(&env.peers));
        let parts = Parts { id: env.node.id, catalog, peers, net: env.net.clone(), budget: Arc::clone(&env.budget) };
        assert!(self.parts.set(parts).is_ok(), "a process assembles one node");
        taps::attach(&self.this.upgrade().expect("it is in use"), env)
    }
}
