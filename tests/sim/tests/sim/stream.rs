//! A stream as the tests see it: its catalog record, its replicas on all hosts, and its audit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context as _, Result, bail, ensure};
use headwater_core::catalog::{self, CatalogCommand, CatalogResponse, StreamEntry, StreamKey};
use headwater_core::durability::{
    ALLOW_ASYNC_FLUSH_KEY, Durability, FlushMode, SYNC_INTERVAL_KEY, SYNC_MODE_KEY, SyncMode,
};
use headwater_core::ids::{GLOBAL_ACCOUNT, LogIndex, StreamId, StreamSeq};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_raft::Role;
use headwater_replica::Replica;
use headwater_sim::{random, sleep_ms};
use headwater_storage::disk::Disk as _;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::client::{Client, Connection};
use crate::disk::store_path;
use crate::invariants::{Audit, CONSUMERS};
use crate::machine::SYNC_INTERVAL_MS;
use crate::world::{World, host_of, name_of};

pub(crate) type Mode = (SyncMode, FlushMode);

pub(crate) const ALWAYS: Mode = (SyncMode::Always, FlushMode::Async);
pub(crate) const INTERVAL: Mode = (SyncMode::Interval, FlushMode::Async);
pub(crate) const NO_WAIT: Mode = (SyncMode::NoWait, FlushMode::Async);
/// Every setting that acts differently.
pub(crate) const MODES: [Mode; 5] =
    [ALWAYS, (SyncMode::Always, FlushMode::Sync), INTERVAL, (SyncMode::Interval, FlushMode::Sync), NO_WAIT];

pub(crate) fn config(mode: Mode) -> StreamConfig {
    let mut config = StreamConfig { duplicate_window: 3_600_000_000_000, ..StreamConfig::default() };
    set_mode(&mut config, mode);
    config
}

pub(crate) fn set_mode(config: &mut StreamConfig, (sync, flush): Mode) {
    config.metadata.clear();
    config.metadata.insert(SYNC_MODE_KEY.into(), sync.to_string());
    config.metadata.insert(ALLOW_ASYNC_FLUSH_KEY.into(), (flush == FlushMode::Async).to_string());
    if sync == SyncMode::Interval {
        config.metadata.insert(SYNC_INTERVAL_KEY.into(), format!("{SYNC_INTERVAL_MS}ms"));
    }
}

