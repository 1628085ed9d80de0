//! A stream as the tests see it: its catalog record, its replicas on all hosts, and its audit.

mod health;
mod load;
mod memory;
mod modes;
mod pull;
mod requests;
mod sampling;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context as _, Result, bail};
use headwater_core::catalog::{self, CatalogCommand, CatalogResponse, StreamEntry, StreamKey};
use headwater_core::durability::SyncMode;
use headwater_core::ids::{GLOBAL_ACCOUNT, LogIndex, StreamId};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_replica::Replica;
use headwater_sim::{random, sleep_ms};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub(crate) use self::memory::Contents;
pub(crate) use self::modes::{ALWAYS, INTERVAL, MODES, Mode, NO_WAIT, config, in_memory, set_max_age, set_mode};
pub(crate) use self::pull::{Delivery, Pull};
use crate::client::{Client, Connection};
use crate::invariants::Audit;
use crate::world::{World, name_of};

/// What the nemesis may change about a stream.
#[derive(Clone, Copy, Default)]
pub(crate) struct Changes {
    pub(crate) replicas: bool,
    pub(crate) durability: bool,
    pub(crate) limits: bool,
    /// Between limits and interest.
    pub(crate) retention: bool,
}

fn config_in(entry: &StreamEntry) -> StreamConfig {
    serde_json::from_value(entry.config.clone()).expect("the catalog holds a valid configuration")
}

pub(crate) struct Stream {
    pub(crate) world: Arc<World>,
    pub(crate) id: StreamId,
    pub(crate) name: String,
    pub(crate) is_in_memory: bool,
    pub(crate) audit: Mutex<Audit>,
    pub(crate) client: Arc<Client>,
    /// Its newest record in the catalog.
    entry: Mutex<StreamEntry>,
    is_deleted: AtomicBool,
    /// Whether its clients go straight to a leader, so that their waits measure only the stream.
    seeks_leader: AtomicBool,
    changes: Mutex<Changes>,
    /// The number of publishes that were acknowledged through each host.
    pub(crate) acknowledged: Mutex<Vec<u64>>,
    pub(crate) next_message: AtomicU64,
    pub(crate) load: Mutex<CancellationToken>,
    /// Hosts that have not recovered from a fault, with the strictest mode in which it can lose something.
    exposed: Mutex<BTreeMap<usize, SyncMode>>,
    purged: Mutex<BTreeMap<usize, LogIndex>>,
}

impl Stream {
    /// Starts to follow a stream that has appeared in the catalog. It gets a ledger if its name begins with `S`, unless
    /// it is in memory.
    pub(crate) fn new(world: &Arc<World>, entry: &StreamEntry) -> Arc<Self> {
        let (name, is_in_memory) = (config_in(entry).name, entry.is_in_memory());
        Arc::new(Self {
            world: Arc::clone(world),
            id: entry.id,
            audit: Mutex::new(Audit::new(Arc::clone(&world.journal), name.starts_with('S') && !is_in_memory)),
            name,
            is_in_memory,
            client: Client::new(world),
            entry: Mutex::new(entry.clone()),
            is_deleted: AtomicBool::new(false),
            seeks_leader: AtomicBool::new(false),
            changes: Mutex::default(),
            acknowledged: Mutex::new(vec![0; world.hosts_max()]),
            next_message: AtomicU64::new(0),
            load: Mutex::default(),
            exposed: Mutex::default(),
            purged: Mutex::default(),
        })
    }

    /// Creates a stream as a client does.
    pub(crate) async fn create_by_api(world: &Arc<World>, config: &StreamConfig) -> Result<Arc<Self>> {
        Client::new(world)
            .api_until_done(&format!("STREAM.CREATE.{}", config.name), &serde_json::json!(config))
            .await?;
        world.stream_named(&config.name).context("a created stream is not in the catalog")
    }

    /// Creates a stream with a ledger, and with a replica on each of `hosts`. The first one is asked to lead. Its
    /// clients go straight to a leader.
    pub(crate) async fn create(
        world: &Arc<World>,
        config: StreamConfig,
        hosts: impl IntoIterator<Item = usize>,
    ) -> Result<Arc<Self>> {
        let name = format!("S{}", world.streams().len());
        let replica =
            |host| catalog::Replica { node: name_of(host), raft_id: world.id_of(host).expect("it has joined") };
        let (replicas, subjects) = (Vec::from_iter(hosts.into_iter().map(replica)), vec![format!("{name}.>")]);
        let key = StreamKey::new(GLOBAL_ACCOUNT, &name);
        let config = StreamConfig { name, subjects: subjects.clone(), num_replicas: replicas.len() as i64, ..config };
        let create =
            CatalogCommand::CreateStream { key, subjects, config: serde_json::json!(config), replicas, owner: None };
        match world.commit(create).await? {
            CatalogResponse::Created { id, .. } => {
                let stream = world.stream(id).context("a created stream is not in the catalog")?;
                stream.seeks_leader.store(true, Ordering::Relaxed);
                Ok(stream)
            }
            response => bail!("{}: {response:?}", config.name),
        }
    }

    /// A connection to any node or, after [`Stream::create`], to one that claims to lead, even if it is deposed.
    pub(crate) async fn connection(&self) -> Arc<Connection> {
        while self.seeks_leader.load(Ordering::Relaxed) {
            let runs = |host: &usize| self.world.node(*host).is_some_and(|node| node.process.is_running());
            let leaders = self.replicas().filter(|(_, replica)| replica.leads()).map(|(host, _)| host);
            let leaders = Vec::from_iter(leaders.filter(runs));
            if let Some(host) = leaders.get(random::index(leaders.len()))
                && let Some(connection) = self.client.to(*host).await
            {
                return connection;
            }
            sleep_ms(50).await;
        }
        self.client.any().await
    }

    /// Changes the configuration as a client does.
    pub(crate) async fn update(&self, change: impl FnOnce(&mut StreamConfig)) -> Result<()> {
        let mut config = self.config();
        change(&mut config);
        self.client.api_until_done(&format!("STREAM.UPDATE.{}", self.name), &serde_json::json!(config)).await.map(drop)
    }

    pub(crate) async fn resize(&self, replicas: usize) -> Result<()> {
        self.update(|config| config.num_replicas = replicas as i64).await
    }

    pub(crate) fn on_entry(&self, entry: &StreamEntry, is_newest: bool) {
        if is_newest && self.is_in_memory {
            self.check(|audit| audit.memory.on_entry(&self.entry(), entry, &self.world.journal));
        }
        if is_newest {
            self.entry.lock().clone_from(entry);
        }
        let (generation, configs) = (entry.generation.get(), &mut self.audit.lock().ledger.configs);
        // No replica may adopt an unreadable configuration, so the ledger does not need it.
        if !configs.contains_key(&generation)
            && let Ok(config) = serde_json::from_value(entry.config.clone())
        {
            let StreamConfig { name, num_replicas, retention, metadata, .. } = &config;
            let details = format_args!("{name}, R{num_replicas}, {retention:?}, {:?}", metadata.values());
            self.world.journal.event("configured", details);
            configs.insert(generation, config);
        }
    }

    pub(crate) fn on_deleted(&self) {
        self.is_deleted.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.is_deleted.load(Ordering::Relaxed)
    }

    pub(crate) fn has_ledger(&self) -> bool {
        self.audit.lock().has_ledger
    }

    pub(crate) fn allow(&self, changes: Changes) {
        *self.changes.lock() = changes;
    }

    pub(crate) fn changes(&self) -> Changes {
        *self.changes.lock()
    }

    fn with_entry<T>(&self, read: impl FnOnce(&StreamEntry) -> T) -> T {
        read(&self.entry.lock())
    }

    pub(crate) fn entry(&self) -> StreamEntry {
        self.with_entry(Clone::clone)
    }

    pub(crate) fn config(&self) -> StreamConfig {
        self.with_entry(config_in)
    }

    pub(crate) fn replica(&self, host: usize) -> Option<Replica> {
        self.world.node(host)?.replica(self.id)
    }

    pub(crate) fn replicas(&self) -> impl Iterator<Item = (usize, Replica)> {
        self.world.hosts().filter_map(|host| Some((host, self.replica(host).filter(|replica| !replica.is_stopped())?)))
    }

    /// The host of the leader with the highest term.
    pub(crate) fn leader(&self) -> Result<usize> {
        let leaders = self.replicas().filter(|(_, replica)| replica.leads());
        Ok(leaders.max_by_key(|(_, replica)| replica.raft().map(|raft| raft.role_state().term)).context("no leader")?.0)
    }

    /// Runs one of the audit's checks. A violation ends the run at the next poll.
    pub(crate) fn check(&self, check: impl FnOnce(&mut Audit) -> Result<()>) {
        self.world.journal.check(check(&mut self.audit.lock()).with_context(|| self.name.clone()));
    }
}