pub(crate) fn set_max_age(config: &mut StreamConfig, ms: i64) {
    (config.max_age, config.duplicate_window) = (ms * 1_000_000, ms * 1_000_000);
}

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
    /// Starts to follow a stream that has appeared in the catalog. It gets a ledger if its name begins with `S`.
    pub(crate) fn new(world: &Arc<World>, entry: &StreamEntry) -> Arc<Self> {
        let name = config_in(entry).name;
        Arc::new(Self {
            world: Arc::clone(world),
            id: entry.id,
            audit: Mutex::new(Audit::new(Arc::clone(&world.journal), name.starts_with('S'))),
            name,
            client: Client::new(world),
            entry: Mutex::new(entry.clone()),
            is_deleted: AtomicBool::new(false),
            seeks_leader: AtomicBool::new(false),
            changes: Mutex::default(),
            acknowledged: Mutex::new(vec![0; world.hosts().len()]),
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

    /// The replica on `host` may have lost what it acknowledged in `mode` or a weaker one.
    pub(crate) fn expose(&self, host: usize, mode: SyncMode) {
        self.exposed.lock().entry(host).and_modify(|before| *before = mode.min(*before)).or_insert(mode);
        self.update_exposure();
    }

    /// What the replica on `host` had synced may be gone.
    pub(crate) fn distrust(&self, host: usize) {
        if let Some(member) = self.entry().replica_on(name_of(host).as_str()) {
            self.audit.lock().history.synced.remove(&member.raft_id);
        }
    }

    /// A mode can lose entries only if the voters that no fault has exposed in that mode are no majority.
    fn update_exposure(&self) {
        let (exposed, history) = (self.exposed.lock(), &mut self.audit.lock().history);
        self.with_entry(|entry| {
            let loses = |mode: &SyncMode| {
                let is_hit =
                    |member: &catalog::Replica| exposed.get(&host_of(&member.node)).is_some_and(|hit| hit <= mode);
                // While a stream shrinks, a quorum also needs a majority of the replicas that stay.
                [Vec::from_iter(entry.members()), Vec::from_iter(&entry.replicas)].iter().any(|group| {
                    let intact = group.iter().filter(|member| entry.votes(member.raft_id) && !is_hit(member));
                    group.iter().any(|member| is_hit(member)) && 2 * intact.count() <= group.len()
                })
            };
            let before = history.exposed.filter(|_| !exposed.is_empty());
            history.exposed = [SyncMode::Interval, SyncMode::NoWait].into_iter().filter(loses).chain(before).min();
            history.synced.retain(|voter, _| entry.replicas.iter().any(|replica| replica.raft_id == *voter));
        });
    }

    /// Samples every replica.
    pub(crate) fn poll(&self) -> Result<()> {
        for (host, replica) in self.replicas() {
            self.sample(host, &replica).with_context(|| name_of(host))?;
        }
        self.exposed.lock().retain(|host, _| {
            let is_member = self.with_entry(|entry| entry.replica_on(name_of(*host).as_str()).is_some());
            let is_recovering = is_member && !self.replica(*host).is_some_and(|replica| replica.is_healthy());
            if !is_recovering && let Some(replica) = self.replica(*host) {
                self.audit.lock().effects.recovered(&replica, &self.world.journal);
            }
            is_recovering || self.world.host(*host).is_faulty
        });
        self.update_exposure();
        Ok(())
    }

    fn sample(&self, host: usize, replica: &Replica) -> Result<()> {
        let (spec, marks, mut audit) = (replica.spec(), replica.watermarks(), self.audit.lock());
        // I-4
        marks.check()?;
        if replica.read(|view| view.state.is_applying()) {
            self.world.journal.count("seen-between-slices", 1);
        } else if spec.is_replicated && replica.read(|view| audit.history.is_lost(view.state)) {
            let votes = replica.raft_state().is_some_and(|group| group.members.counts(spec.raft_id));
            ensure!(!votes, "a voter holds entries that its group has lost");
            self.world.journal.count("learner-diverged", 1);
        } else {
            replica.read(|view| audit.history.check_state(view.state))?;
            replica.read(|view| audit.effects.reached(spec, view.state, 0, &self.world.journal));
        }
        if let Some(raft_state) = replica.raft().map(|raft| raft.role_state()) {
            if raft_state.role == Role::Leader {
                audit.leads(spec, raft_state.term)?;
            }
            if self.with_entry(|entry| entry.votes(spec.raft_id)) {
                let synced = audit.history.synced.entry(spec.raft_id).or_default();
                *synced = marks.synced.min(marks.applied).get().max(*synced);
            }
            let before = self.purged.lock().insert(host, marks.purged);
            self.world.journal.count("log-purged", before.is_some_and(|before| before < marks.purged).into());
        } else if !spec.is_replicated {
            audit.history.promise_as(marks.stored.get(), SyncMode::Interval);
            audit.history.promise_as(marks.synced.get(), SyncMode::Always);
        }
        Ok(())
    }

    /// Whether the stream has a leader, exactly the wanted replicas vote and act as configured, and no other host has
    /// its files.
    pub(crate) fn is_healthy(&self) -> bool {
        self.with_entry(|entry| {
            entry.members().count() == entry.wanted_replicas()
                && entry.is_replicated() == (entry.wanted_replicas() > 1)
                && self.world.hosts().all(|host| self.defect(entry, host).is_none())
                && self.replicas().any(|(_, replica)| replica.leads())
        })
    }

    /// A host that has a file or directory of this stream, and its name.
    pub(crate) fn any_file(&self) -> Option<(usize, String)> {
        let id = self.id.to_string();
        self.world.hosts().find_map(|host| {
            let disk = self.world.host(host).disk.clone();
            let mut files = ["streams", "replicas"].into_iter().flat_map(|dir| disk.list(&store_path(dir))).flatten();
            Some((host, files.find(|file| file.name.split('.').next() == Some(&id))?.name))
        })
    }

    /// How `host` differs from what `entry` asks of it.
    fn defect(&self, entry: &StreamEntry, host: usize) -> Option<&'static str> {
        let Some(member) = entry.replica_on(name_of(host).as_str()) else {
            let has_files = self.world.host(host).disk.list(&store_path(&format!("streams/{}", self.id))).is_ok();
            return has_files.then_some("has files, and is no member");
        };
        let Some(replica) = self.replica(host) else { return Some("has no replica") };
        if replica.spec().raft_id != member.raft_id || !entry.votes(member.raft_id) {
            return Some("does not vote");
        }
        if !replica.is_healthy() {
            return Some("has not recovered");
        }
        replica.read(|view| {
            let (wanted, voters, change) = (entry.wanted_replicas(), view.voters(), view.state.durability());
            // A change without effect, such as that of an R1 stream's flush mode, is not rolled out.
            let acting = |mode: Durability| mode.effective(wanted > 1, view.state.settings().storage).durability;
            if voters.len() != wanted {
                Some("knows other voters")
            } else if view.state.generation() != entry.generation {
                Some("has another configuration")
            } else {
                let is_in_sync =
                    voters.iter().all(|voter| acting(change.effective(*voter)) == acting(change.desired()));
                (!is_in_sync).then_some("knows a voter with another durability")
            }
        })
    }

    /// Whether every replica has applied everything, and nothing is left to consume or remove.
    pub(crate) fn is_idle(&self) -> bool {
        let audit = self.audit.lock();
        self.is_healthy()
            && self.replicas().all(|(_, replica)| {
                replica.read(|view| {
                    !view.state.is_applying()
                        && view.state.applied().index.get() == audit.history.last_index()
                        && audit.ledger.unfinished(view.state, self.world.latest_clock()).is_none()
                })
            })
    }

    pub(crate) async fn check_content(&self) -> Result<()> {
        for (host, replica) in self.replicas() {
            replica.read(|view| self.audit.lock().ledger.check_live(view.state)).with_context(|| name_of(host))?;
        }
        for (host, replica) in self.replicas() {
            let mut next = StreamSeq::FIRST;
            let compared = replica.read_in_slices(|view, _| {
                self.audit.lock().ledger.check_records(view, &mut next).map(|is_done| is_done.then_some(())).transpose()
            });
            compared.await.context("the replica stopped").flatten().with_context(|| name_of(host))?;
        }
        Ok(())
    }

    pub(crate) fn describe(&self) -> String {
        let StreamEntry { replicas, leaving, rejoined, .. } = self.entry();
        let mut text = format!("{}: {replicas:?}, leaving {leaving:?}, {rejoined:?}\n", self.name);
        for host in self.world.hosts() {
            if let Some(defect) = self.defect(&self.entry(), host) {
                text += &format!("  n{host} {defect}\n");
            }
            let Some(replica) = self.replica(host) else { continue };
            let (report, marks) = (replica.report(), replica.watermarks());
            let unfinished =
                replica.read(|view| self.audit.lock().ledger.unfinished(view.state, self.world.latest_clock()));
            text += &format!(
                "  n{host}: {:?} in term {}, {:?} {:?}, applied {} of {}, awaiting {unfinished:?}\n",
                report.role, report.term, report.phase, report.phase_why, marks.applied, marks.accepted
            );
            for info in CONSUMERS.iter().filter_map(|name| replica.consumer_info(name, None)) {
                let info = serde_json::json!(info);
                let figures = ["name", "delivered", "ack_floor", "num_ack_pending", "num_pending", "num_waiting"];
                text += &format!("    {}\n", figures.map(|key| format!("{key} {}", info[key])).join(", "));
            }
        }
        text
    }
}
